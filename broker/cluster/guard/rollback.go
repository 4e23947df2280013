package guard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"chronik.dev/chronik/broker/cluster/consensus"
	"chronik.dev/chronik/broker/cluster/peerpb"
	"chronik.dev/chronik/broker/cluster/raftlog"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/tick"
	"chronik.dev/chronik/raftdump"
)

// A member whose Raft log was rolled back has lost votes and acknowledgements. It is suspended: it exchanges no Raft
// messages, even after a restart. It keeps raft/ until one of two things happens:
//
//   - The others have a leader without it. It then joins as a new member.
//   - All voters are up, and too few of them are intact to elect a leader, as after a restore of the whole cluster.
//     It then resumes, and votes only for the most complete log.

// ErrRolledBack means that the data directory is older than what the other nodes have seen of it.
var ErrRolledBack = errors.New("the disk is in an older state than this node reported to the others")

// raftLogEnd identifies the last entry of a Raft log.
type raftLogEnd struct{ term, index uint64 }

// compare orders logs as Raft's elections do.
func (e raftLogEnd) compare(other raftLogEnd) int {
	return cmp.Or(cmp.Compare(e.term, other.term), cmp.Compare(e.index, other.index))
}

// LoadRollbackMarker reads what earlier processes recorded about a rollback of this directory.
func (g *Directory) LoadRollbackMarker() {
	if !g.IsClustered() {
		return
	}
	g.loadStarts()
	var marker datadir.Rollback
	found, err := datadir.ReadMarker(g.FS, g.Dir.Path(), datadir.RolledBackFile, &marker)
	// An unreadable marker does not tell whether only the WAL was rolled back, so the Raft state counts as rolled back
	// too.
	if err != nil {
		marker = datadir.Rollback{Reason: err.Error(), Raft: true}
	}
	g.rolledBack.Store(found)
	g.onlyRaft.Store(marker.OnlyRaft)
	if marker.Raft {
		g.suspended, g.suspendedIn = errors.New(marker.Reason), marker.RecoveryEpoch
	}
}

// liftSuspensionAfterRecovery ends a suspension if `chronik recover` has been applied to this directory since.
func (g *Directory) liftSuspensionAfterRecovery() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.suspended != nil && g.meta.RecoveryEpoch() > g.suspendedIn {
		// The marker stays, without the Raft flag, because the WAL may still be out of date.
		g.MarkRollback(g.suspended, false)
		g.suspended = nil
	}
}

// MarkRollback records a rollback for later processes, and stops the node if that fails. includesRaft means that the
// Raft state is affected, and not only the WAL.
func (g *Directory) MarkRollback(cause error, includesRaft bool) {
	g.rolledBack.Store(true)
	marker := datadir.Rollback{
		Reason: cause.Error(), Raft: includesRaft, OnlyRaft: g.onlyRaft.Load(), RecoveryEpoch: g.meta.RecoveryEpoch(),
	}
	if err := g.Dir.SetMarker(datadir.RolledBackFile, marker); err != nil {
		g.life.Fail(errors.Join(cause, err))
	}
}

// suspendLocked stops all Raft traffic of this member.
func (g *Directory) suspendLocked(cause error) {
	if g.suspended == nil {
		g.suspended = cause
		g.MarkRollback(cause, true)
	}
}

// Suspension returns why this member is suspended, or nil.
func (g *Directory) Suspension() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.suspended
}

