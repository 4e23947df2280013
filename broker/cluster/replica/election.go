package replica

import (
	"context"
	"fmt"
	"slices"
	"time"

	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/ident"
)

// compareInterval is how often an elected replica that cannot lead yet queries the other replicas again.
const compareInterval = 100 * time.Millisecond

// runComparisons compares unverified logs with the other replicas until the Manager closes.
func (m *Manager) runComparisons() {
	defer m.tasks.Done()
	var again <-chan time.Time
	for {
		select {
		case <-m.ctx.Done():
			return
		case <-m.compareDue:
		case <-again:
		}
		began := m.now()
		again = nil
		if m.compareAll() {
			// Pause for at least as long as the round took, so that slow rounds do not run back to back.
			again = time.After(max(compareInterval, m.now()-began))
		}
	}
}

// compareAll makes one round of comparisons, and reports whether there was anything to compare.
func (m *Manager) compareAll() bool {
	// Collect the logs that need summaries. Their epochs and sessions are noted now, so that a response which arrives
	// after a role change can be discarded.
	epochs := map[*replicatedLog]int32{}
	sessions := map[*replicatedLog]Session{}
	var ids []ident.TopicPartition
	for _, p := range m.allLogs() {
		p.mu.Lock()
		if s, ok := p.replica.NeedsVerifyTarget(); ok {
			sessions[p], ids = s, append(ids, p.id)
		}
		// A replica may stay absent for days. A leader that already serves queries the others only once one of them
		// returns.
		if p.replica.NeedsComparison() &&
			(p.replica.unverified || slices.ContainsFunc(p.replica.uncompared, m.isLive)) {
			epochs[p], ids = p.replica.assignment.LeaderEpoch, append(ids, p.id)
		}
		p.mu.Unlock()
	}
	if len(ids) == 0 {
		return false
	}
	// Query the other nodes once for all partitions. No lock is held during these requests.
	others, reported := m.CollectSummaries(m.ctx, ids), m.reportedDamage(m.opts.NodeID)
	for p, s := range sessions {
		p.setVerificationTarget(s, others[p.id])
	}
	// Decide for each elected replica, and collect the handovers so that they are proposed together.
	successors := map[ident.TopicPartition]int32{}
	changed := false
	for p, epoch := range epochs {
		s := m.Survey(p.id, epoch, others[p.id])
		d, opened := p.applySurvey(epoch, s, reported[p.id])
		changed = changed || opened
		if d.Action == HandOver {
			successors[p.id] = d.Node
			m.opts.Logger.Info("handing leadership over to a replica that has more of the log",
				"partition", p.log.Name(), "node", d.Node, "log_end", p.log.LogEnd())
		}
	}
	if changed {
		// Followers whose hellos arrived before the comparison can be welcomed now.
		m.retryAllDeferredHellos()
		m.opts.OnVerified()
	}
	if err := m.HandOver(m.ctx, successors); err != nil && m.ctx.Err() == nil {
		m.opts.Logger.Warn("could not hand over leadership; retrying", "partitions", len(successors), "error", err)
	}
	return true
}

// needsComparison reports whether compareAll may have work for this replica.
func (rl *replicatedLog) needsComparison() bool {
	rl.mu.Lock()
	defer rl.mu.Unlock()
	return rl.replica.unverified || rl.replica.NeedsComparison()
}

// setVerificationTarget tells an unverified follower how far it must copy the leader's log.
func (rl *replicatedLog) setVerificationTarget(s Session, others []Summary) {
	rl.mu.Lock()
	defer rl.mu.Unlock()
	for _, o := range others {
		if o.Node == rl.replica.assignment.Leader {
			rl.replica.SetVerifyTarget(s, o)
		}
	}
}

