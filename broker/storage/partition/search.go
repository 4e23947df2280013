package partition

import (
	"fmt"
	"math"

	"chronik.dev/chronik/broker/storage/batch"
)

// OffsetForTime implements ListOffsets by timestamp. It returns the offset, timestamp and leader epoch of the first
// record before the high watermark whose timestamp is at least ts, in ms. It returns -1, -1, -1 if there is none.
func (l *Log) OffsetForTime(ts int64) (offset, timestamp int64, epoch int32, err error) {
	l.filesMu.RLock()
	l.mu.Lock()
	if l.failure != nil {
		defer l.filesMu.RUnlock()
		defer l.mu.Unlock()
		return -1, -1, -1, l.failure
	}
	segs, start, hw, flushed := l.segments.all, l.logStart, l.highWatermark, l.flushedEnd
	l.mu.Unlock()
	for i := findSegment(segs, start); i < len(segs); i++ {
		// There is no upper bound, because the last segment may have grown since mu was released.
		b := l.segmentBounds(segs, i, start, math.MaxInt64)
		r, ok, err := segs[i].OffsetForTime(ts, start, b)
		if err != nil {
			// filesMu is released first, because isKnownGap takes ioMu, which comes before filesMu in the lock order.
			l.filesMu.RUnlock()
			if err = (&fileError{segs[i], b, err}); l.isKnownGap(err) {
				return l.OffsetForTime(ts)
			}
			return -1, -1, -1, fmt.Errorf("search %s for timestamp %d: %w", l.name, ts, err)
		}
		if ok {
			l.filesMu.RUnlock()
			// The files may hold fsynced records that are not committed yet, which a client must not see.
			if r.Offset >= hw {
				return -1, -1, -1, nil
			}
			return r.Offset, r.Timestamp, r.LeaderEpoch, nil
		}
	}
	l.filesMu.RUnlock()
	return l.searchTail(ts, max(start, flushed), hw)
}

// searchTail searches the batches that are still only in memory, starting at offset from. It restarts the entire search
// if some of them were written to the segment files in the meantime.
func (l *Log) searchTail(ts, from, hw int64) (offset, timestamp int64, epoch int32, err error) {
	for {
		raw, flushedEnd := l.findTailBatch(ts, from, hw)
		if flushedEnd > from && from < hw {
			return l.OffsetForTime(ts)
		}
		if raw == nil {
			return -1, -1, -1, nil
		}
		h, err := batch.Parse(raw)
		if err != nil {
			return -1, -1, -1, fmt.Errorf("search %s for timestamp %d: %w", l.name, ts, err)
		}
		r, found, err := batch.FirstRecordSince(raw, decompressLimit, from, ts)
		if err != nil {
			return -1, -1, -1, fmt.Errorf("search %s for timestamp %d: %w", l.name, ts, err)
		}
		if found {
			return r.Offset, r.Timestamp, h.LeaderEpoch, nil
		}
		// The batch has no matching record at or after from, although its max timestamp qualified.
		from = h.LastOffset() + 1
	}
}

// findTailBatch returns a copy of the first batch in the tail that ends in [from, hw) and has a timestamp of at least
// ts, or nil. It also returns the end of the flushed records at that moment.
func (l *Log) findTailBatch(ts, from, hw int64) (raw []byte, flushedEnd int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.tail.chunks {
		for _, b := range c.batches {
			if b.last >= from && b.last < hw && b.maxTime >= ts {
				return append([]byte(nil), c.buf[b.from:b.to]...), l.flushedEnd
			}
		}
	}
	return nil, l.flushedEnd
}

// MaxTimestamp implements ListOffsets with timestamp -3. It returns the largest timestamp before the high watermark, in
// ms, and the offset and leader epoch of the first record that has it. It returns -1, -1, -1 for an empty log.
func (l *Log) MaxTimestamp() (timestamp, offset int64, epoch int32, err error) {
	largest, err := l.largestTimestamp()
	if err != nil || largest == batch.NoTimestamp {
		return -1, -1, -1, err
	}
	if offset, timestamp, epoch, err = l.OffsetForTime(largest); offset >= 0 || err != nil {
		return timestamp, offset, epoch, err
	}
	// That timestamp belongs to a record before the log start or after the high watermark. A binary search finds the
	// largest one for which OffsetForTime returns a record.
	for low, high := int64(0), largest-1; low <= high; {
		middle := low + (high-low)/2
		o, ts, e, err := l.OffsetForTime(middle)
		switch {
		case err != nil:
			return -1, -1, -1, err
		case o < 0:
			high = middle - 1
		default:
			timestamp, offset, epoch, low = ts, o, e, min(ts, high)+1
		}
	}
	return timestamp, offset, epoch, nil
}

// largestTimestamp returns an upper bound for the timestamps of the records that clients can read.
func (l *Log) largestTimestamp() (int64, error) {
	largest := int64(batch.NoTimestamp)
	l.filesMu.RLock()
	defer l.filesMu.RUnlock()
	l.mu.Lock()
	if l.failure != nil {
		defer l.mu.Unlock()
		return largest, l.failure
	}
	segs, start, hw := l.segments.all, l.logStart, l.highWatermark
	// The tail is examined before the files, so that a batch that is flushed in between is seen at least once.
	for _, c := range l.tail.chunks {
		for _, b := range c.batches {
			if b.last < hw {
				largest = max(largest, b.maxTime)
			}
		}
	}
	l.mu.Unlock()
	for i := findSegment(segs, start); i < len(segs); i++ {
		ts, _, err := segs[i].MaxTimestamp()
		if err != nil {
			return largest, fmt.Errorf("search %s for the largest timestamp: %w", l.name, err)
		}
		largest = max(largest, ts)
	}
	return largest, nil
}
