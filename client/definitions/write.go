package definitions

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/acltext"
	"chronik.dev/chronik/client/quotatext"
)

// Document is a Set in the shape of a file. Equal sets have equal documents.
type Document struct {
	ClusterSettings map[string]string     `json:"cluster-settings,omitzero"`
	Topics          map[string]TopicEntry `json:"topics,omitzero"`
	ACLs            []ACLEntry            `json:"acls,omitzero"`
	Quotas          []map[string]any      `json:"quotas,omitzero"` // "entity" has words, and each other key a rate
}

// TopicEntry is a topic in a Document.
type TopicEntry struct {
	Partitions int               `json:"partitions,omitzero"`
	Replicas   int               `json:"replication-factor,omitzero"`
	Settings   map[string]string `json:"settings,omitempty"`
}

// ACLEntry holds the ACLs of a Document that differ only in their operations.
type ACLEntry struct {
	Principal string   `json:"principal"`
	Allow     []string `json:"allow,omitempty"`
	Deny      []string `json:"deny,omitempty"`
	Resources []string `json:"resources"`
	Host      string   `json:"host,omitempty"`
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

func sortedACLs[V any](m map[acl.Binding]V) []acl.Binding {
	return slices.SortedFunc(maps.Keys(m), func(a, b acl.Binding) int {
		return cmp.Or(cmp.Compare(a.Principal, b.Principal), cmp.Compare(a.Resource, b.Resource),
			cmp.Compare(a.Name, b.Name), cmp.Compare(a.Pattern, b.Pattern), cmp.Compare(a.Permission, b.Permission),
			cmp.Compare(a.Host, b.Host), cmp.Compare(a.Operation, b.Operation))
	})
}

func formatSettings(all map[string]setting) map[string]string {
	texts := map[string]string{}
	for key, s := range all {
		texts[key] = withUnit(key, s.value)
	}
	return texts
}

// Document returns the set in the shape of a file.
func (s *Set) Document() *Document {
	d := &Document{}
	// A file without any section could not be applied.
	if len(s.cluster) > 0 || (s.topics == nil && s.acls == nil && s.quotas == nil) {
		d.ClusterSettings = formatSettings(s.cluster)
	}
	if s.topics != nil {
		d.Topics = map[string]TopicEntry{}
	}
	for name, t := range s.topics {
		d.Topics[name] = TopicEntry{t.partitions, t.replicas, formatSettings(t.settings)}
	}
	if s.acls != nil {
		d.ACLs = []ACLEntry{}
	}
	var previous acl.Binding
	for _, b := range sortedACLs(s.acls) {
		previous.Operation = b.Operation
		if b != previous {
			e := ACLEntry{Principal: acltext.FormatPrincipal(b.Principal), Resources: []string{resourceOf(b).String()}}
			if b.Host != acl.Wildcard {
				e.Host = b.Host
			}
			d.ACLs = append(d.ACLs, e)
		}
		previous = b
		e := &d.ACLs[len(d.ACLs)-1]
		if b.Permission == acl.Allow {
			e.Allow = append(e.Allow, acltext.FormatOperation(b.Operation))
		} else {
			e.Deny = append(e.Deny, acltext.FormatOperation(b.Operation))
		}
	}
	if s.quotas != nil {
		d.Quotas = []map[string]any{}
	}
	for _, id := range sortedKeys(s.quotas) {
		e := map[string]any{"entity": quotatext.EntityWords(s.quotas[id].entity)}
		for key, rate := range s.quotas[id].rates {
			e[quotatext.ShortName(key)] = quotatext.FormatRate(key, rate)
		}
		d.Quotas = append(d.Quotas, e)
	}
	return d
}

var (
	plainName = regexp.MustCompile(`^[A-Za-z_]([\w.:/*-]*[\w*])?$`)
	// keyword matches the names that some version of YAML takes for a boolean or for null.
	keyword    = regexp.MustCompile(`^(?i:y|n|yes|no|on|off|true|false|null)$`)
	plainValue = regexp.MustCompile(`^(true|false|0|-?[1-9]\d*([dhms%]|([KMGT]i?)?B(/s)?|/s)?|\d+\.\d*[1-9])$`)
)

// quoteName returns text as a scalar that every reader of YAML takes for that text. Go's escapes are also YAML's, and
// they keep a name that a client has chosen from controlling a terminal.
func quoteName(text string) string {
	if plainName.MatchString(text) && !keyword.MatchString(text) {
		return text
	}
	return strconv.Quote(text)
}

func quoteValue(text string) string {
	if plainValue.MatchString(text) {
		return text
	}
	return quoteName(text)
}

func quoteList(words []string) string {
	quoted := make([]string, len(words))
	for i, word := range words {
		quoted[i] = quoteName(word)
	}
	return "[" + strings.Join(quoted, ", ") + "]"
}

// WriteYAML writes the document as a file. It has no time and no name of a cluster, so that a diff shows only changes.
func (d *Document) WriteYAML(w io.Writer) error {
	var b strings.Builder
	writeHeading := func(section string, isPresent bool, entries int, empty string) {
		if isPresent && entries == 0 {
			fmt.Fprintf(&b, "%s: %s\n", section, empty)
		} else if isPresent {
			fmt.Fprintf(&b, "%s:\n", section)
		}
	}
	writeSettings := func(indent string, all map[string]string) {
		for _, key := range sortedKeys(all) {
			fmt.Fprintf(&b, "%s%s: %s\n", indent, quoteName(key), quoteValue(all[key]))
		}
	}
	writeHeading(ClusterSettings, d.ClusterSettings != nil, len(d.ClusterSettings), "{}")
	writeSettings("  ", d.ClusterSettings)
	writeHeading(Topics, d.Topics != nil, len(d.Topics), "{}")
	for _, name := range sortedKeys(d.Topics) {
		t := d.Topics[name]
		fmt.Fprintf(&b, "  %s:\n    partitions: %d\n    replication-factor: %d\n", quoteName(name), t.Partitions,
			t.Replicas)
		writeHeading("    settings", len(t.Settings) > 0, len(t.Settings), "")
		writeSettings("      ", t.Settings)
	}
	writeHeading(ACLs, d.ACLs != nil, len(d.ACLs), "[]")
	for _, e := range d.ACLs {
		fmt.Fprintf(&b, "  - principal: %s\n", quoteName(e.Principal))
		if len(e.Allow) > 0 {
			fmt.Fprintf(&b, "    allow: %s\n", quoteList(e.Allow))
		} else {
			fmt.Fprintf(&b, "    deny: %s\n", quoteList(e.Deny))
		}
		fmt.Fprintf(&b, "    resources: %s\n", quoteList(e.Resources))
		if e.Host != "" {
			fmt.Fprintf(&b, "    host: %s\n", quoteName(e.Host))
		}
	}
	writeHeading(Quotas, d.Quotas != nil, len(d.Quotas), "[]")
	for _, e := range d.Quotas {
		fmt.Fprintf(&b, "  - entity: %s\n", quoteList(e["entity"].([]string)))
		for _, key := range sortedKeys(e) {
			if rate, isRate := e[key].(string); isRate {
				fmt.Fprintf(&b, "    %s: %s\n", quoteName(key), quoteValue(rate))
			}
		}
	}
	_, err := io.WriteString(w, b.String())
	return err
}
