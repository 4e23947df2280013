package rebuild

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path/filepath"
	"slices"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/logdir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/internal/vfs"
)

// ReplayOptions configure a Replay. They include what recovery has learned from a first pass over the WAL.
type ReplayOptions struct {
	// IsScanned means that the state comes from a scan of the files, which has found all batches intact.
	IsScanned bool
	ReadOnly  bool // write nothing, but produce the same findings
	// TruncateTo is the lowest offset to which a Truncated frame after the checkpoint truncated the log, if that is
	// before the checkpointed end. TruncateLSN is the LSN of that frame, or 0 if there is none. The files may already
	// be truncated.
	TruncateTo  int64
	TruncateLSN wal.LSN
	// Truncations are all Truncated frames after the checkpoint. Replay skips the records that a later one removes,
	// because the files may no longer have them and writing them would be wasted.
	Truncations []Truncation
	// Replacements are the Replaced frames after the checkpoint. A file may match any of them.
	Replacements []logstate.Replacement
	// BulkFrames are the BulkWritten frames after the checkpoint. Their batches exist only in the files.
	BulkFrames []BulkFrame
	// EarlyBlocks are restored before any file is read.
	EarlyBlocks []EarlyBlock
	// OnBatch is called, in order, for every batch that the log gained after the checkpoint. raw is valid only during
	// the call. An error ends the replay. OnBatch may be nil.
	OnBatch func(h *batch.Header, raw []byte) error
	// Save copies a range of a file durably to evidence/ and returns the path of the copy, or "" if the range may
	// be dropped without one.
	Save func(name, file string, offset, length int64) (string, error)
}

// Truncation describes a Truncated frame. To is the new log end.
type Truncation struct {
	LSN wal.LSN
	To  int64
	At  *logstate.TruncationPoint // nil if the payload is corrupted; the files are then scanned for the position
}

// Replay rebuilds one partition at startup from its checkpointed State, its files and its WAL frames, which are applied
// in LSN order.
//
// The bytes after the checkpointed size are compared with the WAL, and stay as long as they match. A batch that is
// incomplete or damaged is written again in place. Where the file has other batches than the WAL, its rest is saved and
// truncated, and the remaining batches are written from the WAL.
type Replay struct {
	env          *Env
	cfg          logstate.Config
	opts         ReplayOptions
	st           logstate.State // the state after the frames that have been applied
	dir          string
	checkpointed logstate.State // the state in the checkpoint
	producers    segment.Producers
	merged       []int64 // segments that the cleaner merged into an earlier one
	txnIndexedTo int64   // the .txnindex files are correct before this offset
	cur          cursor
	sums         logdir.Sums
	findings     []finding.Finding
	modified     bool // the log differs from the checkpoint
	// firstWritable is the base offset of the first segment that this replay may write: the checkpoint's active
	// segment, or an earlier one that a truncation has made active.
	firstWritable int64
	// baseSegment is the segment at firstWritable. The WAL has no copy of its first Size bytes.
	baseSegment      logstate.SegmentState
	baseEnd          int64                // log end offset after those bytes
	loggedStart      int64                // log start according to the frames so far
	openedLSN        wal.LSN              // LSN of the Opened frame, or 0 if the checkpoint lists the partition
	provenLSN        wal.LSN              // LSN of the last frame that continued the log without a gap
	now              int64                // time of the current write group, in ms
	bulkEnds         map[int64]int64      // cache for bulkWrittenEnd, by base offset
	bulkLocationLost bool                 // WAL corruption has destroyed the location of a bulk-written batch
	batchBuf         []byte               // buffer for reading a bulk-written batch
	unrestoredBlocks []logstate.TailBlock // tail blocks that are applied in memory instead of written
	// gapFilled means that FillGap was called, so batches in the files may have to move to lower positions.
	gapFilled bool

	unknownAborted []int64 // see logdir.DerivedFiles.RepairTxnIndexes
}

