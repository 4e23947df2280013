package logread

import (
	"bytes"
	"regexp"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/internal/exit"
)

// Criteria select records. They are the values of the flags of `consume`.
type Criteria struct {
	Keys, KeyRegexes, Values, ValueRegexes, Headers []string
}

// Filter is a list of conditions, all of which a record must meet. A null key or value meets no condition on it.
type Filter []func(*kgo.Record) bool

// Matches reports whether a record meets all conditions.
func (f Filter) Matches(r *kgo.Record) bool {
	for _, condition := range f {
		if !condition(r) {
			return false
		}
	}
	return true
}

// Compile returns the filter, or a usage error.
func (o *Criteria) Compile() (Filter, error) {
	var f Filter
	if len(o.Keys) > 0 {
		f = append(f, func(r *kgo.Record) bool { return r.Key != nil && slices.Contains(o.Keys, string(r.Key)) })
	}
	for _, text := range o.Values {
		part := []byte(text)
		f = append(f, func(r *kgo.Record) bool { return r.Value != nil && bytes.Contains(r.Value, part) })
	}
	for _, text := range o.KeyRegexes {
		x, err := regexp.Compile(text)
		if err != nil {
			return nil, exit.Usagef("--key-regex: %w", err)
		}
		f = append(f, func(r *kgo.Record) bool { return r.Key != nil && x.Match(r.Key) })
	}
	for _, text := range o.ValueRegexes {
		x, err := regexp.Compile(text)
		if err != nil {
			return nil, exit.Usagef("--value-regex: %w", err)
		}
		f = append(f, func(r *kgo.Record) bool { return r.Value != nil && x.Match(r.Value) })
	}
	for _, text := range o.Headers {
		name, value, hasValue := strings.Cut(text, "=")
		if name == "" {
			return nil, exit.Usagef("--header %q has no name; use NAME or NAME=VALUE", text)
		}
		f = append(f, func(r *kgo.Record) bool {
			return slices.ContainsFunc(r.Headers, func(h kgo.RecordHeader) bool {
				return h.Key == name && (!hasValue || (h.Value != nil && string(h.Value) == value))
			})
		})
	}
	return f, nil
}
