package replica

import (
	"cmp"
	"slices"

	"chronik.dev/chronik/broker/storage/logstate"
)

// verification is what a replica has learned about its own log since its node started.
//
// While unverified is true, the replica is not the leader, even if it is elected. The three lists of nodes belong to a
// leader. They all begin as the replicas that were absent when it began to lead, and are emptied when another node
// leads. A node leaves uncompared when its summary arrives, and the other two when it has truncated its log. suspect is
// a subset of untruncated.
type verification struct {
	// the log may be stale: the replica does not lead before it has compared it with the others
	unverified    bool
	verifyOffset  int64   // as a follower, the log is verified when it reaches this offset
	verifySession Session // the session in which verifyOffset is valid
	verifiedEpoch int32   // the leader epoch in which the log was first verified, or 0
	formerISR     []int32 // every member that the ISR has had before that
	committed     int64   // the highest offset that the replica knows to have been committed
	discardedEnd  int64   // the value of committed before an unclean election
	uncompared    []int32 // replicas that must be compared with this leader before they may follow it
	// replicas that were absent when it became leader, until they have truncated their logs
	untruncated   []int32
	suspect       []int32         // the same, while they may hold other records under this leader's epoch numbers
	longerLogSeen map[int32]int64 // by node, the broker epoch in which a follower had a longer log than this leader
	firstLedEpoch int32           // the leader epoch in which it began to lead
	confirmed     bool            // see Decision.Confirmed
	// lossAccepted is that of the Summary. keptEnd is the end of the best log at the time of that consent.
	lossAccepted bool
	keptEnd      int64
}

// MarkUnverified records that the log was read from disk, which may hold an older state than the ISR suggests.
func (c *Core) MarkUnverified() { c.verification = verification{unverified: true} }

func (v *verification) forgetConsent() {
	v.lossAccepted = false
	v.keptEnd = 0
}

// isElected reports whether the metadata names this incarnation as the leader.
func (c *Core) isElected() bool { return c.assignment.Leader == c.node && c.brokerEpoch != 0 }

// NeedsComparison reports whether this replica is elected and has yet to compare its log with some other replica.
func (c *Core) NeedsComparison() bool {
	return c.isElected() && (c.unverified || len(c.uncompared) > 0)
}

// Summary describes this replica's log.
func (r *Replica) Summary() Summary {
	epochs, _ := r.log.Epochs()
	// A summary describes only fsynced records, so it omits the epochs that have none.
	epochs = slices.DeleteFunc(epochs, func(e logstate.EpochEntry) bool { return e.Start >= r.ends.Synced })
	state := Current
	if r.unverified {
		state = Unverified
	}
	return Summary{
		Node: r.node, Epochs: epochs, Start: r.ends.Start, End: r.ends.Synced, Expected: r.ends.Synced,
		HighWatermark: r.highWatermark, State: state, verifiedEpoch: r.verifiedEpoch,
		LossAccepted: r.lossAccepted,
	}
}

// Decide decides on a survey that was made in the current leader epoch. s.Own must be up to date.
func (r *Replica) Decide(s Survey) Decision {
	// These offsets exist only in memory. They show a loss that no disk shows, such as records that a former leader had
	// committed before this replica could copy them.
	s.Committed = r.committed
	s.Used = max(s.Used, r.discardedEnd)
	s.keptEnd = r.keptEnd
	s.FormerISR = slices.Concat(s.FormerISR, r.formerISR)
	d := Decide(r.assignment, s)
	if d.IsLossAccepted && (d.Action == Lead || d.Action == HandOver) {
		// A handover ends the leader epoch of the consent, and skipped offsets look as if the partition had served.
		r.lossAccepted = true
		r.keptEnd = d.End
	}
	return d
}

