package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/ident"
)

// compareSlice is how long a node compares batches for one request.
const compareSlice = 3 * time.Second

// compareAt compares the batches that the two sides have at an offset. ours is nil if this side has none.
func (w *worker) compareAt(p *tracked, offset int64) (ours *batch.Header, result likeness, err error) {
	ours, ourRaw, err := batchAt(p.log, offset)
	if err != nil || ours == nil {
		return nil, incomparable, err
	}
	raw, err := w.source.read(w.ctx, p.id, offset, 1)
	if err != nil {
		return ours, incomparable, err
	}
	theirs, err := batch.Parse(raw)
	if err != nil {
		return ours, incomparable, fmt.Errorf("the source has not committed offset %d", offset)
	}
	cfg := p.log.Config()
	if theirs.BaseOffset > offset && cfg.Compact {
		return ours, incomparable, nil
	}
	r := rewrites{mayCompact: cfg.Compact, isWrittenBack: ours.LeaderEpoch >= cfg.FedBelow}
	return ours, compareBatches(ourRaw, raw, r), nil
}

// firstDifference returns the first offset from low on at which the two sides may differ, given that they do
// at high. It searches by bisection, because logs that have diverged do not meet again.
func (w *worker) firstDifference(p *tracked, low, high int64) int64 {
	for low < high {
		middle := low + (high-low)/2
		ours, result, err := w.compareAt(p, middle)
		// Groups are set back to the result, so an offset that cannot be read must not count as equal.
		if err != nil && !errors.Is(err, kerr.OffsetOutOfRange) {
			return low
		}
		if result == different {
			high = ours.BaseOffset
		} else {
			low = middle + 1
		}
	}
	return high
}

// Verify implements the operation verify-mirror. Each call continues the comparison for a few seconds.
func (m *Mirror) Verify(ctx context.Context, c operation.Comparison, _ bool) (operation.Comparison, error) {
	image := m.Meta.Image()
	if err := requireRunning(image.Link); err != nil {
		return c, err
	}
	if len(c.Partitions) == 0 {
		c.Partitions = []operation.PartitionComparison{}
		for _, t := range image.LinkedTopics() {
			for i := 0; i < len(t.Partitions) && !t.Mirror.In(metadata.Reverted); i++ {
				c.Partitions = append(c.Partitions,
					operation.PartitionComparison{Topic: t.Name, Partition: int32(i), End: -1})
			}
		}
	}
	unfinished := slices.DeleteFunc(slices.Clone(c.Partitions), isCompared)
	advanced := map[ident.PartitionName]operation.PartitionComparison{}
	for _, r := range m.gather(ctx, request{Task: compareTask, Comparisons: unfinished}, 4*compareSlice) {
		for _, p := range r.Comparisons {
			advanced[ident.PartitionName{Topic: p.Topic, Partition: p.Partition}] = p
		}
	}
	c.Done = true
	for i, p := range c.Partitions {
		if next, ok := advanced[ident.PartitionName{Topic: p.Topic, Partition: p.Partition}]; ok {
			c.Partitions[i] = next
		} else if !isCompared(p) {
			c.Partitions[i].Unknown = "it has no leader that responds"
		}
		c.Done = c.Done && isCompared(c.Partitions[i])
	}
	return c, nil
}

// isCompared reports whether the comparison of a partition has ended.
func isCompared(p operation.PartitionComparison) bool {
	return p.Difference != "" || p.Unknown != "" || (p.End >= 0 && p.Next >= p.End)
}

// compare continues the comparisons of the partitions that this node leads, and returns these.
func (w *worker) compare(
	ctx context.Context, all []operation.PartitionComparison,
) (own []operation.PartitionComparison) {
	image := w.Meta.Image()
	led := w.led()
	var ids []ident.TopicPartition
	var ownStarts []int64 // they follow those of the source, so they are read first
	for _, c := range all {
		if t := image.Topics[c.Topic]; t != nil {
			if id := (ident.TopicPartition{TopicID: t.ID, Partition: c.Partition}); led[id] != nil {
				own = append(own, c)
				ids = append(ids, id)
				ownStarts = append(ownStarts, led[id].log.LocalStart())
			}
		}
	}
	starts := w.source.listOffsets(ctx, ids, logStart)
	ends := w.source.listOffsets(ctx, ids, highWatermark)
	deadline := time.Now().Add(compareSlice)
	for i, id := range ids {
		c := &own[i]
		log := led[id].log
		err := cmp.Or(w.source.current().err, starts[id].err, ends[id].err)
		if c.End < 0 && err == nil {
			c.End = min(log.HighWatermark(), ends[id].offset)
			if log.Config().Fed && log.HighWatermark() > ends[id].offset {
				// The log may have grown since the source was asked, so the source is asked again.
				err = w.checkSourceReaches(ctx, id, c, log.HighWatermark())
			}
		}
		c.Next = max(c.Next, starts[id].offset, log.LocalStart())
		for err == nil && !isCompared(*c) && time.Now().Before(deadline) {
			err = w.compareNext(ctx, deadline, id, log, c)
		}
		if err == nil && isCompared(*c) && log.Config().Fed {
			c.Difference = cmp.Or(c.Difference, led[id].describeLackedStart(starts[id].offset, ownStarts[i]))
		}
		// The next request repeats a read that was postponed.
		if err != nil && !errors.Is(err, errReadPostponed) {
			c.Unknown = err.Error()
		}
	}
	return own
}

