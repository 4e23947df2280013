package tui

import (
	"testing"

	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/tui/live"
)

func TestNoClientNamesThePeriodThatTheNodesRemember(t *testing.T) {
	for want, uptime := range map[string]*float64{
		"no client in the last " + formatDuration(600): new(7200.0),
		"no client in the last " + formatDuration(12):  new(12.0),
		"no client of the nodes that respond":          nil,
	} {
		nodes := []live.NodeStatus{{UptimeSeconds: new(3600.0)}, {UptimeSeconds: uptime}}
		v := view{polls: &live.Polls{Last: &live.Snapshot{Overview: &adminv1.Overview{}, Nodes: nodes}}}
		if got := v.describeNoClient(); got != want {
			t.Errorf("the text for a topic without clients is %q, want %q", got, want)
		}
	}
}