// Survey returns what is known about the other replicas of a partition. The caller fills in Own.
func (m *Manager) Survey(id ident.TopicPartition, leaderEpoch int32, others []Summary) Survey {
	s := Survey{Others: others, Grace: min(absentReplicaGrace, m.opts.MaxLag())}
	// Look the accepted losses up now, so that Decide does not take another lock while the partition's is held.
	accepted := map[Obstacle]bool{}
	for _, o := range []Obstacle{AbsentReplica, MissingTail, MissingRange, CorruptLeader} {
		accepted[o] = m.IsLossAccepted(id, leaderEpoch, o)
	}
	s.Accepted = func(o Obstacle) bool { return accepted[o] }
	a, _ := m.Assignment(id)
	s.FormerISR = m.findEarlierISR(id, a.UncleanEpoch)
	m.mu.RLock()
	image := m.image
	m.mu.RUnlock()
	var survivors []int32
	if m.opts.Promise != nil {
		s.Promise, survivors = m.opts.Promise(id)
	}
	for _, node := range a.Replicas {
		answered := slices.ContainsFunc(others, func(o Summary) bool { return o.Node == node })
		// A node that is no longer registered is not expected to return, so nothing waits for it.
		if node != m.opts.NodeID && !answered && image.Brokers[node] != nil {
			s.Absent = append(s.Absent, node)
			// A consent has relied on this replica, so only a new consent ends the two waits below.
			if !accepted[AbsentReplica] && slices.Contains(survivors, node) {
				s.LacksSurvivor = true
			}
			if !accepted[AbsentReplica] && m.isExpected(expectedReplica{id, leaderEpoch, node}, a.UncleanEpoch) {
				s.LacksExpected = true
			}
		}
	}
	return s
}

// addOwnLogLocked completes a survey with what this node knows about its own replica.
func (rl *replicatedLog) addOwnLogLocked(s *Survey, report DamageReport) {
	s.Own = rl.summaryLocked()
	s.Own.Report = report
	s.StoppedCleanly = rl.m.opts.StoppedCleanly(rl.id, s.Own.End)
	// A later registration no longer reports the undecided end of an earlier startup.
	if report == NoReport && rl.m.isEndUndecided(rl.id) {
		s.Own.Report = ReportedUnprovenEnd
	}
}

// applySurvey applies a survey to an elected replica. changed reports that deferred hellos should be retried.
func (rl *replicatedLog) applySurvey(leaderEpoch int32, s Survey, report DamageReport) (d Decision, changed bool) {
	skipsLostOffsets := rl.log.Config().SkipsLostOffsets()
	s.IsFed = rl.log.Config().Fed
	rl.mu.Lock()
	isRefilling := rl.m.opts.Refiller != nil && rl.m.opts.Refiller.IsRunning(rl.log)
	// The summaries were collected without the lock, and are valid only for the epoch in which they were requested.
	if !rl.replica.NeedsComparison() || rl.replica.assignment.LeaderEpoch != leaderEpoch || isRefilling {
		rl.mu.Unlock()
		return Decision{}, false
	}
	rl.addOwnLogLocked(&s, report)
	// A replica that already leads only has to compare its log with the replicas that have returned.
	if !rl.replica.unverified {
		waiting := len(rl.replica.uncompared)
		incidents := rl.compareReturnedLocked(s.Others)
		changed = len(rl.replica.uncompared) < waiting
		skips := rl.replica.isLeader && skipsLostOffsets
		usedEnd := s.findDiscardedEnd(rl.replica.assignment)
		rl.mu.Unlock()
		// A replica that returns is about to truncate its log, and nothing would know of its offsets afterwards.
		if skips {
			rl.skipLostOffsets(usedEnd, leaderEpoch)
		}
		for _, message := range incidents {
			rl.m.opts.OnPossibleLoss(message)
			rl.m.opts.Incident(partition.Incident{
				Class: "replica-diverged", Partition: rl.log.Name(), Message: message,
			})
		}
		return Decision{}, changed
	}
	// The wait for absent replicas counts from the first comparison, and does not restart with a new leader epoch.
	if rl.electedAt < 0 {
		rl.electedAt = rl.m.now()
	}
	s.Waited = rl.m.now() - rl.electedAt
	// After a change of its log, the replica leads in a later round, when that change is durable. That round also
	// repeats a change that has failed.
	switch d = rl.decideAfterRefillLocked(s); {
	case d.Action == ReadArchive:
		rl.mu.Unlock()
		rl.m.UnblockIf(rl.id, AbsentReplica)
		return Decision{}, false
	case d.HasUnacceptedLoss() && !rl.m.recordPossibleLoss(rl.id):
		// The record precedes the first follower, which would look like a witness after a crash.
		rl.mu.Unlock()
		return Decision{}, false
	case d.Action == Lead && d.UsedEnd > s.Own.End && skipsLostOffsets:
		// The skip precedes the first produce, which would otherwise get an offset that a consumer has passed.
		rl.mu.Unlock()
		rl.skipLostOffsets(d.UsedEnd, leaderEpoch)
		return Decision{}, false
	case d.Action == Lead && min(d.Start, s.Own.End) > s.Own.Start:
		// This replica has missed a deletion, and must not serve the deleted records. See findStart in inventory.
		rl.mu.Unlock()
		rl.adoptLogStart(min(d.Start, s.Own.End))
		return Decision{}, false
	}
	rl.replica.Execute(d)
	rl.serving.Store(!rl.replica.unverified)
	rl.mu.Unlock()
	if d.Obstacle != "" {
		rl.m.BlockElected(rl.id, leaderEpoch, rl.log.Name(), &s, d)
		return d, false
	}
	rl.m.Unblock(rl.id)
	d.LogConsent(rl.m.opts.Logger, rl.log.Name())
	if len(d.Uncompared) > 0 {
		rl.m.opts.Logger.Info("a replica became leader without comparing its log with all other replicas",
			"partition", rl.log.Name(), "absent", d.Uncompared, "log_end", s.Own.End)
	}
	// A replica that has just become the leader may have a new high watermark, which the log must learn.
	rl.Synced()
	return d, d.Action == Lead
}

