// Package acltext converts between ACL bindings and the text that users type and read, such as "alice may read topics
// with the prefix pay".
//
// A command line names a principal (alice), operations (read,write) and resources (topic:orders, topic:pay*, cluster).
// The form of each word identifies its role. ParseSelection parses a command line, and Selection.Bindings and
// Selection.Matches interpret it. Sentences formats bindings for humans, and Entry for programs.
//
// Resource.String and FormatPrincipal return text that parses to the same value. The package never creates a binding
// that Kafka would ignore, or one whose name is evidently a list or a slip.
package acltext

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
)

// Resource is the resource pattern of an ACL binding.
type Resource struct {
	Kind    acl.Resource
	Pattern acl.Pattern
	Name    string
}

// resourceKinds lists the words that can precede a resource name. The first word for a kind is the one that is printed.
var resourceKinds = []struct {
	word string
	kind acl.Resource
}{
	{"topic", acl.Topic}, {"group", acl.Group}, {"txn", acl.TransactionalID}, {"transactional-id", acl.TransactionalID},
	{"cluster", acl.Cluster},
	{"token", acl.DelegationToken}, {"tokens-of", acl.User},
}

// String returns the resource as it is typed on the command line.
func (r Resource) String() string {
	if r.Kind == acl.Cluster {
		return "cluster"
	}
	name := r.Name
	switch {
	case r.Pattern == acl.Prefixed:
		name += "*"
	case name != acl.Wildcard && strings.HasSuffix(name, "*"):
		name = strings.TrimSuffix(name, "*") + `\*`
	}
	for _, k := range resourceKinds {
		if k.kind == r.Kind {
			return k.word + ":" + name
		}
	}
	return r.Kind.String() + ":" + name
}

