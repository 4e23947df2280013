package admin

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode"

	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/broker/api/stats"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/security/audit"
	"chronik.dev/chronik/internal/connlimit"
	"chronik.dev/chronik/internal/vfs"
)

// serveRequest passes a request to the handlers as if it came from the given address.
func serveRequest(s *Server, from, path, authorization string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(http.MethodGet, path, nil)
	r.RemoteAddr = from
	if authorization != "" {
		r.Header.Set("Authorization", authorization)
	}
	w := httptest.NewRecorder()
	s.http.Handler.ServeHTTP(w, r)
	return w
}

// everyPath returns all paths of the endpoint, and one that does not exist.
func everyPath(s *Server) []string {
	paths := []string{
		"/", "/metrics", "/healthz", "/readyz", "/debug/pprof/", "/debug/pprof/heap", "/debug/pprof/goroutine?debug=2",
		"/no/such/page",
	}
	for _, e := range s.endpoints() {
		paths = append(paths, "/admin/v1/"+e.kind)
	}
	return paths
}

func TestToken(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	write := func(text string, mode os.FileMode) {
		t.Helper()
		if err := errors.Join(os.WriteFile(path, []byte(text), mode), os.Chmod(path, mode)); err != nil {
			t.Fatal(err)
		}
	}
	var logged bytes.Buffer
	logger := slog.New(slog.NewTextHandler(&logged, nil))
	for text, want := range map[string]string{
		"": "openssl rand", " \n": "is empty", "two words": "more than one word", "a\nb": "more than one word",
		"käse": "more than one word",
	} {
		write(text, 0o600)
		if _, err := ReadToken(path, logger); err == nil || !strings.Contains(err.Error(), want) ||
			!strings.Contains(err.Error(), path) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
	write("secret1\n", 0o600)
	token, err := ReadToken(path, logger)
	if err != nil || logged.Len() > 0 {
		t.Fatalf("ReadToken of a valid file returned %v and logged %q, want no error and no log", err, logged.String())
	}
	s := New(Options{Token: token})
	s.Attach(&fakeNode{health: stats.Health{Live: true, Ready: true, Unserved: []string{"orders-0 is stopped"}}})
	t.Cleanup(s.StopSampling)

	for _, path := range everyPath(s) {
		open := path == "/healthz" || path == "/readyz"
		for _, wrong := range []string{
			"", "secret1", "Bearer", "Bearer ", "Bearer secret", "Bearer secret12", "Basic secret1",
		} {
			w := serveRequest(s, "127.0.0.1:5", path, wrong)
			if (w.Code == http.StatusUnauthorized) == open {
				t.Errorf("%s with %q: %d", path, wrong, w.Code)
			}
			if !open && (w.Header().Get("WWW-Authenticate") == "" ||
				!strings.Contains(w.Body.String(), "chronik.admin.token.file")) {
				t.Errorf("%s: the response does not say what to do: %q", path, w.Body)
			}
			if strings.Contains(w.Body.String(), "orders") {
				t.Errorf("%s leaks %q without a token", path, w.Body)
			}
		}
		if w := serveRequest(s, "192.0.2.1:5", path, "Bearer secret1"); w.Code != http.StatusOK &&
			path != "/no/such/page" {
			t.Errorf("%s with the token: %d %s", path, w.Code, w.Body)
		}
	}

	admitted := func(token string) bool {
		return serveRequest(s, "192.0.2.1:5", "/metrics", "bearer "+token).Code == http.StatusOK
	}
	write("secret2\r\n", 0o644)
	if admitted("secret1") || !admitted("secret2") {
		t.Error("the new token is not in effect")
	}
	if !strings.Contains(logged.String(), "chmod 600") {
		t.Errorf("no warning that other users can read the token: %q", &logged)
	}
	write("", 0o600)
	if !admitted("secret2") || admitted("") {
		t.Error("an empty file disabled the token")
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if !admitted("secret2") || admitted("") || strings.Count(logged.String(), "keeps its previous token") != 2 {
		t.Errorf("without the file: %s", &logged)
	}
}

// TestAudited checks that rejected requests appear in the audit log and its metrics.
func TestAudited(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	l, err := audit.Open(vfs.OS, path, 1<<20, 7, nil)
	if err != nil {
		t.Fatal(err)
	}
	s := New(Options{})
	serveRequest(s, "192.0.2.1:5", "/debug/pprof/heap", "") // before the audit log is set
	s.SetAuditLog(l)
	serveRequest(s, "192.0.2.1:5", "/debug/pprof/heap", "")
	serveRequest(s, "192.0.2.1:6", "/metrics", "")
	s.token = &Token{path: filepath.Join(t.TempDir(), "token"), logger: slog.New(slog.DiscardHandler)}
	serveRequest(s, "192.0.2.1:5", "/metrics", "Bearer x\n")
	l.Close()
	s.token = nil
	if body := serveRequest(s, "127.0.0.1:5", "/metrics", "").Body.String(); !strings.Contains(body,
		"chronik_audit_events_total 2\n") || !strings.Contains(body, "chronik_audit_events_lost_total 0\n") {
		t.Error("the metrics do not count two lines")
	}
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		`"node":7,"event":"denied","principal":"","client_id":"","listener":"ADMIN",` +
			`"from":"192.0.2.1","request":"GET /debug/pprof/heap",`, `"event":"login_failed"`,
		`"result":"SASL_AUTHENTICATION_FAILED"`,
	} {
		if !strings.Contains(string(text), want) {
			t.Errorf("the log lacks %s:\n%s", want, text)
		}
	}
}

// TestProfilesForAdministrators checks that without a token, remote clients get everything except profiles.
func TestProfilesForAdministrators(t *testing.T) {
	s := New(Options{})
	s.Attach(&fakeNode{health: stats.Health{Live: true, Ready: true}})
	t.Cleanup(s.StopSampling)
	for _, path := range everyPath(s)[:len(everyPath(s))-1] {
		if path == "/no/such/page" {
			continue
		}
		for from, here := range map[string]bool{
			"127.0.0.1:5": true, "127.9.9.9:5": true, "[::1]:5": true, "[::ffff:127.0.0.1]:5": true,
			"192.0.2.1:5": false, "[2001:db8::1]:5": false, "": false,
		} {
			w := serveRequest(s, from, path, "")
			want := http.StatusOK
			if strings.HasPrefix(path, "/debug/") && !here {
				want = http.StatusForbidden
			}
			if w.Code != want ||
				(want != http.StatusOK && !strings.Contains(w.Body.String(), "chronik.admin.token.file")) {
				t.Errorf("%s from %s: %d %.80q, want %d", path, from, w.Code, w.Body, want)
			}
		}
	}
}

// hostileNode is a node whose clients use malicious names.
type hostileNode struct{ fakeNode }

var hostileNames = []string{
	"<script>alert(1)</script>", `"},{"group":"x`, "=cmd|' /C calc'!A0", "\x1b[2J\x1b]0;owned\a", "a\nb",
	"a\r\nSet-Cookie: x=1", "\u009b2J", "\u202egnp", "\xff\xfe", "a\x1b", `a\x1b`, "a\"\\\n",
}

func (h *hostileNode) Groups() ([]adminv1.Group, error) {
	var all []adminv1.Group
	for _, name := range hostileNames {
		all = append(all, adminv1.Group{
			Name: name, State: "Stable", GroupType: "classic", Members: []adminv1.GroupMember{
				{ID: name, Client: name, Host: "/10.0.0.1"},
			},
			Partitions: []adminv1.GroupPartition{{Topic: "a", Lag: 5000, PastEnd: true}},
		})
	}
	return all, nil
}

// TestNamesStayText checks that, whatever names clients choose, every response has the right content type, contains
// only printable text, and preserves the names.
func TestNamesStayText(t *testing.T) {
	events := NewEvents(slog.NewTextHandler(io.Discard, nil))
	for _, name := range hostileNames {
		slog.New(events).Warn("a client misbehaves", "client", name)
	}
	s := New(Options{Events: events})
	s.Attach(&hostileNode{fakeNode{health: stats.Health{Live: true, Ready: true, Unserved: hostileNames}}})
	t.Cleanup(s.StopSampling)
	paths := everyPath(s)
	for _, name := range hostileNames {
		quoted := strings.NewReplacer("%", "%25", "&", "%26", "+", "%2B", "#", "%23").Replace(name)
		for _, r := range name {
			if r <= ' ' || r > '~' || r == '"' || r == '<' || r == '>' {
				quoted = "" // httptest requires a valid URL
			}
		}
		if quoted != "" {
			paths = append(paths, "/admin/v1/groups?sort="+quoted, "/admin/v1/groups?limit="+quoted,
				"/admin/v1/groups?group=x"+quoted)
		}
	}
	paths = append(paths, "/admin/v1/groups?sort=%1b%5b2J%3Cscript%3E", "/admin/v1/history?since=%0a%c2%9b",
		"/debug/pprof/%3Cscript%3E")
	for _, path := range paths {
		w := serveRequest(s, "127.0.0.1:5", path, "")
		kind, _, _ := strings.Cut(w.Header().Get("Content-Type"), ";")
		if kind == "application/octet-stream" {
			continue
		}
		if w.Header().Get("X-Content-Type-Options") != "nosniff" ||
			(kind != "text/plain" && kind != "application/json" && path != "/debug/pprof/") {
			t.Errorf("%s is %s: %v", path, kind, w.Header())
		}
		if i := bytes.IndexFunc(w.Body.Bytes(), func(r rune) bool {
			return r != '\n' && r != '\t' && (r == unicode.ReplacementChar || !unicode.IsPrint(r))
		}); i >= 0 {
			t.Errorf("%s has %q", path, w.Body.Bytes()[i:min(i+20, w.Body.Len())])
		}
	}
	if n := strings.Count(serveRequest(s, "127.0.0.1:5", "/readyz", "").Body.String(), "\n"); n != 1+len(hostileNames) {
		t.Errorf("/readyz has %d lines", n)
	}

	var groups struct {
		Data adminv1.Page[adminv1.GroupRow]
	}
	if err := json.Unmarshal(serveRequest(s, "127.0.0.1:5", "/admin/v1/groups?sort=name", "").Body.Bytes(),
		&groups); err != nil || groups.Data.Total != len(hostileNames) {
		t.Fatalf("%d groups: %v", groups.Data.Total, err)
	}
	got := map[string]bool{}
	for _, g := range groups.Data.Items {
		got[g.Name] = true
	}
	for _, name := range hostileNames {
		if !got[string([]rune(name))] {
			t.Errorf("there is no group %q", name)
		}
	}
	series := regexp.MustCompile(`(?m)^chronik_consumer_group_lag_records\{group="(?:[^"\\]|\\.)*",topic="a"\} 5000$`)
	w := serveRequest(s, "127.0.0.1:5", "/metrics", "")
	// two names are equal once escaped
	if n := len(series.FindAllString(w.Body.String(), -1)); n != len(hostileNames)-1 || w.Code != http.StatusOK {
		t.Errorf("%d series for %d groups: %d", n, len(hostileNames), w.Code)
	}
}

// TestComplaints checks that failed TLS handshakes cannot flood the log.
func TestComplaints(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var logged bytes.Buffer
		c := &errorLog{logger: slog.New(slog.NewTextHandler(&logged, nil))}
		for range 1000 {
			fmt.Fprintln(c, "TLS handshake error")
		}
		time.Sleep(time.Minute)
		fmt.Fprintln(c, "TLS handshake error")
		if got := strings.Count(logged.String(), "\n"); got != maxErrorLogs+2 ||
			!strings.Contains(logged.String(), "count=990") {
			t.Errorf("%d lines: %s", got, &logged)
		}
	})
}