// Execute starts leading if that is the decision. The caller carries out a HandOver.
func (r *Replica) Execute(d Decision) {
	switch d.Action {
	case Lead:
		// The replicas that were not compared must be compared when they return, before they may follow.
		r.verification = verification{
			longerLogSeen: r.longerLogSeen,
			verifiedEpoch: cmp.Or(r.verifiedEpoch, r.assignment.LeaderEpoch),
			uncompared:    d.Uncompared,
			untruncated:   d.Uncompared,
			suspect:       d.Uncompared,
			firstLedEpoch: r.assignment.LeaderEpoch,
			confirmed:     d.Confirmed,
		}
		r.isLeader = true
		// A refill may have shortened the log since the election, and no follower could reach the old end.
		r.epochStart = min(r.epochStart, r.ends.End)
		r.findUncleanEnd()
		r.advanceHighWatermark()
	case HandOver:
		// If this replica is elected again, it must still know what the others had reported as committed.
		r.committed = d.Committed
		if !slices.Contains(r.assignment.ISR, d.Node) {
			// The successor is added to the ISR first. That command may still be committed if this replica leads
			// after all, so the successor holds the high watermark back until newer metadata is applied.
			r.maybeInISR = append(r.maybeInISR, Member{Node: d.Node})
		}
	}
}

// CompareReturned compares a leader's log with a replica that was absent when the leader started serving. If that
// replica has all of the leader's records and more, the leader stops serving and compares again. The result is the
// offset from which that replica holds records that the leader lacks, or -1.
func (r *Replica) CompareReturned(o Summary) (diverges int64) {
	// A replica that is still being scanned stays on the list, and is compared in a later round.
	if o.State == Scanning || !slices.Contains(r.uncompared, o.Node) {
		return -1
	}
	r.uncompared = withoutNode(r.uncompared, o.Node)
	if !slices.ContainsFunc(o.Epochs, func(e logstate.EpochEntry) bool { return e.Epoch >= r.firstLedEpoch }) {
		// From now on the replica can get these epochs only by copying this leader's records, as a repair does.
		r.suspect = withoutNode(r.suspect, o.Node)
	}
	own := r.Summary()
	// Use the log end, because an append that is not fsynced yet may be acknowledged at any moment.
	own.Epochs, own.End = r.log.Epochs()
	shared := o
	shared.Epochs, shared.End = r.sharedEpochs(o.Node, o.Epochs, o.End)
	common := own.CommonEnd(&shared)
	mayBeCommitted := o.HighWatermark > common || own.mayHaveMissed(&o)
	// A replica that left the ISR because it is damaged still counts while nothing has been written since.
	hasLeftDamaged := o.Report != NoReport && own.predatesElection(r.assignment)
	isMember := slices.Contains(r.assignment.ISR, o.Node) || hasLeftDamaged
	switch {
	case (o.predatesElection(r.assignment) && !isMember) || o.End <= common:
		// The replica has no records that count and that this leader lacks.
		return -1
	case !slices.Contains(r.untruncated, o.Node) && (own.End > common || !mayBeCommitted):
		// The extra records are an unreplicated tail, or the follower itself will decline to truncate them.
		return -1
	case own.End <= common:
		// The other log is a longer copy of this one, so nothing has diverged yet. This replica stops leading, and the
		// next comparison can still hand leadership over without a loss.
		r.unverified, r.isLeader = true, false
		return -1
	}
	return common
}

// mayHaveMissed reports whether the extra records of another replica may be committed although its high watermark does
// not show that. A power failure lowers that high watermark. If the records predate the verification of this log,
// only disks have vouched for its end, and those may all have gone back in time.
func (s *Summary) mayHaveMissed(o *Summary) bool {
	return o.State != Current && s.verifiedEpoch > 0 && o.lastEpoch() < s.verifiedEpoch
}

// checkLongerLog makes a follower wait for a comparison if its log is longer than this leader's, once for each of its
// incarnations. The extra records are usually an unreplicated tail, but this leader may have copied its log from a
// stale replica.
func (r *Replica) checkLongerLog(node int32, h Hello) {
	if r.CheckLeader(h.LeaderEpoch) != nil || h.End <= r.ends.End || r.longerLogSeen[node] == h.Session.BrokerEpoch {
		return
	}
	if r.longerLogSeen == nil {
		r.longerLogSeen = map[int32]int64{}
	}
	r.longerLogSeen[node] = h.Session.BrokerEpoch
	r.uncompared = append(slices.Clone(withoutNode(r.uncompared, node)), node)
}

