package replica

import (
	"cmp"
	"log/slog"
	"slices"
	"time"

	"chronik.dev/chronik/broker/startup"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/inventory"
)

// The metadata elects the first live member of the ISR, but it cannot know what that member's disk holds after a
// restart: the volume may have been restored from a snapshot, or be damaged. A replica that is elected after a restart
// therefore compares its log with the other replicas before it serves. inventory.Resolve makes that comparison.

// Survey is what an elected replica knows when it decides whether to lead.
type Survey struct {
	Own    Summary
	Others []Summary // summaries of the replicas that responded
	Absent []int32   // registered replicas that did not respond
	// FormerISR has the members of each ISR that this node has seen since its startup, and since the last unclean
	// election. The controller may have fenced them, which says nothing about their records.
	FormerISR []int32
	// StoppedCleanly means that the node has stopped cleanly with this log, and has not used it since.
	StoppedCleanly bool

	Committed int64         // an offset that this replica knows to have been committed
	Used      int64         // see inventory.Evidence
	Waited    time.Duration // since this node was first elected without being able to lead
	Grace     time.Duration // how long a leader that has its proof still waits for absent replicas
	Archive   inventory.ArchiveState

	// The next two flags are independent reasons to wait beyond Grace. Each implies that Absent is not empty, and
	// that no operator has accepted the obstacle AbsentReplica.
	LacksExpected bool // an absent replica was live when an operator accepted a loss
	LacksSurvivor bool // an absent replica has records that Promise has counted

	IsFed bool // its source supplies what the log lacks

	// These are the stored forms of a consent, which readConsent interprets.
	Accepted func(Obstacle) bool    // in this leader epoch
	Promise  *inventory.Promise     // of an unfinished recovery, or nil
	Repair   *datadir.PendingRefill // what a repair has left to the only replica of a partition, or nil
	keptEnd  int64                  // see verification
}

// Action is what an elected replica does.
type Action int

// The actions.
const (
	Wait        Action = iota
	Lead               // or, if the replica is offline, repair it from the others and then lead
	HandOver           // hand leadership over to Decision.Node
	ReadArchive        // complete the log from the sources outside the cluster, and compare again
)

// Decision is the outcome of a comparison.
type Decision struct {
	Action     Action
	Node       int32    // for HandOver: the successor
	Obstacle   Obstacle // for Wait; empty while a replica is being scanned
	Start, End int64    // the offsets of the best log
	UsedEnd    int64    // the offset of the next new record
	Committed  int64    // the highest offset that any replica knows to have been committed
	Uncompared []int32  // for Lead: absent replicas that may hold more than this one
	Witnesses  []int32  // for Wait: the absent replicas of which one must confirm this log
	Confirmed  bool     // for Lead: a second member of the ISR or a clean stop vouches for this log

	AcceptedBy      inventory.Source // of the consent or the policy on which the decision rests, if any
	IsLossAccepted  bool             // a handover must pass the consent on
	HolesAcceptedBy inventory.Source // if given, a rebuild may pass over the offsets that no source has
}

// LogConsent logs who has accepted the loss with which a partition continues, if it may lose records.
func (d *Decision) LogConsent(logger *slog.Logger, partition string) {
	if d.AcceptedBy.IsGiven() && (d.Action == Lead || d.Action == HandOver) {
		logger.Info("a partition continues although it may lack records", "partition", partition,
			"accepted_by", string(d.AcceptedBy), "log_end", d.End)
	}
}

// HasUnacceptedLoss reports whether the partition continues although it may lack acknowledged records, and no operator
// has accepted that.
func (d *Decision) HasUnacceptedLoss() bool {
	return d.AcceptedBy == inventory.ByUndecidedEndPolicy && (d.Action == Lead || d.Action == HandOver)
}

// absentReplicaGrace is how long an elected replica waits for absent replicas although the rule needs none of them.
// The nodes of a cluster rarely start at the same moment.
const absentReplicaGrace = 5 * time.Second

