package datadir

import (
	"slices"
	"testing"
)

func TestStartsAfterAnotherStart(t *testing.T) {
	l := Starts{{10, 1}, {20, 5}}
	for name, c := range map[string]struct {
		start Registration
		kept  int
	}{
		"ordinary":           {Registration{30, 9}, 2},
		"at a lower index":   {Registration{20, 9}, 1},
		"after the rollback": {Registration{30, RollbackKnown}, 0},
	} {
		if got := l.With(c.start); !slices.Equal(got, append(slices.Clone(l[:c.kept]), c.start)) {
			t.Errorf("%s: got the starts %v, want %d earlier ones and %v", name, got, c.kept, c.start)
		}
	}
	for i := range uint64(2 * maxStarts) {
		l = l.With(Registration{100 + i, i})
	}
	if len(l) != maxStarts || l[0].LSN != maxStarts {
		t.Errorf("got %v, want the last %d starts", l, maxStarts)
	}
}
