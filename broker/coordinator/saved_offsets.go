package coordinator

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/coordinator/group"
	"chronik.dev/chronik/internal/ident"
)

// Before offsets are deleted or reset, the shard saves them in its own partition. The saved offsets precede the change
// in the log, so the change does not wait for them.

const (
	maxSavesPerGroup = 8
	// resetSaveInterval limits the saves of a consumer without group management, whose every commit is a reset.
	resetSaveInterval = time.Minute
	// undeleteExpiryPause is how long the offsets of a group do not expire after an undelete.
	undeleteExpiryPause = 24 * time.Hour
	// maxOffsetBatchBytes keeps a batch of saved or restored offsets far below any reasonable max.message.bytes.
	maxOffsetBatchBytes = 64 << 10
)

// save is one set of saved offsets.
type save struct {
	group.Saved // without Offsets
	id          int64
	parts       map[int32][]group.SavedOffset
}

func (v *save) offsets() (all []group.SavedOffset) {
	for _, part := range slices.Sorted(maps.Keys(v.parts)) {
		all = append(all, v.parts[part]...)
	}
	return all
}

// savesByGroup holds the saves of each group, oldest first. The group does not have to exist.
type savesByGroup map[string][]*save

// apply applies a record of saved offsets. A nil value is a tombstone.
func (all savesByGroup) apply(key group.SavedKey, value *group.Saved) {
	saves := all[key.Group]
	i, found := slices.BinarySearchFunc(saves, key.ID, func(v *save, id int64) int { return cmp.Compare(v.id, id) })
	// The slice is copied, because callers remove saves while they iterate over it.
	switch {
	case value != nil && found:
		saves[i].parts[key.Part] = value.Offsets
	case value != nil:
		v := &save{Saved: *value, id: key.ID, parts: map[int32][]group.SavedOffset{key.Part: value.Offsets}}
		v.Offsets = nil
		all[key.Group] = slices.Insert(slices.Clone(saves), i, v)
	case found && len(saves) == 1:
		delete(all, key.Group)
	case found:
		all[key.Group] = slices.Delete(slices.Clone(saves), i, i+1)
	}
}

// splitOffsets splits offsets into at least one part, each of about maxOffsetBatchBytes at most.
func splitOffsets(name string, offsets []group.SavedOffset) (parts [][]group.SavedOffset) {
	first, size := 0, 0
	for i, o := range offsets {
		if size >= maxOffsetBatchBytes {
			parts, first, size = append(parts, offsets[first:i]), i, 0
		}
		size += len(name) + len(o.Topic) + len(o.Metadata) + 64
	}
	return append(parts, offsets[first:])
}

// committedOffsets returns the committed offsets among the given partitions. e may be nil.
func committedOffsets(e *groupEntry, partitions []ident.PartitionName) (all []group.SavedOffset) {
	for _, p := range partitions {
		if e == nil {
			break
		}
		if o, ok := e.Offset(p); ok {
			all = append(all, group.SavedOffset{PartitionName: p, Offset: o})
		}
	}
	return all
}

// writeSave saves offsets, and calls done when they are durable.
func (s *groupShard) writeSave(name string, v group.Saved, done func(group.Code)) {
	key := group.SavedKey{Group: name, ID: v.Time}
	if saves := s.saves[name]; len(saves) > 0 {
		key.ID = max(key.ID, saves[len(saves)-1].id+1)
	}
	parts, result := splitOffsets(name, v.Offsets), group.None
	finishOne := Countdown(len(parts), func() {
		if result != group.None {
			s.saves.apply(key, nil)
		}
		done(result)
	})
	for i, part := range parts {
		key.Part, v.Offsets = int32(i), part
		s.saves.apply(key, &v)
		s.writeRecords([]record{{key.Append(nil), v.Append(nil)}}, func(code group.Code) {
			result = cmp.Or(result, code)
			finishOne()
		})
	}
}

// removeSave deletes a save. If its tombstones are lost, it comes back with the next load.
func (s *groupShard) removeSave(name string, v *save) {
	var tombstones []record
	for _, part := range slices.Sorted(maps.Keys(v.parts)) {
		tombstones = append(tombstones, record{key: group.SavedKey{Group: name, ID: v.id, Part: part}.Append(nil)})
	}
	s.saves.apply(group.SavedKey{Group: name, ID: v.id}, nil)
	s.writeRecords(tombstones, func(group.Code) {})
}

// groupSaves returns the saves that `undelete group` offers, oldest first.
func (s *groupShard) groupSaves(name string) []*save {
	return slices.DeleteFunc(slices.Clone(s.saves[name]), func(v *save) bool {
		return v.Reason == group.TopicDeleted || len(v.parts[0]) == 0
	})
}