// compareReturnedLocked compares a leader's log with replicas that were absent when it became the leader. It returns
// the incidents to report to the operator.
func (rl *replicatedLog) compareReturnedLocked(others []Summary) (incidents []string) {
	rl.replica.SetLogEnds(rl.log.Offsets())
	for _, o := range others {
		// If this log was confirmed, the extra records are the unreplicated tail of an earlier leader.
		if from := rl.replica.CompareReturned(o); from >= 0 && !rl.replica.confirmed {
			incidents = append(incidents, fmt.Sprintf("node %d began to lead %s while node %d was down, and lacks "+
				"that node's offsets %d to %d; they may have been acknowledged, and node %[3]d keeps a copy of them",
				rl.replica.node, rl.log.Name(), o.Node, from, o.End-1))
		}
	}
	// CompareReturned ends this replica's leadership if a returning replica has a longer copy of the same log.
	rl.serving.Store(!rl.replica.unverified)
	return incidents
}

// BlockElected records that an elected replica is blocked by the obstacle of a decision.
func (m *Manager) BlockElected(id ident.TopicPartition, leaderEpoch int32, name string, s *Survey, d Decision) {
	b := Blocked{ID: id, LeaderEpoch: leaderEpoch, Obstacle: d.Obstacle, End: d.End, Absent: s.Absent}
	b.LacksWitness = len(d.Witnesses) > 0
	m.rememberWitnesses(id, d.Witnesses)
	switch {
	case d.Obstacle == AbsentReplica && s.LacksExpected:
		b.Reason = "a node that was running when the loss was accepted does not respond, and the leader waits for " +
			"its records"
	case d.End < s.promisedEnd() && (s.LacksSurvivor || d.Obstacle == MissingTail):
		b.Reason = fmt.Sprintf("the plan of a recovery has counted the offsets %d to %d, which no reachable replica has",
			d.End, s.promisedEnd()-1)
	case d.Obstacle == AbsentReplica && s.LacksSurvivor:
		b.Reason = "the reachable replicas are damaged, and the plan of a recovery has counted one that is absent"
	case d.Obstacle == AbsentReplica:
		b.Reason = fmt.Sprintf("the leader has restarted, and waits to compare its log with the absent replicas; "+
			"whether they hold acknowledged records from offset %d on is unknown", s.Own.End)
	case d.End < d.Committed:
		b.Reason = fmt.Sprintf("no reachable replica has the acknowledged offsets %d to %d; whether more followed "+
			"is unknown", d.End, d.Committed-1)
	case s.Own.State == RolledBack:
		b.Reason = fmt.Sprintf("the disk has gone back in time, and no other replica has records from offset %d on; "+
			"how many were acknowledged after that offset is unknown", d.End)
	default:
		b.Reason = fmt.Sprintf("the in-sync replicas are damaged, and no reachable replica has records from offset "+
			"%d on; how many were acknowledged after that offset is unknown", d.End)
	}
	// Waiting for absent replicas is normal while a cluster starts, so it is not logged as an error.
	if m.Block(b) && d.Obstacle != AbsentReplica {
		m.opts.Logger.Error("a partition is offline", "partition", name, "cause", b.Reason, "absent", s.Absent,
			"next", advice.Command("cluster status"))
	}
}

