package protocol

import (
	"reflect"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/broker/node"
)

// Authorization.
//
// Every API has a guard, which runs between the decoder and the handler. The guard removes from a request what the ACLs
// deny, and adds Kafka's errors for those parts to the response, so most handlers know nothing about ACLs. Produce and
// Fetch encode their responses by hand and do their own authorization.

// guard authorizes a request. If it returns a denial, that is the response and the handler does not run. Otherwise
// amend, unless it is nil, edits the handler's response.
type guard func(auth *authorizer, req kmsg.Request) (denial kmsg.Response, amend func(kmsg.Response))

// allowAll is the guard of APIs that need no authorization. checkedByHandler marks APIs whose handler authorizes.
var (
	allowAll         guard = func(*authorizer, kmsg.Request) (kmsg.Response, func(kmsg.Response)) { return nil, nil }
	checkedByHandler       = allowAll
)

// typedGuard turns a function for one API into a guard. fn receives denied, an empty response to collect errors in. If
// fn returns ok == false, denied is sent and the handler does not run.
func typedGuard[Q kmsg.Request, R kmsg.Response](
	fn func(auth *authorizer, q Q, denied R) (amend func(R), ok bool),
) guard {
	return func(auth *authorizer, req kmsg.Request) (kmsg.Response, func(kmsg.Response)) {
		denied := req.ResponseKind().(R)
		amend, ok := fn(auth, req.(Q), denied)
		switch {
		case !ok:
			return denied, nil
		case amend == nil:
			return nil, nil
		}
		return nil, func(resp kmsg.Response) { amend(resp.(R)) }
	}
}

// clusterGuard returns a guard that requires an operation on the cluster resource. deny fills in the response of a
// denied request; it is nil if the top-level error code is enough.
func clusterGuard(op acl.Operation, deny func(req kmsg.Request, resp kmsg.Response, code int16)) guard {
	return func(auth *authorizer, req kmsg.Request) (kmsg.Response, func(kmsg.Response)) {
		if auth.authorize(op, acl.Cluster, acl.ClusterName) {
			return nil, nil
		}
		resp := req.ResponseKind()
		setErrorCode(resp, kerr.ClusterAuthorizationFailed.Code)
		setErrorMessage(resp, "Cluster authorization failed.")
		if deny != nil {
			deny(req, resp, kerr.ClusterAuthorizationFailed.Code)
		}
		return resp, nil
	}
}

// setErrorMessage sets the top-level error message of a response, if it has such a field.
func setErrorMessage(resp kmsg.Response, text string) {
	if f := reflect.ValueOf(resp).Elem().FieldByName("ErrorMessage"); f.IsValid() {
		f.Set(reflect.ValueOf(&text))
	}
}

// authorizer checks the ACLs for the client of one request.
type authorizer struct {
	ca      *call
	rules   *acl.Rules
	subject acl.Requester
}

// authorizer returns the authorizer for a call, or nil if ACLs are disabled.
func (ca *call) authorizer() *authorizer {
	rules := ca.conn.server.aclRules()
	if rules == nil {
		return nil
	}
	return &authorizer{ca: ca, rules: rules, subject: acl.Requester{Principal: ca.conn.principal(), Host: ca.conn.ip}}
}

// authorize reports whether the client may perform an operation, and writes a denial to the audit log.
func (auth *authorizer) authorize(op acl.Operation, kind acl.Resource, name string) bool {
	if auth.isAllowed(op, kind, name) {
		return true
	}
	// The name may alias the request's frame, and the audit log writes asynchronously.
	auth.ca.auditDenial(op, kind, strings.Clone(name))
	return false
}

// isAllowed is authorize without the audit event. It is for resources that are silently omitted from a response.
func (auth *authorizer) isAllowed(op acl.Operation, kind acl.Resource, name string) bool {
	return auth.rules.Allows(auth.subject, op, kind, name)
}

// authorizedOperations returns the bit set of the operations that the client may perform on a resource (KIP-430).
func (auth *authorizer) authorizedOperations(kind acl.Resource, name string) (set int32) {
	all := acl.Operations(kind)
	for op := acl.Operation(0); op < 32; op++ {
		if all&(1<<op) != 0 && auth.isAllowed(op, kind, name) {
			set |= 1 << op
		}
	}
	return set
}

// cachedRules holds the ACL rules with the configuration and the ACL list from which they were built.
type cachedRules struct {
	cfg   *config.Config
	list  *acl.List
	rules *acl.Rules // nil if ACLs are disabled
}

// aclRules returns the current ACL rules, or nil if ACLs are disabled.
func (s *Server) aclRules() *acl.Rules {
	cfg, list := s.broker.Config(), s.broker.Image().ACLs
	// The configuration and the ACL list are replaced, never modified, so comparing pointers is sufficient.
	if r := s.ruleCache.Load(); r != nil && r.cfg == cfg && r.list == list {
		return r.rules
	}
	r := &cachedRules{cfg: cfg, list: list, rules: node.ACLRules(cfg, list)}
	s.ruleCache.Store(r)
	return r.rules
}

