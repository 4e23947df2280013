package restore

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/archivepb"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/salvage"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
)

// choice is the point for a request.
type choice struct {
	point uint64
	cut   ident.TopicPartition // the partition of the offset, if the request names one
	notes []string             // what an operator must know about the choice
}

func choosePoint(ctx context.Context, a *archive.Archive, r Request) (c choice, err error) {
	newest := a.Summary().Newest
	switch when := r.When; {
	case newest.Number == 0 && len(a.Damage) > 0:
		return c, a.Damage[0]
	case newest.Number == 0:
		return c, fmt.Errorf("%w: it has no points yet", archive.ErrNoPoint)
	case when.Point != 0:
		return choice{point: when.Point}, nil
	case when.Topic != "":
		return chooseByOffset(ctx, a, when)
	case when.Time.After(r.Now) && when.Time.After(newest.Time):
		return c, fmt.Errorf("%w: %s is in the future; check the time zone, or omit --at for the newest point, "+
			"which is of %s", archive.ErrNoPoint, formatTime(when.Time), formatTime(newest.Time))
	case !when.Time.IsZero():
		var point archive.Point
		point, err = a.PointAtTime(ctx, when.Time)
		c.point = point.Number
	default:
		c.point = newest.Number
		for _, name := range r.Topics {
			last, err := lastPointOf(ctx, a, name)
			if err != nil {
				return c, err
			}
			// Without such a point, the plan for the newest one names the missing topic.
			if last != 0 && last < c.point {
				c.point = last
			}
		}
	}
	if c.point == newest.Number && len(a.Damage) > 0 {
		return c, rejectf("the archive had newer points than %d (%s), but they cannot be read: %v; to restore "+
			"that point and lose what followed, use --at %[1]d", c.point, formatTime(newest.Time), a.Damage[0])
	}
	return c, err
}

// eachMetadata calls visit with each version of the metadata up to a point, and the last of these points that has it,
// newest first, until visit returns false.
func eachMetadata(
	ctx context.Context, a *archive.Archive, from uint64, visit func(*metapb.Snapshot, uint64) bool,
) error {
	oldest := a.Summary().Oldest.Number
	for _, v := range slices.Backward(a.MetadataVersions()) {
		if from < oldest {
			break
		} else if v.FirstPoint > from {
			continue
		}
		m, err := archive.GetMetadata(ctx, a.Store, v.Object)
		if err != nil || !visit(m, from) {
			return err
		}
		from = v.FirstPoint - 1
	}
	return nil
}

// nameOf returns the name by which clients know a topic, or knew it before its deletion.
func nameOf(t *metapb.Topic) string { return cmp.Or(t.Hidden.GetName(), t.Name) }

// findTopic returns the topic that clients know by a name, or else the one of that name that went to the trash last, or
// nil.
func findTopic(m *metapb.Snapshot, name string) (found *metapb.Topic) {
	for _, t := range m.Topics {
		switch {
		case nameOf(t) != name || t.Hidden.GetRestoring():
		case t.Hidden == nil:
			return t
		case found == nil || t.Hidden.Index > found.Hidden.Index:
			found = t
		}
	}
	return found
}

// incarnation is one of the topics that have had a name.
type incarnation struct {
	*metapb.Topic
	last        uint64 // the last point at which the name selects it
	lastVisible uint64 // the last point at which it was not in the trash; 0 if there is none
}

// findIncarnation returns the topic that clients knew by a name last, up to a point. If no point shows one, it is the
// newest one in the trash. The topics in except do not count. The result has no Topic if there is none.
func findIncarnation(
	ctx context.Context, a *archive.Archive, name string, from uint64, except ...[16]byte,
) (found incarnation, _ error) {
	lastPoints := map[[16]byte]uint64{}
	err := eachMetadata(ctx, a, from, func(m *metapb.Snapshot, point uint64) bool {
		t := findTopic(m, name)
		if t == nil || slices.Contains(except, [16]byte(t.Id)) {
			return true
		}
		id := [16]byte(t.Id)
		// A topic that was created and deleted between two points is visible in none, but is later than t.
		isFound := func(other *metapb.Topic) bool { return [16]byte(other.Id) == [16]byte(found.Id) }
		if found.Topic != nil && !slices.ContainsFunc(m.Topics, isFound) {
			return false
		}
		lastPoints[id] = cmp.Or(lastPoints[id], point)
		if t.Hidden == nil {
			found = incarnation{t, lastPoints[id], point}
		} else if found.Topic == nil {
			found = incarnation{t, point, 0}
		}
		return t.Hidden != nil
	})
	return found, err
}