// parseResource parses a resource. isResource reports whether the word has the form of a resource, even if it is
// invalid.
func parseResource(word string) (r Resource, isResource bool, err error) {
	kind, name, named := strings.Cut(word, ":")
	for _, k := range resourceKinds {
		if !strings.EqualFold(kind, k.word) || (!named && k.kind != acl.Cluster) {
			continue
		}
		r = Resource{k.kind, acl.Literal, name}
		prefix, star := strings.CutSuffix(name, "*")
		switch {
		case k.kind == acl.Cluster && (name == "" || name == acl.ClusterName):
			r.Name = acl.ClusterName
		case k.kind == acl.Cluster:
			return r, true, fmt.Errorf("%s: the cluster resource has no name; use cluster", word)
		case name == "":
			return r, true, fmt.Errorf("%s has no name; use %sNAME, %[2]sPREFIX* or %[2]s*", word, word)
		case star && strings.HasSuffix(prefix, `\`):
			r.Name = strings.TrimSuffix(prefix, `\`) + "*"
		case star && prefix != "":
			r.Pattern, r.Name = acl.Prefixed, prefix
		case k.kind == acl.User && name != acl.Wildcard:
			r.Name = ParsePrincipal(name)
		}
		return r, true, nil
	}
	return r, false, nil
}

// ParsePrincipal expands a name to Kafka's TYPE:NAME form.
func ParsePrincipal(name string) string {
	kind, rest, typed := strings.Cut(name, ":")
	switch {
	case !typed:
		return "User:" + name
	case strings.EqualFold(kind, "user"):
		return "User:" + rest
	}
	return name
}

// FormatPrincipal returns a principal as it is typed on the command line. It omits "User:" unless the bare name would
// be ambiguous.
func FormatPrincipal(principal string) string {
	name, user := strings.CutPrefix(principal, "User:")
	_, operation := acl.ParseOperation(name)
	if _, resource, _ := parseResource(name); !user || name == "" || resource || operation ||
		strings.ContainsAny(name, ":,") {
		return principal
	}
	return name
}

// Selection is what a command line names. Parts that were omitted are empty.
type Selection struct {
	Principal  string
	Operations []acl.Operation
	Resources  []Resource
}

// ParseSelection parses the arguments of an ACL command. If principalFirst is set, the first argument is the principal.
// Otherwise the principal is the argument that is neither an operation nor a resource.
func ParseSelection(args []string, principalFirst bool) (s Selection, err error) {
	for i, word := range args {
		resource, isResource, err := parseResource(word)
		if i == 0 && principalFirst {
			isResource = false
		}
		operations, operationErr := parseOperations(word)
		switch {
		case err != nil && isResource:
			return s, err
		case isResource:
			s.Resources = append(s.Resources, resource)
		case i == 0 && principalFirst:
			s.Principal = ParsePrincipal(word)
		case operationErr == nil:
			s.Operations = append(s.Operations, operations...)
		case s.Principal == "":
			s.Principal = ParsePrincipal(word)
		default:
			return s, operationErr
		}
	}
	return s, nil
}

func parseOperations(word string) (all []acl.Operation, err error) {
	for name := range strings.SplitSeq(word, ",") {
		o, ok := acl.ParseOperation(name)
		if !ok || o == acl.AnyOperation {
			text := fmt.Sprintf("%q is neither an operation (such as read or describe-configs) nor a resource "+
				"(topic:NAME, group:NAME, txn:NAME or cluster)", word)
			if like := humanize.Nearest(strings.ToLower(name), operationNames(^0), 3); like != "" {
				text += "; did you mean " + like + "?"
			}
			return nil, errors.New(text)
		}
		all = append(all, o)
	}
	return all, nil
}

// Keywords returns the fixed words that can follow a principal: all operations, and "cluster".
func Keywords() []string { return append(operationNames(1<<(acl.DescribeTokens+1)-1), "cluster") }

// operationNames returns the command-line names of the operations in a bit set.
func operationNames(set int32) (all []string) {
	for o := acl.All; o <= acl.DescribeTokens; o++ {
		if set&(1<<o) != 0 {
			all = append(all, FormatOperation(o))
		}
	}
	return all
}

// FormatOperation returns the command-line name of an operation, such as describe-configs for DescribeConfigs.
func FormatOperation(o acl.Operation) string {
	var b strings.Builder
	for i, r := range o.String() {
		if i > 0 && r >= 'A' && r <= 'Z' {
			b.WriteByte('-')
		}
		b.WriteRune(r)
	}
	return strings.ToLower(b.String())
}

// Roles holds the --producer and --consumer shorthands.
type Roles struct{ Producer, Consumer bool }

// operationsFor returns the operations that the shorthands grant on a kind of resource, as in kafka-acls.
func (r Roles) operationsFor(kind acl.Resource) (all []acl.Operation) {
	if r.Producer && kind == acl.Topic {
		all = append(all, acl.Write, acl.Describe, acl.Create)
	}
	if r.Producer && kind == acl.TransactionalID {
		all = append(all, acl.Write, acl.Describe)
	}
	if r.Consumer && kind == acl.Topic {
		all = append(all, acl.Read, acl.Describe)
	}
	if r.Consumer && kind == acl.Group {
		all = append(all, acl.Read)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// Bindings returns the bindings that allow or deny the selection for clients at host.
func (s *Selection) Bindings(roles Roles, permission acl.Permission, host string) (all []acl.Binding, err error) {
	has := func(kind acl.Resource) bool {
		return slices.ContainsFunc(s.Resources, func(r Resource) bool { return r.Kind == kind })
	}
	switch short := roles.Producer || roles.Consumer; {
	case len(s.Resources) == 0:
		return nil, errors.New("no resource given; add topic:NAME, topic:PREFIX*, group:NAME, txn:NAME or cluster")
	case len(s.Operations) == 0 && !short:
		return nil, errors.New(
			"no operation given; add one such as read, write or all, or use --producer or --consumer")
	case short && !has(acl.Topic):
		return nil, errors.New("--producer and --consumer need a topic; add topic:NAME")
	case roles.Consumer && !has(acl.Group):
		return nil, errors.New("--consumer also needs a group; add group:NAME, or group:* for all groups")
	}
	if err := CheckUser(strings.TrimPrefix(s.Principal, "User:")); err != nil {
		return nil, err
	}
	if err := acl.CheckHost(host); err != nil {
		return nil, err
	}
	host = JavaHost(host)
	for _, r := range s.Resources {
		if err := r.Check(); err != nil {
			return nil, err
		}
		operations := slices.Concat(roles.operationsFor(r.Kind), s.Operations)
		if len(operations) == 0 {
			return nil, fmt.Errorf("the --producer or --consumer shorthand does not cover %s; grant an operation on "+
				"it in a separate command", r)
		}
		for _, o := range operations {
			if valid := acl.Operations(r.Kind) | 1<<acl.All; valid&(1<<o) == 0 {
				return nil, fmt.Errorf("operation %s does not apply to %s; valid operations are %s", FormatOperation(o),
					r, strings.Join(operationNames(valid), ", "))
			}
			b := acl.Binding{
				Resource: r.Kind, Pattern: r.Pattern, Name: r.Name, Principal: s.Principal, Host: host, Operation: o,
				Permission: permission,
			}
			if !slices.Contains(all, b) {
				all = append(all, b)
			}
		}
	}
	return all, nil
}

// Matches reports whether the selection matches b. If exactly is set, b must name the same principal, operation and
// resource. Otherwise b also matches if it applies to them through a wildcard, a prefix or the operation All.
func (s *Selection) Matches(b acl.Binding, exactly bool) bool {
	if s.Principal != "" && b.Principal != s.Principal && (exactly || b.Principal != acl.Everyone) {
		return false
	}
	if len(s.Operations) > 0 && !slices.Contains(s.Operations, b.Operation) && (exactly || b.Operation != acl.All) {
		return false
	}
	return len(s.Resources) == 0 || slices.ContainsFunc(s.Resources, func(r Resource) bool {
		if r.Kind != b.Resource {
			return false
		}
		if r.Pattern == b.Pattern && r.Name == b.Name {
			return true
		}
		return !exactly && ((b.Pattern == acl.Literal && b.Name == acl.Wildcard) ||
			(b.Pattern == acl.Prefixed && strings.HasPrefix(r.Name, b.Name)))
	})
}

// AllowCommand returns the command that grants a denied operation. user is empty if it is unknown.
func AllowCommand(user string, o acl.Operation, r Resource) advice.Step {
	principal := "PRINCIPAL"
	if user != "" {
		principal = FormatPrincipal(ParsePrincipal(user))
	}
	return advice.Command("acl allow", principal, FormatOperation(o), r.String())
}
