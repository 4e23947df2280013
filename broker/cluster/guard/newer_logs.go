package guard

import (
	"maps"
	"slices"
	"time"

	"chronik.dev/chronik/broker/node"
)

// After a crash of all nodes, none may remember how far the logs of the others had reached. A majority that was
// restored from snapshots then looks like one that merely lags, and Raft would let it elect one of its own. A starting
// member therefore also compares each candidate with the logs that its probes have found:
//
//   - It never supports a candidate that lacks an entry which another member has applied. Without a rollback, such a
//     candidate could not win anyway. A member whose damage keeps it from responding to probes gives that index in
//     its announcements.
//   - For preferenceTime, it supports no candidate whose log is less complete than a voter's. That voter may have
//     committed entries without knowing it. The time is limited, because the voter may be unable to campaign.
//   - It does not campaign in a term that another member has reached. Restored voters may have forgotten their votes
//     in that term, and would vote again.

// preferenceTime covers the voter's own wait for its peers and an election.
const preferenceTime = PeerWaitTimeout + 3*time.Second

// peerLog is what the latest probe has shown of another member's Raft log.
type peerLog struct {
	nodeID         int32
	applied        uint64
	end            raftLogEnd // zero unless the member is a voter
	preferredUntil time.Time
}

// adoptPeerTerm gives a starting member the term of another one. It must precede the comparison with that member, which
// may end the wait for the peers and so allow an election.
func (g *Directory) adoptPeerTerm(r ProbeResult) {
	_, differs := g.differences()[r.Node.Member]
	if !g.life.IsReady() && !differs && node.IsQuorumMember(g.meta.Raft().Status().ConfState, r.Node.Member) {
		g.meta.Raft().AdoptTerm(r.Node.Member, r.GetTerm())
	}
}

// recordPeerLogLocked records the response of a verified member.
func (g *Directory) recordPeerLogLocked(r ProbeResult) {
	if r.GetSuspended() || g.life.IsReady() {
		delete(g.peerLogs, r.Node.Member)
		return
	}
	l, isKnown := g.peerLogs[r.Node.Member]
	if !isKnown {
		l.preferredUntil = time.Now().Add(preferenceTime)
	}
	l = peerLog{nodeID: r.Node.ID, applied: r.Node.Applied, preferredUntil: l.preferredUntil}
	// While there is a leader, its log decides, and a later failover must not wait for this member.
	if r.GetLeader() == 0 && slices.Contains(r.GetVoters(), r.Node.Member) {
		l.end = raftLogEnd{r.GetLastTerm(), r.GetLastIndex()}
	}
	g.peerLogs[r.Node.Member] = l
}

// listPeerLogsLocked returns the logs that count in an election. Those of another branch cannot be compared.
func (g *Directory) listPeerLogsLocked() (logs []peerLog) {
	if g.life.IsReady() || !g.IsClustered() {
		return nil
	}
	for _, member := range slices.Sorted(maps.Keys(g.peerLogs)) {
		if _, differs := g.differing[member]; !differs {
			logs = append(logs, g.peerLogs[member])
		}
	}
	for _, c := range g.PeerServer.Callers.List() {
		// The member ID shows that the caller belongs to this cluster, and that no recovery has dropped it.
		id, isMember := g.meta.NodeOfMember(c.Member)
		if isMember && c.Commit > 0 {
			logs = append(logs, peerLog{nodeID: id, applied: c.Commit})
		}
	}
	return logs
}

// outranks reports whether this log rules out a candidate at a time.
func (l peerLog) outranks(candidate raftLogEnd, now time.Time) bool {
	return candidate.index < l.applied || (now.Before(l.preferredUntil) && candidate.compare(l.end) < 0)
}

// ListNewerNodes returns the nodes that have applied entries which this starting node lacks.
func (g *Directory) ListNewerNodes() (ids []int32) {
	last := g.meta.Raft().Status().LastIndex
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, l := range g.listPeerLogsLocked() {
		if last < l.applied {
			ids = append(ids, l.nodeID)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}