// applyGuard authorizes a request and reports whether its handler should run. If not, the call is already complete.
func (ca *call) applyGuard(req kmsg.Request) bool {
	// The request is recorded before the guard runs, because finish audits it also when the guard completes the call.
	if ca.api.auditChanges != nil && ca.conn.server.audit != nil {
		ca.auditedRequest = req
	}
	auth := ca.authorizer()
	// checkAuthState lets an unauthenticated client send only ApiVersions and the SASL requests.
	if auth == nil || ca.conn.isUnauthenticated() {
		return true
	}
	denial, amend := ca.api.guard(auth, req)
	if denial != nil {
		ca.finish(denial)
		return false
	}
	ca.amend = amend
	return true
}

// filterAllowed returns the allowed elements of a list. It preserves the difference between nil and empty, because a
// null list means "all" in many requests.
func filterAllowed[T any](list []T, allowed func(*T) bool) []T {
	if list == nil {
		return nil
	}
	// The capacity of 0 forces a new array, so the original list is not overwritten.
	kept := list[:0:0]
	for i := range list {
		if allowed(&list[i]) {
			kept = append(kept, list[i])
		}
	}
	if kept == nil {
		kept = []T{}
	}
	return kept
}

// denyTopic appends the topic of a request to a response's topic list, with an error code for each of its partitions.
// It returns false, for use in a filterAllowed callback.
func denyTopic[R any](list *[]R, topic any, code int16) bool {
	var out R
	setDefaults(&out)
	from, to := reflect.Indirect(reflect.ValueOf(topic)), reflect.ValueOf(&out).Elem()
	for _, name := range [...]string{"Topic", "TopicID"} {
		if f, t := from.FieldByName(name), to.FieldByName(name); f.IsValid() && t.IsValid() {
			t.Set(f)
		}
	}
	requested, responded := from.FieldByName("Partitions"), to.FieldByName("Partitions")
	for i := range requested.Len() {
		index := requested.Index(i)
		if index.Kind() == reflect.Struct {
			index = index.FieldByName("Partition")
		}
		p := reflect.New(responded.Type().Elem())
		setDefaults(p.Interface())
		p.Elem().FieldByName("Partition").Set(index)
		p.Elem().FieldByName("ErrorCode").SetInt(int64(code))
		if f := p.Elem().FieldByName("Metadata"); f.IsValid() {
			f.Set(reflect.ValueOf(new(string)))
		}
		// Unknown offsets are -1.
		for _, name := range [...]string{"LowWatermark", "Offset", "StartOffset"} {
			if f := p.Elem().FieldByName(name); f.IsValid() {
				f.SetInt(-1)
			}
		}
		responded.Set(reflect.Append(responded, p.Elem()))
	}
	*list = append(*list, out)
	return false
}

// setDefaults sets the fields of a kmsg message to their defaults.
func setDefaults(message any) {
	if m, ok := message.(interface{ Default() }); ok {
		m.Default()
	}
}

// topicName returns the name of a topic that a request identifies by name or by ID. It is empty for an unknown ID.
func (auth *authorizer) topicName(name string, id [16]byte) string {
	if id != [16]byte{} {
		if t := auth.ca.conn.server.broker.Image().VisibleTopic(id); t != nil {
			return t.Name
		}
	}
	return name
}

// isTopicAllowed is isAllowed for a topic that is identified by name or by ID. An unknown ID is allowed, because it
// reveals nothing. A caller that looks the ID up afterwards must authorize again.
func (auth *authorizer) isTopicAllowed(op acl.Operation, name string, id [16]byte) bool {
	name = auth.topicName(name, id)
	return (name == "" && auth.ca.hasTopicIDs()) || auth.isAllowed(op, acl.Topic, name)
}

// hasTopicIDs reports whether a request for records or committed offsets identifies its topics by ID. The fields do not
// tell, because a client may send an empty name or a zero ID.
func (ca *call) hasTopicIDs() bool {
	switch kmsg.Key(ca.api.key) {
	case kmsg.Produce, kmsg.Fetch:
		return ca.version >= 13
	case kmsg.OffsetFetch:
		return ca.version >= 10
	case kmsg.ShareFetch, kmsg.ShareAcknowledge:
		return true
	}
	return false
}

// authorizeTopic is isTopicAllowed with an audit event for a denial.
func (auth *authorizer) authorizeTopic(op acl.Operation, name string, id [16]byte) bool {
	return auth.isTopicAllowed(op, name, id) || auth.authorize(op, acl.Topic, auth.topicName(name, id))
}
