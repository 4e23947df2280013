package recordcopy

import (
	"cmp"
	"slices"
)

// span is the offsets from First up to End. It is empty unless First is less.
type span struct {
	First int64 `json:"first"`
	End   int64 `json:"end"`
}

func (s span) count() int64 { return max(0, s.End-s.First) }

func (s span) contains(offset int64) bool { return s.First <= offset && offset < s.End }

// spans are sorted, and none is empty or touches the next.
type spans []span

func (all spans) count() (n int64) {
	for _, s := range all {
		n += s.count()
	}
	return n
}

// plus returns the union with a span.
func (all spans) plus(added span) (union spans) {
	if added.count() == 0 {
		return all
	}
	sorted := append(slices.Clone(all), added)
	slices.SortFunc(sorted, func(a, b span) int { return cmp.Compare(a.First, b.First) })
	for _, s := range sorted {
		if last := len(union) - 1; last >= 0 && s.First <= union[last].End {
			union[last].End = max(union[last].End, s.End)
		} else {
			union = append(union, s)
		}
	}
	return union
}

// missingIn returns the parts of wanted that are in none of the spans.
func (all spans) missingIn(wanted span) (missing spans) {
	for _, s := range all {
		missing = missing.plus(span{wanted.First, min(s.First, wanted.End)})
		wanted.First = max(wanted.First, s.End)
	}
	return missing.plus(wanted)
}

// within returns the parts of the spans that are in limits.
func (all spans) within(limits span) (parts spans) {
	for _, s := range all {
		parts = parts.plus(span{max(s.First, limits.First), min(s.End, limits.End)})
	}
	return parts
}

func (all spans) union(other spans) spans {
	for _, s := range other {
		all = all.plus(s)
	}
	return all
}

func (all spans) contains(offset int64) bool {
	return slices.ContainsFunc(all, func(s span) bool { return s.contains(offset) })
}

// end returns the end of the last span, or 0.
func (all spans) end() int64 {
	if len(all) == 0 {
		return 0
	}
	return all[len(all)-1].End
}
