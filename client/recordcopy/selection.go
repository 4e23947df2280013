package recordcopy

import (
	"fmt"
	"maps"
	"slices"

	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/client/txnstate"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
)

// selection is the range of a run in each partition of the source.
type selection struct {
	wanted  map[int32]span  // the offsets that the run covers
	blocked map[int32]int64 // the number of offsets after those that an open transaction blocks
	missing map[int32]spans // the selected offsets that were deleted before a run covered them
	resumes bool
}

// resolveRange sets the selection of the plan.
func (c *Copy) resolveRange() error {
	s, topic := c.Source.Session, c.Source.Topic
	s.RenewTimeout()
	from, err := s.ResolveInPartitions(c.From, false, topic, c.Partitions)
	if err != nil {
		return err
	}
	until, err := s.ResolveInPartitions(c.Until, false, topic, c.Partitions)
	if err != nil {
		return err
	}
	c.plan.selection = selection{wanted: map[int32]span{}, missing: map[int32]spans{}}
	ranges := map[int32]txnstate.Range{}
	for _, number := range slices.Sorted(maps.Keys(from)) {
		log, before := from[number], c.plan.earlier.Partitions[number]
		if err := c.checkNotTruncated(number, span{log.Start, log.End}, before); err != nil {
			return err
		}
		first, err := c.findFirst(number, log)
		if err != nil {
			return err
		}
		end := min(log.End, until[number].Offset)
		ranges[number] = txnstate.Range{First: max(first, log.Start), End: end}
		c.plan.missing[number] = before.Covered.missingIn(span{first, min(log.Start, end)})
	}
	c.noteMissing()
	readable, err := txnstate.FindReadable(s, c.Source.detail, ranges)
	if err != nil {
		return err
	}
	for number, r := range ranges {
		c.plan.wanted[number] = span{r.First, readable.Ends[number]}
	}
	c.plan.blocked = readable.Blocked
	if offsets := readable.CountBlocked(); offsets > 0 {
		c.noteShortfall(Blocked, offsets, "%s", readable.DescribeBlocked(s, topic))
	}
	return nil
}

// noteMissing counts the missing offsets of the plan.
func (c *Copy) noteMissing() {
	var missing int64
	var places []string
	for _, number := range slices.Sorted(maps.Keys(c.plan.missing)) {
		for _, gap := range c.plan.missing[number] {
			missing += gap.count()
			places = append(places,
				fmt.Sprintf("%s-%d from offset %d to %d", c.Source.Topic, number, gap.First, gap.End-1))
		}
	}
	c.dropShortfalls(Missing)
	c.noteShortfall(Missing, missing, "the source has deleted %s that no run has copied, in %s; if the cluster has an "+
		"archive, %s may bring them back", humanize.Count(missing, "offset"), humanize.FirstFew(places, 3),
		c.Source.Quoted("undelete records", c.Source.Topic))
}

// findFirst returns the offset at which the range begins in a partition. The log may have deleted it.
func (c *Copy) findFirst(number int32, log session.OffsetRange) (int64, error) {
	first := log.Offset
	began, hasBegun := c.plan.earlier.findBeginning(number)
	// An age or a distance from the end has moved since the unfinished run, which would leave a gap.
	unfinished, isUnfinished := c.plan.earlier.Partitions[number].Unfinished[c.FromText]
	if isUnfinished {
		c.plan.resumes = true
		first = min(first, unfinished.First)
	}
	switch {
	case first > log.End || (first < log.Start && !hasBegun):
		return 0, exit.Errorf(exit.NotFound, "%s-%d has no offset %d: its offsets range from %d to %d; choose "+
			"another --from or --partition", c.Source.Topic, number, first, log.Start, log.End)
	case log.Offset == log.Start && hasBegun && !c.From.IsOffset():
		// The range reaches back as far as the log does, so it includes what has been deleted since the first run.
		return min(first, began), nil
	}
	return first, nil
}
