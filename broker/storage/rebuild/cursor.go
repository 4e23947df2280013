package rebuild

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/logdir"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/internal/vfs"
)

// windowSize is the number of bytes that replay compares or writes at a time.
const windowSize = 64 << 10

// differsFromWAL is the evidence text of a finding.Rewritten.
const differsFromWAL = "the bytes differ from the WAL, which has a complete copy"

// cursor is the write position in the active segment during replay. It compares the file with the batches from the WAL,
// and writes those that differ.
type cursor struct {
	r          *Replay
	opened     bool
	file       vfs.File // opened for reading; nil if the file is missing
	pos        int64    // logical size of the segment, including pending
	fileSize   int64    // actual size of the file
	bulkEnd    int64    // up to here the file has bulk-written batches that the WAL lacks
	dataEnd    int64    // from here on the file has only zeros; 0 until the first difference
	writing    bool     // the rest of the file has been removed
	hasFinding bool     // a rewrite in place has been reported
	truncated  bool     // the file was longer than the log and has been truncated
	seg        *segment.Segment
	pending    []byte // batches not yet compared or written
}

func (c *cursor) base() int64 { return c.r.st.Segments[len(c.r.st.Segments)-1].Base }

func (c *cursor) path() string { return filepath.Join(c.r.dir, logdir.LogName(c.base())) }

// flushedPos returns the file position up to which everything has been compared or written.
func (c *cursor) flushedPos() int64 { return c.pos - int64(len(c.pending)) }

// open opens the active segment at its logical size. A shorter file is damage. A missing file is acceptable only for an
// empty segment.
func (c *cursor) open() error {
	if c.opened {
		return nil
	}
	c.opened = true
	c.pos = c.r.st.Segments[len(c.r.st.Segments)-1].Size
	c.bulkEnd = c.r.bulkWrittenEnd(c.base())
	f, err := c.r.env.FS.OpenFile(c.path(), os.O_RDONLY)
	switch {
	case errors.Is(err, fs.ErrNotExist) && c.pos == 0:
		// An empty segment needs no file.
	case errors.Is(err, fs.ErrNotExist):
		return c.r.damageError(finding.FilesShort, c.path(), 0, "the file is missing, the checkpoint says %d bytes",
			c.pos)
	case err != nil:
		return c.r.readError(c.path(), 0, err)
	default:
		if c.fileSize, err = f.Size(); err != nil {
			return c.r.readError(c.path(), 0, errors.Join(err, f.Close()))
		}
		c.file = f
	}
	// A longer file is normal, because the node keeps writing to it after a checkpoint. A shorter one has lost bytes
	// that the WAL no longer has.
	if c.fileSize < c.pos {
		return c.r.damageError(finding.FilesShort, c.path(), c.fileSize,
			"the file has %d bytes, the checkpoint says %d", c.fileSize, c.pos)
	}
	return nil
}

// openForWriting opens or creates the segment before the first batch is added.
func (c *cursor) openForWriting() error {
	if c.seg != nil || c.r.opts.ReadOnly {
		return nil
	}
	var err error
	if c.file == nil {
		if err := c.r.makeMissingDir(); err != nil {
			return err
		}
		c.seg, err = segment.Create(c.r.env.FS, c.r.dir, c.base(), c.r.st.ActiveSegment().Index.SegmentOptions())
	} else {
		// The segment is opened at the verified position and not at the file size, so that the bytes after it join the
		// log only once they have been compared.
		c.seg, err = segment.Open(c.r.env.FS, c.r.dir, c.base(), c.flushedPos(),
			c.r.st.ActiveSegment().Index.SegmentOptions())
	}
	return c.wrapError(err)
}

// wrapError classifies an error of the segment. A file that does not match the checkpoint yields a *DamageError, which
// takes only this partition offline.
func (c *cursor) wrapError(err error) error {
	var bad *segment.Error
	if errors.As(err, &bad) {
		detail := bad.Detail
		if detail == "" {
			detail = cmp.Or[error](bad.Err, bad).Error()
		}
		return c.r.damageError(finding.EndMismatch, c.path(), bad.Offset,
			"the file is not the one that the checkpoint lists: %s", detail)
	}
	if err != nil {
		return fmt.Errorf("replay %s: %w", c.r.st.Dir, err)
	}
	return nil
}

