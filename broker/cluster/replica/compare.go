package replica

import (
	"slices"
	"time"

	"chronik.dev/chronik/broker/storage/logstate"
)

// The metadata elects the first live member of the ISR, but it cannot know what that member's disk holds after a
// restart: the volume may have been restored from a snapshot, or be damaged. A replica that is elected after a restart
// therefore compares its log with the other replicas before it serves. This file holds the rules of that comparison.

// Summary describes the log of one replica.
type Summary struct {
	Node          int32
	Epochs        []logstate.EpochEntry
	Start, End    int64 // End is the offset after the last batch that is fsynced and intact
	HighWatermark int64 // a lower bound
	Expected      int64 // the log end before any damage

	Current    bool // since its node started, the replica has led or has caught up with a leader
	Corrupt    bool // damage was found in its files
	Offline    bool // it serves nothing until it is repaired
	EndUnknown bool // its WAL was lost, so Expected is only a lower bound
	Scanning   bool // it is offline and still being read; no other field is set
	Legacy     bool // its node runs a release that does not describe logs; no other field is set
	Reported   bool // its node reported damage when it registered, which takes a replica out of the ISR

	// LossAccepted means that it is offline, and that an operator accepted a loss while it was elected.
	LossAccepted bool

	verifiedEpoch int32 // see verification; it is not sent to other nodes
}

func (s *Summary) lastEpoch() int32 {
	if len(s.Epochs) == 0 {
		return -1
	}
	return s.Epochs[len(s.Epochs)-1].Epoch
}

// CommonEnd returns the offset at which the two logs diverge or one of them ends. Offsets below the log start of either
// replica were deleted and count as common.
func (s *Summary) CommonEnd(other *Summary) int64 {
	common := max(s.Start, other.Start)
	if len(other.Epochs) > 0 {
		offset, _ := logstate.CommonEnd(s.Epochs, s.End, other.Epochs, other.End)
		common = max(common, offset)
	}
	return common
}

// Survey is what an elected replica knows when it decides whether to lead.
type Survey struct {
	Own    Summary
	Others []Summary // summaries of the replicas that responded
	Absent []int32   // registered replicas that did not respond

	Committed int64         // an offset that this replica knows to have been committed
	Waited    time.Duration // since this node was first elected without being able to lead
	Timeout   time.Duration // the longest wait for absent replicas
	Accepted  func(Obstacle) bool

	IsRolledBack  bool // the disk of this node is known to have gone back in time
	IsEndUnknown  bool // see Refiller
	LacksExpected bool // an absent replica was live when an operator accepted a loss

	// Promised is the log end that the plan of an unfinished recovery has counted, or 0. LacksSurvivor means that the
	// plan has also counted a replica that is absent now.
	Promised      int64
	LacksSurvivor bool
	IsFed         bool // its source supplies what the log lacks
}

// Action is what an elected replica does.
type Action int

// The actions.
const (
	Wait     Action = iota
	Lead            // or, if the replica is offline, repair it from the others and then lead
	HandOver        // hand leadership over to Decision.Node
)

// Decision is the outcome of a comparison.
type Decision struct {
	Action     Action
	Node       int32    // for HandOver: the successor
	Obstacle   Obstacle // for Wait; empty while a replica is being scanned
	End        int64    // end offset of the best log
	Committed  int64    // the highest offset that any replica knows to have been committed
	Uncompared []int32  // for Lead: absent replicas that may hold more than this one
	Confirmed  bool     // for Lead: a second member of the ISR has the same records

	IsEndUnknown bool // for MissingTail: the cause is a rollback
}

// absentReplicaGrace is how long an elected replica waits for absent replicas when no evidence suggests that its log is
// stale. The nodes of a cluster rarely start at the same moment.
const absentReplicaGrace = 5 * time.Second

