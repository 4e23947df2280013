package guard

import (
	"errors"
	"maps"
	"math"
	"slices"
	"sync"

	"chronik.dev/chronik/broker/storage/datadir"
)

// A node that has been absent since this directory was restored may be the only witness of the rollback. The WAL grows
// meanwhile, so the LSN that it remembers is compared with the end of the WAL at the first start without it, however
// often this node has restarted since. datadir.MemberFile keeps that end for each absent node.
//
// An entry is removed before its node is verified. That node then learns later LSNs, which the next process would take
// for the sign of a rollback.

// storedAbsences is what datadir.MemberFile says about the absent nodes.
type storedAbsences struct {
	mu        sync.Mutex // held during a write, and taken before Directory.mu
	since     map[int32]uint64
	hasFailed bool // the latest write has failed
}

// loadAbsences reads the entries of earlier processes.
func (g *Directory) loadAbsences() {
	g.stored.since = g.ReadMemberMarker().AbsentSince
	maps.Copy(g.absentSince, g.stored.since)
}

// endAbsenceLocked compares a node's first response with its entry, if it has one.
func (g *Directory) endAbsenceLocked(r ProbeResult) {
	lsn, wasAbsent := g.absentSince[r.Node.ID]
	delete(g.absentSince, r.Node.ID)
	if wasAbsent {
		g.compareLSNsLocked(lsn, r.GetHighestLsn())
	}
}

// updateAbsences gives each registered node that has not responded an entry, and returns a copy of all entries.
func (g *Directory) updateAbsences() map[int32]uint64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	brokers, responded := g.meta.Image().Brokers, slices.Collect(maps.Values(g.compared))
	for id := range brokers {
		if _, has := g.absentSince[id]; !has && g.walOpen && id != g.NodeID && !slices.Contains(responded, id) {
			g.absentSince[id] = g.walLSN
		}
	}
	for id := range g.absentSince {
		if brokers[id] == nil && g.life.IsReady() {
			delete(g.absentSince, id)
		} else if g.MayLackRecords() {
			g.absentSince[id] = math.MaxUint64 // the node can reveal only the rollback that is already known
		}
	}
	return maps.Clone(g.absentSince)
}

// storeAbsences brings datadir.MemberFile up to date. Each round of probes calls it, and so repeats a failed write.
func (g *Directory) storeAbsences() {
	if !g.IsClustered() {
		return
	}
	s := &g.stored
	s.mu.Lock()
	defer s.mu.Unlock()
	since := g.updateAbsences()
	if !s.hasFailed && maps.Equal(since, s.since) {
		return
	}
	err := g.UpdateMemberMarker(func(m *datadir.Member) { m.AbsentSince = since })
	if err == nil {
		s.since, s.hasFailed = since, false
		return
	}
	if !s.hasFailed {
		g.Logger.Warn("cannot record in the data directory which nodes are absent", "error", err)
	}
	s.hasFailed = true
	for id := range s.since {
		if _, isAbsent := since[id]; isAbsent {
			continue
		}
		// The entry must not outlast this process, and even a full disk allows the removal of a file.
		s.since = nil
		if cause := g.Dir.ClearMarker(datadir.MemberFile); cause != nil {
			g.life.Fail(errors.Join(err, cause))
		}
		return
	}
}