// appendBatch adds a batch at the end of the segment.
func (c *cursor) appendBatch(raw []byte) error {
	if err := c.openForWriting(); err != nil {
		return err
	}
	c.pos += int64(len(raw))
	// A large batch is flushed directly, to avoid copying it.
	if buffer := c.pending; len(buffer) == 0 && len(raw) >= windowSize/2 {
		c.pending = raw
		err := c.flush()
		c.pending = buffer
		return err
	}
	if c.pending = append(c.pending, raw...); len(c.pending) >= windowSize {
		return c.flush()
	}
	return nil
}

// flush compares the pending batches with the file, or writes them once a difference has been found.
func (c *cursor) flush() error {
	if len(c.pending) == 0 {
		return nil
	}
	if !c.writing {
		matched, err := c.compare(c.pending)
		if err != nil {
			return err
		}
		// The file already has these batches. Their checksums are added again, because chronik.sums receives its
		// entries only at a checkpoint.
		if matched == int64(len(c.pending)) {
			c.r.sums.Add(segment.Log, c.base(), c.flushedPos(), c.pending)
			c.pending = c.pending[:0]
			return nil
		}
		if err := c.prepareRewrite(matched); err != nil {
			return err
		}
	}
	var err error
	if c.seg != nil {
		err = c.seg.Append(c.pending)
	}
	c.r.sums.Add(segment.Log, c.base(), c.flushedPos(), c.pending)
	c.pending = c.pending[:0]
	return c.wrapError(err)
}

// prepareRewrite makes way for the pending batches, of whose bytes the file has the first matched.
func (c *cursor) prepareRewrite(matched int64) error {
	from, end := c.flushedPos(), c.pos
	if c.fileSize <= from {
		return c.switchToWriting(matched, true)
	}
	if c.dataEnd == 0 {
		c.dataEnd, _ = segment.FindUnfinishedFlush(c.file, from, c.fileSize)
	}
	have := make([]byte, min(end, c.fileSize)-from)
	if _, err := c.file.ReadAt(have, from); err != nil {
		return c.r.readError(c.path(), from, err)
	}
	difference := classifyDifference(have, c.pending)
	rewritten := finding.Finding{
		Code: finding.Rewritten, File: c.path(), Offset: from + matched, Length: end - from - matched,
		FirstOffset: new(c.r.st.End), Evidence: differsFromWAL,
	}
	switch {
	case from < c.bulkEnd:
		// Bulk-written batches follow. They have bypassed the WAL, so the file is their only copy.
		c.r.addFinding(rewritten)
	case difference == otherBatches:
		return c.switchToWriting(matched, false)
	case difference == unwrittenBytes && c.dataEnd <= end:
		return c.switchToWriting(matched, true)
	case !c.hasFinding:
		// The rest of the file is still compared, so that nothing is copied to evidence/ that the WAL has.
		c.hasFinding = true
		c.r.addFinding(rewritten)
	}
	return nil
}

// difference says how a part of a file differs from the batches that belong there.
type difference int

const (
	unwrittenBytes difference = iota // it has zeros instead, as after a power failure
	changedRecords                   // it has the same batches, with wrong bytes in their records
	otherBatches                     // it may have records that the WAL lacks
)

// classifyDifference compares a part of a file with the batches that belong there. have may be shorter than want.
func classifyDifference(have, want []byte) difference {
	hasOtherByte := func(from, to int) bool {
		for i := from; i < min(to, len(have)); i++ {
			if have[i] != want[i] && have[i] != 0 {
				return true
			}
		}
		return false
	}
	if !hasOtherByte(0, len(want)) {
		return unwrittenBytes
	}
	for at := 0; at < len(have); {
		// Only a header that is complete and equal, with its offsets and its CRC, identifies the batch.
		h, err := batch.Parse(want[at:])
		if err != nil || (hasOtherByte(at, at+h.Size()) && !bytes.HasPrefix(have[at:], want[at:at+batch.HeaderSize])) {
			return otherBatches
		}
		at += h.Size()
	}
	return changedRecords
}

