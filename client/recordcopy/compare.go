package recordcopy

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/logread"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/humanize"
)

// findSuspects returns the keys that the checks need, beyond the recent ones of a run: its own suspects, those of later
// records that are covered, and those of other producers in a compacted target.
func (c *Copy) findSuspects(keys *keyTable) (map[uint64]bool, error) {
	suspects := keys.suspects
	if c.accepts(c.kindOfReordering()) && !keys.suspectsAll {
		clear(suspects)
	}
	// The second table replaces the first one, so it must find these again.
	maps.Copy(suspects, keys.reordered.hashes)
	maps.Copy(suspects, keys.spread.hashes)
	add := func(r *logread.Record) error {
		suspects[hashKey(r.Key)] = true
		if len(suspects) == recentKeys {
			c.ExpectManyKeys()
		}
		return nil
	}
	later, err := c.findLaterCovered(keys)
	for i := 0; i < len(later) && err == nil; i++ {
		err = c.Source.scanCommitted(later[i], add)
	}
	if err == nil && c.hasValuesToKeep() && c.Target.mayRead {
		err = c.Target.scanCommitted(c.plan.targetLogs, func(r *logread.Record) error {
			if slices.Contains(c.plan.earlier.Producers, r.ProducerID) {
				return nil
			}
			return add(r)
		})
	}
	if len(suspects) > recentKeys {
		c.ExpectManyKeys()
	}
	return suspects, err
}

func (c *Copy) kindOfReordering() Kind {
	if c.limits.mayCompact {
		return Reverted
	}
	return Reordered
}

// findLaterCovered returns the covered offsets that may have a newer record of one of the keys.
func (c *Copy) findLaterCovered(keys *keyTable) (later []map[int32]span, err error) {
	covered, omittedEnds := map[int32]spans{}, map[int32]int64{}
	for at := range c.plan.omitted {
		omittedEnds[at.partition] = max(omittedEnds[at.partition], at.offset+1)
	}
	for number := range c.Source.detail.Partitions {
		all := c.plan.earlier.Partitions[number].Covered.plus(span{0, omittedEnds[number]})
		for _, r := range c.plan.listWriters() {
			all = all.union(r.Partitions[number].Covered)
		}
		if _, hasKeys := keys.firstOffset[number]; len(all) > 0 && (hasKeys || keys.merges) {
			covered[number] = all
		}
	}
	if len(covered) == 0 || len(keys.firstOffset) == 0 {
		return nil, nil
	}
	numbers := slices.Sorted(maps.Keys(covered))
	position := session.EndPosition()
	if keys.merges {
		position = session.PositionAtTime(time.UnixMilli(keys.oldestMs + 1))
	}
	c.Source.RenewTimeout()
	logs, err := c.Source.ResolveInPartitions(position, false, c.Source.Topic, numbers)
	if err != nil {
		return nil, err
	}
	for _, number := range numbers {
		from := logs[number].Offset
		if first, hasKeys := keys.firstOffset[number]; hasKeys {
			from = max(min(from, first), logs[number].Start)
		}
		for _, s := range covered[number].within(span{from, logs[number].End}) {
			later = append(later, map[int32]span{number: s})
		}
	}
	return later, nil
}

