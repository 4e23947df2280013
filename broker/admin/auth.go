package admin

import (
	"net"
	"net/http"
	"net/http/pprof"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/broker/security/audit"
)

// Response bodies for rejected requests.
const (
	tokenRequiredText = "this endpoint requires the token from chronik.admin.token.file: Authorization: Bearer TOKEN"
	ownUserOnlyText   = "the node is secured and has no admin token, so it admits only a chronik command that can " +
		"read its data directory; run the command on the node's host with sudo, or set chronik.admin.token.file and " +
		"send that token"
	foreignHostText = "the Host header is no name of this node; use its IP address or an advertised name, or set " +
		"chronik.admin.token.file on the node and send that token"
	localOnlyText = "profiles are restricted: request them from the node's own host, or set " +
		"chronik.admin.token.file and send the token"
)

// Callers says who may use an endpoint that requires neither a token nor a client certificate.
type Callers struct {
	// Hosts are the names that the Host header may have, besides IP addresses. Any other name may be that of a web page
	// which resolves to this endpoint, so that a browser would let the page read the response.
	Hosts []string
	// Key is set if the node is secured. A request then needs the proof of that key, or a bearer token for which
	// IsMemberProof is true.
	Key           *HostKey
	IsMemberProof func(token string) bool // nil without a peer certificate
}

// requireCredential rejects the requests of unauthorized callers, except for the health checks. It also disables
// content sniffing, so that a browser never interprets a client-chosen name as HTML.
func (s *Server) requireCredential(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Content-Type-Options", "nosniff")
		if r.URL.Path == "/healthz" || r.URL.Path == "/readyz" {
			next.ServeHTTP(w, r)
			return
		}
		switch reason := s.findRejection(r); reason {
		case "":
			next.ServeHTTP(w, r)
		case tokenRequiredText:
			s.auditRejection(r, audit.LoginFailed, "SASL_AUTHENTICATION_FAILED")
			w.Header().Set("WWW-Authenticate", `Bearer realm="chronik"`)
			http.Error(w, reason, http.StatusUnauthorized)
		default:
			s.deny(w, r, reason)
		}
	})
}

// deny rejects a request with the status 403, and offers the key if that would help.
func (s *Server) deny(w http.ResponseWriter, r *http.Request, reason string) {
	if reason == ownUserOnlyText {
		if err := s.callers.Key.challenge(w, r); err != nil {
			reason = "the node cannot write the key for the commands of its host: " + err.Error() +
				"; remove that cause, or set chronik.admin.token.file and send that token"
		}
	}
	// The question for the key is the first step of every command. One that cannot read it repeats its request.
	if w.Header().Get(adminv1.KeyFileHeader) == "" || r.Header.Get(adminv1.KeyProofHeader) != adminv1.AskForKey {
		s.auditRejection(r, audit.Denied, "CLUSTER_AUTHORIZATION_FAILED")
	}
	http.Error(w, reason, http.StatusForbidden)
}

// findRejection returns why a request may not learn any name, or "" if it may.
func (s *Server) findRejection(r *http.Request) string {
	switch {
	case s.token != nil && !s.token.matches(r):
		return tokenRequiredText
	case s.token != nil || s.callers == nil:
		return ""
	case s.callers.IsMemberProof != nil && s.callers.IsMemberProof(bearerToken(r)):
		return ""
	case !s.callers.hasHost(r.Host):
		return foreignHostText
	case s.callers.Key != nil && !s.callers.Key.isProvedBy(r):
		return ownUserOnlyText
	}
	return ""
}

func (c *Callers) hasHost(header string) bool {
	name := strings.TrimSuffix((&url.URL{Host: header}).Hostname(), ".")
	_, err := netip.ParseAddr(name)
	isName := func(own string) bool { return strings.EqualFold(strings.TrimSuffix(own, "."), name) }
	return err == nil || name == "" || slices.ContainsFunc(c.Hosts, isName)
}

// registerProfiles adds the pprof handlers. Profiles expose the process's internals and cost CPU time, so without a
// token they are served only to the local host.
func (s *Server) registerProfiles(mux *http.ServeMux) {
	for path, profile := range map[string]http.HandlerFunc{
		// Index also serves heap, goroutine and the other named profiles.
		"GET /debug/pprof/":        pprof.Index,
		"GET /debug/pprof/profile": pprof.Profile,
		"GET /debug/pprof/trace":   pprof.Trace,
	} {
		mux.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) {
			if s.token == nil && !isLoopback(r) {
				s.auditRejection(r, audit.Denied, "CLUSTER_AUTHORIZATION_FAILED")
				http.Error(w, localOnlyText, http.StatusForbidden)
				return
			}
			profile(w, r)
		})
	}
}

// SetAuditLog sets the log in which rejected requests are recorded, and whose counters are published. l may be nil.
func (s *Server) SetAuditLog(l *audit.Log) { s.audit.Store(l) }

// auditRejection records a rejected request. Operation and resource are constant, so that the audit log aggregates all
// rejections from one address.
func (s *Server) auditRejection(r *http.Request, event audit.Kind, result string) {
	from, _, _ := net.SplitHostPort(r.RemoteAddr)
	s.audit.Load().Write(audit.Event{
		Event:     event,
		Listener:  "ADMIN",
		From:      from,
		Request:   r.Method + " " + r.URL.Path,
		Operation: "Describe",
		Resource:  "Cluster:kafka-cluster",
		Result:    result,
	})
}

// isLoopback reports whether a request comes from this host.
func isLoopback(r *http.Request) bool {
	from, err := netip.ParseAddrPort(r.RemoteAddr)
	return err == nil && from.Addr().Unmap().IsLoopback()
}