// compare returns the length of the prefix of want that the file has at flushedPos. If all bytes match, they become
// part of the segment.
func (c *cursor) compare(want []byte) (matched int64, err error) {
	if c.seg != nil {
		_, matched, err = c.seg.Adopt(want)
	} else if c.file != nil {
		matched, err = segment.MatchingBytes(c.file, c.flushedPos(), want)
	}
	var bad *segment.Error
	if errors.As(err, &bad) {
		return 0, c.wrapError(err)
	}
	if err != nil {
		return 0, c.r.readError(c.path(), c.flushedPos(), err)
	}
	return matched, nil
}

// switchToWriting keeps the pending batches that the file already has, saves the rest of the file as evidence and
// truncates it. matched is the number of pending bytes that the file has. isInWAL means that the rest has no byte that
// the WAL lacks, as after an interrupted write, so that nothing is worth saving.
func (c *cursor) switchToWriting(matched int64, isInWAL bool) error {
	// The file is truncated at a batch boundary, so a batch that matches only in part is written again in full.
	keptSize := 0
	for keptSize < len(c.pending) {
		h, err := batch.Parse(c.pending[keptSize:])
		if err != nil || int64(keptSize+h.Size()) > matched {
			break
		}
		keptSize += h.Size()
	}
	if keptSize > 0 {
		// compare adds bytes to the segment only if all of them match, so the call in flush added none. The matching
		// batches are compared again on their own to add them.
		if _, err := c.compare(c.pending[:keptSize]); err != nil {
			return err
		}
		c.r.sums.Add(segment.Log, c.base(), c.flushedPos(), c.pending[:keptSize])
		c.pending = c.pending[keptSize:]
	}
	c.writing = true
	if c.fileSize <= c.flushedPos() {
		return nil
	}
	return c.truncateTail(finding.Rewritten, isInWAL, differsFromWAL)
}

// truncateTail truncates the file at flushedPos. It first saves the removed bytes in evidence/ and records a finding,
// unless skipEvidence says that they hold nothing that could be lost.
func (c *cursor) truncateTail(code finding.Code, skipEvidence bool, why string) error {
	end := segment.UsedSize(c.file, c.flushedPos(), c.fileSize)
	f := finding.Finding{
		Code: code, File: c.path(), Offset: c.flushedPos(), Length: end - c.flushedPos(), FirstOffset: new(c.r.st.End),
		Evidence: why,
	}
	// The evidence must be durable before the truncation, because these bytes may be the only copy of a record.
	if !skipEvidence && !c.r.opts.ReadOnly {
		var err error
		if f.EvidenceFile, err = c.r.saveEvidence(c.path(), f.Offset, f.Length); err != nil {
			return err
		}
	}
	if !skipEvidence {
		c.r.addFinding(f)
	}
	if c.r.opts.ReadOnly {
		return nil
	}
	if err := logdir.TruncateFile(c.r.env.FS, c.path(), c.flushedPos()); err != nil {
		return fmt.Errorf("replay %s: %w", c.r.st.Dir, err)
	}
	c.fileSize, c.truncated = c.flushedPos(), true
	return nil
}

// peekBatch returns the batch that the file has at the logical end, or nil if there is no valid one.
func (c *cursor) peekBatch() ([]byte, batch.Header, error) {
	if err := c.flush(); err != nil {
		return nil, batch.Header{}, err
	}
	// Once replay has started writing, the old content of the file after this position is gone.
	if c.writing || c.file == nil || c.fileSize-c.pos < batch.HeaderSize {
		return nil, batch.Header{}, nil
	}
	head := make([]byte, batch.HeaderSize)
	if _, err := c.file.ReadAt(head, c.pos); err != nil {
		return nil, batch.Header{}, c.r.readError(c.path(), c.pos, err)
	}
	h, err := batch.Parse(head)
	// Invalid bytes are not an error here. They mark the end of what the file can contribute.
	if err != nil || int64(h.Size()) > c.fileSize-c.pos || h.Size() < batch.HeaderSize {
		return nil, batch.Header{}, nil
	}
	raw := make([]byte, h.Size())
	if _, err := c.file.ReadAt(raw, c.pos); err != nil {
		return nil, batch.Header{}, c.r.readError(c.path(), c.pos, err)
	}
	if h, err = batch.CheckStored(raw); err != nil {
		return nil, batch.Header{}, nil
	}
	return raw, h, nil
}