// fakeListener accepts connections from the given addresses.
type fakeListener struct {
	net.Listener
	from   []string
	closed int
}

type fakeConn struct {
	net.Conn
	from string
	of   *fakeListener
}

func (c fakeConn) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.MustParseAddrPort(c.from))
}
func (c fakeConn) Close() error { c.of.closed++; return nil }

func (l *fakeListener) Accept() (net.Conn, error) {
	if len(l.from) == 0 {
		return nil, net.ErrClosed
	}
	next := l.from[0]
	l.from = l.from[1:]
	return fakeConn{from: next, of: l}, nil
}

// TestOneHost checks that connections over the per-host limit are closed, and that closing one frees its slot.
func TestOneHost(t *testing.T) {
	l := &fakeListener{}
	s := &hostLimitListener{Listener: l, hosts: connlimit.Limiter{MaxPerHost: maxPerHost}}
	accepted := func() (all []net.Conn) {
		for i := range 300 {
			l.from = append(l.from, fmt.Sprintf("192.0.2.1:%d", i+1))
		}
		for {
			c, err := s.Accept()
			if err != nil {
				return all
			}
			all = append(all, c)
		}
	}
	first := accepted()
	if len(first) != maxPerHost || l.closed != 300-maxPerHost {
		t.Fatalf("%d connections, %d closed", len(first), l.closed)
	}
	_ = first[0].Close()
	if got := len(accepted()); got != 1 {
		t.Errorf("after one was closed, %d came in", got)
	}
}

// TestHTTPS checks that the endpoint serves HTTPS and responds to plain HTTP with 400.
func TestHTTPS(t *testing.T) {
	ca, err := peer.NewAuthority("ca", time.Now().Add(-time.Hour), time.Now().Add(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	cert, key, err := ca.Issue("node")
	if err != nil {
		t.Fatal(err)
	}
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := New(Options{TLS: &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12}})
	go func() { _ = s.Serve(l) }()
	t.Cleanup(func() { _ = s.Shutdown(context.Background()) })
	// the name is not what is tested
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	t.Cleanup(client.CloseIdleConnections)
	for url, want := range map[string]int{"https://": http.StatusOK, "http://": http.StatusBadRequest} {
		r, err := client.Get(url + l.Addr().String() + "/healthz")
		if err != nil {
			t.Fatal(err)
		}
		_ = r.Body.Close()
		if r.StatusCode != want {
			t.Errorf("%s: %d, want %d", url, r.StatusCode, want)
		}
	}
}
