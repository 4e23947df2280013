package acltext

import (
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"chronik.dev/chronik/broker/metadata/acl"
)

var (
	// plainList matches ordinary names with separators. A distinguished name has "=", so it is none. A space alone
	// separates nothing, because a person's name or a client ID may have one.
	plainList = regexp.MustCompile(`^[\[{]?[\pL\pN_.@:/*" -]*([,;\n\r\t][\pL\pN_.@:/*" -]*)+[\]}]?$|^\['.*'\]$`)
	// secondItem matches the beginning of another principal, resource or entity.
	secondItem = regexp.MustCompile(
		`(?i)[,;\s](user|topic|group|txn|transactional-id|client|client-id|address|ip):\S`)
	variable = regexp.MustCompile(`\$\{[\w.]+\}|\{\{.*\}\}|\$\(\w+\)|^\$[A-Z_][A-Z\d_]*$|<no value>`)
	// spacedSubject matches a distinguished name with white space after a separating comma.
	spacedSubject = regexp.MustCompile(`(?s)^[A-Za-z]+=.*[^\\],\s+[A-Za-z]+=`)
)

func isBlank(c rune) bool { return unicode.IsSpace(c) || c == '\u200b' || c == '\ufeff' }

// CheckName returns an error if the name of a user, a group, a transactional ID or a client is evidently a list or a
// slip. The cluster would accept an ACL or a quota for such a name, which would then apply to no client.
func CheckName(name string) error {
	var reason string
	switch {
	case !utf8.ValidString(name):
		reason = "is not UTF-8; correct its encoding"
	case strings.HasSuffix(name, "\n"):
		reason = "ends with a line break; remove it, or in YAML write the name on one line"
	case strings.TrimFunc(name, isBlank) != name:
		reason = "begins or ends with white space; remove it"
	case plainList.MatchString(name) || secondItem.MatchString(name):
		reason = "is a list, but would be taken as one name; give each name separately"
	case variable.MatchString(name):
		reason = "has a variable that was not expanded; write its value"
	default:
		return nil
	}
	return fmt.Errorf("%.300q %s", name, reason)
}

// CheckUser is CheckName for a user, which also rejects patterns and misspelled subjects of certificates.
func CheckUser(name string) error {
	switch err := CheckName(name); {
	case err != nil:
		return err
	case name != acl.Wildcard && (strings.HasSuffix(name, "*") || strings.HasPrefix(name, "*@")):
		return fmt.Errorf("%.300q would match only a user of exactly that name, because a principal has no prefixes "+
			"or patterns; name each user", name)
	case strings.HasPrefix(name, "User:"):
		return fmt.Errorf("%.300q follows User: already; write that prefix once", name)
	case spacedSubject.MatchString(name):
		return fmt.Errorf("%.300q has white space after a comma, which the subject of a certificate does not; "+
			"remove it", name)
	}
	return nil
}

// Check returns an error if the name of the resource can match nothing, or is evidently a list or a slip.
func (r Resource) Check() error {
	if r.Kind == acl.Topic {
		return (&acl.Binding{Resource: r.Kind, Pattern: r.Pattern, Name: r.Name}).CheckName()
	}
	name := r.Name
	if r.Pattern == acl.Literal {
		name = strings.TrimSuffix(name, "*") // the wildcard, or a star that was escaped
	}
	if err := CheckName(r.Name); err != nil || r.Kind == acl.User || !strings.Contains(name, "*") {
		return err
	}
	return fmt.Errorf("%.300q has a * that is no wildcard; an ACL is for one name, for a prefix, or for all names", r)
}
