package repair

import (
	"cmp"
	"context"
	"math"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/refill"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/holding"
	"chronik.dev/chronik/broker/storage/inventory"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/repair/executor"
)

// Shortfall is what the repairs of a directory say that one of its replicas lacks. The repaired files hide that.
type Shortfall struct {
	Holes       []inventory.Hole // including those that the node refills
	Discarded   []inventory.Hole // the others
	IsOpenEnded bool

	topicID  string
	logStart int64
	refills  []executor.Refill
}

// ListShortfalls groups the lost and the refilled records of some plans by partition.
func ListShortfalls(
	losses []finding.Loss, refills []executor.Refill, logStarts map[ident.PartitionName]int64,
) map[ident.PartitionName]Shortfall {
	all := map[ident.PartitionName]Shortfall{}
	for _, l := range losses {
		if l.What != finding.Records || l.Topic == "" || !l.MayBeDurable() {
			continue
		}
		name := ident.PartitionName{Topic: l.Topic, Partition: l.Partition}
		s := all[name]
		s.topicID = l.TopicID
		s.logStart = logStarts[name]
		if l.Count == finding.LossUnknown {
			s.IsOpenEnded = true
		} else if hole := holding.NewHole(l.First, l.Last+1); hole.Len() > 0 {
			hole.Markers = hole.Len() - l.Count
			s.Holes = append(s.Holes, hole)
			s.Discarded = append(s.Discarded, hole)
		}
		all[name] = s
	}
	for _, r := range refills {
		name := ident.PartitionName{Topic: r.Topic, Partition: r.Partition}
		s := all[name]
		s.topicID = r.TopicID
		s.Holes = append(s.Holes, holding.NewHole(r.First, r.Last+1))
		s.refills = append(s.refills, r)
		all[name] = s
	}
	return all
}

// AddTo adds the shortfall to the description of the replica.
func (s Shortfall) AddTo(r *holding.Replica) {
	r.IsEndKnown = r.IsEndKnown && !s.IsOpenEnded
	for _, hole := range s.Holes {
		r.Start = max(min(r.Start, hole.First), s.logStart)
		r.Holes = append(r.Holes, hole)
	}
}

// countLoss returns the inventory of the partitions that have no other replica, or nil if it cannot be read. The plan
// cannot tell what the cluster loses of the others.
func (d *Draft) countLoss() *inventory.Loss {
	shortfalls := ListShortfalls(d.plan.Loss, d.plan.Refills, d.plan.ReadLogStarts(d.base, d.Dir))
	if len(shortfalls) == 0 {
		return nil
	}
	var wanted []holding.Want
	m := d.membership()
	for name, s := range shortfalls {
		if !m.Replicated(name.Topic, name.Partition) {
			wanted = append(wanted, holding.Want{PartitionName: name, TopicID: s.topicID, MaxEpoch: math.MaxInt32})
		}
	}
	replicas, err := holding.ReadDirectory(d.FS, d.Dir, wanted, func(string) bool { return false })
	if err != nil {
		return nil
	}
	image := d.readImage()
	var stored *archive.Archive
	if len(image.Archive.Histories) > 0 && len(wanted) > 0 {
		stored, _ = d.openOwnBranch(image) // the refills report an error
	}
	var counted []inventory.Partition
	for i, w := range wanted {
		s := shortfalls[w.PartitionName]
		e := inventory.Evidence{PartitionName: w.PartitionName, TopicID: w.TopicID, Cause: "the files are damaged"}
		if s.IsOpenEnded {
			e.Cause = "the WAL is incomplete"
		}
		e.Copies = s.listCopies(cmp.Or(replicas[i], &holding.Replica{}))
		h := image.Archive.Histories[w.ID()]
		missing, err := refill.FindMissingHistory(context.Background(), stored, w.ID(), h)
		e.History = inventory.History{Start: h.Start, End: h.End, IsUnread: err != nil, Missing: missing}
		counted = append(counted, inventory.Resolve(e, inventory.Consent{}))
	}
	loss := inventory.Sum(counted)
	loss.Aborted = append(loss.Aborted, d.plan.ListAborted()...)
	return &loss
}

// listCopies returns the only replica of a partition and its refills. Package refill has compared their epochs.
func (s Shortfall) listCopies(r *holding.Replica) []inventory.Copy {
	r.Place = inventory.OnReplica
	r.Epochs = []logstate.EpochEntry{{}}
	r.IsInISR = true
	// The repaired files record any loss as one of unknown size. The shortfall is exact.
	r.IsEndKnown = true
	r.IsRolledBack = false
	r.Holes = nil
	s.AddTo(r)
	copies := []inventory.Copy{r.Copy}
	for _, f := range s.refills {
		c := inventory.Copy{
			Place: inventory.InArchive, Epochs: r.Epochs, Start: r.Start, End: f.Last + 1,
			Holes: []inventory.Hole{holding.NewHole(r.Start, f.First)}, Newest: inventory.TimeOf(f.NewestTimestamp),
		}
		if f.From == refill.FromKafka {
			c.Place = inventory.InKafkaFiles
		}
		copies = append(copies, c)
	}
	return copies
}
