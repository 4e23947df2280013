package health

import (
	"slices"

	"chronik.dev/chronik/broker/kafka"
)

// clockPause is a node that has paused time-based deletion because it does not trust its clock.
type clockPause struct {
	Node int32 `json:"node_id"`
	kafka.ClockPause
}

// hasClockSkew reports whether a clock is known to be wrong. A pause after a clock jump is only a precaution: a single
// node has one after each weekend of downtime.
func (st *Status) hasClockSkew() bool {
	return slices.ContainsFunc(st.ClockPauses, func(p clockPause) bool { return p.Skewed })
}

func (st *Status) adviseClocks() {
	for _, p := range st.ClockPauses {
		if !slices.Contains(st.Next, p.Next) {
			st.Next = append(st.Next, p.Next)
		}
	}
}

func (st *Status) writeClockPauses(w *text) {
	for _, p := range st.ClockPauses {
		w.addf("time-based deletion is paused on node %d: %s", p.Node, p.Reason)
	}
}
