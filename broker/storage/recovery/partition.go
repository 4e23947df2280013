package recovery

import (
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/rebuild"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/internal/ident"
)

// partitionRecovery tracks the recovery of one partition, from its PartitionSurvey to files that agree with the WAL.
type partitionRecovery struct {
	*PartitionSurvey
	from      logstate.State // the state from which replay starts
	openedLSN wal.LSN        // LSN of its Opened frame, or 0 if the checkpoint lists it
	dir       string         // name under topics/

	replay        *rebuild.Replay // nil before the first frame, and if the replay cannot start
	files         logstate.State  // the state when the replay started; see Outcome.Files
	pendingLosses []Loss          // lost frames that replay has not reached yet
	lastLSN       wal.LSN         // LSN of the last frame applied
	reachedWAL    bool            // with Adopted: replay has reached a frame that continues the log
	truncated     bool            // a Truncated frame has been applied
	parkedLSN     wal.LSN         // the frames up to this LSN were replayed from parked files
	gapVerdict    finding.Verdict // most severe verdict among the losses since the last frame that continued the log
	frames        int64
	losses

	parkedFile         string  // first file with the parked frames
	parkedUpTo         wal.LSN // LSN up to which frames are parked
	filesContinue      bool    // with KeepFileRecords: the files continue after the end of the WAL
	filesAheadOfWAL    bool    // the files are newer than the WAL
	mayHaveLostRecords bool    // corruption of unknown content may have destroyed acknowledged records
}

func newPartitionRecovery(h *PartitionSurvey) *partitionRecovery {
	p := &partitionRecovery{
		PartitionSurvey: h, from: h.State, openedLSN: h.Opened, dir: h.State.Dir, pendingLosses: h.Lost,
	}
	if h.Parked != nil {
		p.from = h.Parked.State
		if !h.Listed {
			p.openedLSN = min(p.openedLSN, max(p.from.LSN, 1))
		}
	}
	if h.Adopted != nil {
		p.discarded = slices.Clone(h.Adopted.Discarded)
	}
	return p
}

// awaitsRepair reports whether the partition was already offline (ParkedLSN != 0) and this is not a repair of it. Its
// parked frames, the WAL frames that were copied to evidence/ for it, are then not replayed.
func (p *partitionRecovery) awaitsRepair() bool { return p.State.ParkedLSN != 0 && p.Parked == nil }

// startReplay starts the replay of a partition if it has not started yet. first is the LSN of its first frame.
func (r *recoverer) startReplay(p *partitionRecovery, first wal.LSN) error {
	if p.replay != nil {
		return nil
	}
	from, opened := p.from, p.openedLSN
	if !p.Listed {
		// Without an Opened frame or a topic name, the directory of the partition is unknown.
		if opened == 0 && p.Topic() == "" {
			return nil
		}
		// The Opened frame is lost, so it is assumed to precede the first frame directly.
		if opened == 0 {
			opened = max(first, 2) - 1
		}
		from = logstate.State{Identity: p.State.Identity, Dir: p.dir}
	}
	var onBatch func(*batch.Header, []byte) error
	if r.checkOpts.Batch != nil {
		onBatch = func(h *batch.Header, raw []byte) error { return r.checkOpts.Batch(p.State.Identity, h, raw) }
	}
	truncation := rebuild.Truncation{}
	// A truncation after the checkpoint may already have shortened the files below the end in the checkpoint. The
	// replay must know that in advance, or it would report the files as too short.
	if p.Listed {
		truncation = p.lowestTruncation(p.from.End)
	}
	// A repair may have changed the files, and a lost frame may have replaced one. The blocks then need not fit them.
	var earlyBlocks []rebuild.EarlyBlock
	if p.Adopted == nil && p.Parked == nil && !p.MayLackFrames {
		earlyBlocks = p.EarlyBlocks
	}
	replay, err := rebuild.NewReplay(r.opts.Env.RebuildEnv(), from, opened, r.opts.Config(p.Topic()),
		rebuild.ReplayOptions{
			OnBatch:  onBatch,
			ReadOnly: r.readOnly, TruncateTo: truncation.To, TruncateLSN: truncation.LSN, Truncations: p.Truncated,
			Replacements: p.Replaced, BulkFrames: p.BulkFrames, EarlyBlocks: earlyBlocks,
			IsScanned: r.File == nil && p.Adopted != nil && len(p.Adopted.Discarded) == 0,
			Save: func(name, file string, offset, length int64) (string, error) {
				return r.saveLogRange(p, name, file, offset, length)
			},
		})
	if err != nil {
		return r.handleReplayError(p, err)
	}
	p.replay = replay
	if r.checkOpts.Partition != nil {
		p.files = replay.State()
		// The replay keeps modifying its own slice, so the outcome needs a copy.
		p.files.Segments = slices.Clone(p.files.Segments)
	}
	return nil
}