// Decide turns the result of inventory.Resolve into the next action of an elected replica. It adds only the waits for
// absent replicas.
func Decide(a Assignment, s Survey) Decision {
	evidence, consent := s.describe(a), s.readConsent(a)
	p := inventory.Resolve(evidence, consent)
	needsArchive := p.Obstacle == inventory.UnreadArchive
	if needsArchive {
		// The best replica needs the least from the archive, so it takes over first. It may do so only if the replicas
		// alone leave no obstacle. Otherwise the elected replica reads the archive, even if another one has more.
		evidence.Archive = inventory.ArchiveRead
		p = inventory.Resolve(evidence, consent)
	}
	hasWitness := s.anyInISR(a, func(*Summary) bool { return true })
	d := Decision{
		Start: p.Start, End: p.KeptEnd, UsedEnd: p.UsedEnd, Committed: p.Committed,
		Confirmed:       hasWitness || s.trustsCleanStop(),
		IsLossAccepted:  consent.LostEnd.IsGiven() || (consent.Plan != nil && p.MayLose()),
		AcceptedBy:      p.AcceptedBy,
		HolesAcceptedBy: consent.Holes,
	}
	// A current member of the ISR has every committed record, whatever has happened to the disks. With its log among
	// the copies, an absent replica can add nothing. An unclean election has chosen to do without the absent ones.
	isCurrent := func(o *Summary) bool { return o.State == Current }
	isTrusted := consent.IsElection || s.anyInISR(a, isCurrent)
	// An offline replica does not wait for absent ones if the log is complete without them.
	mayMissRecords := len(s.Absent) > 0 && !isTrusted && !s.Own.State.IsOffline()
	// A replica outside the ISR holds more only if this one has lost records, which it then has reported.
	witnesses := s.listAwaitedWitnesses(a, hasWitness)
	needsAbsent := len(witnesses) > 0 || s.Own.Report != NoReport
	waits := mayMissRecords && (needsAbsent || s.Waited < s.Grace) && !s.isWaitOverridden()
	handsOver := p.Obstacle == inventory.NoObstacle && p.Leader != s.Own.Node
	// The cases are ordered so that every source is tried before the partition asks for a consent: first the replicas
	// that respond, then the absent ones, and then the archive.
	switch {
	case p.Obstacle == inventory.PendingReplica:
		// A scan ends by itself, so the replica waits without an obstacle that an operator could override.
	case p.Obstacle == inventory.AwaitedReplica, s.LacksExpected:
		d.Obstacle = AbsentReplica
	case handsOver && (!waits || slices.Contains(a.ISR, p.Leader)):
		// A successor from outside the ISR must wait. Once added to the ISR, it would count as a second member that
		// confirms the log.
		d.Action = HandOver
		d.Node = p.Leader
	case waits && p.Obstacle != inventory.LostEnd:
		// A known loss is reported at once as MissingTail, because the end of this wait would not let the replica lead.
		d.Obstacle = AbsentReplica
		d.Witnesses = witnesses
	case needsArchive:
		d.Action = ReadArchive
	case p.Obstacle != inventory.NoObstacle:
		d.Obstacle = MissingTail
	case mayMissRecords:
		// The grace has ended, or the wait was overridden. The absent replicas are compared when they return.
		d.Action = Lead
		d.Uncompared = s.Absent
		d.AcceptedBy = cmp.Or(d.AcceptedBy, inventory.ByOperator.When(s.isWaitOverridden()))
		if !d.Confirmed {
			d.AcceptedBy = cmp.Or(d.AcceptedBy, inventory.ByAbsentReplicaPolicy)
		}
	default:
		d.Action = Lead
	}
	return d
}

// trustsCleanStop reports whether a clean stop stands in for a witness. Any sign of a rollback or of damage outweighs
// it. So does a recovery, whose metadata may have an older ISR.
func (s *Survey) trustsCleanStop() bool {
	isIntact := s.Own.State == Unverified && s.Own.Report == NoReport && !s.Own.Corrupt
	return s.StoppedCleanly && isIntact && s.Promise == nil
}

// anyInISR reports whether a condition holds for another member of the ISR whose log is open.
func (s *Survey) anyInISR(a Assignment, holds func(*Summary) bool) bool {
	return slices.ContainsFunc(s.Others, func(o Summary) bool {
		return slices.Contains(a.ISR, o.Node) && !o.State.IsOffline() && holds(&o)
	})
}

// listAwaitedWitnesses returns the absent members of the ISR, if the replica must wait for one of them. Each would
// reveal that the log is stale, so no time ends that wait.
func (s *Survey) listAwaitedWitnesses(a Assignment, hasWitness bool) []int32 {
	members := a.ISR
	if s.Own.verifiedEpoch == 0 {
		members = slices.Concat(members, s.FormerISR)
	}
	absent := slices.DeleteFunc(slices.Clone(s.Absent), func(n int32) bool { return !slices.Contains(members, n) })
	e := startup.Evidence{IsWitnessSilent: len(absent) > 0 && !hasWitness, StoppedCleanly: s.trustsCleanStop()}
	if startup.Decide(e).Result != startup.Wait {
		return nil
	}
	return absent
}
