package recordcopy

import (
	"hash/crc32"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/client/logread"
	"chronik.dev/chronik/internal/exit"
)

// landmark identifies the record of the source at the end of the covered offsets. A log that was truncated before it,
// and has grown again, has another record at its offset. A log that was restored from a later point has the same one.
type landmark struct {
	Offset      int64   `json:"offset"`
	LeaderEpoch int32   `json:"leader_epoch"`
	TimestampMs int64   `json:"timestamp"`
	Checksum    *uint32 `json:"crc32,omitempty"` // of the key and the value
}

func newLandmark(r *kgo.Record) *landmark {
	return &landmark{r.Offset, r.LeaderEpoch, r.Timestamp.UnixMilli(), new(computeChecksum(r))}
}

func computeChecksum(r *kgo.Record) uint32 {
	return crc32.Update(crc32.ChecksumIEEE(r.Key), crc32.IEEETable, r.Value)
}

// hasContentOf reports whether a record has the timestamp and the checksum of the landmark, as far as it has one.
func (l *landmark) hasContentOf(r *logread.Record) bool {
	other := newLandmark(&r.Record)
	return l.TimestampMs == other.TimestampMs && (l.Checksum == nil || *l.Checksum == *other.Checksum)
}

// findLandmark returns the first record that waits, or else the last one that was read. It is nil if there is none.
func (c *cursor) findLandmark() *landmark {
	switch {
	case len(c.waiting) > 0:
		return newLandmark(c.waiting[0])
	case c.lastRead != nil:
		return newLandmark(c.lastRead)
	}
	return nil
}

func chooseLater(a, b *landmark) *landmark {
	if a == nil || (b != nil && b.Offset > a.Offset) {
		return b
	}
	return a
}

// checkNotTruncated fails if new records of a partition may have offsets that earlier runs have covered.
func (c *Copy) checkNotTruncated(number int32, log span, before partitionProgress) error {
	const step = "so the log was truncated and new records reuse its offsets; start a separate copy with --name and " +
		"--from"
	if end := before.Covered.end(); end > log.End {
		return exit.Refusedf("refused: %s-%d ends at offset %d, but an earlier run has copied it up to %d, %s",
			c.Source.Topic, number, log.End, end, step)
	}
	want := before.Landmark
	if want == nil || !log.contains(want.Offset) {
		return nil
	}
	got, err := c.Source.readRecord(number, want.Offset) // compaction may have removed it
	if got != nil && (got.LeaderEpoch != want.LeaderEpoch || !want.hasContentOf(got)) {
		return exit.Refusedf("refused: %s-%d has another record at offset %d than an earlier run has read, %s",
			c.Source.Topic, number, want.Offset, step)
	}
	return err
}

// findSameOffsets returns the covered offsets of another topic ID if the source provably has the same records there.
func (c *Copy) findSameOffsets(other *progress) (same map[int32]partitionProgress, err error) {
	logs, err := c.Source.listLogs(false)
	if err != nil {
		return nil, err
	}
	same = map[int32]partitionProgress{}
	for _, number := range slices.Sorted(maps.Keys(other.Partitions)) {
		before := other.Partitions[number]
		want := before.Landmark
		if want == nil || want.Checksum == nil || !logs[number].contains(want.Offset) {
			continue
		}
		got, err := c.Source.readRecord(number, want.Offset)
		if err != nil {
			return nil, err
		}
		// After the landmark, the two topics may differ.
		if got != nil && want.hasContentOf(got) {
			same[number] = partitionProgress{
				First: before.First, Covered: before.Covered.within(span{0, want.Offset + 1}),
				Landmark: newLandmark(&got.Record),
			}
		}
	}
	return same, nil
}

// written identifies the last record that a copy has written to a partition of the target.
type written struct {
	Offset   int64  `json:"offset"` // -1 if there is none
	Epoch    int16  `json:"producer_epoch"`
	Checksum uint32 `json:"crc32"`
	// Following is the number of records in the transaction that stores this value. Their offsets are not known yet.
	Following int64 `json:"following,omitempty"`
}

// presence says whether the target has the records that a copy has written.
type presence int

const (
	arePresent presence = iota
	areUnknown          // the last ones cannot be read, or retention or compaction has removed them
	areLost             // the target was truncated or restored to an earlier state
)

// findWritten looks for the last records of a copy in the target. It also returns a partition that lacks them. A
// restore gives the producers new IDs, which findWritten adds to those of the copy.
func (c *Copy) findWritten(p *progress) (result presence, partition int32, err error) {
	if len(p.Written) == 0 {
		return areUnknown, 0, nil
	}
	logs, err := c.Target.listLogs(false)
	if err != nil {
		return 0, 0, err
	}
	for _, number := range slices.Sorted(maps.Keys(p.Written)) {
		want := p.Written[number]
		if want.Offset+want.Following >= logs[number].End {
			return areLost, number, nil
		}
		if want.Following > 0 {
			result = areUnknown
		}
		if !logs[number].contains(want.Offset) || !c.Target.mayRead {
			result = areUnknown
			continue
		}
		switch got, err := c.Target.readRecord(number, want.Offset); {
		case err != nil:
			return 0, 0, err
		case got == nil && c.limits.mayCompact:
			result = areUnknown
		case got == nil || got.Outcome == "" || got.Outcome == logread.Aborted || got.ProducerEpoch != want.Epoch ||
			computeChecksum(&got.Record) != want.Checksum:
			return areLost, number, nil
		default:
			p.Producers = addDistinct(p.Producers, got.ProducerID)
		}
	}
	return result, 0, nil
}
