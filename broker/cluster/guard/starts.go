package guard

import (
	"slices"

	"chronik.dev/chronik/broker/cluster/controller"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/waitlock"
)

// A node that has been absent since this directory was restored may be the only witness of the rollback. The WAL grows
// meanwhile, so the end at the start of this process no longer shows it after a restart. datadir.MemberFile therefore
// keeps the end of the WAL at each recent start, with the Raft index of its registration.
//
// A position that another node remembers has a Raft index too, which tells the starts before it from those after it.
// The WAL has been rolled back if it was shorter at the next start.

// startHistory has the starts in memory and in the file. Directory.mu guards the lists.
type startHistory struct {
	writing      waitlock.Mutex // taken before Directory.mu
	list, stored datadir.Starts
	hasFailed    bool // the latest write has failed; writing guards it
}

// loadStarts reads the starts of earlier processes. The next write replaces a file that cannot be read.
func (g *Directory) loadStarts() {
	var marker datadir.Member
	if _, err := datadir.ReadMarker(g.FS, g.Dir.Path(), datadir.MemberFile, &marker); err != nil {
		g.Logger.Warn("the earlier starts of this node are unknown, so a rollback before them may go unnoticed",
			"error", err)
		return
	}
	g.starts.list, g.starts.stored = marker.Starts, marker.Starts
}

// RecordStart records the first registration of this process. It must precede the writes that the registration allows.
func (g *Directory) RecordStart() {
	g.recordRegistration(func() uint64 { return uint64(g.storage.WAL().Synced()) })
}

// recordRegistration adds the latest registration to the starts, unless the cluster has no other node. It reads the LSN
// under the lock, so that MayReport knows the start before any higher LSN is read.
func (g *Directory) recordRegistration(readLSN func() uint64) {
	brokers := g.meta.Image().Brokers
	if !g.IsClustered() || len(brokers) < 2 || brokers[g.NodeID] == nil {
		return
	}
	g.mu.Lock()
	g.starts.list = g.starts.list.With(datadir.Registration{RaftIndex: uint64(brokers[g.NodeID].Epoch), LSN: readLSN()})
	g.mu.Unlock()
	g.storeStarts()
}

// storeStarts brings the file up to date. Each round of probes calls it, and so repeats a failed write.
func (g *Directory) storeStarts() {
	h := &g.starts
	h.writing.Lock()
	defer h.writing.Unlock()
	g.mu.Lock()
	list, isCurrent := h.list, slices.Equal(h.list, h.stored)
	g.mu.Unlock()
	if isCurrent {
		return
	}
	err := g.UpdateMemberMarker(func(m *datadir.Member) { m.Starts = list })
	if err == nil {
		g.mu.Lock()
		h.stored = list
		g.mu.Unlock()
	} else if !h.hasFailed {
		g.Logger.Warn("cannot record this start in the data directory; retrying", "error", err)
	}
	h.hasFailed = err != nil
}

// MayReport reports whether other nodes may learn a position that the caller has just read. With a Raft index from
// before a recorded start, its LSN would later look like the sign of a rollback. Until a rollback is registered, a new
// Raft index would make the LSN that they remember look current.
func (g *Directory) MayReport(p controller.DurablePosition) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	_, isEarly := slices.Concat(g.starts.list, g.starts.stored).FindNext(p.RaftIndex)
	return !isEarly && (!g.MayLackRecords() || g.IsRollbackRegistered())
}

// compareWithNextStartLocked compares the position that another node remembers with the start that has followed it.
func (g *Directory) compareWithNextStartLocked(r ProbeResult) {
	if start, exists := g.starts.list.FindNext(r.GetHighestRaftIndex()); exists {
		g.compareLSNsLocked(start.LSN, r.GetHighestLsn())
	}
}

// RollbackIndex returns the Raft index at which this node has registered its latest rollback, or 0.
func (g *Directory) RollbackIndex() uint64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	if l := g.starts.list; len(l) > 0 && l[0].LSN == datadir.RollbackKnown {
		return l[0].RaftIndex
	}
	return 0
}