// sharedEpochs returns the part of another replica's log that may be a copy of this leader's. A replica that has been
// absent since this leader began cannot have its epochs. If it has the same numbers, the metadata was rolled back too,
// and they belong to other records.
func (c *Core) sharedEpochs(node int32, epochs []logstate.EpochEntry, end int64) ([]logstate.EpochEntry, int64) {
	i := slices.IndexFunc(epochs, func(e logstate.EpochEntry) bool { return e.Epoch >= c.firstLedEpoch })
	switch {
	case i < 0 || !slices.Contains(c.suspect, node):
		return epochs, end
	case i == 0:
		// An empty list of epochs would stand for an empty log.
		return []logstate.EpochEntry{{Epoch: -1}}, end
	}
	return epochs[:i], epochs[i].Start
}

// withoutNode returns nodes without node. It does not modify its argument.
func withoutNode(nodes []int32, node int32) []int32 {
	if !slices.Contains(nodes, node) {
		return nodes
	}
	return slices.DeleteFunc(slices.Clone(nodes), func(n int32) bool { return n == node })
}

// NeedsVerifyTarget reports whether this replica follows a leader and has yet to learn how far it must copy to be
// verified.
func (r *Replica) NeedsVerifyTarget() (s Session, ok bool) {
	return r.session, r.unverified && r.following && r.verifySession != r.session
}

// SetVerifyTarget records a summary that the leader sent after it welcomed this follower. The leader's log holds all
// committed records, so the follower's log is verified once it is as long.
func (r *Replica) SetVerifyTarget(s Session, leader Summary) {
	// A leader that is not verified itself may have a stale log, so its log end proves nothing.
	if r.IsFollowing(s) && leader.State == Current {
		r.verifyOffset, r.verifySession = leader.End, s
		r.VerifyIfCaughtUp()
	}
}

// VerifyIfCaughtUp marks a follower's log as verified if it has reached the target of SetVerifyTarget.
func (r *Replica) VerifyIfCaughtUp() {
	if r.unverified && r.IsFollowing(r.verifySession) && r.ends.Synced >= r.verifyOffset {
		r.unverified = false
		r.verifiedEpoch = cmp.Or(r.verifiedEpoch, r.assignment.LeaderEpoch)
	}
}

// Truncation describes the records that a Welcome would remove from the follower's log. Its flags are independent
// facts, from which the follower's action follows:
//
//	Committed  Unclean  First  the follower
//	true       false    any    keeps the records until an operator accepts their loss; see IsForbidden
//	any        true     any    copies them to evidence/, reports an incident, and truncates
//	false      false    true   tries to copy them, and truncates
//	false      false    false  truncates, because they are the unreplicated tail of an earlier leader
type Truncation struct {
	From, To  int64 // offsets that the leader does not have; none if From >= To
	Committed bool  // some of them are below the high watermark
	Unclean   bool  // an unclean election discarded them
	First     bool  // this is the first leader since the node started, so the high watermark may be out of date
}

// IsForbidden reports whether the follower must keep the records until an operator decides.
func (t Truncation) IsForbidden() bool { return t.Committed && !t.Unclean }

// Truncation returns what a follower loses if its log is the same as the leader's only up to an offset.
func (r *Replica) Truncation(common int64) Truncation {
	own := r.Summary()
	t := own.Truncation(r.assignment, common)
	// The summary ends at the fsynced offset, but the truncation also removes records that are not fsynced yet.
	t.To = r.ends.End
	return t
}

// Truncation returns what the log loses if it is the same as the leader's only up to an offset.
func (s *Summary) Truncation(a Assignment, common int64) Truncation {
	from := max(common, s.Start)
	return Truncation{
		From: from, To: s.End, Committed: from < min(s.HighWatermark, s.End),
		Unclean: s.predatesElection(a), First: s.State != Current,
	}
}
