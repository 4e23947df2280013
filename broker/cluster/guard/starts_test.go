package guard

import (
	"slices"
	"testing"

	"chronik.dev/chronik/broker/cluster/controller"
	"chronik.dev/chronik/broker/storage/datadir"
)

func startAt(raftIndex, lsn uint64) datadir.Registration {
	return datadir.Registration{RaftIndex: raftIndex, LSN: lsn}
}

func TestStartListAfterAnotherStart(t *testing.T) {
	l := startList{startAt(10, 1), startAt(20, 5)}
	for name, c := range map[string]struct {
		start datadir.Registration
		kept  int
	}{
		"ordinary":           {startAt(30, 9), 2},
		"after a recovery":   {startAt(20, 9), 1},
		"after the rollback": {startAt(30, rollbackKnown), 0},
	} {
		if got := l.with(c.start); !slices.Equal(got, append(slices.Clone(l[:c.kept]), c.start)) {
			t.Errorf("%s: got the starts %v, want %d earlier ones and %v", name, got, c.kept, c.start)
		}
	}
	for i := range uint64(2 * maxStarts) {
		l = l.with(startAt(100+i, i))
	}
	if len(l) != maxStarts || l[0].LSN != maxStarts {
		t.Errorf("got %v, want the last %d starts", l, maxStarts)
	}
}

// The file still has a start that a recovery has outdated, so the next process would compare with that one.
func TestEarlyPositionIsWithheld(t *testing.T) {
	var g Directory
	g.starts.list, g.starts.stored = startList{startAt(10, 1)}, startList{startAt(20, 1)}
	for index, want := range map[uint64]bool{9: false, 19: false, 20: true} {
		if got := g.MayReport(controller.DurablePosition{LSN: 5, RaftIndex: index}); got != want {
			t.Errorf("a position at index %d may be reported: %v, want %v", index, got, want)
		}
	}
}