// compareWithCovered notes the keys of which this run or an earlier one copies a newer record first.
func (c *Copy) compareWithCovered(keys *keyTable) error {
	later, err := c.findLaterCovered(keys)
	if err != nil {
		return err
	}
	var late keySet
	for _, ranges := range later {
		err := c.Source.scanCommitted(ranges, func(r *logread.Record) error {
			hash := hashKey(r.Key)
			if r.Key == nil || !keys.hasOlder(hash, origin{r.Partition, r.Offset, r.Timestamp.UnixMilli()}) {
				return nil
			}
			isCopied, err := c.mayBeCopiedBefore(r)
			if isCopied {
				late.add(hash, r.Partition, r.Offset)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	effect, apart := "their older records would follow", "pass --keep-partitions"
	inOrder := "copy them all to a new topic"
	if c.limits.mayCompact {
		effect, apart = "their older values would replace those", "leave those keys out with a filter"
		inOrder = "a run with a new --name and without a range or filters copies all records again, in order"
		c.noteShortfall(Split, keys.spread.count(), "%s would go to several partitions of the compacted target, which "+
			"would keep a value in each; omit --keep-partitions, and use a partitioner for keys",
			keys.spread.describe(c.Source.Topic))
	}
	c.noteShortfall(c.kindOfReordering(), late.count(), "earlier runs have covered newer records of %s, and %s; %s",
		late.describe(c.Source.Topic), effect, inOrder)
	c.noteShortfall(c.kindOfReordering(), keys.reordered.count(), "the source has %s in several partitions, whose "+
		"timestamps do not rise; the newer records would come first, and %s; %s",
		keys.reordered.describe(c.Source.Topic), effect, apart)
	return nil
}

// mayBeCopiedBefore is like wasCopied, but also true for a doubted record that this run does not copy.
func (c *Copy) mayBeCopiedBefore(r *logread.Record) (bool, error) {
	if isCopied, err := c.wasCopied(r); isCopied || err != nil {
		return isCopied, err
	}
	decoded, _ := c.decode(r) // wasCopied has returned the errors
	isSelected, _ := c.filter.Matches(&r.Record, &decoded, &logread.Undecided{})
	if isSelected && c.plan.wanted[r.Partition].contains(r.Offset) {
		return false, nil
	}
	copier, _ := c.plan.findCopier(r, &decoded)
	return slices.Contains(c.plan.listWriters(), copier), nil
}

// wasCopied reports whether an earlier run has copied a record, whatever its filters were.
func (c *Copy) wasCopied(r *logread.Record) (bool, error) {
	decoded, err := c.decode(r)
	if err != nil {
		return false, err
	}
	isSelected, err := c.filter.Matches(&r.Record, &decoded, &logread.Undecided{})
	if isSelected && c.plan.earlier.Partitions[r.Partition].Covered.contains(r.Offset) {
		return true, nil
	}
	_, isCopied := c.plan.findCopier(r, &decoded)
	return isCopied || c.plan.omitted[place{r.Partition, r.Offset}], err
}

// hasValuesToKeep reports whether the target may be compacted, and has records.
func (c *Copy) hasValuesToKeep() bool {
	return c.limits.mayCompact &&
		slices.ContainsFunc(slices.Collect(maps.Values(c.plan.targetLogs)), func(s span) bool { return s.count() > 0 })
}

// adviseReading returns how the user can let the command read the target.
func (c *Copy) adviseReading() error {
	return c.Target.RequestError("read it", kerr.TopicAuthorizationFailed,
		session.Needs(acl.Topic, acl.Read, c.Target.Topic)...)
}

// compareWithTarget notes the keys of a compacted target that the run would revert, or put into a second partition.
// compareWithCovered has ordered the records that this copy has written.
func (c *Copy) compareWithTarget(keys *keyTable) error {
	isDecided := keys.isPartial && keys.only == nil && c.Target.mayRead // by findSuspects
	if len(keys.uses) == 0 || isDecided || !c.hasValuesToKeep() {
		return nil
	}
	if !c.Target.mayRead {
		n := int64(len(keys.uses))
		c.noteShortfall(Reverted, n, "topic %s may be compacted, and may have newer values of %s: %v", c.Target.Topic,
			humanize.Count(n, "key"), c.adviseReading())
		return nil
	}
	newer, elsewhere, isInPlace := map[uint64]place{}, map[uint64]place{}, map[uint64]bool{}
	err := c.Target.scanCommitted(c.plan.targetLogs, func(r *logread.Record) error {
		hash := hashKey(r.Key)
		uses := keys.uses[hash]
		if r.Key == nil || len(uses) == 0 {
			return nil
		}
		isUsed := false
		for _, use := range slices.Backward(uses) {
			if use.target != r.Partition || isUsed {
				continue
			}
			isUsed, isInPlace[hash] = true, true
			if slices.Contains(c.plan.earlier.Producers, r.ProducerID) {
				continue
			}
			delete(newer, hash)
			if use.last.mayRevert(newVersion(&r.Record, r.Timestamp.UnixMilli())) {
				newer[hash] = place{r.Partition, r.Offset}
			}
		}
		if !isUsed {
			elsewhere[hash] = place{r.Partition, r.Offset}
		}
		return nil
	})
	var reverted, split keySet
	for hash, at := range newer {
		reverted.add(hash, at.partition, at.offset)
	}
	for hash, at := range elsewhere {
		if !isInPlace[hash] {
			split.add(hash, at.partition, at.offset)
		}
	}
	c.noteShortfall(Reverted, reverted.count(), "the compacted target has newer values of %s, which this run would "+
		"replace; leave those keys out with a filter, or copy to a new topic", reverted.describe(c.Target.Topic))
	c.noteShortfall(Split, split.count(), "the compacted target has %s in other partitions than this run would use, "+
		"and would keep both values; pass the --partitioner of its producers", split.describe(c.Target.Topic))
	return err
}

// mayLoseTombstones reports whether a key that only the target has would show an expired tombstone. It does not once
// retention has removed keys from the source.
func (c *Copy) mayLoseTombstones() (bool, error) {
	effective := readSettings(&c.Source, c.Source.Topic)
	if !c.limits.mayCompact || (len(effective) > 0 && !isCompacted(effective)) {
		return false, nil
	}
	if !strings.Contains(effective["cleanup.policy"], "delete") {
		return true, nil
	}
	logs, err := c.Source.listLogs(false)
	hasDeleted := slices.ContainsFunc(slices.Collect(maps.Values(logs)), func(s span) bool { return s.First > 0 })
	return err == nil && !hasDeleted, err
}

// findStaleKeys notes the keys to which the given producers or a relative have given their present value in the target,
// and which the source no longer has. Compaction has then removed their tombstones before a run could copy them.
func (c *Copy) findStaleKeys(producers []int64) error {
	if mayExpire, err := c.mayLoseTombstones(); !mayExpire {
		return err
	}
	c.dropShortfalls(Stale)
	c.ExpectManyKeys()
	defer func() {
		c.plan.hasStaleKeys = slices.ContainsFunc(c.plan.shortfalls, func(s Shortfall) bool {
			return s.Kind == Stale && !s.Accepted
		})
	}()
	if !c.Target.mayRead {
		c.noteShortfall(Stale, max(1, c.plan.holes), "compaction has removed records from the source that no run has "+
			"copied, so topic %s may keep keys that the source has deleted: %v", c.Target.Topic,
			c.adviseReading())
		return nil
	}
	// A restore renames the producers, so any transaction may then be that of a relative.
	areRenamed := false
	for _, r := range c.plan.listWriters() {
		producers = addDistinct(producers, r.Producers...)
		areRenamed = areRenamed || (len(r.sure) == 0 && r.TargetHash != c.Target.hash())
	}
	live := map[uint64]origin{}
	logs, err := c.Target.listLogs(false)
	if err == nil {
		err = c.Target.scanCommitted(logs, func(r *logread.Record) error {
			hash := hashKey(r.Key)
			isCopy := slices.Contains(producers, r.ProducerID) || (areRenamed && r.Outcome != "")
			if r.Key != nil && r.Value != nil && isCopy {
				live[hash] = origin{partition: r.Partition, offset: r.Offset}
			} else if r.Outcome == "" || r.Outcome == logread.Committed {
				delete(live, hash)
			}
			return nil
		})
	}
	if err == nil && len(live) > 0 {
		err = c.dropKeysOfSource(live)
	}
	var stale keySet
	for hash, at := range live {
		stale.add(hash, at.partition, at.offset)
	}
	c.noteShortfall(Stale, stale.count(), "the target keeps %s that the source no longer has, as after their "+
		"tombstones have expired before a run could copy them; write tombstones for them, or copy to a new topic",
		stale.describe(c.Target.Topic))
	return err
}

// dropKeysOfSource removes the keys that the source still has. A tombstone that counts as copied is no such key: a
// restore has brought it back after a run had found its offset empty.
func (c *Copy) dropKeysOfSource(keys map[uint64]origin) error {
	logs, err := c.Source.listLogs(false)
	if err != nil {
		return err
	}
	for number := range logs {
		isKept := map[uint64]bool{} // by the last record of each key
		err = c.Source.scanCommitted(map[int32]span{number: logs[number]}, func(r *logread.Record) (err error) {
			hash, isDeleted := hashKey(r.Key), false
			if _, isLive := keys[hash]; !isLive {
				return nil
			}
			if r.Value == nil {
				isDeleted, err = c.wasCopied(r)
			}
			isKept[hash] = !isDeleted
			return err
		})
		if err != nil {
			return err
		}
		maps.DeleteFunc(keys, func(hash uint64, _ origin) bool { return isKept[hash] })
	}
	return nil
}