// Decide compares the log of an elected replica with the others.
func Decide(a Assignment, s Survey) Decision {
	c := comparison{assignment: a, Survey: s, unclean: a.UncleanEpoch != 0 && a.UncleanEpoch == a.LeaderEpoch}
	c.trusted = c.unclean || c.anyInISR(func(o *Summary) bool { return o.Current || o.Legacy })
	// A replica that is still being scanned may turn out to hold more than all others. It can be ignored only after an
	// unclean election, or if another ISR member is known to hold all committed records.
	isScanning := slices.ContainsFunc(s.Others, func(o Summary) bool { return o.Scanning })
	if isScanning && (!c.trusted || c.lacksPromised()) {
		return Decision{Action: Wait}
	}
	// Find the best log, and the highest offset that any eligible replica knows to have been committed.
	best := &c.Own
	d := Decision{Committed: max(s.Committed, s.Own.HighWatermark)}
	for i := range s.Others {
		if o := &s.Others[i]; c.isEligible(o) {
			d.Committed = max(d.Committed, o.HighWatermark)
			if c.isBetter(o, best) {
				best = o
			}
		}
	}
	d.End, d.Confirmed = best.End, c.anyInISR(func(*Summary) bool { return true })
	// An offline replica does not wait for absent ones if the log is complete without them.
	mayMissRecords := len(s.Absent) > 0 && !c.trusted && !s.Own.Offline
	waits := mayMissRecords && s.Waited < c.absentTimeout(d.Confirmed) && !s.Accepted(AbsentReplica) &&
		!s.Accepted(MissingTail)
	switch {
	case s.LacksExpected, s.LacksSurvivor && (best.End < s.Promised || best.Offline):
		d.Obstacle = AbsentReplica
	case s.Own.Offline && !c.isComplete(best, d.Committed) && !c.unclean && !s.Accepted(MissingTail):
		// This replica is damaged, and nothing proves that even the best log reaches the last acknowledged record.
		d.Obstacle = MissingTail
	case best == &c.Own && s.Own.End < s.Committed && !s.Accepted(MissingTail):
		// No other log is better, but this one ends below an offset that is known to have been committed.
		d.Obstacle = MissingTail
	case best == &c.Own && (c.knowsOfLostRecords() || c.isRollbackUncovered()) && !s.IsLossAccepted(a):
		d.Obstacle = MissingTail
		d.IsEndUnknown = c.isRollbackUncovered()
	case waits && (best == &c.Own || !slices.Contains(a.ISR, best.Node)):
		// A successor from outside the ISR waits too. Once added to the ISR, it would count as a second member that
		// confirms the log.
		d.Obstacle = AbsentReplica
	case best != &c.Own:
		d.Action, d.Node = HandOver, best.Node
	case c.breaksPromise():
		d.Obstacle = MissingTail
	case mayMissRecords:
		// The wait has timed out or was overridden. The absent replicas are compared when they return.
		d.Action, d.Uncompared = Lead, s.Absent
	default:
		d.Action = Lead
	}
	return d
}

type comparison struct {
	Survey
	assignment Assignment
	unclean    bool // an operator chose this leader, and accepted the loss of what absent replicas hold
	trusted    bool // another member of the ISR is known to hold all committed records
}

// anyInISR reports whether a condition holds for another member of the ISR whose log is open.
func (c *comparison) anyInISR(holds func(*Summary) bool) bool {
	return slices.ContainsFunc(c.Others, func(o Summary) bool {
		return slices.Contains(c.assignment.ISR, o.Node) && !o.Offline && !o.Scanning && holds(&o)
	})
}

// knowsOfLostRecords reports whether a damaged replica remembers a high watermark above the end of this log. The disk
// of this node, or of the one that has handed the leadership over, has then gone back in time.
func (c *comparison) knowsOfLostRecords() bool {
	return !c.trusted && slices.ContainsFunc(c.Others, func(o Summary) bool {
		return o.Offline && c.isEligible(&o) && o.HighWatermark > max(c.Own.End, o.End)
	})
}

// isRollbackUncovered reports whether this log has gone back in time, and every other replica has lost data too.
// Nothing then shows where the acknowledged records ended.
func (c *comparison) isRollbackUncovered() bool {
	// A recovery since the last record has stated the loss.
	isStated := c.assignment.UncleanEpoch != 0 && c.Own.lastEpoch() < c.assignment.UncleanEpoch
	if c.IsEndUnknown && !isStated {
		return true
	}
	if !c.IsRolledBack || !c.Own.Reported || c.Own.Offline || c.trusted || isStated || len(c.Absent) > 0 {
		return false
	}
	return !slices.ContainsFunc(c.Others, func(o Summary) bool {
		if o.Reported && !o.Current {
			return o.Corrupt && !o.EndUnknown && o.Expected <= c.Own.End
		}
		return o.End > 0 || o.Legacy || c.Own.End == 0
	})
}

