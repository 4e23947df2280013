package guard

import (
	"testing"

	"chronik.dev/chronik/broker/cluster/controller"
	"chronik.dev/chronik/broker/storage/datadir"
)

// The file still has a start that restored metadata has outdated, so the next process would compare with that one.
func TestEarlyPositionIsWithheld(t *testing.T) {
	var g Directory
	g.starts.list, g.starts.stored = datadir.Starts{{RaftIndex: 10}}, datadir.Starts{{RaftIndex: 20}}
	for index, want := range map[uint64]bool{9: false, 19: false, 20: true} {
		if got := g.MayReport(controller.DurablePosition{LSN: 5, RaftIndex: index}); got != want {
			t.Errorf("a position at index %d may be reported: %v, want %v", index, got, want)
		}
	}
}