// NewReplay starts a replay from a checkpointed State, with opened set to 0. For a partition that was created after the
// checkpoint, st has only Identity and Dir, and opened is the LSN of its Opened frame. A *DamageError means that the
// files have less than the checkpoint says.
func NewReplay(env *Env, st logstate.State, opened wal.LSN, cfg logstate.Config, opt ReplayOptions) (*Replay, error) {
	r := &Replay{
		env: env, cfg: cfg, opts: opt, st: st, checkpointed: st, dir: filepath.Join(env.Dir, st.Dir), openedLSN: opened,
	}
	// The slices are copied, because replay modifies them and checkpointed must keep the original state.
	r.st.Segments = slices.Clone(st.Segments)
	r.st.Epochs = slices.Clone(st.Epochs)
	r.producers, r.txnIndexedTo = segment.NewProducers(st.Producers, st.Txns), st.End
	r.cur.r = r
	r.sums = logdir.NewSums(env.FS, r.dir)
	if opened > 0 {
		r.st.LSN, r.st.Epoch = opened, -1
		r.st.Segments = []logstate.SegmentState{{Index: cfg.IndexConfig()}} // until its Rolled frame is applied
		if err := r.makeDir(); err != nil {
			return nil, err
		}
	}
	if len(r.st.Segments) == 0 {
		return nil, r.damageError(finding.FilesShort, r.dir, 0, "the checkpoint lists no segment")
	}
	if opened == 0 && st.End > 0 && logdir.IsOfOtherTopic(env.FS, r.dir, st.ID) {
		return nil, r.damageError(finding.Foreign, r.dir, 0, "the directory belongs to another topic")
	}
	if err := r.restoreEarlyBlocks(); err != nil {
		return nil, err
	}
	if err := r.applyMerges(); err != nil {
		return nil, err
	}
	r.baseSegment = *r.st.ActiveSegment()
	r.baseEnd = r.st.End
	r.firstWritable = r.baseSegment.Base
	// The files may already be shorter than the checkpoint says. The lowest truncation is therefore applied before any
	// frame, so that they are not reported as damaged.
	if opt.TruncateLSN > 0 {
		if err := r.truncate(opt.TruncateTo, opt.TruncateLSN); err != nil {
			return nil, err
		}
	}
	if len(opt.Truncations) > 0 && !opt.ReadOnly {
		// A truncation after the checkpoint may have written entries of chronik.sums that span the checkpointed size.
		// The entries that replay adds from that size on would invalidate the spanning entries, so their bytes before
		// that size get a new checksum.
		if err := r.sums.Truncate(segment.Log, r.baseSegment.Base, r.baseSegment.Size); err != nil {
			return nil, r.readError(r.dir, 0, err)
		}
	}
	return r, nil
}

// makeMissingDir creates a lost directory again. The caller knows that the log needs none of its files.
func (r *Replay) makeMissingDir() error {
	if exists, err := vfs.Exists(r.env.FS, r.dir); err == nil && !exists {
		return r.makeDir()
	}
	return nil
}

func (r *Replay) makeDir() error {
	if r.opts.ReadOnly {
		return nil
	}
	if err := r.env.FS.Mkdir(r.dir); err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("replay %s: %w", r.st.Dir, err)
	}
	r.sums.Add(segment.MetaFile, 0, 0, segment.EncodeMetadata(r.st.ID))
	return logdir.WriteMetadata(r.env.FS, r.dir, r.st.ID)
}

// State returns the state after the frames that have been applied. Its high watermark is a lower bound: the
// checkpointed one, or the log start.
func (r *Replay) State() logstate.State {
	st := r.st
	st.Producers = r.producers.State(st.End)
	st.Txns = r.producers.Txns(st.End)
	st.HighWatermark = max(st.HighWatermark, st.LogStart)
	return st
}

// NotePossibleLoss records that records may be missing from an offset on.
func (r *Replay) NotePossibleLoss(from int64) {
	if d := &r.st.PossibleLoss; !d.Exists || from < d.From {
		*d = logstate.PossibleLoss{Exists: true, From: from}
	}
}