// isEligible reports whether another replica's log takes part in the comparison. Records that a replica outside the ISR
// has kept from before an unclean election were discarded by that election.
func (c *comparison) isEligible(o *Summary) bool {
	if o.Scanning || o.Legacy {
		return false
	}
	discarded := c.assignment.UncleanEpoch != 0 && o.lastEpoch() < c.assignment.UncleanEpoch && !c.unclean
	// A replica that left the ISR because it is damaged still counts while nothing has been written since.
	return !discarded || (o.Reported && c.Own.lastEpoch() < c.assignment.UncleanEpoch) ||
		slices.Contains(c.assignment.ISR, o.Node) || c.isDamagedSinceElection()
}

// isDamagedSinceElection reports whether this replica is offline or has lost data, and no replica has been written
// since the unclean election. A quorum recovery counts as one, and may leave a damaged member as the last in the ISR.
// The other replicas may then have the only copies of its records.
func (c *comparison) isDamagedSinceElection() bool {
	isWritten := func(s Summary) bool { return s.lastEpoch() >= c.assignment.UncleanEpoch }
	return c.isDamaged() && !isWritten(c.Own) && !slices.ContainsFunc(c.Others, isWritten)
}

// isDamaged reports whether this replica is offline, or is known to have lost data.
func (c *comparison) isDamaged() bool { return c.Own.Offline || c.Own.Reported || c.lacksPromised() }

func (s *Survey) lacksPromised() bool { return s.Own.End < s.Promised }

// breaksPromise reports whether this log would lead without records that a plan has counted, because the disk with them
// has been replaced or removed since. The election of that plan is no consent to their loss. An offline replica is
// compared again after its repair.
func (c *comparison) breaksPromise() bool {
	return c.lacksPromised() && !c.Own.Offline && !c.IsFed && !c.Accepted(MissingTail) && !c.Accepted(AbsentReplica)
}

// isBetter reports whether o should lead instead of the best replica so far.
func (c *comparison) isBetter(o, best *Summary) bool {
	// Records past this offset exist in only one of the two logs.
	common := best.CommonEnd(o)
	inISR, damaged := slices.Contains(c.assignment.ISR, o.Node), c.isDamaged()
	switch {
	case best.End > common && best.HighWatermark > common:
		// If o also has committed records there, it will not truncate them, and an operator must decide.
		return false
	case o.End > common && o.HighWatermark > common:
		// Records of a newer epoch may be committed too, though the high watermark on this disk does not show it.
		return best.End <= common || o.lastEpoch() > best.lastEpoch()
	case o.Offline && c.trusted && !best.Offline && !best.Corrupt && !c.unclean:
		// A partition does not wait for a repair to regain records that were never committed.
		return false
	case o.End > common && best.End > common:
		// Neither suffix is known to be committed. A newer epoch alone proves nothing: its leader may have crashed
		// before it replicated anything, and the next leader may then have committed the older suffix.
		return (inISR || damaged || c.unclean) && o.lastEpoch() > best.lastEpoch()
	case o.End > common:
		// o has everything that best has. Outside the ISR it may have missed a DeleteRecords, though.
		return inISR || damaged || c.unclean || ((!c.trusted || c.Own.mayHaveMissed(o)) && o.Start >= best.Start)
	case best.End > common:
		// best has everything that o has, and more.
		return false
	case o.Offline != best.Offline:
		// The logs end at the same offset, so the one that needs no repair is better.
		return best.Offline
	}
	// Of two equal logs, the one with the higher log start has applied a deletion that the other has missed.
	return inISR && !o.Offline && o.Start > best.Start
}

// isComplete reports whether the best log provably reaches the last acknowledged record. The proof is a replica that
// was in the ISR, still knows where its log ended, and had no more than the best log has.
func (c *comparison) isComplete(best *Summary, committed int64) bool {
	proves := func(o Summary) bool {
		wasInISR := (o.Reported && o.Corrupt) || slices.Contains(c.assignment.ISR, o.Node)
		return wasInISR && !o.Scanning && !o.Legacy && !o.EndUnknown && o.Expected <= max(best.End, best.Start)
	}
	return best.End >= committed && (proves(c.Own) || slices.ContainsFunc(c.Others, proves))
}

// absentTimeout returns how long to wait for absent replicas. The wait is short unless there is reason to suspect this
// log: a second member of the ISR would reveal that it is stale, and an absent replica outside the ISR is not expected
// to hold more.
func (c *comparison) absentTimeout(confirmed bool) time.Duration {
	absentInISR := slices.ContainsFunc(c.Absent, func(n int32) bool { return slices.Contains(c.assignment.ISR, n) })
	if c.Own.Reported || (absentInISR && !confirmed) {
		return c.Timeout
	}
	return min(absentReplicaGrace, c.Timeout)
}
