package replica

import (
	"context"
	"slices"

	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/ident"
)

// Refiller completes the log of an elected replica from the archive, which is the last replica to be asked. Its methods
// are called with a partition's lock held, and do not block.
type Refiller interface {
	// IsDue reports whether a log may lack archived records. uncleanEpoch is that of its partition.
	IsDue(log *partition.Log, uncleanEpoch int32) bool
	// IsEndUnknown reports whether a log waits for an operator after a rollback. MarkEndUnknown records that.
	IsEndUnknown(log *partition.Log) bool
	MarkEndUnknown(log *partition.Log)
	// IsRunning reports whether a log is being changed.
	IsRunning(log *partition.Log) bool
	// Request asks for the refill of a log in a leader epoch. Once that is done, it returns the offset after the last
	// one that the archive knows to have been used.
	Request(log *partition.Log, leaderEpoch int32) (usedEnd int64, isDone bool)
}

func (m *Manager) isEndUnknown(log *partition.Log) bool {
	return m.opts.Refiller != nil && m.opts.Refiller.IsEndUnknown(log)
}

// awaitRefillLocked reports whether an elected replica waits for the archive. That is so only if no other replica has
// more, and if there is a reason to doubt the end of its log. Otherwise it returns an offset to which the replica must
// skip before it leads, or 0.
func (rl *replicatedLog) awaitRefillLocked(s Survey) (skipTo int64, isWaiting bool) {
	refiller, a := rl.m.opts.Refiller, rl.replica.assignment
	if refiller == nil {
		return 0, false
	}
	s.Committed = rl.replica.committed
	d := Decide(a, s)
	isInDoubt := s.IsLossAccepted(a) || s.followsDamagedMember(a) || s.lacksPromised() ||
		refiller.IsDue(rl.log, a.UncleanEpoch)
	if d.Obstacle != MissingTail && (d.Action != Lead || !isInDoubt) {
		return 0, false
	}
	usedEnd, isDone := refiller.Request(rl.log, a.LeaderEpoch)
	if !isDone || d.Action != Lead || usedEnd <= s.Own.End || (s.hasUnseenReplica() && !s.IsLossAccepted(a)) {
		return 0, !isDone
	}
	return usedEnd, false
}

// followsDamagedMember reports whether all other members of the ISR have reported damage, and have not caught up since.
// Such a replica stays in the ISR only as its last member, so this one has joined by a handover, and may lack records.
func (s *Survey) followsDamagedMember(a Assignment) (follows bool) {
	for _, o := range s.Others {
		if !slices.Contains(a.ISR, o.Node) {
			continue
		}
		if !o.Reported || o.Current {
			return false
		}
		follows = true
	}
	return follows
}

// VerifiedUncleanEpoch returns the partition's unclean epoch, if the log has since led or caught up with a leader.
func (m *Manager) VerifiedUncleanEpoch(id ident.TopicPartition, log *partition.Log) (epoch int32, isVerified bool) {
	p := m.findLog(id)
	if p == nil || p.log != log {
		return 0, false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.replica.assignment.UncleanEpoch, !p.replica.unverified
}

// SkipArchive is AcceptLoss for the obstacle AbsentArchive, and for no other.
func (m *Manager) SkipArchive(ctx context.Context, id ident.TopicPartition) (accepted bool, err error) {
	return m.overrideBlocks(ctx, id, querySkipArchive)
}
