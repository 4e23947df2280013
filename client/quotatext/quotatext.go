// Package quotatext converts between client quotas and the text that users type and read, such as "user:alice
// produce=10MiB/s".
package quotatext

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/client/acltext"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/internal/exit"
)

// quotaEntityTypes lists Kafka's quota entity types with their command-line syntax: WORD:NAME for one entity, and the
// plural for the default entity.
var quotaEntityTypes = []struct{ kind, word, all, everyone string }{
	{"user", "user", "users", "every user"}, {"client-id", "client", "clients", "every client ID"},
	{"ip", "address", "addresses", "every address"},
}

// quotaKeys maps the command-line names of quotas to Kafka's names.
var quotaKeys = []struct {
	word, key, unit string
	of              string // the entity types that support the quota
}{
	{"produce", "producer_byte_rate", "B/s", "user client-id"}, {
		"fetch", "consumer_byte_rate", "B/s", "user client-id",
	},
	{"requests", "request_percentage", "%", "user client-id"}, {
		"changes", "controller_mutation_rate", "/s", "user client-id",
	},
	{"connections", "connection_creation_rate", "/s", "ip"},
}

// ParseEntity parses the quota entity at the start of args and returns the remaining arguments.
func ParseEntity(args []string) (e kadm.ClientQuotaEntity, rest []string, err error) {
	for ; len(args) > 0; args = args[1:] {
		word, name, named := strings.Cut(args[0], ":")
		at := slices.IndexFunc(quotaEntityTypes, func(k struct{ kind, word, all, everyone string }) bool {
			return (named && (word == k.word || word == k.kind)) || (!named && word == k.all)
		})
		if at < 0 {
			break
		}
		c := kadm.ClientQuotaEntityComponent{Type: quotaEntityTypes[at].kind}
		if named {
			c.Name = &name
		}
		if named && name == "" {
			return nil, nil, exit.Usagef("%s has no name; use %s for %s", args[0], quotaEntityTypes[at].all,
				quotaEntityTypes[at].everyone)
		}
		if slices.ContainsFunc(e, func(o kadm.ClientQuotaEntityComponent) bool {
			return o.Type == c.Type || o.Type == "ip" || c.Type == "ip"
		}) {
			return nil, nil, exit.Usagef(
				"unexpected %s: a quota applies to a user, a client ID, both, or an IP address", args[0])
		}
		e = append(e, c)
	}
	SortEntity(e)
	return e, args, nil
}

// CheckEntity returns an error if a name of an entity is evidently a list, a pattern or a slip. It is for new quotas,
// because an existing one must remain removable.
func CheckEntity(e kadm.ClientQuotaEntity) error {
	for _, c := range e {
		if c.Name == nil {
			continue
		}
		check := acltext.CheckName
		if c.Type == "user" {
			check = acltext.CheckUser
		}
		switch name := *c.Name; {
		case c.Type == "user" && clientAfterUser.MatchString(name):
			return exit.Usagef("%.300q would be one user; write a user and a client as a list in a file, "+
				"[user:NAME, client:ID], and as two arguments of a command", name)
		case strings.HasSuffix(name, "*"):
			return exit.Usagef("%.300q would be taken as one name, because a quota has no wildcards; give each "+
				"name, or %s for the default", name, EntityWords(kadm.ClientQuotaEntity{{Type: c.Type}})[0])
		case c.Type == "user" && strings.HasPrefix(name, "User:"):
			return exit.Usagef("%.300q is a principal; a quota names the user without User:", name)
		}
		if err := check(*c.Name); err != nil {
			return exit.Usagef("%v", err)
		}
	}
	return nil
}

var clientAfterUser = regexp.MustCompile(`[,;\s](client(-id)?:|clients$)`)

// SortEntity puts the user of an entity before its client ID.
func SortEntity(e kadm.ClientQuotaEntity) {
	slices.SortFunc(e, func(a, b kadm.ClientQuotaEntityComponent) int { return cmp.Compare(b.Type, a.Type) })
}

// FormatEntity formats an entity for a human reader.
func FormatEntity(e kadm.ClientQuotaEntity) string {
	var parts []string
	for _, c := range e {
		text := c.String()
		for _, k := range quotaEntityTypes {
			if k.kind == c.Type && c.Name == nil {
				text = k.everyone
			} else if k.kind == c.Type {
				text = k.word + " " + *c.Name
			}
		}
		// The order is reversed to read "client X of user Y".
		parts = append([]string{text}, parts...)
	}
	return strings.Join(parts, " of ")
}

// SameEntity reports whether two entities with sorted components are equal.
func SameEntity(a, b kadm.ClientQuotaEntity) bool {
	return slices.EqualFunc(a, b, func(x, y kadm.ClientQuotaEntityComponent) bool {
		return x.Type == y.Type && (x.Name == nil) == (y.Name == nil) && (x.Name == nil || *x.Name == *y.Name)
	})
}

// LookupKey returns Kafka's name and the unit of the quota that word names, if the entity supports it.
func LookupKey(word string, e kadm.ClientQuotaEntity) (key, unit string, err error) {
	var known []string
	for _, k := range quotaKeys {
		if fits := strings.Contains(k.of, e[0].Type); fits && (word == k.word || word == k.key) {
			return k.key, k.unit, nil
		} else if fits {
			known = append(known, k.word)
		}
	}
	text := fmt.Sprintf("%q is not a quota key for %s; valid keys: %s", word, FormatEntity(e),
		strings.Join(known, ", "))
	if like := kafkatext.ClosestName(word, known); like != "" {
		text += "; did you mean " + like + "?"
	}
	return "", "", exit.Usagef("%s", text)
}

// ShortName returns the command-line name for Kafka's name of a quota, or key itself if there is none.
func ShortName(key string) string {
	for _, k := range quotaKeys {
		if k.key == key {
			return k.word
		}
	}
	return key
}

// FormatQuotas formats quotas as they are typed on the command line. Unknown quotas keep Kafka's names.
func FormatQuotas(values kadm.ClientQuotaValues) string {
	var parts []string
	for _, k := range quotaKeys {
		for _, v := range values {
			if v.Key == k.key {
				parts = append(parts, k.word+"="+kafkatext.FormatRate(v.Value, k.unit))
			}
		}
	}
	for _, v := range values {
		if !slices.ContainsFunc(quotaKeys, func(k struct{ word, key, unit, of string }) bool {
			return k.key == v.Key
		}) {
			parts = append(parts, v.Key+"="+kafkatext.FormatRate(v.Value, ""))
		}
	}
	return strings.Join(parts, " ")
}

// FormatRates is FormatQuotas for a map from Kafka's names to the values.
func FormatRates(rates map[string]float64) string {
	var values kadm.ClientQuotaValues
	for _, key := range slices.Sorted(maps.Keys(rates)) {
		values = append(values, kadm.ClientQuotaValue{Key: key, Value: rates[key]})
	}
	return FormatQuotas(values)
}

// FormatRate formats the value of a quota with its unit. key is Kafka's name.
func FormatRate(key string, value float64) string {
	for _, k := range quotaKeys {
		if k.key == key {
			return kafkatext.FormatRate(value, k.unit)
		}
	}
	return kafkatext.FormatRate(value, "")
}

// EntityWords returns an entity as it is typed on the command line.
func EntityWords(e kadm.ClientQuotaEntity) (words []string) {
	for _, c := range e {
		word := c.String()
		for _, k := range quotaEntityTypes {
			if k.kind == c.Type && c.Name == nil {
				word = k.all
			} else if k.kind == c.Type {
				word = k.word + ":" + *c.Name
			}
		}
		words = append(words, word)
	}
	return words
}
