package recovery

import (
	"fmt"
	"slices"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/rebuild"
	"chronik.dev/chronik/broker/storage/wal/inspector"
)

// A startup copies what it truncates to evidence/. If a copy fails, as on a full disk, the bytes decide what follows:
//
//	bytes                                                   result
//	a write that was never acknowledged                     truncated without a copy
//	a damaged range of the WAL that has cost no record      the same
//	the end of a partition log that may be acknowledged     the partition goes offline, and keeps its files
//	a damaged range of the WAL that may have cost records   the startup fails, because the WAL would be recycled
//
// A repair always fails, because its plan has promised the copy.

// copyRange copies a range of a file to evidence/. If mayOmit, it only logs a failure, and returns no path.
func (r *recoverer) copyRange(name, file string, offset, length int64, mayOmit bool) (string, error) {
	saved, err := datadir.SaveEvidenceRange(r.fs, r.dir, name, file, offset, length)
	if err == nil || !mayOmit || r.opts.Policy != TakeOffline {
		return saved, err
	}
	if log := r.opts.Env.Logger; log != nil {
		log.Warn("the startup keeps no copy of bytes that were never acknowledged", "file", file, "offset", offset,
			"length", length, "error", err)
	}
	return "", nil
}

// saveLogRange implements rebuild.ReplayOptions.Save for a partition.
func (r *recoverer) saveLogRange(p *partitionRecovery, name, file string, offset, length int64) (string, error) {
	// An intact WAL has every acknowledged record since the checkpoint, so other bytes were never acknowledged, or a
	// truncation has removed them.
	isOld := r.isEndVanished() || p.filesAheadOfWAL
	isDamaged := r.Renewed != "" || slices.ContainsFunc(r.WAL.Findings, mayLoseFrames)
	saved, err := r.copyRange(name, file, offset, length, !isOld && !isDamaged)
	if err == nil || r.opts.Policy != TakeOffline {
		return saved, err
	}
	return "", &rebuild.DamageError{Finding: finding.Finding{
		Code: finding.TailTruncated, Verdict: finding.Corrupt, File: file, Offset: offset,
		Reason:   finding.TailTruncated.String(),
		Evidence: fmt.Sprintf("the file may have the only copy of acknowledged records, which the WAL lacks: %v", err),
	}}
}

// mayLoseFrames reports whether damage of the WAL may have hit frames that were acknowledged.
func mayLoseFrames(f inspector.Damage) bool {
	return f.Verdict == finding.Corrupt || f.Verdict == finding.Ambiguous
}

// checkUnsavedDamage fails if a damaged range of the WAL has no copy, and may hold records that exist nowhere else. It
// runs after the replay, which has shown what the partition files have, and before the WAL is resumed.
func (r *recoverer) checkUnsavedDamage() error {
	lacksRecords := func(p *partitionRecovery) bool {
		return !p.Dropped && !p.awaitsRepair() && (p.offlineErr != nil || p.ambiguousLoss != "" || p.mayHaveLostRecords)
	}
	if r.unsavedDamage == nil || (len(r.Unattributed) == 0 && !slices.ContainsFunc(r.parts, lacksRecords)) {
		return nil
	}
	return fmt.Errorf("recover %s: the damaged part of the WAL may have the only copy of acknowledged records: %w", r.dir,
		r.unsavedDamage)
}