// End returns the current log end offset.
func (r *Replay) End() int64 { return r.st.End }

// ProvenLSN returns the LSN of the last frame that continued the log without a gap. No records can have been lost
// unnoticed before it.
func (r *Replay) ProvenLSN() wal.LSN { return max(r.provenLSN, r.checkpointed.LSN) }

// Findings returns the problems found so far.
func (r *Replay) Findings() []finding.Finding { return r.findings }

// saveEvidence copies a range of a file to evidence/.
func (r *Replay) saveEvidence(path string, offset, length int64) (string, error) {
	where, err := r.opts.Save(fmt.Sprintf("%s.%s.at-%d", r.st.Dir, filepath.Base(path), offset), path, offset, length)
	if err != nil {
		return "", fmt.Errorf("replay %s: %w", r.st.Dir, err)
	}
	return where, nil
}

// Apply applies one frame of the partition. now is the time of its write group in ms. Frames at or before the State's
// LSN are skipped. A *DamageError takes the partition offline.
//
// damaged means that frames may have been lost between the previous frame and this one. Missing records are then looked
// for in the segment files. Without such damage, a frame that follows a gap is skipped: it was never acknowledged,
// because the WAL had rejected an earlier append on a full disk.
func (r *Replay) Apply(f *wal.Frame, now int64, damaged bool) error {
	if f.LSN <= r.st.LSN {
		return nil
	}
	r.now = now
	var err error
	switch f.Type {
	case wal.Batch, wal.BulkWritten, wal.Rolled, wal.EpochBegun, wal.Gap:
		err = r.applyAppend(f, damaged)
	case wal.Truncated:
		// NewReplay has already applied the truncation at TruncateLSN.
		if f.LSN != r.opts.TruncateLSN {
			err = r.truncate(f.First, f.LSN)
		}
		// If the truncation removed the entire batch that contains the log start, the log is now empty and continues at
		// its log start.
		if r.loggedStart > r.st.End {
			r.st.LogStart, r.st.End = r.loggedStart, r.loggedStart
			r.st.Epochs = logstate.TrimEpochs(r.st.Epochs, r.loggedStart, r.loggedStart)
		}
	case wal.LogStart:
		// Replay skips records that a later truncation removes, so the log may end before this log start for now.
		// loggedStart keeps the full value until the Truncated frame.
		r.loggedStart = max(r.loggedStart, f.First)
		r.st.LogStart = max(r.st.LogStart, min(f.First, r.st.End))
		r.st.Epochs = logstate.TrimEpochs(r.st.Epochs, r.st.LogStart, r.st.End+1)
	case wal.Started:
		err = r.applyStart(f)
	case wal.TailBlock:
		err = r.restoreTailBlock(f)
	case wal.Opened, wal.Replaced, wal.Dropped:
		// NewReplay and Finish account for Opened and Replaced frames. A Dropped frame changes no file of the log.
	default:
		err = fmt.Errorf("replay %s: LSN %d: frame of type %v: unknown format version", r.st.Dir, f.LSN, f.Type)
	}
	if err == nil {
		r.st.LSN = f.LSN
	}
	return err
}

// IsSuperseded reports whether a later truncation removes what the frame at lsn wrote at an offset.
func (r *Replay) IsSuperseded(lsn wal.LSN, offset int64) bool {
	return lsn < r.opts.TruncateLSN ||
		slices.ContainsFunc(r.opts.Truncations, func(t Truncation) bool { return lsn < t.LSN && offset >= t.To })
}