// alreadyInFiles reports whether a frame needs no replay, because the files include it or it belongs to an earlier
// incarnation of the partition.
func (r *recoverer) alreadyInFiles(p *partitionRecovery, lsn wal.LSN) bool {
	if p.Listed {
		return lsn <= max(p.from.LSN, p.parkedLSN)
	}
	return lsn <= max(r.Checkpoint.LSN, p.DroppedLSN, p.parkedLSN)
}

// applyFrame replays the next frame of the WAL.
func (r *recoverer) applyFrame(f *wal.Frame, now int64) error {
	p := r.byKey[ident.TopicPartition{TopicID: f.ID, Partition: f.Partition}]
	switch {
	case p == nil, p.Dropped, p.offlineErr != nil, p.awaitsRepair():
		// Nothing is replayed into a partition that will not be opened.
		return nil
	case r.alreadyInFiles(p, f.LSN):
		// The checkpoint or the parked frames already cover this frame.
		return nil
	case r.checkOpts.NodeRunning && f.LSN > r.WAL.DurableLSN:
		// A running node may still be writing after its last fsync.
		return nil
	}
	return r.applyToPartition(p, f, now)
}

func (r *recoverer) applyToPartition(p *partitionRecovery, f *wal.Frame, now int64) error {
	r.report.Frames++
	r.report.Bytes += int64(len(f.Payload))
	p.frames++
	if p.ambiguousLoss != "" {
		// Everything after an ambiguous loss in this partition is discarded too.
		p.discard(f.Type, f.First, f.Last, f.RecordCount())
		return nil
	}
	if err := r.startReplay(p, f.LSN); err != nil || p.offlineErr != nil || p.replay == nil {
		return err
	}
	// Lost frames with lower LSNs are handled first, so that the log is rebuilt in the order in which it was written.
	if err := r.handleLostFrames(p, f.LSN, now); err != nil || p.offlineErr != nil {
		return err
	}
	if p.Adopted != nil && !p.reachedWAL && continuesLog(f.Type) {
		p.reachedWAL = true
		if f.First > p.replay.End() {
			// The state was reconstructed from the files, so nothing guarantees that they reach the offset of this
			// frame.
			p.gapVerdict = finding.Corrupt
		}
	}
	// Corruption of unknown content between the previous frame and this one may have held frames of this partition.
	for _, u := range r.Unattributed {
		if u.MayReachBeyond(p.lastLSN) && u.FirstLSN < uint64(f.LSN) {
			p.gapVerdict = moreSevere(p.gapVerdict, u.Verdict)
		}
	}
	// A frame that was salvaged from a corrupted range may follow lost frames that only a summary identifies.
	for _, l := range p.pendingLosses {
		if l.From < f.LSN {
			p.gapVerdict = moreSevere(p.gapVerdict, l.Verdict)
		}
	}
	p.lastLSN = f.LSN
	p.truncated = p.truncated || f.Type == wal.Truncated
	if err := r.handleReplayError(p, r.fillGapBefore(p, f)); err != nil || p.offlineErr != nil {
		return err
	}
	// If frames may have been lost before this one, Apply looks for missing records in the segment files. If none were
	// lost, a gap means that the WAL rejected an earlier append. Apply then skips this frame, which was never
	// acknowledged.
	err := p.replay.Apply(f, now, p.gapVerdict != "")
	// The frame continued the log without a gap, which proves that the earlier damage cost the log no records.
	if p.replay.ProvenLSN() == f.LSN {
		p.gapVerdict = ""
	}
	err = r.handleReplayError(p, err)
	// The frame could not be applied, so both the gap before it and its own records are discarded.
	if p.acceptedLoss != "" || p.ambiguousLoss != "" {
		if end := p.replay.End(); f.First > end {
			p.discard(wal.Batch, end, f.First-1, f.First-end)
		}
		p.discard(f.Type, f.First, f.Last, f.RecordCount())
	}
	return err
}