// lastPointOf returns the point that has the most records of the topic that had a name last, or 0. The records just
// before a deletion are only in the points at which the topic is in the trash.
func lastPointOf(ctx context.Context, a *archive.Archive, name string) (uint64, error) {
	t, err := findIncarnation(ctx, a, name, a.Summary().Newest.Number)
	if err != nil || t.last == t.lastVisible || t.lastVisible == 0 {
		return t.last, err
	}
	s, err := a.Snapshot(ctx, t.last)
	if err != nil {
		return 0, err
	}
	for id, p := range s.Positions {
		// The points exclude a partition in the trash if all of its replicas are lost.
		if id.TopicID == [16]byte(t.Id) && p.Excluded {
			return t.lastVisible, nil
		}
	}
	return t.last, nil
}

// noteDeletions adds what a plan for single topics must say about those that were deleted.
func (p *Plan) noteDeletions(ctx context.Context) error {
	isLast := slices.ContainsFunc(p.archive.MetadataVersions(), func(v *archivepb.MetadataVersion) bool {
		return v.FirstPoint == p.Point+1
	})
	var next *metapb.Snapshot
	if _, isFork := p.archive.ForkAt(p.Point + 1); isLast && !isFork {
		err := eachMetadata(ctx, p.archive, p.Point+1, func(m *metapb.Snapshot, _ uint64) bool {
			next = m
			return false
		})
		if err != nil && !archive.IsDamage(err) {
			return err
		}
	}
	for _, t := range p.Topics {
		isSame := func(other *metapb.Topic) bool { return [16]byte(other.Id) == t.ID && other.Index == t.incarnation }
		if t.deletedMS != 0 {
			p.Notes = append(p.Notes, fmt.Sprintf("topic %s was deleted at %s, and is restored as it was then", t.Name,
				formatTime(time.UnixMilli(t.deletedMS))))
		} else if next != nil && !slices.ContainsFunc(next.Topics, isSame) {
			p.Notes = append(p.Notes, fmt.Sprintf("topic %s was purged before the next point, so the records that "+
				"were written to it after %s are in no point", t.Name, formatTime(p.Time)))
		}
	}
	return nil
}

// LastVisible returns the plan for the last point at which clients could see the only topic of p, or nil.
func (p *Plan) LastVisible(ctx context.Context) (*Plan, error) {
	return p.lastVisibleUpTo(ctx, p.archive.Summary().Newest.Number)
}

// lastVisibleUpTo is LastVisible among the points up to a limit.
func (p *Plan) lastVisibleUpTo(ctx context.Context, limit uint64) (*Plan, error) {
	var last uint64
	var name string
	err := eachMetadata(ctx, p.archive, limit, func(m *metapb.Snapshot, point uint64) bool {
		for _, t := range m.Topics {
			if t.Hidden == nil && [16]byte(t.Id) == p.Topics[0].ID {
				last, name = point, t.Name
			}
		}
		return last == 0
	})
	if err != nil || last == 0 {
		return nil, err
	}
	s, err := p.archive.Snapshot(ctx, last)
	if err != nil {
		return nil, err
	}
	return newPlan(p.archive, s, metadata.RestoreSource{}, []string{name})
}

// IsAbandoned reports whether the archive may have been continued without some of the plan's records.
func (p *Plan) IsAbandoned() bool {
	last := p.Point
	if p.partitions[p.cutID()] != nil {
		last++ // the partition of an offset also gets records of the next point
	}
	return slices.ContainsFunc(p.archive.Forks(), func(f archive.Fork) bool {
		return f.First > p.Point && f.Restored < last
	})
}