// saveOffsets saves the committed offsets of partitions that are about to be deleted or overwritten.
func (s *groupShard) saveOffsets(e *groupEntry, partitions []ident.PartitionName, reason group.SaveReason) {
	if s.c.opts.UndeleteMs != nil {
		s.saveForUndelete(e.ID(), group.Saved{Reason: reason, Offsets: committedOffsets(e, partitions)})
	}
}

// saveForUndelete sets the times of a save and writes it, unless undelete is disabled.
func (s *groupShard) saveForUndelete(name string, v group.Saved) {
	keepMs := s.c.opts.UndeleteMs()
	if v.Reason == group.Undeleted {
		// This save is written even if it is empty, because it also pauses the expiry of the group's offsets.
		keepMs = max(keepMs, undeleteExpiryPause.Milliseconds())
	} else if keepMs == 0 || len(v.Offsets) == 0 {
		return
	}
	v.Time = s.c.now()
	v.ExpireTime = v.Time + min(keepMs, 1<<50)
	s.writeSave(name, v, func(code group.Code) {
		if code != group.None {
			s.c.opts.Logger.Warn("cannot save the offsets of a group for undelete", "group", name, "code", code)
			return
		}
		saves := s.groupSaves(name)
		for _, old := range saves[:max(0, len(saves)-maxSavesPerGroup)] {
			s.removeSave(name, old)
		}
		s.limitSaves(len(v.Offsets))
	})
}

// saveBeforeReset saves all offsets of a group before a client that is not a member changes one of them.
func (s *groupShard) saveBeforeReset(e *groupEntry, offsets []pendingOffset) {
	if saves := s.saves[e.ID()]; len(saves) > 0 {
		last := saves[len(saves)-1]
		if age := s.c.now() - last.Time; last.Reason == group.OffsetsReset && age >= 0 &&
			age < resetSaveInterval.Milliseconds() {
			return
		}
	}
	if s.c.opts.UndeleteMs != nil && slices.ContainsFunc(offsets, func(o pendingOffset) bool {
		current, committed := e.Offset(o.partition)
		return committed && current.Offset != o.offset.Offset
	}) && s.c.opts.UndeleteMs() > 0 {
		s.saveOffsets(e, e.Offsets(), group.OffsetsReset)
	}
}

// expireSaves deletes the saves that have expired.
func (s *groupShard) expireSaves(now int64) {
	for name, saves := range s.saves {
		for _, v := range saves {
			if v.Reason != group.TopicDeleted && now >= v.ExpireTime {
				s.removeSave(name, v)
			}
		}
	}
}

// withoutUndeleted removes the partitions whose offsets must not expire, because they have just come back.
func (s *groupShard) withoutUndeleted(name string, expired []ident.PartitionName, now int64) []ident.PartitionName {
	if slices.ContainsFunc(s.saves[name], func(v *save) bool {
		return v.Reason == group.Undeleted && now < v.Time+undeleteExpiryPause.Milliseconds()
	}) {
		return nil
	}
	return slices.DeleteFunc(expired, func(p ident.PartitionName) bool {
		return s.c.opts.KeepsOffsets != nil && s.c.opts.KeepsOffsets(p.Topic, now)
	})
}

// restoreOffsets commits saved offsets again, and calls done when they are durable.
func (s *groupShard) restoreOffsets(e *groupEntry, offsets []group.SavedOffset, done func(group.Code)) {
	if len(offsets) == 0 {
		s.updateGroup(e)
		done(group.None)
		return
	}
	parts, result := splitOffsets(e.ID(), offsets), group.None
	finishOne := Countdown(len(parts), func() {
		s.updateGroup(e)
		done(result)
	})
	for _, part := range parts {
		pending := make([]pendingOffset, len(part))
		for i, o := range part {
			o.CommitTime, o.ExpireTime = s.c.now(), -1
			pending[i] = pendingOffset{partition: o.PartitionName, offset: o.Offset}
			e.BeginCommit(o.PartitionName)
		}
		records, _ := offsetRecords(e.ID(), pending) // these keys have been encoded before
		s.append(s.c.now(), records, noTxn, func(base int64, code group.Code) {
			for i, o := range pending {
				o.offset.RecordOffset = base + int64(i)
				e.EndCommit(o.partition, o.offset, code == group.None)
			}
			result = cmp.Or(result, code)
			finishOne()
		})
	}
}

func describeSave(name string, v *save) operation.SavedOffsets {
	return operation.SavedOffsets{
		Group: name, ID: v.id, Reason: v.Reason.String(), Partitions: len(v.offsets()),
		Saved: time.UnixMilli(v.Time).UTC(), Expires: time.UnixMilli(min(v.ExpireTime, maxJSONTime)).UTC(),
	}
}

