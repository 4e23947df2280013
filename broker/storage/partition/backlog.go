package partition

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"chronik.dev/chronik/broker/storage/batch"
)

// FirstRecord returns the offset and the timestamp of the first record in [from, upTo), or -1, -1 if there is none. It
// skips transaction markers and the offsets that compaction has removed.
func (l *Log) FirstRecord(from, upTo int64) (offset, timestamp int64, err error) {
	for from < upTo {
		raw, err := l.Read(ReadRequest{Offset: from, UpTo: upTo, MaxBytes: 1, AtLeastOne: true, Once: true})
		if err != nil || len(raw) == 0 {
			return -1, -1, err
		}
		h, err := batch.Parse(raw)
		if err == nil && h.LastOffset() < from {
			err = errors.New("the batch ends before that offset")
		}
		var r batch.Record
		found := false
		if err == nil && !h.IsControl() {
			r, found, err = batch.FirstRecordSince(raw, decompressLimit, from, math.MinInt64)
		}
		if err != nil {
			return -1, -1, fmt.Errorf("read %s at %d: %w", l.name, from, err)
		}
		if found {
			return r.Offset, r.Timestamp, nil
		}
		from = h.LastOffset() + 1
	}
	return -1, -1, nil
}

// HasRollBetween reports whether a segment begins after the offset from, and not after upTo.
func (l *Log) HasRollBetween(from, upTo int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	segs := l.segments.all
	if len(segs) > 0 && segs[findSegment(segs, upTo)].BaseOffset() > from {
		return true
	}
	return slices.ContainsFunc(l.tail.rolls, func(r pendingRoll) bool { return from < r.base && r.base <= upTo })
}

// BytesAfterSegment returns an upper bound of the bytes that follow the segment that holds an offset. Retention deletes
// that segment when they reach retention.bytes.
func (l *Log) BytesAfterSegment(offset int64) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	var n int64
	for _, s := range l.segments.all {
		if s.BaseOffset() > offset {
			n += s.Size()
		}
	}
	// A batch that is still in memory may belong to a segment that has no file yet, so every one that ends after offset
	// counts.
	return n + l.tail.unflushedBytes(offset)
}
