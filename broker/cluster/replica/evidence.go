package replica

import (
	"slices"

	"chronik.dev/chronik/broker/storage/inventory"
	"chronik.dev/chronik/internal/invariants"
)

// This file translates what an elected replica knows into the arguments of inventory.Resolve.

// describe returns the log as a copy. Its holes are found only by a rebuild.
func (s *Summary) describe() inventory.Copy {
	isEndKnown := s.State != RolledBack && s.State != OfflineEndUnknown && !s.hasUndecidedEnd()
	return inventory.Copy{
		Place: inventory.OnReplica, Node: s.Node, Epochs: s.Epochs, Start: s.Start, End: s.End, Expected: s.Expected,
		HighWatermark: s.HighWatermark, IsEndKnown: isEndKnown, IsRolledBack: s.State == RolledBack,
		IsDamaged: s.State.IsOffline(), IsCurrent: s.State == Current && !s.Corrupt,
	}
}

// hasUndecidedEnd reports whether the startup or a repair has removed a tail that may have been acknowledged.
func (s *Summary) hasUndecidedEnd() bool {
	return s.Report == ReportedUnprovenEnd && (s.State == Unverified || s.State == Legacy)
}

// predatesElection reports whether there was an unclean election, and the log has no record from after it.
func (s *Summary) predatesElection(a Assignment) bool {
	return a.UncleanEpoch != 0 && s.lastEpoch() < a.UncleanEpoch
}

func (s *Survey) listSummaries() []Summary { return slices.Concat([]Summary{s.Own}, s.Others) }

// describe returns the evidence of the survey. Its first copy is that of the elected replica.
func (s *Survey) describe(a Assignment) inventory.Evidence {
	e := inventory.Evidence{
		Committed: max(s.Committed, s.promisedEnd()), Used: s.Used, Elected: s.Own.Node, UncleanEpoch: a.UncleanEpoch,
		VerifiedEpoch: s.Own.verifiedEpoch, Archive: s.Archive,
	}
	// An operator who has accepted the obstacle AbsentReplica does without the absent replicas.
	e.Unread.IsAbsent = len(s.Absent) > 0 && !s.Accepted(AbsentReplica)
	e.Unread.IsAwaited = s.LacksSurvivor
	all := s.listSummaries()
	for _, o := range all {
		invariants.Check(o.CheckInvariants)
		if o.State == Scanning || o.State == Legacy {
			e.Unread.IsPending = e.Unread.IsPending || o.State == Scanning
			continue
		}
		// A corrupt replica leaves the ISR when it registers, so that only the last one stays. It still counts as a
		// member, unless a later leader has written without it. A rollback of a member removes the signs of that.
		isOvertaken := slices.ContainsFunc(all, func(other Summary) bool {
			mayBeLater := other.lastEpoch() > o.lastEpoch() || other.State == RolledBack
			return mayBeLater && slices.Contains(a.ISR, other.Node)
		})
		c := o.describe()
		c.IsInISR = slices.Contains(a.ISR, o.Node) || (o.Report != NoReport && o.Corrupt && !isOvertaken)
		e.Copies = append(e.Copies, c)
	}
	return e
}

// promisedEnd returns the log end that the plan of an unfinished recovery has counted on the replicas, or 0.
// A fed partition gets missing records from its source, so the promise binds it only while a counted replica is absent.
func (s *Survey) promisedEnd() int64 {
	if s.Promise == nil || (s.IsFed && !s.LacksSurvivor) {
		return 0
	}
	return s.Promise.KeptEnd
}

// isWaitOverridden reports whether an operator has told this replica to continue with the replicas that respond.
func (s *Survey) isWaitOverridden() bool { return s.Accepted(AbsentReplica) || s.Accepted(MissingTail) }

// readConsent returns the loss that an operator has accepted for this election, in whichever form it was stored.
func (s *Survey) readConsent(a Assignment) inventory.Consent {
	c := inventory.Consent{IsElection: a.UncleanEpoch != 0 && a.UncleanEpoch == a.LeaderEpoch}
	c.AcceptsLostEnd = c.IsElection || s.Accepted(MissingTail)
	// A wait for absent replicas says that the end is unknown, so overriding it accepts that. It does not cover the
	// damage of an offline replica, which the obstacle has not named.
	c.AcceptsUnknownEnd = s.Accepted(AbsentReplica) && !s.Own.State.IsOffline()
	c.AcceptsHoles = s.Accepted(MissingRange) || s.Accepted(CorruptLeader)
	for _, o := range s.listSummaries() {
		// A consent lasts through the handovers of its election.
		c.AcceptsLostEnd = c.AcceptsLostEnd || o.LossAccepted
		// A power loss can leave the last write of every node undecided, and the cluster must then start by itself.
		c.AcceptsUnknownEnd = c.AcceptsUnknownEnd || (o.hasUndecidedEnd() && slices.Contains(a.ISR, o.Node))
	}
	// A leader that has served, and has then found a longer log, made this choice when its wait for that replica ended.
	c.AcceptsUnknownEnd = c.AcceptsUnknownEnd || s.Own.verifiedEpoch > 0
	// The election of a quorum recovery was made while the nodes were stopped, so its plan has the consent.
	if s.Own.predatesElection(a) {
		c.Plan = s.Promise
	}
	// A repair has stated the damage that it saw. It is no consent to a rollback.
	if s.Repair != nil && s.Own.State != RolledBack {
		c.AcceptsUnknownEnd = true
		c.AcceptsLostEnd = c.AcceptsLostEnd || s.Repair.AcceptsEnd
		c.AcceptsHoles = c.AcceptsHoles || s.Repair.AcceptsHoles
	}
	// A disk that was counted at the time of a consent may be gone since. Its loss needs a new consent.
	if !s.isWaitOverridden() {
		c.KeptEnd = max(s.promisedEnd(), s.keptEnd)
	} else if s.Own.End < s.promisedEnd() {
		c.AcceptsLostEnd = true // the obstacle has named the promised offsets
	}
	return c
}