// chooseByOffset finds the point before the record that an offset names in the newest topic of that name, or in the one
// at the point When.AsOf. If a restore has brought the record back, that is the point before it was first written.
func chooseByOffset(ctx context.Context, a *archive.Archive, when When) (choice, error) {
	newest := a.Summary().Newest.Number
	if when.AsOf > newest {
		return choice{}, fmt.Errorf("%w: none has the number %d; the newest is %d", archive.ErrNoPoint, when.AsOf,
			newest)
	}
	t, err := findIncarnation(ctx, a, when.Topic, cmp.Or(when.AsOf, newest))
	switch {
	case err != nil:
	case t.Topic == nil:
		err = fmt.Errorf("%w: none has a topic %s", archive.ErrNoPoint, when.Topic)
	case t.Internal:
		err = fmt.Errorf("%w: %s is rebuilt, so its offsets select no point", archive.ErrNoPoint, when.Topic)
	case int(when.Partition) >= len(t.Partitions):
		err = fmt.Errorf("%w: topic %s has %s", archive.ErrNoPoint, when.Topic,
			humanize.Count(len(t.Partitions), "partition"))
	}
	if err != nil {
		return choice{}, err
	}
	s := offsetSearch{a, when}
	if err := s.checkNotSkipped(ctx, t); err != nil {
		return choice{}, fmt.Errorf("%s-%d: %w", when.Topic, when.Partition, err)
	}
	c, err := s.trace(ctx, t)
	if errors.Is(err, archive.ErrNoOffset) {
		err = s.suggestOthers(ctx, t, err)
	}
	if errors.Is(err, archive.ErrNoPoint) {
		err = fmt.Errorf("%s-%d: %w", when.Topic, when.Partition, err)
	}
	if err != nil || when.AsOf != 0 {
		return c, err
	}
	branch, err := s.findOtherBranch(ctx, s.partitionOf(t), c.point)
	if branch != 0 {
		c.notes = append(c.notes, fmt.Sprintf("the archive is forked, and offset %d is that of its newest branch; for "+
			"the record in the branch that ends at point %d, use --at %s", when.Offset, branch, when.offsetAsOf(branch)))
	}
	return c, err
}

// offsetSearch finds the record that a When names.
type offsetSearch struct {
	archive *archive.Archive
	When
}

func (s offsetSearch) partitionOf(t incarnation) ident.TopicPartition {
	return ident.TopicPartition{TopicID: [16]byte(t.Id), Partition: s.Partition}
}

// checkNotSkipped fails if the topic has skipped the offset, and another branch or an earlier topic may have its
// record. A restore leaves such offsets, and the operator means the record.
func (s offsetSearch) checkNotSkipped(ctx context.Context, t incarnation) error {
	isSkipped := false
	// The restore may not need this batch, so a failure to read it is left to the search.
	_ = s.visitBatch(ctx, place{s.partitionOf(t), t.last}, s.Offset, func(h batch.Header, _ []byte) error {
		isSkipped = salvage.IsReplacement(&h)
		return nil
	})
	if !isSkipped {
		return nil
	}
	skipped := fmt.Errorf("%w: the partition has skipped offset %d", archive.ErrNoPoint, s.Offset)
	if err := s.suggestOthers(ctx, t, skipped); err != skipped {
		return err
	}
	return nil
}

// trace follows the record from a topic back through the topics that it was restored from.
func (s offsetSearch) trace(ctx context.Context, t incarnation) (choice, error) {
	c := choice{cut: s.partitionOf(t)}
	before, after, err := s.archive.PointsAroundOffset(ctx, c.cut, s.Offset, t.last)
	if err != nil {
		return c, err
	}
	c.point = before.Number
	snapshot, err := s.archive.Snapshot(ctx, c.point)
	if err != nil {
		return c, err
	}
	at := snapshot.Positions[c.cut]
	if at != nil && after.Number > c.point+1 && at.End < s.Offset {
		// The records up to the offset are read from the point that follows, which is in the other branch.
		same, err := s.hasSameRecord(ctx, s.Offset-1, place{c.cut, after.Number}, place{c.cut, c.point + 1})
		if err == nil && !same {
			err = fmt.Errorf("%w: offset %d was written between the restore of point %d and the next point; to "+
				"restore that point, use --at %[3]d", archive.ErrNoPoint, s.Offset, c.point)
		}
		return c, err
	} else if at != nil {
		return c, nil
	}
	// The partition had the record at its first point. The record may be a copy of one in an earlier topic.
	for seen := [][16]byte{c.cut.TopicID}; ; {
		earlier, err := findIncarnation(ctx, s.archive, s.Topic, c.point, seen...)
		if err != nil {
			return c, err
		} else if earlier.Topic == nil {
			return c, fmt.Errorf("%w: the partition had offset %d at its first point, so no point shows it before "+
				"that record; if the topic was restored from one with another name, use the offset with that name",
				archive.ErrNoPoint, s.Offset)
		}
		seen = append(seen, [16]byte(earlier.Id))
		source, err := s.trace(ctx, earlier)
		if errors.Is(err, archive.ErrNoPoint) {
			continue
		} else if err != nil {
			return c, err
		}
		same, err := s.hasSameRecord(ctx, s.Offset, place{c.cut, after.Number}, place{source.cut, source.point + 1})
		if err != nil || same {
			source.notes = []string{fmt.Sprintf("a restore has copied offset %d from the earlier topic %s (ID %s), so "+
				"that topic is restored", s.Offset, s.Topic, ident.Base64(source.cut.TopicID))}
			return source, err
		}
	}
}