// moreSevere returns the more severe of two verdicts.
func moreSevere(a, b finding.Verdict) finding.Verdict {
	if a == finding.Corrupt || b == "" {
		return a
	}
	return b
}

// handleLostFrames handles the lost frames before an LSN. Batches are looked for in the segment files. Other frames are
// applied from their FrameInfo, without a payload.
func (r *recoverer) handleLostFrames(p *partitionRecovery, below wal.LSN, now int64) error {
	for len(p.pendingLosses) > 0 && p.pendingLosses[0].To < below && p.offlineErr == nil && p.ambiguousLoss == "" {
		l := p.pendingLosses[0]
		p.pendingLosses = p.pendingLosses[1:]
		p.gapVerdict = moreSevere(p.gapVerdict, l.Verdict)
		if !l.Type.IsBatch() && l.LSN != 0 {
			f := wal.Frame{
				LSN: l.LSN, Type: l.Type, ID: l.ID, Partition: l.Partition, Epoch: l.Epoch, First: l.First,
				Last: l.Last,
			}
			if err := r.handleReplayError(p, r.fillGapBefore(p, &f)); err != nil || p.offlineErr != nil {
				return err
			}
			if err := r.handleReplayError(p, p.replay.Apply(&f, now, true)); err != nil {
				return err
			}
			continue
		}
		if err := r.handleLostBatch(p, l); err != nil {
			return err
		}
	}
	return nil
}

// handleLostBatch recovers the records of a lost frame from the segment files, and applies the policy to those that the
// files lack.
func (r *recoverer) handleLostBatch(p *partitionRecovery, l Loss) error {
	// Nothing is lost if the log already has these offsets, or if a later truncation removes them anyway.
	if l.Last < p.replay.End() || p.replay.IsSuperseded(l.To, l.Last) {
		return nil
	}
	// A batch from the files must match the CRC in the lost frame's FrameInfo, if that CRC is known and is of this
	// batch.
	accept := func(h *batch.Header, raw []byte) bool {
		return l.Count > 1 || l.Length < 0 || l.Type == wal.BulkWritten || h.BaseOffset != l.First ||
			crc32.Checksum(raw, batch.Castagnoli) == l.CRC
	}
	if _, err := p.replay.RecoverFromFiles(l.Last+1, accept); err != nil {
		if err := r.handleReplayError(p, err); err != nil {
			return err
		}
	}
	if end := p.replay.End(); p.offlineErr == nil && end <= l.Last {
		p.discard(wal.Batch, max(l.First, end), l.Last, l.Last-max(l.First, end)+1)
		r.handleMissingRecords(p, l.Verdict, logstate.LostOffsetsError(end, l.Last))
	}
	return nil
}

// replayParkedFrames applies the frames that an earlier startup has parked.
func (r *recoverer) replayParkedFrames(p *partitionRecovery) error {
	if err := r.startReplay(p, p.from.LSN+1); err != nil {
		return err
	}
	last := p.from.LSN
	err := p.Parked.Frames(func(f *wal.Frame) error {
		// The files of parked frames can overlap, so a frame that has already been applied is skipped.
		if f.LSN <= last || p.offlineErr != nil {
			return nil
		}
		last = f.LSN
		if f.Type.IsBatch() && p.replay != nil && f.First > p.replay.End() {
			// The missing offsets were lost before the frames were parked.
			p.gapVerdict = finding.Corrupt
		}
		return r.applyToPartition(p, f, r.Checkpoint.Time)
	}, func(why string) {
		if p.offlineErr == nil && p.acceptedLoss == "" && p.replay != nil {
			p.discardUnknownRest(why)
		}
	})
	// The WAL may still hold the same frames. alreadyInFiles uses this LSN to avoid applying them twice.
	p.parkedLSN = max(last, p.Parked.UpTo)
	return err
}

