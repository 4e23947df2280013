package session

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/acltext"
	"chronik.dev/chronik/internal/advice"
)

// Permission is an operation on a resource that a request requires.
type Permission struct {
	Operation acl.Operation
	Resource  acltext.Resource
}

// Needs returns the permissions for operation o on the named resources of one kind.
func Needs(kind acl.Resource, o acl.Operation, names ...string) (all []Permission) {
	for _, name := range names {
		all = append(all, Permission{o, acltext.Resource{Kind: kind, Pattern: acl.Literal, Name: name}})
	}
	return all
}

// NeedsCluster returns the permission for operation o on the cluster.
func NeedsCluster(o acl.Operation) Permission { return Needs(acl.Cluster, o, acl.ClusterName)[0] }

// authorizationErrors maps each authorization error code to the kind of resource that it refers to.
var authorizationErrors = []struct {
	code *kerr.Error
	kind acl.Resource
}{
	{kerr.TopicAuthorizationFailed, acl.Topic}, {kerr.GroupAuthorizationFailed, acl.Group},
	{kerr.TransactionalIDAuthorizationFailed, acl.TransactionalID},
	{kerr.ClusterAuthorizationFailed, acl.Cluster},
}

const maxSuggestedACLs = 3 // per error message

// suggestACLs returns the commands that would allow a denied request, or a pointer to `acl list` if the required
// permissions are unknown. It returns "" if err is not an authorization error.
func (s *Session) suggestACLs(err error, needs []Permission) string {
	for _, r := range authorizationErrors {
		if !errors.Is(err, r.code) {
			continue
		}
		if !slices.ContainsFunc(needs, func(n Permission) bool { return n.Resource.Kind == r.kind }) {
			// The error may name another resource than the one that needs the ACL: an idempotent producer needs Write
			// on a topic, but gets CLUSTER_AUTHORIZATION_FAILED.
			r.kind = acl.AnyResource
		}
		var commands []string
		// An administrator has other credentials.
		administrator := s.Advice
		administrator.CommandConfig = ""
		principal := s.Dialer.Principal(s.parent, s.Address)
		for _, n := range needs {
			if n.Operation == acl.Describe && acl.Operations(n.Resource.Kind)&(1<<s.Purpose) != 0 {
				n.Operation = s.Purpose
			}
			command := acltext.AllowCommand(principal, n.Operation, n.Resource).In(administrator).String()
			if (n.Resource.Kind == r.kind || r.kind == acl.AnyResource) && !slices.Contains(commands, command) &&
				len(commands) < maxSuggestedACLs {
				commands = append(commands, command)
			}
		}
		if len(commands) > 0 {
			return fmt.Sprintf("an administrator can grant access: %s", strings.Join(commands, "; "))
		}
		list := administrator.Command("acl list").Quoted()
		if principal != "" {
			return fmt.Sprintf("an administrator can check the ACLs of %s with %s",
				advice.Escape(acltext.ParsePrincipal(principal)), list)
		}
		return "an administrator can check the ACLs with " + list
	}
	return ""
}
