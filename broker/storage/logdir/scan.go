package logdir

import (
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/internal/vfs"
)

// CheckSegmentEnd verifies that the batches of a segment end where a checkpoint says, and returns a *segment.Error if
// they do not. They must end at the segment's size, and a batch with the offset end must be able to follow them. It
// reads only the last batches and changes nothing.
func CheckSegmentEnd(fsys vfs.FS, dir string, s logstate.SegmentState, end int64) error {
	if s.Size == 0 {
		return nil
	}
	// Opening a segment may write its indexes. The overlay keeps those writes off the disk.
	seg, err := segment.Open(vfs.NewOverlay(fsys), dir, s.Base, s.Size, s.Index.SegmentOptions())
	if err != nil {
		return err
	}
	next, err := seg.NextOffset()
	if err == nil && next > end {
		err = &segment.Error{
			File: filepath.Join(dir, LogName(s.Base)), Offset: s.Size, Code: finding.BadOffset,
			Detail: fmt.Sprintf("its last batch reaches offset %d, but the next one has offset %d", next-1, end),
		}
	}
	return errors.Join(err, seg.Close())
}

// InlineBatch converts a BulkWritten frame to a Batch frame by reading the batch from the partition's directory. It
// returns f unchanged if the batch is missing or corrupted.
func InlineBatch(fsys vfs.FS, dir string, f *wal.Frame) *wal.Frame {
	at, err := logstate.ParseBatchLocation(f.Payload)
	if err != nil {
		return f
	}
	file, err := fsys.OpenFile(filepath.Join(dir, LogName(at.Base)), os.O_RDONLY)
	if err != nil {
		return f
	}
	defer file.Close()
	raw := make([]byte, at.Size)
	if _, err := file.ReadAt(raw, at.Pos); err != nil || crc32.Checksum(raw, batch.Castagnoli) != at.CRC {
		return f
	}
	inlined := *f
	inlined.Type, inlined.Payload, inlined.HasSum = wal.Batch, raw, false
	return &inlined
}

// ErrInvalidBatch means that bytes were read successfully but are not a batch.
var ErrInvalidBatch = errors.New("invalid batch")

// ScanHeaders calls fn with the header of every batch in [from, to) of a .log file, until fn returns false. For a
// control batch it also passes the entire batch, because the marker type is in its record. It validates lengths but not
// checksums.
func ScanHeaders(
	fsys vfs.FS, path string, from, to int64, fn func(pos int64, h batch.Header, control []byte) bool,
) (err error) {
	f, err := fsys.OpenFile(path, os.O_RDONLY)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	head := make([]byte, batch.HeaderSize)
	for pos := from; pos < to; {
		if to-pos < batch.HeaderSize {
			return fmt.Errorf("%s: byte %d: %w: %d bytes are too few for a header", path, pos, ErrInvalidBatch, to-pos)
		}
		if _, err := f.ReadAt(head, pos); err != nil {
			return err
		}
		h, err := batch.Parse(head)
		if err != nil {
			return fmt.Errorf("%s: byte %d: %w: %w", path, pos, ErrInvalidBatch, err)
		}
		if h.Size() < batch.HeaderSize || int64(h.Size()) > to-pos {
			return fmt.Errorf("%s: byte %d: %w: its length is %d bytes, but only %d remain", path, pos, ErrInvalidBatch,
				h.Size(), to-pos)
		}
		var control []byte
		if h.IsControl() {
			control = make([]byte, h.Size())
			if _, err := f.ReadAt(control, pos); err != nil {
				return err
			}
		}
		if !fn(pos, h, control) {
			return nil
		}
		pos += int64(h.Size())
	}
	return nil
}

// SegmentsBefore returns a copy of the segments that begin before end. A log always keeps its first segment.
func SegmentsBefore(segs []logstate.SegmentState, end int64) []logstate.SegmentState {
	n := len(segs)
	for n > 1 && segs[n-1].Base >= end {
		n--
	}
	return slices.Clone(segs[:n])
}

// TruncatedSegments returns the segments that remain if the log is truncated to end, the last one with its new size. If
// end is inside a batch, the entire batch is removed and newEnd is its base offset. It changes nothing.
// isCompacted reports whether a segment was compacted. In such a segment the batch before end may be gone and the file
// may already be truncated, so the scan ends at the first bytes that do not continue the earlier batches.
func TruncatedSegments(
	fsys vfs.FS, dir string, segs []logstate.SegmentState, end int64, isCompacted func(base int64) bool,
) (kept []logstate.SegmentState, newEnd int64, err error) {
	kept, newEnd = SegmentsBefore(segs, end), end
	last := &kept[len(kept)-1]
	if end <= last.Base {
		// Nothing remains of this segment. Its file is not read, because it may already be truncated.
		last.Size = 0
		return kept, end, nil
	}
	size, next, compacted := int64(0), last.Base, isCompacted(last.Base)
	err = ScanHeaders(fsys, filepath.Join(dir, LogName(last.Base)), 0, last.Size,
		func(pos int64, h batch.Header, _ []byte) bool {
			if compacted && h.BaseOffset < next {
				return false
			}
			next = h.LastOffset() + 1
			if h.LastOffset() >= end {
				size, newEnd = pos, min(end, h.BaseOffset)
				return false
			}
			size = pos + int64(h.Size())
			// The scan stops at end, because at startup the bytes after it may be truncated or belong to later appends.
			return h.LastOffset()+1 < end
		})
	if compacted && errors.Is(err, ErrInvalidBatch) {
		err = nil
	}
	last.Size = size
	return kept, newEnd, err
}

// RebuildProducers reconstructs the producer state of a log that consists of segs and ends at end. It looks for a
// producer snapshot at the start of each of segs[:snapshotSegments], and scans from the latest readable one, or from
// the first segment if there is none. scannedFrom is the offset at which the scan began. The result has all aborted
// transactions whose markers are at or after it.
//
// A snapshot has only the last batch of each producer, and the log has no append times. Both are taken from known, the
// producer state from before a truncation, for the batches that remain.
func RebuildProducers(
	fsys vfs.FS, dir string, segs []logstate.SegmentState, snapshotSegments int, end int64, known segment.Producers,
) (p segment.Producers, scannedFrom int64, err error) {
	p = segment.NoProducers()
	from := 0
	// An unreadable snapshot is not an error. The scan starts from an earlier one and reads more batches.
	for i := snapshotSegments - 1; i >= 0; i-- {
		if at, err := ReadSnapshot(fsys, dir, segs[i].Base); err == nil {
			p, from = at, i
			break
		}
	}
	scannedFrom = segs[from].Base
	for _, s := range segs[from:] {
		if s.Size == 0 {
			continue
		}
		err := ScanHeaders(fsys, filepath.Join(dir, LogName(s.Base)), 0, s.Size,
			func(_ int64, h batch.Header, control []byte) bool {
				p.Add(&h, control, h.BaseOffset, h.MaxTimestamp, h.LastOffset()+1)
				return true
			})
		if err != nil {
			return p, scannedFrom, err
		}
	}
	p.Merge(known, end)
	return p, scannedFrom, nil
}
