package recordcopy

import (
	"maps"
	"slices"

	"chronik.dev/chronik/client/logread"
	"chronik.dev/chronik/internal/exit"
)

// watch follows the records that other producers write to a compacted target after the plan has read it.
type watch struct {
	*Copy
	next      map[int32]int64              // the first offset of each partition that has not been examined
	hasMarker map[int32]bool               // that offset or a later one has the marker of the previous transaction
	foreign   map[foreignKey]foreignRecord // the last one
}

type foreignKey struct {
	hash      uint64
	partition int32
}

type foreignRecord struct {
	version
	offset int64
}

// newWatch returns nil if nothing needs to be watched.
func (c *Copy) newWatch() *watch {
	if !c.limits.mayCompact || c.accepts(Reverted) {
		return nil
	}
	w := &watch{c, map[int32]int64{}, map[int32]bool{}, map[foreignKey]foreignRecord{}}
	for number, log := range c.plan.targetLogs {
		w.next[number] = log.End
	}
	return w
}

// check fails if one of the records, which are written but not committed, may replace a newer value. It reads the
// target only where their offsets show that another producer has written to it.
func (w *watch) check(records []outgoing, ownProducers []int64) error {
	unread, counts := map[int32]span{}, map[int32]int64{}
	for _, r := range records {
		unread[r.Partition] = span{w.next[r.Partition], r.Offset + 1}
		counts[r.Partition]++
	}
	maps.DeleteFunc(unread, func(number int32, s span) bool {
		if w.hasMarker[number] {
			counts[number]++
		}
		w.next[number], w.hasMarker[number] = s.End, true
		return s.count() == counts[number]
	})
	hasKeys := slices.ContainsFunc(records, func(r outgoing) bool { return r.Key != nil })
	switch {
	case len(unread) > 0 && !w.Target.mayRead && hasKeys:
		return exit.Refusedf("%s", Shortfall{
			Kind: Reverted, Message: "another producer writes to topic " + w.Target.Topic + ", which may be " +
				"compacted, so this run may replace newer values: " + w.adviseReading().Error(),
		}.explain())
	case w.Target.mayRead:
		if err := w.read(unread, ownProducers); err != nil {
			return err
		}
	}
	var reverted keySet
	for _, r := range records {
		hash := hashKey(r.Key)
		other, exists := w.foreign[foreignKey{hash, r.Partition}]
		if exists && other.offset < r.Offset && newVersion(r.Record, r.origin.timeMs).mayRevert(other.version) {
			reverted.add(hash, r.origin.partition, r.origin.offset)
		}
	}
	if reverted.count() == 0 {
		return nil
	}
	return exit.Refusedf("%s", Shortfall{
		Kind: Reverted, Message: "another producer has given newer values to " + reverted.describe(w.Source.Topic) +
			" in the compacted target during this run, which has stopped before it replaced them; leave those keys " +
			"out with a filter",
	}.explain())
}

// read notes the records of other producers. Those of open transactions count, because they may be committed.
func (w *watch) read(ranges map[int32]span, ownProducers []int64) error {
	return w.Target.scanCommitted(ranges, func(r *logread.Record) error {
		if r.Key != nil && !slices.Contains(ownProducers, r.ProducerID) {
			last := newVersion(&r.Record, r.Timestamp.UnixMilli())
			w.foreign[foreignKey{hashKey(r.Key), r.Partition}] = foreignRecord{last, r.Offset}
		}
		return nil
	})
}
