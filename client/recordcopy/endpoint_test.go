package recordcopy

import (
	"testing"

	"chronik.dev/chronik/client/session"
)

// A topic that is reached through two listeners is one log, also while it grows. A restored topic is another one.
func TestMayBeOneLog(t *testing.T) {
	sample := func(start, end int64) map[int32]session.OffsetRange {
		return map[int32]session.OffsetRange{0: {Start: 0, End: 5}, 1: {Start: start, End: end}}
	}
	for what, c := range map[string]struct {
		target, sourceAgain map[int32]session.OffsetRange
		want                bool
	}{
		"an idle topic":                     {sample(0, 10), sample(0, 10), true},
		"a growing topic":                   {sample(0, 12), sample(3, 20), true},
		"an original that has grown":        {sample(0, 12), sample(0, 10), false},
		"an original with deleted records":  {sample(7, 10), sample(0, 10), false},
		"a target that was restored before": {sample(0, 8), sample(0, 10), false},
	} {
		if got := mayBeOneLog(sample(0, 10), c.target, c.sourceAgain); got != c.want {
			t.Errorf("%s counts as one log: %v, want %v", what, got, c.want)
		}
	}
}
