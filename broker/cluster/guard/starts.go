package guard

import (
	"math"
	"slices"
	"sync"

	"chronik.dev/chronik/broker/cluster/controller"
	"chronik.dev/chronik/broker/storage/datadir"
)

// A node that has been absent since this directory was restored may be the only witness of the rollback. The WAL grows
// meanwhile, so the end at the start of this process no longer shows it after a restart. datadir.MemberFile therefore
// keeps the end of the WAL at each recent start, with the Raft index of its registration.
//
// A position that another node remembers has a Raft index too, which tells the starts before it from those after it.
// The WAL has been rolled back if it was shorter at the next start.

const (
	// maxStarts limits the starts in the file. A rollback before the oldest one may go unnoticed.
	maxStarts = 64
	// rollbackKnown is the LSN of a start that has registered a rollback. Earlier positions reveal nothing new.
	rollbackKnown = math.MaxUint64
)

// startList has the recent starts, in the order of their Raft indexes.
type startList []datadir.Registration

// with returns the list after another start. A recovery may have lowered the Raft index, so that earlier starts can no
// longer be told from later ones.
func (l startList) with(start datadir.Registration) startList {
	kept := slices.DeleteFunc(slices.Clone(l), func(s datadir.Registration) bool {
		return s.RaftIndex >= start.RaftIndex || start.LSN == rollbackKnown
	})
	return append(kept[max(0, len(kept)+1-maxStarts):], start)
}

// findNext returns the first start after the position with a Raft index was reported.
func (l startList) findNext(raftIndex uint64) (datadir.Registration, bool) {
	if i := slices.IndexFunc(l, func(s datadir.Registration) bool { return s.RaftIndex > raftIndex }); i >= 0 {
		return l[i], true
	}
	return datadir.Registration{}, false
}

// startHistory has the starts in memory and in the file. Directory.mu guards the lists.
type startHistory struct {
	writing      sync.Mutex // taken before Directory.mu
	list, stored startList
	hasFailed    bool // the latest write has failed; writing guards it
}

// RecordStart records the first registration of this process. It must precede the writes that the registration allows.
func (g *Directory) RecordStart() {
	if image := g.meta.Image(); g.IsClustered() && len(image.Brokers) > 1 {
		g.mu.Lock()
		g.addStartLocked(uint64(g.storage.WAL().Synced()))
		g.mu.Unlock()
		g.storeStarts()
	}
}

func (g *Directory) addStartLocked(lsn uint64) {
	if self := g.meta.Image().Brokers[g.NodeID]; self != nil {
		g.starts.list = g.starts.list.with(datadir.Registration{RaftIndex: uint64(self.Epoch), LSN: lsn})
	}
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
// before a recorded start, its LSN would later look like the sign of a rollback.
func (g *Directory) MayReport(p controller.DurablePosition) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	_, isEarly := slices.Concat(g.starts.list, g.starts.stored).findNext(p.RaftIndex)
	return !isEarly
}

// compareWithNextStartLocked compares the position that another node remembers with the start that has followed it. It
// reports whether that position precedes a rollback which has been registered.
func (g *Directory) compareWithNextStartLocked(r ProbeResult) (isObsolete bool) {
	start, exists := g.starts.list.findNext(r.GetHighestRaftIndex())
	if exists {
		g.compareLSNsLocked(start.LSN, r.GetHighestLsn())
	}
	return start.LSN == rollbackKnown && r.GetHighestLsn() > 0
}

// NeedsPositionReset reports whether other nodes may remember positions from before a registered rollback.
func (g *Directory) NeedsPositionReset() bool {
	return g.rollbackRegistered.Load() || g.hasObsoletePosition.Load()
}