// HandOver makes other replicas the leaders of partitions for which this node is elected and has not served. A
// successor has at least the committed records that this node has, so it may enter the ISR.
func (m *Manager) HandOver(ctx context.Context, successors map[ident.TopicPartition]int32) error {
	if len(successors) == 0 {
		return nil
	}
	m.mu.RLock()
	image := m.image
	alter := &metapb.AlterPartitions{NodeId: m.opts.NodeID, BrokerEpoch: m.brokerEpoch}
	m.mu.RUnlock()
	elect := &metapb.ElectLeaders{}
	for id, node := range successors {
		a, ok := m.Assignment(id)
		b := image.Brokers[node]
		// The metadata may have changed since the decision was made.
		if !ok || a.Leader != m.opts.NodeID || b == nil {
			continue
		}
		topic, number := id.TopicID[:], uint32(id.Partition)
		elect.Partitions = append(elect.Partitions, &metapb.Election{TopicId: topic, Partition: number, NodeId: node})
		if !slices.Contains(a.ISR, node) {
			successor := &metapb.Member{NodeId: node, BrokerEpoch: b.Epoch}
			alter.Partitions = append(alter.Partitions, newISRExpansion(id, a, successor))
		}
	}
	// Only ISR members can be elected, so add the successors to the ISR first.
	ctx, cancel := context.WithTimeout(ctx, alterTimeout)
	defer cancel()
	if len(alter.Partitions) > 0 {
		if _, err := m.opts.AlterPartitions(ctx, alter); err != nil {
			return err
		}
	}
	if len(elect.Partitions) == 0 {
		return nil
	}
	_, err := m.opts.ElectLeaders(ctx, elect)
	return err
}

// newISRExpansion returns the change that adds a member to the ISR.
func newISRExpansion(id ident.TopicPartition, a Assignment, member *metapb.Member) *metapb.Alteration {
	change := &metapb.Alteration{
		TopicId: id.TopicID[:], Partition: uint32(id.Partition), LeaderEpoch: uint32(a.LeaderEpoch),
		PartitionEpoch: uint32(a.PartitionEpoch), Isr: []*metapb.Member{member},
	}
	for _, node := range a.ISR {
		change.Isr = append(change.Isr, &metapb.Member{NodeId: node})
	}
	return change
}

// IsVerified reports whether a log that this node is elected to lead has been compared with the other replicas, and may
// therefore serve clients.
func (m *Manager) IsVerified(id ident.TopicPartition, log *partition.Log) bool {
	p := m.findLog(id)
	return p != nil && p.log == log && p.serving.Load()
}

// isLive reports whether a node is registered and not fenced.
func (m *Manager) isLive(node int32) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if m.image == nil {
		return false
	}
	b := m.image.Brokers[node]
	return b != nil && !b.Fenced
}

// reportedDamage returns the partitions that a node listed as damaged when it registered.
func (m *Manager) reportedDamage(node int32) map[ident.TopicPartition]DamageReport {
	m.mu.RLock()
	defer m.mu.RUnlock()
	damaged := map[ident.TopicPartition]DamageReport{}
	if b := m.image.Brokers[node]; b != nil {
		for _, d := range b.Damaged {
			report := ReportedUnprovenEnd
			if d.Corrupt {
				report = ReportedCorruption
			}
			damaged[ident.TopicPartition{TopicID: d.TopicID, Partition: d.Partition}] = report
		}
	}
	return damaged
}
