package logread

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/itchyny/gojq"
	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/client/schemas"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
)

// Criteria select records. They are the values of the flags of `consume`.
type Criteria struct {
	Keys, KeyRegexes, Values, ValueRegexes, Headers []string
	Expressions                                     []string // in the language of jq
}

// Filter is a list of conditions, all of which a record must meet. A condition uses the decoded key and value where
// there are any. A null key or value meets no condition on its text.
type Filter []func(r *kgo.Record, decoded *schemas.Record) (bool, error)

// Matches reports whether a record meets all conditions. A record on which an expression fails does not, and is added
// to undecided. The only error is ErrEndless.
func (f Filter) Matches(r *kgo.Record, decoded *schemas.Record, undecided *Undecided) (bool, error) {
	for _, condition := range f {
		isMet, err := condition(r, decoded)
		if errors.Is(err, ErrEndless) {
			return false, err
		}
		if err != nil {
			undecided.Records++
			if undecided.First == "" {
				undecided.First = fmt.Sprintf("offset %d of %s-%d: %v", r.Offset, r.Topic, r.Partition, err)
			}
		}
		if !isMet {
			return false, nil
		}
	}
	return true, nil
}

// Undecided counts the records on which an expression has failed, so that they do not pass for records that differ.
type Undecided struct {
	Records int64  `json:"records"`
	First   string `json:"first"` // the place and the error; may contain unprintable characters
}

// Plus adds the count of a later read.
func (u Undecided) Plus(later Undecided) Undecided {
	return Undecided{u.Records + later.Records, cmp.Or(u.First, later.First)}
}

// Warning returns the warning for a count that is not 0.
func (u Undecided) Warning() string {
	return fmt.Sprintf("skipped %s on which the expression fails, first at %s", humanize.Count(u.Records, "record"),
		u.First)
}

func (f *Filter) addForKey(isMet func([]byte) bool) {
	*f = append(*f, func(r *kgo.Record, decoded *schemas.Record) (bool, error) {
		key := decoded.DecodedKey.Searchable(r.Key)
		return key != nil && isMet(key), nil
	})
}

func (f *Filter) addForValue(isMet func([]byte) bool) {
	*f = append(*f, func(r *kgo.Record, decoded *schemas.Record) (bool, error) {
		value := decoded.DecodedValue.Searchable(r.Value)
		return value != nil && isMet(value), nil
	})
}

// ReadsClock reports whether the time of a run can decide which records it selects.
func (o *Criteria) ReadsClock() bool {
	return slices.ContainsFunc(o.Expressions, func(text string) bool {
		// gojq has no function that walks its syntax tree.
		query, _ := gojq.Parse(text)
		tree, _ := json.Marshal(query)
		return bytes.Contains(tree, []byte(`"Func":{"Name":"now"`))
	})
}

// Compile returns the filter, or a usage error.
func (o *Criteria) Compile() (Filter, error) {
	var f Filter
	if len(o.Keys) > 0 {
		f.addForKey(func(key []byte) bool { return slices.Contains(o.Keys, string(key)) })
	}
	for _, text := range o.Values {
		part := []byte(text)
		f.addForValue(func(value []byte) bool { return bytes.Contains(value, part) })
	}
	for _, text := range o.KeyRegexes {
		x, err := regexp.Compile(text)
		if err != nil {
			return nil, exit.Usagef("--key-regex: %w", err)
		}
		f.addForKey(x.Match)
	}
	for _, text := range o.ValueRegexes {
		x, err := regexp.Compile(text)
		if err != nil {
			return nil, exit.Usagef("--value-regex: %w", err)
		}
		f.addForValue(x.Match)
	}
	for _, text := range o.Headers {
		name, value, hasValue := strings.Cut(text, "=")
		if name == "" {
			return nil, exit.Usagef("--header %q has no name; use NAME or NAME=VALUE", text)
		}
		f = append(f, func(r *kgo.Record, _ *schemas.Record) (bool, error) {
			return slices.ContainsFunc(r.Headers, func(h kgo.RecordHeader) bool {
				return h.Key == name && (!hasValue || (h.Value != nil && string(h.Value) == value))
			}), nil
		})
	}
	// Expressions come last, because they cost the most, and need not work for what the other conditions exclude.
	for _, text := range o.Expressions {
		if strings.TrimSpace(text) == "" {
			return nil, exit.Usagef("--where is empty; give an expression such as .id == 4711")
		}
		e, err := compileExpression(text)
		if err != nil {
			return nil, exit.Usagef("--where: %w", err)
		}
		f = append(f, e.matches)
	}
	return f, nil
}