// RaftFailure returns why Raft stopped by itself, or nil. A rollback that only Raft detected leads to a restart.
func (g *Directory) RaftFailure() error {
	err := g.meta.Raft().Err()
	if errors.Is(err, consensus.ErrDiverged) {
		return adviseOnDivergence(fmt.Errorf(
			"%w, so the topics, settings and users of node %d may differ from the cluster's", err, g.NodeID))
	}
	if !errors.Is(err, consensus.ErrLogRolledBack) {
		return err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.suspendLocked(fmt.Errorf("%w: %w", ErrRolledBack, err))
	return fmt.Errorf("%w: %w", err, node.ErrRestart)
}

// awaitRejoinOrResume waits until a suspended member can rejoin, which it reports with ErrRestart, or resume.
func (g *Directory) awaitRejoinOrResume(ctx context.Context) error {
	cause := g.Suspension()
	g.ReportWait("the other nodes to elect a controller, because this node must not vote: "+cause.Error(),
		node.StartMajorityStep)
	defer g.EndWait()
	for {
		results := g.ProbeAll(ctx, g.ProbeTargets(true))
		err := errors.Join(g.checkCopy(ctx, results), g.checkForeignClusters(ctx, results, false), g.life.Err())
		if err != nil {
			return err
		}
		results = slices.DeleteFunc(results, func(r ProbeResult) bool { return r.Err != nil })
		// A node counts only if it reports itself as the leader. A follower may still name a leader that is gone.
		if slices.ContainsFunc(results, func(r ProbeResult) bool { return r.GetLeader() == r.Node.Member }) {
			if err := errors.Join(g.meta.Raft().Stop(), g.DiscardRaftState("is out of date", cause)); err != nil {
				return err
			}
			return fmt.Errorf("%w: %w", cause, node.ErrRestart)
		}
		if resumed, err := g.tryResume(results); err != nil {
			return err
		} else if resumed {
			g.incidents.ReportStateLoss(datadir.RaftDir, "", majorityRestored+
				"; the cluster continues with the newest metadata that any of them has", cause)
			return nil
		}
		g.incidents.WarnOnce("this node does not vote, and waits until the other nodes have elected a controller",
			cause.Error(), node.StartMajorityStep)
		if !tick.Sleep(ctx, 2*minProbeInterval) {
			return errors.Join(cause, context.Cause(ctx))
		}
	}
}

// DiscardRaftState moves raft/ to quarantine/ and gives the node a new member ID. Raft must not be running. fate says
// in the incident what has happened to the Raft state.
func (g *Directory) DiscardRaftState(fate string, cause error) error {
	old := g.Dir.Identity()
	// The identity changes first. After a crash, the next startup treats whatever is in raft/ as an unfinished join.
	if err := g.Dir.BeginRejoin(); err != nil {
		return err
	}
	g.PublishIdentity()
	keptIn, err := g.Dir.Quarantine(datadir.RaftDir, cause.Error())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if g.rolledBack.Load() {
		g.MarkRollback(cause, false) // the new member is not suspended, but the WAL may still be out of date
	}
	g.incidents.ReportStateLoss(datadir.RaftDir, keptIn, fmt.Sprintf(
		"the Raft state %s; the node joins its cluster again as member %x, no longer as %x",
		fate, g.Dir.Identity().MemberID, old.MemberID), cause)
	return nil
}

// AwaitOtherLeader waits until the other nodes have a leader, which can replace a damaged raft/. If their Raft state is
// damaged too, the offline tools need what is left on each node.
func (g *Directory) AwaitOtherLeader(ctx context.Context, cause error) error {
	g.ReportWait("the other nodes to elect a controller, because this node's Raft state is damaged",
		node.StartMajorityStep)
	defer g.EndWait()
	for {
		if g.isLeaderKnown(ctx, g.ContactAddresses()) {
			return nil
		}
		g.incidents.WarnOnce("this node keeps its damaged Raft state until the other nodes have elected a controller",
			cause.Error(), node.StartMajorityStep)
		if !tick.Sleep(ctx, leaderPollInterval) {
			return errors.Join(cause, context.Cause(ctx))
		}
	}
}

// isLeaderKnown reports whether another node at one of the addresses has a leader.
func (g *Directory) isLeaderKnown(ctx context.Context, addresses []string) bool {
	results := callAll(ctx, ProbeTimeout, addresses, func(ctx context.Context, r *ProbeResult) {
		r.Node, r.BeatResponse, r.Err = g.Network.Probe(ctx, r.Address, &peerpb.BeatRequest{NodeId: g.NodeID})
	})
	return slices.ContainsFunc(results, func(r ProbeResult) bool {
		return r.Err == nil && r.Node.ID != g.NodeID && r.GetLeader() != 0
	})
}

// majorityRestored says why a suspended member resumes.
const majorityRestored = "most nodes were restored to an older state"

// tryResume ends the suspension if mayResume allows it.
func (g *Directory) tryResume(results []ProbeResult) (bool, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	best, ok := mayResume(g.meta.Raft().Status(), g.peerRecorded.RaftIndex, results)
	if !ok {
		return false, nil
	}
	// Even the best log may lack changes of settings. Each member is probed again, so that it learns of the hold before
	// it gets this member's vote.
	if err := g.deletions.Hold(datadir.DatedHoldReason(majorityRestored, g.clock.Now())); err != nil {
		return false, err
	}
	clear(g.verified)
	g.suspended, g.bestLog, g.raftIndex = nil, best, best.index
	return true, nil
}

// mayResume decides whether a suspended member may vote again, and returns the log that a candidate must have.
//
// All voters must have responded and agree on who the voters are, so no unseen node holds a vote or a newer log. The
// best log must be intact and reach lostIndex, which this member is known to have had. By leader completeness it then
// has every entry that any voter knows as committed, and its owner campaigns in a term of which no log has an entry.
func mayResume(self consensus.Status, lostIndex uint64, results []ProbeResult) (best raftLogEnd, ok bool) {
	voters := node.AllVoters(self.ConfState)
	best, intact, bestIsIntact := raftLogEnd{self.LastTerm, self.LastIndex}, 0, false
	for _, member := range voters {
		if member == self.MemberID {
			continue
		}
		i := slices.IndexFunc(results, func(r ProbeResult) bool { return r.Node.Member == member })
		// A voter that has not responded, or that has another configuration, may hold a newer log or belong to another
		// majority.
		if i < 0 || !slices.Equal(results[i].GetVoters(), voters) {
			return raftLogEnd{}, false
		}
		r := results[i]
		if !r.GetSuspended() {
			intact++
		}
		end := raftLogEnd{r.GetLastTerm(), r.GetLastIndex()}
		// Among logs with the same end, an intact one is preferred, because resuming requires an intact best log.
		if order := end.compare(best); order > 0 || (order == 0 && !bestIsIntact) {
			best, bestIsIntact = end, !r.GetSuspended()
		}
	}
	// An intact majority elects a leader without this member, which then rejoins instead.
	return best, bestIsIntact && intact <= len(voters)/2 && best.index >= lostIndex
}

// AllowsElectionMessage reports whether a message may reach Raft. A member that has resumed helps no log to win that is
// less complete than the best one, including its own. Neither does a starting member; see newer_logs.go.
func (g *Directory) AllowsElectionMessage(m *raftpb.Message) bool {
	var candidate raftLogEnd
	switch m.GetType() {
	case raftpb.MsgPreVote, raftpb.MsgVote:
		candidate = raftLogEnd{m.GetLogTerm(), m.GetIndex()}
	case raftpb.MsgPreVoteResp, raftpb.MsgVoteResp:
		if m.GetReject() {
			return true // it helps no candidate, and may bring a higher term
		}
		// A vote response is addressed to this member, so the candidate's log is its own.
		self := g.meta.Raft().Status()
		candidate = raftLogEnd{self.LastTerm, self.LastIndex}
	default:
		return true
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	isOutranked := slices.ContainsFunc(g.listPeerLogsLocked(), func(l peerLog) bool {
		return l.outranks(candidate, time.Now())
	})
	return candidate.compare(g.bestLog) >= 0 && !isOutranked
}

// CheckRecoveredWAL records where the recovered WAL ends, and compares that with what other nodes and the previous
// process have recorded.
func (g *Directory) CheckRecoveredWAL() {
	var stored uint64
	if g.IsClustered() {
		stored = datadir.ReadWALWatermark(g.FS, g.Dir.Path(), g.Dir.Identity().DirectoryID)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.peerRecorded.LSN = max(g.peerRecorded.LSN, stored)
	g.walLSN, g.walOpen = uint64(g.storage.WAL().Synced()), true
	g.checkWALRollbackLocked()
}

// checkWALRollbackLocked detects a WAL that was rolled back. The node then leaves the ISRs of its partitions and copies
// what it lacks from their leaders.
func (g *Directory) checkWALRollbackLocked() {
	// Both a probe and the recovery of the WAL call this, in either order.
	if g.walOpen {
		g.compareLSNsLocked(g.walLSN, g.peerRecorded.LSN)
	}
}

// compareLSNsLocked reports a rollback, once, if the WAL was found to end before an LSN that it had reached.
func (g *Directory) compareLSNsLocked(found, reached uint64) {
	if found < reached && !g.MayLackRecords() {
		g.markLostRecordsLocked(fmt.Sprintf("the WAL had reached LSN %d, and was found at %d", reached, found))
	}
}

// MarkRollbackByArchive records that the archive has records which this node must have had.
func (g *Directory) MarkRollbackByArchive(evidence string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.MayLackRecords() {
		g.markLostRecordsLocked(evidence)
	}
}

func (g *Directory) markLostRecordsLocked(evidence string) {
	g.onlyRaft.Store(false)
	g.rollbackRegistered.Store(false)
	g.MarkRollback(ErrRolledBack, g.suspended != nil)
	g.incidents.ReportStateLoss(datadir.WALDir, "", evidence+": the disk was restored to an older state; "+
		"its replicas copy what they lack from other nodes", ErrRolledBack)
}

// CheckLiveRollback detects a rollback of a running node, as when a virtual machine is reverted with its memory: a
// verified member has recorded a position past the end of the logs.
func (g *Directory) CheckLiveRollback(node int32, r *peerpb.BeatResponse) {
	if !g.life.IsReady() {
		return // a new member may not have caught up with its predecessor
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if lsn := uint64(g.storage.WAL().Synced()); lsn < r.GetHighestLsn() {
		g.walLSN, g.peerRecorded.LSN = lsn, r.GetHighestLsn()
		g.checkWALRollbackLocked()
	}
	if last := g.meta.Raft().Status().LastIndex; last < r.GetHighestRaftIndex() && !g.newMember {
		g.suspendLocked(raftRollbackError(last, node, r.GetHighestRaftIndex()))
	}
}

func raftRollbackError(lastIndex uint64, observer int32, lostIndex uint64) error {
	return fmt.Errorf("%w: its Raft log ends at index %d, and node %d knows that it had reached %d",
		ErrRolledBack, lastIndex, observer, lostIndex)
}

// view returns what the recovered Raft state knows.
func (g *Directory) view() raftdump.View {
	g.mu.Lock()
	defer g.mu.Unlock()
	return raftdump.NewView(g.meta.Image(), g.meta.Raft().Status().ConfState, g.Dir.Identity().MemberID, g.raftIndex)
}

// checkStaleRaft detects that raft/ alone was restored to an earlier state. A single node then cannot start. A member
// is suspended, because the other nodes may be unable to tell it so.
func (g *Directory) checkStaleRaft() error {
	view := g.view()
	// The only voter of a cluster first probes its peers, which may have continued without it.
	if g.newMember || (g.IsClustered() && view.IsOnlyVoter) {
		return nil
	}
	stale := view.CheckDirectory(g.FS, g.Dir.Path())
	if stale == nil {
		return nil
	}
	if !g.IsClustered() {
		return g.staleRaftError(stale)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.peerRecorded.RaftIndex = max(g.peerRecorded.RaftIndex, stale.Index)
	g.onlyRaft.Store(!g.MayLackRecords())
	g.suspendLocked(fmt.Errorf("%w: %w", ErrRolledBack, stale))
	return nil
}

// CheckSingleVoterRollback completes the check for stale Raft state after the first probes, and with the recovered
// logs, which include those that had no files yet.
func (g *Directory) CheckSingleVoterRollback(logs []*partition.Log) error {
	view := g.view()
	if !view.IsOnlyVoter {
		return nil
	}
	for _, l := range logs {
		if stale := view.CheckPartition(l.Identity()); stale != nil {
			return g.staleRaftError(stale)
		}
	}
	if !g.IsClustered() || g.newMember {
		return nil
	}
	if stale := view.CheckDirectory(g.FS, g.Dir.Path()); stale != nil {
		return g.staleRaftError(stale)
	}
	return nil
}

func (g *Directory) staleRaftError(stale *raftdump.StaleError) error {
	return &raftlog.DamageError{
		File: g.Dir.Path(datadir.RaftDir), Offset: -1, Reason: stale.Error(),
		Lost: "the later changes of the metadata",
	}
}

// MarkRollbackRegistered records that the metadata has a registration that reported the rollback.
func (g *Directory) MarkRollbackRegistered() {
	if g.MayLackRecords() {
		g.recordRegistration(func() uint64 { return datadir.RollbackKnown })
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	// The marker of a suspended member must stay, because it keeps the suspension in effect after a restart.
	if g.suspended != nil || g.rollbackRegistered.Swap(true) {
		return
	}
	if err := g.Dir.ClearMarker(datadir.RolledBackFile); err != nil {
		g.Logger.Warn("the next startup will treat the data directory as rolled back again", "error", err)
	}
}

// IsRolledBack reports whether the data directory was found to be rolled back.
func (g *Directory) IsRolledBack() bool { return g.rolledBack.Load() }

// MayLackRecords is IsRolledBack, unless the rollback has affected only raft/.
func (g *Directory) MayLackRecords() bool { return g.rolledBack.Load() && !g.onlyRaft.Load() }

// IsRollbackRegistered reports whether a registration has reported the rollback.
func (g *Directory) IsRollbackRegistered() bool { return g.rollbackRegistered.Load() }

// SetRaftIndex records the last index of the Raft log at startup. It is called before the first probe.
func (g *Directory) SetRaftIndex(index uint64) { g.raftIndex = index }
