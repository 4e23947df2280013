package useraccess

import (
	"encoding/json"
	"slices"
	"strings"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/acltext"
	"chronik.dev/chronik/internal/humanize"
)

// Effect is the way in which access changes.
type Effect string

// The effects.
const (
	// Granted is a gain that the new allow ACLs give by themselves. It is the stated purpose of a change.
	Granted Effect = "granted"
	// Widened is a gain that needs the removal of an ACL: a denial, or the last ACL of a resource.
	Widened Effect = "widened"
	// Lost is a loss by a new denial, or by the removal of an allow ACL.
	Lost Effect = "lost"
	// Closed is a loss because a resource gets its first ACL, which ends the effect of allow.everyone.if.no.acl.found.
	Closed Effect = "closed"
)

var effects = [...]Effect{Granted, Widened, Lost, Closed}

// Difference says that the decision changes for every request with one of its principals, hosts, resources and
// operations. The resources need not exist.
type Difference struct {
	Effect           Effect
	Principal        string // may be acl.Everyone
	ExceptPrincipals []string
	Host             string
	ExceptHosts      []string
	Resource         acltext.Resource
	ExceptResources  []acltext.Resource
	Operations       []acl.Operation
	// IsConditional means that the difference needs allow.everyone.if.no.acl.found, whose value is unknown.
	IsConditional bool
}

// ConcernsPrincipal reports whether the difference applies to a principal at some host.
func (d *Difference) ConcernsPrincipal(principal string) bool {
	return d.Principal == principal || (d.Principal == acl.Everyone && !slices.Contains(d.ExceptPrincipals, principal))
}

// Concerns reports whether the difference applies to a requester.
func (d *Difference) Concerns(who acl.Requester) bool {
	hasHost := func(host string) bool { return host == acl.Wildcard || acl.HostsOverlap(host, who.Host) }
	return d.ConcernsPrincipal(who.Principal) && hasHost(d.Host) && !slices.ContainsFunc(d.ExceptHosts, hasHost)
}

func formatEach[T any](items []T, format func(T) string) (texts []string) {
	for _, item := range items {
		texts = append(texts, format(item))
	}
	return texts
}

func formatExceptions(items []string) string {
	if len(items) == 0 {
		return ""
	}
	return " (except " + humanize.FirstFew(items, 3) + ")"
}

// DescribePermission returns a phrase such as "read,describe on topic:shop.* (except topic:shop.cards)".
func (d *Difference) DescribePermission() string {
	operations := strings.Join(formatEach(d.Operations, acltext.FormatOperation), ",")
	if slices.Equal(d.Operations, listOperations(acl.Operations(d.Resource.Kind))) {
		operations = "all operations"
	}
	text := operations + " on " + d.Resource.String() +
		formatExceptions(formatEach(d.ExceptResources, acltext.Resource.String))
	switch {
	case d.Host != acl.Wildcard:
		text += " from " + d.Host
	case len(d.ExceptHosts) > 0:
		text += " from any host"
	}
	return text + formatExceptions(d.ExceptHosts)
}

// describeSubject returns the beginning of a sentence, such as "user alice gains".
func (d *Difference) describeSubject() string {
	text := d.Principal
	if d.Principal == acl.Everyone {
		text = "everyone" + formatExceptions(formatEach(d.ExceptPrincipals, acltext.FormatPrincipal))
	} else if name, isUser := strings.CutPrefix(d.Principal, "User:"); isUser {
		text = "user " + name
	}
	if d.IsConditional {
		text = "if allow.everyone.if.no.acl.found is true, which is unknown, " + text
	}
	if d.Effect == Lost || d.Effect == Closed {
		return text + " loses"
	}
	return text + " gains"
}

// String returns a sentence. It is not escaped.
func (d *Difference) String() string { return d.describeSubject() + " " + d.DescribePermission() }

// maxPermissions limits the permissions that one sentence names.
const maxPermissions = 5

// ListPermissions names the first permissions of some differences, and counts the others.
func ListPermissions(all []*Difference) string {
	return humanize.FirstFew(formatEach(all, (*Difference).DescribePermission), maxPermissions)
}

// Summary is a sentence about one principal. It is not escaped.
type Summary struct{ Principal, Text string }

// Summarize returns a sentence for the gains of each principal, and one for its losses.
func Summarize(all []*Difference) (summaries []Summary) {
	var subjects []string
	bySubject := map[string][]*Difference{}
	for _, d := range all {
		subject := d.describeSubject()
		if bySubject[subject] == nil {
			subjects = append(subjects, subject)
		}
		bySubject[subject] = append(bySubject[subject], d)
	}
	for _, subject := range subjects {
		same := bySubject[subject]
		summaries = append(summaries, Summary{same[0].Principal, subject + " " + ListPermissions(same)})
	}
	return summaries
}

// MarshalJSON writes resources and operations in the words of the command line.
func (d *Difference) MarshalJSON() ([]byte, error) {
	return json.Marshal(struct {
		Effect           Effect   `json:"effect"`
		Principal        string   `json:"principal"`
		ExceptPrincipals []string `json:"except_principals,omitempty"`
		Host             string   `json:"host"`
		ExceptHosts      []string `json:"except_hosts,omitempty"`
		Resource         string   `json:"resource"`
		ExceptResources  []string `json:"except_resources,omitempty"`
		Operations       []string `json:"operations"`
		IsConditional    bool     `json:"conditional,omitempty"`
	}{
		d.Effect, d.Principal, d.ExceptPrincipals, d.Host, d.ExceptHosts, d.Resource.String(),
		formatEach(d.ExceptResources, acltext.Resource.String), formatEach(d.Operations, acltext.FormatOperation),
		d.IsConditional,
	})
}