// finishPartition completes the replay of a partition after the last frame, and decides its status.
func (r *recoverer) finishPartition(p *partitionRecovery) error {
	if p.awaitsRepair() {
		p.offlineErr = errors.New(p.State.OfflineReason)
		p.parkedFile = p.State.ParkedFile
		p.parkedUpTo = p.State.ParkedLSN
		return nil
	}
	if p.offlineErr != nil {
		return nil
	}
	// A partition without frames has no replay yet. If its Opened frame is lost, startReplay assumes it one LSN before
	// the given one. Passing Checkpoint.LSN+2 makes it the first frame after the checkpoint.
	if err := r.startReplay(p, r.Checkpoint.LSN+2); err != nil || p.offlineErr != nil {
		return err
	}
	if p.replay == nil {
		p.handleUnknownPartition()
		return nil
	}
	// First, the losses that no later frame has resolved are handled: lost frames at the end of the WAL, a loss that an
	// earlier startup found, and corruption that may have held frames of any partition.
	if err := r.handleLostFrames(p, ^wal.LSN(0), r.Checkpoint.Time); err != nil || p.offlineErr != nil {
		return err
	}
	if err := r.handleParkedLoss(p); err != nil || p.offlineErr != nil {
		return err
	}
	if err := r.handleUnprovenParkedEnd(p); err != nil || p.offlineErr != nil {
		return err
	}
	if err := r.handleUnattributedDamage(p); err != nil || p.offlineErr != nil {
		return err
	}
	if r.Renewed != "" && p.acceptedLoss == "" {
		p.discardUnknownRest(fmt.Sprintf("%s: it is unknown whether records followed offset %d", r.Renewed,
			p.replay.End()))
	}
	for _, l := range p.pendingLosses {
		if p.acceptedLoss != "" || p.ambiguousLoss != "" {
			p.discard(l.Type, l.First, l.Last, l.Last-l.First+1)
		}
	}
	if r.opts.Policy == KeepFileRecords {
		n, err := p.replay.RecoverFromFiles(-1, nil)
		if err := r.handleReplayError(p, err); err != nil || p.offlineErr != nil {
			return err
		}
		p.filesContinue = n > 0 || (p.Adopted != nil && p.replay.End() > 0)
	}
	// The comparison must precede Finish, which truncates the records that only the files hold.
	r.detectOlderWAL(p)
	// The end is read before fillGapAtEnd moves it past the discarded offsets.
	end := p.replay.End()
	if err := r.handleReplayError(p, p.fillGapAtEnd()); err != nil || p.offlineErr != nil {
		return err
	}
	if err := r.handleReplayError(p, p.replay.Finish()); err != nil || p.offlineErr != nil {
		return err
	}
	p.addAdoptionLoss(end)
	// The state records the first offset from which records may be missing.
	switch {
	case len(p.discarded) > 0:
		p.replay.NotePossibleLoss(min(p.discarded[0].First, p.replay.End()))
	case p.ambiguousLoss != "", p.mayHaveLostRecords:
		p.replay.NotePossibleLoss(p.replay.End())
	}
	return nil
}

// handleUnattributedDamage handles corrupted ranges that may have held frames of any partition. A range is harmless for
// this partition only if a later frame continues its log without a gap.
func (r *recoverer) handleUnattributedDamage(p *partitionRecovery) error {
	for _, u := range r.Unattributed {
		if !u.MayReachBeyond(p.replay.ProvenLSN()) {
			continue
		}
		if p.ambiguousLoss == "" && p.acceptedLoss == "" {
			// The files may hold records whose frames were in the corrupted range, so those records are kept.
			if _, err := p.replay.RecoverFromFiles(-1, nil); err != nil {
				if err := r.handleReplayError(p, err); err != nil || p.offlineErr != nil {
					return err
				}
			}
		}
		if r.opts.Policy == AcceptLoss {
			p.discardUnknownRest(fmt.Sprintf("the WAL lost frames of unknown partitions at %s byte %d: it is unknown "+
				"whether records followed offset %d",
				u.File, u.Offset, p.replay.End()))
			return nil
		}
		// Corruption of durable frames takes the partition offline, because its end cannot be proven. After ambiguous
		// damage the partition stays online, and only the possible loss is recorded.
		if u.Verdict == finding.Corrupt {
			p.offlineErr = logstate.UnprovenEndError(u.File, u.Offset, p.replay.End())
			return nil
		}
		p.mayHaveLostRecords = true
	}
	return nil
}