// atEnd reports whether replay is still comparing and the file has only preallocated space after the logical end.
func (c *cursor) atEnd() bool { return !c.writing && c.pos >= c.usedSize() }

// usedSize returns the size of the file without its preallocated space.
func (c *cursor) usedSize() int64 {
	return segment.PreallocationStart(c.file, c.flushedPos(), c.fileSize)
}

// checkCheckpointedEnd checks that batches can be appended to the segment that the checkpoint lists last. Otherwise the
// log would acknowledge records, and go offline when it flushes them. isSealed means that the segment ends here.
func (c *cursor) checkCheckpointedEnd(isSealed bool) error {
	base := c.r.baseSegment
	hasGrown := c.pos > base.Size
	// A replay that has appended to the file has made the same check.
	wasChecked := hasGrown && !c.r.opts.ReadOnly
	if c.base() != base.Base || c.r.isReplaced(base.Base) || wasChecked {
		return nil
	}
	end := c.r.baseEnd
	if isSealed && !hasGrown {
		end = math.MaxInt64
	}
	return logdir.CheckSegmentEnd(c.r.env.FS, c.r.dir, base, end)
}

// finish flushes the pending batches and truncates the file to its logical size. With seal it also finalizes the
// indexes and closes the segment.
func (c *cursor) finish(seal bool) error {
	if err := c.open(); err != nil {
		return err
	}
	if err := c.flush(); err != nil {
		return err
	}
	// If the excess is only preallocated space, it is removed without evidence or a finding.
	if !c.writing && c.fileSize > c.pos {
		if err := c.truncateTail(finding.TailTruncated, c.atEnd(),
			"neither the checkpoint nor the WAL accounts for these bytes"); err != nil {
			return err
		}
	}
	if err := c.openForWriting(); err != nil {
		return err
	}
	err := c.checkCheckpointedEnd(seal)
	switch {
	case err != nil, c.seg == nil:
		// The check has failed, or no segment is open for writing. Only the file remains to be closed.
	case seal:
		err = errors.Join(c.seg.Seal(), c.seg.Close())
		c.seg = nil
	case c.truncated || c.r.modified:
		// The indexes may extend past the file, after this truncation or after an earlier one that a power loss
		// interrupted. If the disk is full, the next append corrects them. The buffered entries are written first,
		// because the truncation reloads the indexes from their files.
		if err = errors.Join(c.seg.WriteIndexes(), c.seg.TruncateSize(c.pos)); vfs.IsResourceExhausted(err) {
			err = nil
		}
	}
	if c.file != nil {
		err = errors.Join(err, c.file.Close())
		c.file = nil
	}
	return c.wrapError(err)
}

// adoptBatch adds a batch that the file already has at the logical end.
func (c *cursor) adoptBatch(raw []byte) error {
	if err := c.openForWriting(); err != nil {
		return err
	}
	var err error
	if c.seg != nil {
		err = c.seg.CommitBulkWrite(raw)
	}
	c.r.sums.AddBatches(c.base(), c.pos, raw)
	c.pos += int64(len(raw))
	return c.wrapError(err)
}

// closeForTruncation flushes the pending batches and closes the files, so that they are complete before a truncation.
func (c *cursor) closeForTruncation() error {
	if !c.opened {
		return nil
	}
	err := c.flush()
	if c.seg != nil {
		err = errors.Join(err, c.seg.WriteIndexes(), c.seg.Close())
	}
	if c.file != nil {
		err = errors.Join(err, c.file.Close())
	}
	return err
}
