package recovery

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/wal/inspector"
)

// ErrOlderWAL wraps ErrOldCheckpoint. All of wal/ was restored from before records that the partition files hold.
var ErrOlderWAL = fmt.Errorf("%w", ErrOldCheckpoint)

// rejectOlderWAL stops a startup that would truncate acknowledged records of which this node has the only copy.
// It runs after the replay and before any partition is truncated to the end of the WAL. A replicated partition is
// truncated instead, with its bytes kept in evidence/, and copies the records from another replica.
func (r *recoverer) rejectOlderWAL() error {
	// If the WAL has lost frames of unknown partitions, that loss explains records that exist only in the files.
	if r.checkOpts.NodeRunning || r.opts.Policy != TakeOffline || len(r.Unattributed) > 0 {
		return nil
	}
	for _, p := range r.parts {
		isKnown := p.Listed || p.Opened > 0
		if p.Dropped || !isKnown || p.awaitsRepair() || p.offlineErr != nil || len(p.pendingLosses) > 0 {
			continue
		}
		// A partition without frames in the WAL has no replay yet, but its files must be checked too.
		// startReplay ignores the LSN here, because the checkpoint or an Opened frame has the partition.
		if err := r.startReplay(p, r.Checkpoint.LSN+2); err != nil {
			return err
		}
		if p.offlineErr == nil && p.replay != nil && r.filesAreNewer(p) && !r.opts.Config(p.Topic()).Replicated {
			return r.reject(fmt.Errorf("recover %s: %w: wal/ is older than partition %s, whose files hold "+
				"acknowledged records from offset %d on",
				r.dir, ErrOlderWAL, p.dir, p.replay.End()))
		}
	}
	return nil
}

// filesAreNewer reports whether the partition's files prove that the WAL had fsynced more records than it has.
func (r *recoverer) filesAreNewer(p *partitionRecovery) bool {
	// If the WAL is known to be old, no truncation or bulk write in it can excuse a batch after its end.
	if r.isEndVanished() {
		return p.replay.FilesAheadOfWAL(false)
	}
	return !p.MayLackFrames && len(p.Truncated)+len(p.Replaced) == 0 &&
		p.replay.FilesAheadOfWAL(r.Checkpoint.BulkWrites)
}

// isEndVanished reports whether the WAL looks intact, but ends before an LSN that the node had seen as durable. The
// node stores that LSN only after its fsync, so neither a crash nor a power loss leaves such a WAL.
func (s *Survey) isEndVanished() bool {
	return !s.nodeRunning && s.Renewed == "" && s.storedLSN > s.WAL.Highest &&
		!slices.ContainsFunc(s.WAL.Findings, mayLoseFrames)
}

// reportVanishedEnd treats the vanished end of a single node's WAL as damage of unknown content. It runs if no file
// has the later records, so every partition continues with a possible loss. A cluster member reports a rollback
// instead, and copies the records from the other replicas.
func (r *recoverer) reportVanishedEnd() (err error) {
	if !r.opts.IsAlone || !r.isEndVanished() || r.report.Rejection != nil || len(r.WAL.Segments) == 0 {
		return nil
	}
	last := &r.WAL.Segments[len(r.WAL.Segments)-1]
	f := WALFinding{Damage: inspector.Damage{OpenEnded: true, Finding: finding.Finding{
		Code: finding.SegmentRolledBack, Verdict: finding.Ambiguous, File: last.File, Offset: last.End,
		Record: "end of the WAL", Reason: finding.SegmentRolledBack.String(), Incomplete: true,
		FirstLSN: uint64(r.WAL.Highest) + 1, LastLSN: uint64(r.storedLSN),
		Evidence: fmt.Sprintf("the WAL was durable up to LSN %d, but it ends at %d: wal/ is an older copy",
			r.storedLSN, r.WAL.Highest),
	}}}
	f.Incident, err = r.recordFinding(&f)
	r.Unattributed = append(r.Unattributed, &f.Damage)
	r.report.Findings = append(r.report.Findings, f)
	r.report.IsRolledBack = true
	return err
}

// forgetStoredLSN removes the record of an LSN that the WAL no longer reaches, once the loss is recorded or accepted.
// The next startup would otherwise report it again. A cluster member needs the file for its comparisons.
func (r *recoverer) forgetStoredLSN() error {
	isSettled := r.opts.IsAlone || (r.opts.Policy == AcceptLoss && len(datadir.ReadWatermarks(r.fs, r.dir)) == 0)
	if !isSettled || r.storedLSN <= r.WAL.Highest {
		return nil
	}
	if err := cmp.Or(r.fs.Remove(filepath.Join(r.dir, datadir.WatermarksFile)), r.fs.SyncDir(r.dir)); err != nil {
		return fmt.Errorf("recover %s: %w", r.dir, err)
	}
	return nil
}