// maxJSONTime is the end of the year 9999, the latest time that JSON can hold.
const maxJSONTime = 253_402_300_799_000

// ListSavedOffsets lists the saves of this node's groups that UndeleteOffsets can restore.
func (c *Coordinator) ListSavedOffsets(done func([]operation.SavedOffsets, group.Code)) {
	shards := c.allShards()
	parts, codes := make([][]operation.SavedOffsets, len(shards)), make([]group.Code, len(shards))
	finishOne := Countdown(len(shards), func() { done(slices.Concat(parts...), cmp.Or(codes...)) })
	for i, s := range shards {
		s.run(func(s *groupShard) {
			for name := range s.saves {
				for _, v := range s.groupSaves(name) {
					parts[i] = append(parts[i], describeSave(name, v))
				}
			}
			finishOne()
		}, func(code group.Code) {
			codes[i] = code
			finishOne()
		})
	}
}

// UndeleteOffsets describes saved offsets of a group, and with apply commits them again. The offsets that they replace
// are saved in turn. The result is GROUP_ID_NOT_FOUND if there is no such save, NON_EMPTY_GROUP if the group has
// members, and INCONSISTENT_GROUP_PROTOCOL if only one of the save and the group is of a share group.
func (c *Coordinator) UndeleteOffsets(
	which operation.GroupSelection, apply bool, done func(operation.SavedOffsets, group.Code),
) {
	name := which.Group
	reject := func(code group.Code) { done(operation.SavedOffsets{}, code) }
	c.runOnGroup(name, func(s *groupShard) {
		saves := slices.DeleteFunc(s.groupSaves(name), func(v *save) bool { return which.ID != 0 && v.id != which.ID })
		e := s.get(name)
		switch {
		case len(saves) == 0:
			reject(group.GroupIDNotFound)
			return
		case e != nil && e.State() == group.Dead:
			reject(group.NotAvailable)
			return
		case e != nil && e.ValidateDelete() != group.None:
			reject(group.NonEmptyGroup)
			return
		}
		v := saves[len(saves)-1]
		if e != nil && e.consumer.IsShare() != v.Share {
			reject(group.InconsistentProtocol)
			return
		}
		result, offsets := s.planUndelete(name, e, v)
		if which.Topic != "" {
			offsets = slices.DeleteFunc(offsets, func(o group.SavedOffset) bool { return o.Topic != which.Topic })
			result.Offsets = slices.DeleteFunc(result.Offsets, func(o operation.SavedOffset) bool {
				return o.Topic != which.Topic
			})
			if len(result.Offsets) == 0 {
				reject(group.GroupIDNotFound)
				return
			}
		}
		if !apply {
			done(result, group.None)
			return
		}
		finish := func(code group.Code) {
			// A save stays if some of its offsets were left out, because they may still be wanted.
			if code == group.None && len(offsets) == result.Partitions {
				s.removeSave(name, v)
			}
			done(result, code)
		}
		if v.Share {
			s.restoreShareOffsets(name, offsets, finish)
			return
		}
		e = s.getOrCreate(name)
		var partitions []ident.PartitionName
		var ids []ident.TopicPartition
		for _, o := range offsets {
			partitions = append(partitions, o.PartitionName)
			ids = append(ids, c.identify(o.PartitionName))
		}
		s.saveOffsets(e, partitions, group.Undeleted)
		s.restoreOffsets(e, offsets, s.afterClaim(c.opts.Link.Claim(name, slices.Values(ids), false), finish))
	}, reject)
}

// planUndelete compares a save with the group, which may be nil, and returns the offsets whose topics exist.
func (s *groupShard) planUndelete(
	name string, e *groupEntry, v *save,
) (result operation.SavedOffsets, offsets []group.SavedOffset) {
	c := s.c
	result = describeSave(name, v)
	for _, o := range v.offsets() {
		// The topic may have been undeleted under another name.
		topic, _, _, code := c.resolveTopic(o.TopicID != [16]byte{}, o.Topic, o.TopicID)
		d := operation.SavedOffset{Topic: o.Topic, Partition: o.Partition, Offset: o.Offset.Offset, Skipped: true}
		if code == group.None {
			o.Topic, d.Topic, d.Skipped = topic, topic, false
			offsets = append(offsets, o)
			if current := committedOffsets(e, []ident.PartitionName{o.PartitionName}); len(current) > 0 {
				d.Current = &current[0].Offset.Offset
			}
		} else if id, _, exists := c.opts.TopicByName(o.Topic); exists {
			d.Replaced = !s.reads(name, id)
		}
		result.Offsets = append(result.Offsets, d)
	}
	return result, offsets
}
