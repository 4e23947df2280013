package safeguard

import (
	"fmt"
	"math"
	"slices"
	"sort"

	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/internal/humanize"
)

// offsetSet is a set of offsets, as ascending ranges that do not touch. Like append, the methods that return a set may
// reuse the memory of their receiver.
type offsetSet []logstate.OffsetRange

// search returns the index of the first range that ends at or after an offset.
func (s offsetSet) search(offset int64) int {
	return sort.Search(len(s), func(i int) bool { return s[i].Last >= offset })
}

// with adds the offsets first to last.
func (s offsetSet) with(first, last int64) offsetSet {
	first = max(first, 0)
	if last < first {
		return s
	}
	from := s.search(first - 1)
	to := from
	for ; to < len(s) && s[to].First-1 <= last; to++ {
		first = min(first, s[to].First)
		last = max(last, s[to].Last)
	}
	return slices.Replace(s, from, to, logstate.OffsetRange{First: first, Last: last})
}

// without removes the offsets first to last.
func (s offsetSet) without(first, last int64) offsetSet {
	if last < first {
		return s
	}
	var kept offsetSet
	from := s.search(first)
	to := from
	for ; to < len(s) && s[to].First <= last; to++ {
		if s[to].First < first {
			kept = append(kept, logstate.OffsetRange{First: s[to].First, Last: first - 1})
		}
		if s[to].Last > last {
			kept = append(kept, logstate.OffsetRange{First: last + 1, Last: s[to].Last})
		}
	}
	return slices.Replace(s, from, to, kept...)
}

func (s offsetSet) union(other offsetSet) offsetSet {
	for _, r := range other {
		s = s.with(r.First, r.Last)
	}
	return s
}

func (s offsetSet) minus(other offsetSet) offsetSet {
	// A removal moves the ranges after it, so it is cheapest at the end.
	for _, r := range slices.Backward(other) {
		s = s.without(r.First, r.Last)
	}
	return s
}

// within returns a new set with the offsets of s from first to last.
func (s offsetSet) within(first, last int64) (part offsetSet) {
	for i := s.search(first); i < len(s) && s[i].First <= last; i++ {
		part = part.with(max(first, s[i].First), min(last, s[i].Last))
	}
	return part
}

// contains reports whether the set has all offsets from first to last.
func (s offsetSet) contains(first, last int64) bool {
	i := s.search(last)
	return i < len(s) && s[i].First <= first
}

// String describes the first range, and counts the others. The set must not be empty.
func (s offsetSet) String() string {
	text := describeOffsets(s[0].First, s[0].Last)
	if len(s) > 1 {
		text += " and " + humanize.Count(len(s)-1, "later range")
	}
	return text
}

func describeOffsets(first, last int64) string {
	if last == math.MaxInt64 || last == UnknownOffset {
		return fmt.Sprintf("offsets from %d on", first)
	}
	return fmt.Sprintf("offsets %d to %d", first, last)
}
