package datadir

import (
	"math"
	"slices"
)

// maxStarts limits Starts. A rollback before the oldest one may go unnoticed.
const maxStarts = 64

// RollbackKnown is the LSN of a registration that has reported a rollback. Earlier positions reveal nothing new.
const RollbackKnown = math.MaxUint64

// Registration is where the WAL ended when a process of the node registered. Another node reveals a rollback if it
// remembers a higher LSN together with a lower Raft index.
type Registration struct {
	RaftIndex uint64 `json:"raftIndex"`
	LSN       uint64 `json:"lsn"`
}

// Starts has the registrations of the recent processes, in the order of their Raft indexes.
type Starts []Registration

// With returns the list after another registration. Restored metadata may have lowered the Raft index, so that some
// earlier starts can no longer be told from later ones.
func (s Starts) With(latest Registration) Starts {
	kept := slices.DeleteFunc(slices.Clone(s), func(r Registration) bool {
		return r.RaftIndex >= latest.RaftIndex || latest.LSN == RollbackKnown
	})
	return append(kept[max(0, len(kept)+1-maxStarts):], latest)
}

// FindNext returns the first start after a position with a Raft index was reported.
func (s Starts) FindNext(raftIndex uint64) (Registration, bool) {
	if i := slices.IndexFunc(s, func(r Registration) bool { return r.RaftIndex > raftIndex }); i >= 0 {
		return s[i], true
	}
	return Registration{}, false
}
