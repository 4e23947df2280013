package coordinator

import (
	"cmp"
	"maps"
	"slices"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/coordinator/group"
	"chronik.dev/chronik/broker/coordinator/share"
	"chronik.dev/chronik/internal/ident"
)

// A group gets its positions in a topic while that is still hidden. For a consumer group they are saved like the
// offsets of a topic in the trash, and followTrash commits them before a consumer can fetch any. A share group gets its
// states at once, because they are stored by topic ID. No crash can therefore reveal the topic without them.

// Carry is operation.Carry with its topics resolved. An ID is zero if there is no such topic.
type Carry struct {
	operation.Carry
	Target, Source [16]byte
	Previous       [16]byte // the topic that has the name, or else had it last
	SourceHadName  bool
}

// CarryGroups implements operation.CarryGroups for the shards that are loaded.
func (c *Coordinator) CarryGroups(carry *Carry, apply bool, done func(operation.Carried, group.Code)) {
	count, _ := c.opts.Store.PartitionCount()
	archived := map[string][]operation.GroupOffset{}
	for _, o := range carry.Archived {
		archived[o.Group] = append(archived[o.Group], o)
	}
	shards := c.allShards()
	parts, codes := make([]operation.Carried, len(shards)), make([]group.Code, len(shards))
	finishShard := Countdown(len(shards), func() {
		all := operation.Carried{Partitions: int(count)}
		for _, part := range parts {
			all.Coordinated = append(all.Coordinated, part.Coordinated...)
			all.Groups = append(all.Groups, part.Groups...)
		}
		done(all, cmp.Or(codes...))
	})
	for i, s := range shards {
		s.run(func(s *groupShard) {
			names := slices.Concat(slices.Collect(maps.Keys(s.groups)), slices.Collect(maps.Keys(s.saves)))
			names = slices.DeleteFunc(names, func(name string) bool { return !s.isCarried(carry, name) })
			for name := range archived {
				if PartitionFor(name, count) == s.partition {
					names = append(names, name)
				}
			}
			slices.Sort(names)
			names = slices.Compact(names)
			s.carryAll(carry, names, archived, apply, func(g []operation.CarriedGroup, code group.Code) {
				parts[i], codes[i] = operation.Carried{Coordinated: []int32{s.partition}, Groups: g}, code
				finishShard()
			})
		}, func(group.Code) { finishShard() })
	}
}

// isCarried reports whether a group has a position in a topic that the hidden one succeeds.
func (s *groupShard) isCarried(carry *Carry, name string) bool {
	return s.reads(name, carry.Previous) || (carry.SourceHadName && s.reads(name, carry.Source))
}

// reads reports whether a group has a position in a visible or hidden topic.
func (s *groupShard) reads(name string, topic [16]byte) bool {
	if e := s.get(name); e != nil && e.consumer.IsShare() {
		return hasTopic(e.consumer.ShareTopics().Initialized, topic)
	}
	return len(s.offsetsIn(name, topic)) > 0
}

// offsetsIn returns the offsets of a consumer group in a visible or hidden topic, by partition.
func (s *groupShard) offsetsIn(name string, topic [16]byte) map[int32]group.Offset {
	if topic == [16]byte{} {
		return nil
	}
	found := map[int32]group.Offset{}
	for _, v := range s.savesOf(name, topic) {
		for _, o := range v.offsets() {
			found[o.Partition] = o.Offset
		}
	}
	if e := s.get(name); e != nil {
		for p, o := range e.AllOffsets() {
			// Old versions of the record have no topic ID.
			if o.TopicID == topic || (o.TopicID == [16]byte{} && s.c.identify(p).TopicID == topic) {
				found[p.Partition] = o
			}
		}
	}
	return found
}

// savesOf returns the saves that wait for a topic to be revealed, oldest first.
func (s *groupShard) savesOf(name string, topic [16]byte) []*save {
	return slices.DeleteFunc(slices.Clone(s.saves[name]), func(v *save) bool {
		return v.Reason != group.TopicDeleted || len(v.parts[0]) == 0 || v.parts[0][0].TopicID != topic
	})
}

// carryAll carries groups of this shard, and returns those that have a position in the hidden topic.
func (s *groupShard) carryAll(
	carry *Carry, names []string, archived map[string][]operation.GroupOffset, apply bool,
	done func([]operation.CarriedGroup, group.Code),
) {
	groups, codes := make([]operation.CarriedGroup, len(names)), make([]group.Code, len(names))
	finishOne := Countdown(len(names), func() {
		done(slices.DeleteFunc(groups, func(g operation.CarriedGroup) bool { return g.From == "" }), cmp.Or(codes...))
	})
	for i, name := range names {
		job := &groupCarry{Carry: carry, name: name, archived: archived[name], apply: apply}
		job.done = func(code group.Code) {
			groups[i], codes[i] = operation.CarriedGroup{Group: name, From: job.from}, code
			finishOne()
		}
		s.runForGroup(name, job.run, job.done)
	}
}

// groupCarry is the part of one group in a Carry.
type groupCarry struct {
	*Carry
	name     string
	archived []operation.GroupOffset
	apply    bool
	done     func(group.Code)

	from operation.Origin // set by choose; empty if the group gets no position
}