// place is a partition at a point.
type place struct {
	id    ident.TopicPartition
	point uint64
}

// hasSameRecord reports whether two places have a record with the same timestamp, key and value at an offset.
func (s offsetSearch) hasSameRecord(ctx context.Context, offset int64, a, b place) (bool, error) {
	first, err := s.readRecord(ctx, a, offset)
	if err != nil || first == nil {
		return false, err
	}
	second, err := s.readRecord(ctx, b, offset)
	return bytes.Equal(first, second), err
}

// readRecord returns an encoding of the record at an offset, or nil if the place has none.
func (s offsetSearch) readRecord(ctx context.Context, at place, offset int64) (encoded []byte, _ error) {
	err := s.visitBatch(ctx, at, offset, func(_ batch.Header, raw []byte) error {
		return batch.Records(raw, maxDecompressedBytes, func(r batch.Record) error {
			if r.Offset == offset {
				encoded = fmt.Appendf(nil, "%d %x %x", r.Timestamp, r.Key, r.Value)
			}
			return nil
		})
	})
	return encoded, err
}

// visitBatch calls visit with the batch that covers an offset, if the place has one.
func (s offsetSearch) visitBatch(
	ctx context.Context, at place, offset int64, visit func(batch.Header, []byte) error,
) error {
	snapshot, err := s.archive.Snapshot(ctx, at.point)
	if err != nil {
		return err
	}
	position := snapshot.Positions[at.id]
	if offset < archive.StartOf(position) || offset >= position.GetEnd() {
		return nil
	}
	search := func(b archive.Block) error {
		return cmp.Or(batch.Each(b.Batches, func(h batch.Header, raw []byte) error {
			if h.BaseOffset > offset {
				return errCutReached
			}
			if h.LastOffset() < offset {
				return nil
			}
			return visit(h, raw)
		}), errCutReached)
	}
	if offset < position.Start {
		var b archive.Block
		b, _, err = archive.NewHistoryReader(s.archive.Store, snapshot.History(at.id)).Read(ctx, offset)
		if err == nil {
			err = search(b)
		}
	} else {
		want := map[ident.TopicPartition]archive.Range{at.id: {First: offset, End: position.End}}
		err = snapshot.Read(ctx, want, search)
	}
	if errors.Is(err, errCutReached) {
		return nil
	}
	return err
}

// findOtherBranch returns the last point of the newest branch that has the offset and was abandoned up to the point
// upTo, or 0.
func (s offsetSearch) findOtherBranch(ctx context.Context, id ident.TopicPartition, upTo uint64) (uint64, error) {
	for _, f := range slices.Backward(s.archive.Forks()) {
		if f.First > upTo || f.Restored == f.First-1 {
			continue
		}
		end, err := s.archive.Snapshot(ctx, f.First-1)
		if err != nil && !archive.IsDamage(err) {
			return 0, err
		} else if err == nil && end.Positions[id].GetEnd() > s.Offset {
			return end.Number, nil
		}
	}
	return 0, nil
}

// suggestOthers adds to the error of a topic that has not reached the offset where the archive has that offset.
func (s offsetSearch) suggestOthers(ctx context.Context, t incarnation, notReached error) error {
	branch, err := s.findOtherBranch(ctx, s.partitionOf(t), t.last)
	if err != nil {
		return err
	} else if branch != 0 {
		return fmt.Errorf("%w since the restore that has forked the archive; for the record in the branch that ends "+
			"at point %d, use --at %s", notReached, branch, s.offsetAsOf(branch))
	}
	earlier, err := findIncarnation(ctx, s.archive, s.Topic, t.last, [16]byte(t.Id))
	if err != nil || earlier.Topic == nil {
		return cmp.Or(err, notReached)
	}
	return fmt.Errorf("%w; for the earlier topic of that name (ID %s), use --at %s", notReached,
		ident.Base64([16]byte(earlier.Id)), s.offsetAsOf(cmp.Or(earlier.lastVisible, earlier.last)))
}
