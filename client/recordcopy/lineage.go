package recordcopy

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"chronik.dev/chronik/client/logread"
	"chronik.dev/chronik/client/schemas"
	"chronik.dev/chronik/internal/exit"
)

// lineage is what earlier runs have copied between two topics of these names, under this --name.
type lineage struct {
	stored    []byte    // the committed progress of this copy
	earlier   *progress // that progress, and what relatives with the same filters have provably copied
	relatives []*relative
	dismissed []string       // the keys of the relatives about which this run ends the doubt
	omitted   map[place]bool // the doubted records that count as copied
}

// relative is a copy with another key. It has other filters, or one of its topics has another ID, as after a restore.
type relative struct {
	*progress
	key string
	// sure are the covered offsets that have the same records in this source, and whose copies are in this target.
	sure map[int32]spans

	filter                        logread.Filter
	decodes, hasFilter, isDoubted bool
	hasOtherTopics                bool
}

// traceLineage finds the relatives of the copy, and checks that the target still has what the copy has written.
func (c *Copy) traceLineage(log *progressLog) (*lineage, error) {
	own, isValid := log.parse(c.identity.key)
	if !isValid {
		return nil, exit.Errorf(exit.Version, "this version cannot read the record %s of topic %s; use the chronik "+
			"that began the copy, or start a separate copy with --name", c.identity.key, c.ProgressTopic)
	}
	switch presence, number, err := c.findWritten(own); {
	case err != nil:
		return nil, err
	case presence == areLost:
		return nil, exit.Refusedf("refused: %s-%d lacks records that an earlier run has copied, so its log was "+
			"truncated; start a separate copy with --name, which copies all records again", c.Target.Topic, number)
	}
	l := &lineage{stored: log.valueOf(c.identity.key), earlier: own.clone()}
	isNew, hasOtherNames := true, false
	for _, offsets := range c.plan.targetLogs {
		isNew = isNew && offsets.End == 0
	}
	for _, key := range slices.Sorted(maps.Keys(log.committed)) {
		other, isValid := log.parse(key)
		switch {
		case key == c.identity.key || !isValid || other.Source != c.Source.Topic || other.Target != c.Target.Topic:
			// The record is not about these topics.
		case other.Name != c.Name && !strings.HasSuffix(key, c.identity.selection):
			hasOtherNames = hasOtherNames || strings.HasPrefix(key, c.identity.prefix)
		case isNew && !strings.HasPrefix(key, c.identity.prefix):
			l.dismissed = append(l.dismissed, key)
		default:
			if err := c.addRelative(l, key, other); err != nil {
				return nil, err
			}
		}
	}
	if hasOtherNames && l.stored == nil {
		c.Warn(fmt.Sprintf("%s was copied to %s before, with another --name. A record that both copies select is "+
			"copied again", c.Source.Topic, c.Target.Topic))
	}
	return l, nil
}

func (c *Copy) addRelative(l *lineage, key string, other *progress) error {
	r := &relative{
		progress: other, key: key, sure: map[int32]spans{}, isDoubted: !slices.Contains(l.earlier.Dismissed, key),
		hasOtherTopics: !strings.HasPrefix(key, c.identity.prefix),
	}
	hasSameFilters := strings.HasSuffix(key, c.identity.selection)
	if hasSameFilters {
		r.filter, r.decodes, r.hasFilter = c.filter, true, true
	} else {
		r.filter, r.decodes, r.hasFilter = c.openFilters(other.Filters)
	}
	l.relatives = append(l.relatives, r)
	sure, err := c.findSureOffsets(r)
	for number, p := range sure {
		r.sure[number] = p.Covered
	}
	if err != nil || !hasSameFilters || len(sure) == 0 {
		return err
	}
	// This is the same copy before a restore, so it goes on from there.
	e := l.earlier
	for number, p := range sure {
		own := e.Partitions[number]
		if own.First == nil {
			own.First, own.Unfinished = p.First, other.Partitions[number].Unfinished
		}
		own.Covered, own.Landmark = own.Covered.union(p.Covered), chooseLater(own.Landmark, p.Landmark)
		e.Partitions[number] = own
	}
	e.addCopiesOf(other)
	if l.stored == nil {
		e.keyPlacement, e.IsComplete, e.SourcePartitions = other.keyPlacement, other.IsComplete, other.SourcePartitions
		e.AcceptedPlacements = other.AcceptedPlacements
		e.MayLackTombstones = e.MayLackTombstones || other.MayLackTombstones
	}
	return nil
}

// findSureOffsets returns the part of a relative's progress that holds for this source and this target.
func (c *Copy) findSureOffsets(r *relative) (map[int32]partitionProgress, error) {
	presence, _, err := c.findWritten(r.progress)
	isSameTarget := !r.hasOtherTopics || r.TargetHash == c.Target.hash()
	if err != nil || presence == areLost || (presence == areUnknown && !isSameTarget) {
		return nil, err
	}
	if r.hasOtherTopics && r.SourceHash != c.Source.hash() {
		return c.findSameOffsets(r.progress)
	}
	logs, err := c.Source.listLogs(false)
	if err != nil {
		return nil, err
	}
	sure := map[int32]partitionProgress{}
	for _, number := range slices.Sorted(maps.Keys(r.Partitions)) {
		switch err := c.checkNotTruncated(number, logs[number], r.Partitions[number]); {
		case err == nil:
			sure[number] = r.Partitions[number]
		case exit.Code(err) != exit.Refused:
			return nil, err
		}
	}
	return sure, nil
}

// listWriters returns the relatives whose records may be in the target.
func (l *lineage) listWriters() []*relative {
	return slices.DeleteFunc(slices.Clone(l.relatives), func(r *relative) bool {
		return len(r.sure) == 0 && (!r.isDoubted || slices.Contains(l.dismissed, r.key))
	})
}

// findCopier returns a relative that has copied a record of the source, or else one that may have, or nil.
func (l *lineage) findCopier(record *logread.Record, decoded *schemas.Record) (copier *relative, isSure bool) {
	for _, r := range l.relatives {
		switch {
		case !r.Partitions[record.Partition].Covered.contains(record.Offset) || !r.maySelect(record, decoded):
			// The relative has not copied the record.
		case r.hasFilter && r.sure[record.Partition].contains(record.Offset):
			return r, true
		case r.isDoubted && r.NewestMs != nil && record.Timestamp.UnixMilli() <= *r.NewestMs:
			copier = r
		}
	}
	return copier, false
}

func (r *relative) maySelect(record *logread.Record, decoded *schemas.Record) bool {
	if !r.hasFilter {
		return true
	}
	if !r.decodes {
		decoded = &schemas.Record{}
	}
	isMatch, _ := r.filter.Matches(&record.Record, decoded, &logread.Undecided{})
	return isMatch
}