func (j *groupCarry) run(s *groupShard) {
	e := s.get(j.name)
	if e != nil && e.State() == group.Dead {
		j.done(group.NotAvailable)
		return
	}
	isShare := e != nil && e.consumer.IsShare()
	if e == nil && !s.isCarried(j.Carry, j.name) && len(j.archived) > 0 {
		isShare = j.archived[0].Share
	}
	// The name may belong to a group of the other kind by now.
	j.archived = slices.DeleteFunc(slices.Clone(j.archived), func(o operation.GroupOffset) bool {
		return o.Share != isShare
	})
	readsOther := j.Previous != j.Source && s.reads(j.name, j.Previous)
	switch {
	case !isShare:
		j.saveOffsets(s, j.choose(s.offsetsIn(j.name, j.Source), readsOther))
	case e == nil:
		j.initializeShares(s, j.choose(nil, false))
	default:
		j.readShares(s, e, func(own map[int32]group.Offset) { j.initializeShares(s, j.choose(own, readsOther)) })
	}
}

// choose returns the positions to store, by the rules of operation.Carry. own has those in the source.
func (j *groupCarry) choose(own map[int32]group.Offset, readsOther bool) (offsets []group.SavedOffset) {
	archived := map[int32]group.Offset{}
	for _, o := range j.archived {
		archived[o.Partition] = group.Offset{Offset: o.Offset, Metadata: o.Metadata}
	}
	for index, start := range j.Starts {
		p := ident.PartitionName{Topic: j.Name, Partition: int32(index)}
		o, isArchived := archived[p.Partition]
		current, isOwn := own[p.Partition]
		switch {
		case isArchived && j.from != operation.FromStart:
			j.from = operation.FromArchive
		case isArchived:
			// The report names the origin that repeats the most records.
		case isOwn:
			o, j.from = current, cmp.Or(j.from, operation.FromPosition)
			if j.Source == j.Target {
				continue // the position comes back with its topic
			}
		case readsOther:
			o, j.from = group.Offset{Offset: start}, operation.FromStart
		default:
			continue
		}
		// A consumer whose position is out of range applies its auto.offset.reset, and one that is past the end would
		// pass over new records.
		o.Offset = max(o.Offset, start)
		if index < len(j.Ends) {
			o.Offset = min(o.Offset, j.Ends[index])
		}
		// The leader epochs of the source mean nothing in another topic.
		o.TopicID, o.LeaderEpoch, o.ExpireTime = j.Target, -1, -1
		offsets = append(offsets, group.SavedOffset{PartitionName: p, Offset: o})
	}
	return offsets
}

// endsWithoutWrite ends the job if it is a preview, has nothing to store, or needs a start that is unknown.
func (j *groupCarry) endsWithoutWrite(offsets []group.SavedOffset) bool {
	switch {
	case !j.apply || len(offsets) == 0:
		j.done(group.None)
	case slices.ContainsFunc(offsets, func(o group.SavedOffset) bool { return o.Offset.Offset < 0 }):
		j.done(leaderNotAvailable)
	default:
		return false
	}
	return true
}

const leaderNotAvailable group.Code = 5

func (j *groupCarry) saveOffsets(s *groupShard, offsets []group.SavedOffset) {
	if j.apply && j.Source != j.Target {
		// An interrupted restore may have left positions, which are outdated now.
		for _, v := range s.savesOf(j.name, j.Target) {
			s.removeSave(j.name, v)
		}
	}
	if !j.endsWithoutWrite(offsets) {
		s.writeSave(j.name, group.Saved{Reason: group.TopicDeleted, Time: s.c.now(), Offsets: offsets}, j.done)
	}
}

// readShares passes the start offsets of a share group in the source to then.
func (j *groupCarry) readShares(s *groupShard, e *groupEntry, then func(map[int32]group.Offset)) {
	partitions := slices.DeleteFunc(e.consumer.ShareTopics().Initialized.Partitions(),
		func(p ident.TopicPartition) bool { return p.TopicID != j.Source })
	if len(partitions) == 0 {
		then(nil)
		return
	}
	s.callShares(e, shareRequests(e, share.Describe, partitions), func(states []share.State, codes []group.Code) {
		starts := map[int32]group.Offset{}
		for i, p := range partitions {
			switch {
			case codes[i] != group.None && codes[i] != unknownTopicOrPartition:
				j.done(codes[i])
				return
			case codes[i] == group.None && states[i].Start != share.Unset:
				starts[p.Partition] = group.Offset{Offset: states[i].Start}
			}
		}
		then(starts)
	})
}

// initializeShares creates the states. The group may have members, because none is assigned a hidden topic.
func (j *groupCarry) initializeShares(s *groupShard, offsets []group.SavedOffset) {
	if j.endsWithoutWrite(offsets) {
		return
	}
	e, err := s.shareGroup(j.name, true)
	if err != nil {
		j.done(err.Code)
		return
	}
	if e.upgrading {
		e.consumer.MarkInitialized(nil)
	}
	partitions, starts := make([]ident.TopicPartition, len(offsets)), make([]int64, len(offsets))
	for i, o := range offsets {
		partitions[i], starts[i] = o.ID(), o.Offset.Offset
	}
	s.replaceShares(e, partitions, starts, func(codes []group.Code) { j.done(cmp.Or(codes...)) })
}
