package acltext

import (
	"cmp"
	"slices"
	"strings"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/internal/advice"
)

// Entry is a binding with Kafka's field names, for JSON output.
type Entry struct {
	Principal  string `json:"principal"`
	Host       string `json:"host"`
	Operation  string `json:"operation"`
	Permission string `json:"permission"`
	Kind       string `json:"resource_type"`
	Name       string `json:"resource_name"`
	Pattern    string `json:"pattern_type"`
}

// NewEntry converts a binding to an Entry.
func NewEntry(b acl.Binding) Entry {
	return Entry{
		b.Principal, b.Host, b.Operation.String(), b.Permission.String(), b.Resource.String(), b.Name,
		b.Pattern.String(),
	}
}

// nouns holds three phrases for each kind of resource: for a literal name, for the wildcard, and for a prefix.
var nouns = map[acl.Resource][3]string{
	acl.Topic:           {"topic ", "every topic", "topics with the prefix "},
	acl.Group:           {"group ", "every group", "groups with the prefix "},
	acl.TransactionalID: {"transactional ID ", "every transactional ID", "transactional IDs with the prefix "},
	acl.DelegationToken: {"delegation token ", "every delegation token", "delegation tokens with the prefix "},
	acl.User:            {"", "everyone", "users with the prefix "},
}

// nounPhrase returns the resource as the object of a sentence.
func (r Resource) nounPhrase() string {
	n, known := nouns[r.Kind]
	switch {
	case r.Kind == acl.Cluster:
		return "the cluster"
	case !known:
		return r.String()
	case r.Pattern == acl.Prefixed:
		return n[2] + r.Name
	case r.Name == acl.Wildcard:
		return n[1]
	}
	return n[0] + r.Name
}

// verbs holds the phrases for operations whose name is not a usable verb.
var verbs = map[acl.Operation]string{
	acl.All: "do everything with", acl.ClusterAction: "act as a broker of",
	acl.DescribeConfigs: "describe the settings of", acl.AlterConfigs: "alter the settings of",
	acl.IdempotentWrite: "write idempotently to", acl.CreateTokens: "create tokens for",
	acl.DescribeTokens: "describe tokens of",
}

// Sentences describes bindings with one sentence for each combination of principal, resource, permission and host.
func Sentences(all []acl.Binding) (lines []string) {
	key := func(b acl.Binding) acl.Binding { b.Operation = 0; return b }
	all = slices.Clone(all)
	slices.SortStableFunc(all, func(a, b acl.Binding) int {
		return cmp.Or(cmp.Compare(a.Principal, b.Principal), cmp.Compare(a.Resource, b.Resource),
			cmp.Compare(a.Name, b.Name), cmp.Compare(a.Pattern, b.Pattern),
			cmp.Compare(a.Permission, b.Permission), cmp.Compare(a.Host, b.Host), cmp.Compare(a.Operation, b.Operation))
	})
	for len(all) > 0 {
		n := 1
		for n < len(all) && key(all[n]) == key(all[0]) {
			n++
		}
		lines = append(lines, formatSentence(all[:n]))
		all = all[n:]
	}
	return lines
}

// formatSentence describes bindings that differ only in their operations.
func formatSentence(same []acl.Binding) string {
	b := same[0]
	may, from := " may ", ""
	if b.Permission == acl.Deny {
		may = " must not "
	}
	if b.Host != acl.Wildcard {
		from = ", from " + b.Host
	}
	who := FormatPrincipal(b.Principal)
	if b.Principal == acl.Everyone {
		who = "everyone"
	}
	actions := make([]string, len(same))
	for i, b := range same {
		actions[i] = cmp.Or(verbs[b.Operation], strings.ToLower(b.Operation.String()))
	}
	last := len(actions) - 1
	text := actions[last]
	if last > 0 {
		text = strings.Join(actions[:last], ", ") +
			map[bool]string{true: " or ", false: " and "}[b.Permission == acl.Deny] + text
	}
	return advice.Escape(who + may + text + " " + Resource{b.Resource, b.Pattern, b.Name}.nounPhrase() +
		from)
}
