package recordcopy

import (
	"fmt"
	"slices"
	"strings"

	"chronik.dev/chronik/internal/exit"
)

// Kind is a way in which a copy can fall short. It is a value of --accept.
type Kind string

// The kinds of shortfalls that a run would cause. It is refused before it writes.
const (
	Repeated  Kind = "repeated"  // records that the target may have already
	Omitted   Kind = "omitted"   // such records that are left out, because the target has equal ones
	Reordered Kind = "reordered" // keys whose older record would follow a newer one
	Reverted  Kind = "reverted"  // the same in a compacted target, where the older value would remain
	Split     Kind = "split"     // records that would go to another partition than earlier ones of their key
	Undecided Kind = "undecided" // records on which the expression of --where fails
	Exposed   Kind = "exposed"   // principals that could read a new target, but not the source
)

// The kinds of shortfalls that a run cannot prevent. It copies the other records, and then fails.
const (
	Missing Kind = "missing" // offsets that the source has deleted before a run copied them
	Stale   Kind = "stale"   // keys whose tombstone has expired before a run copied it
	Blocked Kind = "blocked" // offsets after an open transaction
)

// Kinds returns the kinds of all shortfalls.
func Kinds() []string {
	return []string{
		string(Blocked), string(Exposed), string(Missing), string(Omitted), string(Reordered), string(Repeated),
		string(Reverted), string(Split), string(Stale), string(Undecided),
	}
}

// Shortfall is a reason for which a copy is not complete.
type Shortfall struct {
	Kind Kind `json:"kind"`
	// Count is the number of records, offsets, keys or principals. It is an upper bound if the message says "may".
	Count    int64  `json:"count"`
	Message  string `json:"message"`
	Accepted bool   `json:"accepted"`
}

func (c *Copy) accepts(kind Kind) bool {
	return slices.Contains(c.Accepted, kind) || (kind == Reordered && c.IgnoresPartitions)
}

// dropShortfalls removes a kind from the plan, so that it can be counted again.
func (c *Copy) dropShortfalls(kind Kind) {
	c.plan.shortfalls = slices.DeleteFunc(c.plan.shortfalls, func(s Shortfall) bool { return s.Kind == kind })
}

// noteShortfall adds a shortfall to the plan, unless its count is 0.
func (c *Copy) noteShortfall(kind Kind, count int64, format string, args ...any) {
	if count > 0 {
		c.plan.shortfalls = append(c.plan.shortfalls,
			Shortfall{kind, count, fmt.Sprintf(format, args...), c.accepts(kind)})
	}
}

func (s Shortfall) explain() string { return fmt.Sprintf("%s; or pass --accept %s", s.Message, s.Kind) }

// explainOpen describes the shortfalls that no operator has accepted, or returns "".
func explainOpen(all []Shortfall, isRelevant func(Kind) bool) string {
	var lines []string
	for _, s := range all {
		if !s.Accepted && isRelevant(s.Kind) {
			lines = append(lines, s.explain())
		}
	}
	return strings.Join(lines, ". Also, ")
}

// refuse returns an error for the shortfalls that the run would cause.
func refuse(all []Shortfall) error {
	if why := explainOpen(all, func(k Kind) bool { return k != Missing && k != Stale && k != Blocked }); why != "" {
		return exit.Refusedf("%s", why)
	}
	return nil
}

// Err returns an error for the shortfalls that no operator has accepted.
func (s *Summary) Err() error {
	why := explainOpen(s.Shortfalls, func(Kind) bool { return true })
	switch {
	case why == "":
		return nil
	case s.Applied:
		return exit.Errorf(exit.Incomplete, "the copy is not complete: %s", why)
	}
	return exit.Errorf(exit.Incomplete, "the copy would not be complete: %s", why)
}
