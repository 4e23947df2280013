package recordcopy

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"

	"chronik.dev/chronik/client/placement"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
)

// checkedPass is a pass that sends nothing.
type checkedPass struct {
	*pass
	keys  *keyTable
	moved int64 // the records whose key an earlier run would have put elsewhere
}

// check completes the plan. It fails if the run would cause a shortfall that the user has not accepted.
func (c *Copy) check() (*Summary, error) {
	if err := c.checkDoubts(); err != nil {
		return nil, err
	}
	p, err := c.passUntilDecided()
	if err != nil {
		return nil, err
	}
	if err := c.checkTotals(p.pass); err != nil {
		return nil, err
	}
	c.noteShortfall(Undecided, p.reader.undecided.Records, "the expression fails on %s, first at %s, so it is unknown "+
		"whether to copy them; make it decide, as in 'try (EXPRESSION) catch false'",
		humanize.Count(p.reader.undecided.Records, "record"), p.reader.undecided.First)
	c.noteShortfall(Split, p.moved, "%s may go to another partition of %s than earlier records of their "+
		"keys, because the partitioner or the number of partitions has changed; use the earlier ones, or copy to a "+
		"new topic", humanize.Count(p.moved, "record"), c.Target.Topic)
	for _, compare := range []func(*keyTable) error{c.compareWithCovered, c.compareWithTarget} {
		if err := compare(p.keys); err != nil {
			return nil, err
		}
	}
	if err := c.checkReaders(); err != nil {
		return nil, err
	}
	if err := refuse(c.plan.shortfalls); err != nil {
		return nil, err
	}
	c.plan.holes, c.plan.largest = p.reader.holes, p.largest
	earlier, writers := c.plan.earlier, c.plan.listWriters()
	wasStale := earlier.MayLackTombstones ||
		(c.plan.stored == nil && slices.ContainsFunc(writers, func(r *relative) bool { return r.MayLackTombstones }))
	if wasStale || (p.reader.holes > 0 && len(earlier.Producers)+len(writers) > 0) {
		if err := c.findStaleKeys(earlier.Producers); err != nil {
			return nil, err
		}
	}
	c.plan.partitioner = placement.Find(p.placer.Chosen())
	after, err := json.Marshal(p.advance(c.plan.earlier))
	c.plan.isNeeded = p.summary.Records > 0 || !bytes.Equal(after, c.plan.stored)
	return p.summarize(), err
}

// passUntilDecided passes over the records. It needs a second pass only if the first one raises a question.
func (c *Copy) passUntilDecided() (*checkedPass, error) {
	p, err := c.passOnce(nil)
	if err != nil || !p.keys.isPartial {
		return p, err
	}
	suspects, err := c.findSuspects(p.keys)
	if err != nil || len(suspects) == 0 {
		return p, err
	}
	return c.passOnce(suspects)
}

// passOnce keeps the recent keys, or only the given ones.
func (c *Copy) passOnce(only map[uint64]bool) (*checkedPass, error) {
	p := &checkedPass{pass: c.newPass("checked"), keys: newKeyTable(only, c.mergesPartitions())}
	placements := c.plan.listPlacements()
	// Only all keys together show whether one goes to two partitions.
	maySpread := (c.KeepsPartitions && len(c.Source.detail.Partitions) > 1) || c.Partitioner == "random"
	p.keys.suspectsAll = maySpread && c.limits.mayCompact && !c.accepts(Split)
	for {
		r, err := p.next()
		if r.Record == nil {
			return p, err
		}
		if r.Key == nil {
			continue
		}
		if err := p.keys.add(r); err != nil {
			return nil, err
		}
		if len(p.keys.suspects) == recentKeys {
			c.ExpectManyKeys()
		}
		if slices.ContainsFunc(placements, func(k keyPlacement) bool { return p.isMoved(r, k) }) {
			p.moved++
		}
	}
}

// mergesPartitions reports whether the records of a key in several partitions of the source go to one of the target.
func (c *Copy) mergesPartitions() bool {
	return !c.KeepsPartitions && len(c.Source.detail.Partitions) > 1
}

// listPlacements returns how this copy and its relatives have placed keys in the target, beginning with the latest way.
func (l *lineage) listPlacements() (all []keyPlacement) {
	add := func(p *progress) {
		for _, k := range append([]keyPlacement{p.keyPlacement}, p.OtherPlacements...) {
			isAccepted := slices.Contains(l.earlier.AcceptedPlacements, k) && k != l.earlier.keyPlacement
			if k != (keyPlacement{}) && !isAccepted && !slices.Contains(all, k) {
				all = append(all, k)
			}
		}
	}
	add(l.earlier)
	for _, r := range l.listWriters() {
		add(r.progress)
	}
	return all
}

// isMoved reports whether an earlier placement would have chosen another partition for a record.
func (p *pass) isMoved(r outgoing, earlier keyPlacement) bool {
	partitions := earlier.TargetPartitions
	if partitions == 0 {
		partitions = len(p.Target.detail.Partitions)
	}
	switch partitioner := placement.Find(earlier.Partitioner); {
	case earlier.KeepsPartitions:
		return r.Partition != r.origin.partition
	case partitions == 1:
		return r.Partition != 0
	case partitioner != nil:
		partition, isKeyed := partitioner.Place(r.Key, partitions)
		return isKeyed && partition != r.Partition
	}
	return false
}

// checkTotals returns an error if the target would not keep the records of a finished pass together.
func (c *Copy) checkTotals(p *pass) error {
	if c.AcceptsDeletion || c.inheritsRetention() || p.summary.Records == 0 {
		return nil
	}
	why := c.limits.retention.CheckSize(slices.Max(slices.Collect(maps.Values(p.bytes))))
	if why == "" && c.limits.needsKeys && !isCompacted(readSettings(&c.Source, c.Source.Topic)) {
		why = c.limits.retention.CheckUncompacted()
	}
	if why == "" {
		return nil
	}
	return exit.Refusedf("topic %s %s; change its settings, or accept that with --yes", c.Target.Topic, why)
}