// checkSourceReaches records a difference if the source's log ends before an offset.
func (w *worker) checkSourceReaches(
	ctx context.Context, id ident.TopicPartition, c *operation.PartitionComparison, offset int64,
) error {
	end := w.source.listOffsets(ctx, []ident.TopicPartition{id}, logEnd)[id]
	if end.err == nil && end.offset < offset {
		c.Difference = fmt.Sprintf("the offsets %d to %d exist only here", end.offset, offset-1)
	}
	return end.err
}

// compareNext compares one read of each side.
func (w *worker) compareNext(
	ctx context.Context, deadline time.Time, id ident.TopicPartition, log *partition.Log,
	c *operation.PartitionComparison,
) error {
	theirs, err := w.source.readBefore(ctx, deadline, id, c.Next, partitionBytes)
	if err != nil {
		return err
	}
	ours, err := log.Read(partition.ReadRequest{
		Offset: c.Next, UpTo: log.HighWatermark(), MaxBytes: partitionBytes, AtLeastOne: true, Once: true,
		KeepsCorrupt: true, // describeDifference names it
	})
	if err != nil {
		return err
	}
	if len(ours) == 0 && len(theirs) == 0 {
		c.Next = c.End
	}
	compareRuns(ours, theirs, log.Config().Compact, log.Config().FedBelow, c)
	return nil
}

// compareRuns advances a comparison over two runs of batches that begin at its next offset, until one of them is used
// up. An empty run means that its side has no further batch.
func compareRuns(ours, theirs []byte, mayCompact bool, fedBelow int32, c *operation.PartitionComparison) {
	ourLogEnds := len(ours) == 0
	theirLogEnds := len(theirs) == 0
	next := func(run []byte) batch.Header {
		h, err := batch.Parse(run)
		if err != nil {
			h = batch.Header{BaseOffset: c.End}
		}
		return h
	}
	for !isCompared(*c) && (len(ours) > 0 || ourLogEnds) && (len(theirs) > 0 || theirLogEnds) {
		a := next(ours)
		b := next(theirs)
		switch first := min(a.BaseOffset, b.BaseOffset); {
		case first >= c.End:
			c.Next = c.End
		case a.BaseOffset != b.BaseOffset && !mayCompact:
			c.Difference = fmt.Sprintf("only one side has a batch that begins at offset %d", first)
		case a.BaseOffset < b.BaseOffset:
			c.Next = a.LastOffset() + 1
			c.Compacted++
			ours = ours[a.Size():]
		case b.BaseOffset < a.BaseOffset:
			c.Next = b.LastOffset() + 1
			c.Compacted++
			theirs = theirs[b.Size():]
		default:
			r := rewrites{mayCompact: mayCompact, isWrittenBack: a.LeaderEpoch >= fedBelow}
			c.Difference = describeDifference(ours[:a.Size()], theirs[:b.Size()], r, c)
			c.Next = a.LastOffset() + 1
			ours = ours[a.Size():]
			theirs = theirs[b.Size():]
		}
	}
}

// describeDifference compares two batches with the same base offset, and counts them. It returns "" if they are equal.
func describeDifference(ours, theirs []byte, r rewrites, c *operation.PartitionComparison) string {
	a, err := batch.CheckStored(ours)
	if err != nil {
		return fmt.Sprintf("the batch that holds offset %d is corrupt here: %v", c.Next, err)
	}
	if _, err := batch.CheckStored(theirs); err != nil {
		return fmt.Sprintf("the batch at offset %d is corrupt on the source: %v", a.BaseOffset, err)
	}
	switch compareBatches(ours, theirs, r) {
	case incomparable:
		c.Compacted++
	case different:
		return fmt.Sprintf("the batches at offset %d differ", a.BaseOffset)
	default:
		c.Bytes += int64(len(ours))
	}
	return ""
}