// applyAppend applies a frame that continues the log at f.First.
func (r *Replay) applyAppend(f *wal.Frame, damaged bool) error {
	// A later truncation may have shortened the gap at any offset, and no file shows where.
	if f.Type == wal.Gap {
		trimmed := *f
		trimmed.Last = min(f.Last, r.lowestTruncationAfter(f.LSN)-1)
		f = &trimmed
	}
	if r.IsSuperseded(f.LSN, max(f.First, f.Last)) {
		// The records are skipped, but the node has still seen their leader epoch, which must not go back.
		r.st.Epoch = max(r.st.Epoch, f.Epoch)
		if f.Type == wal.Rolled && f.First == r.st.ActiveSegment().Base {
			// A truncation to the base of the first segment keeps that segment and its index configuration.
			return r.applyRoll(f)
		}
		return nil
	}
	if f.First > r.st.End {
		// With an intact WAL, the gap is an append that the WAL rejected. The node rolled back this frame together with
		// that append, so the frame is skipped.
		if !damaged {
			return nil
		}
		// The frames before this one were lost, but the flusher may have written their batches to the files.
		if _, err := r.RecoverFromFiles(f.First, nil); err != nil {
			return err
		}
	}
	if f.First > r.st.End {
		return r.damageError(finding.RecordsMissing, r.cur.path(), r.cur.pos,
			"offsets %d to %d are lost: LSN %d continues at offset %d", r.st.End, f.First-1, f.LSN, f.First)
	}
	switch f.Type {
	case wal.Batch:
		return r.applyBatch(f)
	case wal.BulkWritten:
		return r.applyBulkFrame(f)
	case wal.Rolled:
		return r.applyRoll(f)
	case wal.Gap:
		if f.Last >= r.st.End {
			r.st.End, r.provenLSN = f.Last+1, f.LSN
		}
		return nil
	}
	// The only remaining type is EpochBegun.
	r.st.BeginEpoch(f.Epoch, f.First)
	return nil
}

// lowestTruncationAfter returns the lowest offset to which the log is truncated after lsn.
func (r *Replay) lowestTruncationAfter(lsn wal.LSN) int64 {
	to := int64(math.MaxInt64)
	for _, t := range r.opts.Truncations {
		if lsn < t.LSN {
			to = min(to, t.To)
		}
	}
	return to
}

func (r *Replay) applyBatch(f *wal.Frame) error {
	if f.Last < r.st.End {
		return nil // already recovered from the files
	}
	h, err := batch.Parse(f.Payload)
	if err != nil || h.BaseOffset != f.First || h.LastOffset() != f.Last || h.Size() != len(f.Payload) ||
		f.First != r.st.End {
		return r.damageError(finding.RecordsMissing, r.cur.path(), r.cur.pos,
			"LSN %d: offsets %d to %d at log end %d: the frame and its batch disagree", f.LSN, f.First, f.Last,
			r.st.End)
	}
	r.provenLSN = f.LSN
	return r.appendBatch(f.Payload, &h)
}

// appendBatch appends a batch to the log.
func (r *Replay) appendBatch(raw []byte, h *batch.Header) error {
	if err := r.cur.open(); err != nil {
		return err
	}
	if err := r.cur.appendBatch(raw); err != nil {
		return err
	}
	return r.recordBatch(raw, h)
}

// recordBatch updates the state for a batch that the cursor has appended.
func (r *Replay) recordBatch(raw []byte, h *batch.Header) error {
	if r.opts.OnBatch != nil {
		if err := r.opts.OnBatch(h, raw); err != nil {
			return err
		}
	}
	r.st.BeginEpoch(h.LeaderEpoch, r.st.End)
	r.producers.Add(h, raw, r.st.End, r.now, h.LastOffset()+1)
	r.st.End = h.LastOffset() + 1
	r.st.Segments[len(r.st.Segments)-1].Size = r.cur.pos
	r.modified = true
	return nil
}

func (r *Replay) applyRoll(f *wal.Frame) error {
	indexConfig, err := logstate.ParseIndexConfig(f.Payload)
	if err != nil {
		if len(f.Payload) != 0 {
			return fmt.Errorf("replay %s: LSN %d: %w", r.st.Dir, f.LSN, err)
		}
		// The frame is corrupted, and only its identity is known.
		indexConfig = r.cfg.IndexConfig()
	}
	switch active := r.st.ActiveSegment(); {
	// The segment exists already, as the first segment of a new partition or from RecoverFromFiles. The frame
	// contributes only its index configuration.
	case f.First == active.Base:
		active.Index = indexConfig
		return nil
	case f.First < r.st.End:
		return nil // RecoverFromFiles has already rolled here
	}
	r.provenLSN = f.LSN
	return r.roll(indexConfig)
}

// roll seals the active segment and starts the next one.
func (r *Replay) roll(indexConfig logstate.IndexConfig) error {
	if err := r.cur.open(); err != nil {
		return err
	}
	if err := r.cur.finish(true); err != nil {
		return err
	}
	if !r.opts.ReadOnly {
		if err := logdir.WriteSnapshot(r.env.FS, r.dir, r.st.End, r.producers.Snapshot(r.st.End)); err != nil {
			return fmt.Errorf("replay %s: %w", r.st.Dir, err)
		}
	}
	r.st.Segments = append(r.st.Segments, logstate.SegmentState{Base: r.st.End, Index: indexConfig})
	r.cur = cursor{r: r}
	r.modified = true
	return nil
}

// RecoverFromFiles takes records that the WAL has lost from the segment files. It takes valid batches that continue the
// log without a gap, up to offset upTo or, if that is negative, as far as they go. accept may reject a batch, and may
// be nil. It returns the number of batches taken.
func (r *Replay) RecoverFromFiles(upTo int64, accept func(h *batch.Header, raw []byte) bool) (int, error) {
	first, at, n := r.st.End, r.cur.pos, 0
	for upTo < 0 || r.st.End < upTo {
		if err := r.cur.open(); err != nil {
			return n, err
		}
		if n == 0 {
			at = r.cur.pos
		}
		raw, h, err := r.cur.peekBatch()
		if err != nil {
			return n, err
		}
		// The Rolled frame may be among the lost ones. A file that is named after the log end shows that the log
		// continued in a new segment.
		if raw == nil && r.cur.atEnd() && r.segmentExists(r.st.End) &&
			r.st.End > r.st.Segments[len(r.st.Segments)-1].Base {
			if err := r.roll(r.st.ActiveSegment().Index); err != nil {
				return n, err
			}
			continue
		}
		// The batch must continue the log exactly, and must end before the offset at which the WAL resumes.
		if raw == nil || h.BaseOffset != r.st.End {
			break
		}
		overlapsWAL := upTo >= 0 && h.LastOffset() >= upTo
		if overlapsWAL || (accept != nil && !accept(&h, raw)) {
			break
		}
		if err := r.appendBatch(raw, &h); err != nil {
			return n, err
		}
		n++
	}
	if n > 0 {
		r.addFinding(finding.Finding{
			Code: finding.RecordsRestored, File: r.cur.path(), Offset: at, Length: r.cur.pos - at,
			FirstOffset: new(first), LastOffset: new(r.st.End - 1),
			Evidence: fmt.Sprintf("offsets %d to %d are corrupted in the WAL and were recovered from the partition log",
				first, r.st.End-1),
		})
	}
	return n, nil
}

// isReplaced reports whether a Replaced frame after the checkpoint refers to a segment.
func (r *Replay) isReplaced(base int64) bool {
	return slices.ContainsFunc(r.opts.Replacements, func(v logstate.Replacement) bool { return v.Base == base })
}

// measureReplaced takes the sizes of compacted segments from their files, which may be the old or the new versions. A
// truncation needs the sizes to scan them.
func (r *Replay) measureReplaced() {
	for i, s := range r.st.Segments {
		if r.isReplaced(s.Base) {
			if info, err := r.env.FS.Stat(filepath.Join(r.dir, logdir.LogName(s.Base))); err == nil {
				r.st.Segments[i].Size = info.Size()
			}
		}
	}
}

func (r *Replay) segmentExists(base int64) bool {
	exists, err := vfs.Exists(r.env.FS, filepath.Join(r.dir, logdir.LogName(base)))
	return err == nil && exists
}
