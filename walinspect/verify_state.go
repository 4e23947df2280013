package walinspect

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/recovery"
	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/raftdump"
)

// verifyIdentity verifies the top level of the data directory: both copies of the identity, unknown files, dangling
// links, interrupted repairs, the incident log and the hint files.
func (v *verifier) verifyIdentity() {
	t := v.t
	base := filepath.Join(t.Root, datadir.IdentityBase)
	info, err := datadir.Inspect(t.fs, t.Root)
	var version *statefile.VersionError
	switch {
	case errors.As(err, &version):
		v.report(finding.Finding{
			Code: finding.FormatVersion, Verdict: finding.UnknownVersion, File: t.rel(version.Name), Record: "identity",
			Reason:   string(statefile.ReasonVersion),
			Evidence: version.Error(),
		})
	case err != nil:
		v.report(finding.Finding{
			Code: lostCode(err, finding.IdentityLost), Verdict: finding.Corrupt, File: t.rel(base), Record: "identity",
			Reason:   finding.IdentityLost.String(),
			Evidence: err.Error(), Next: t.reading(advice.Command("wal scan"), t.Root),
		})
	default:
		if v.neverBootstrapped = info.Bootstrapping && !t.Live; v.neverBootstrapped {
			v.report(finding.Finding{
				Code: finding.BootstrapIncomplete, Verdict: finding.Notice, File: t.rel(base), Record: "identity",
				Next: t.ServeCommand(), Remedy: finding.Restart,
				Evidence: "a crash interrupted the first startup, or the files were set aside; the node starts as " +
					"an empty one",
			})
			return
		}
		v.verifyCopies("identity", info.Copies)
		for _, name := range info.Unknown {
			v.report(t.unknownFileFinding(filepath.Join(t.Root, name),
				"it does not belong to chronik; the node ignores it"))
		}
	}
	if name := datadir.FindDanglingLink(t.fs, t.Root); name != "" {
		v.report(t.brokenLinkFinding(name))
	}
	v.reportInterruptedRepairs()
	v.verifyIncidentLog()
	v.verifyHints()
}

// verifyIncidentLog reports damaged lines in the incident log.
func (v *verifier) verifyIncidentLog() {
	bad, err := datadir.ReadIncidents(v.t.fs, v.t.Root, func(datadir.Incident) {})
	if err != nil {
		v.report(v.t.unreadableFinding(filepath.Join(v.t.Root, datadir.IncidentsFile), "incident log", err))
	}
	for _, b := range bad {
		v.report(finding.Finding{
			Code: finding.IncidentLogLine, Verdict: finding.Notice, File: datadir.IncidentsFile, Offset: b.Offset,
			Length: b.Length, Record: "incident log line",
			Reason: b.Reason, Evidence: "the incident log is informational; nothing depends on it",
		})
	}
}

// reportInterruptedRepairs reports repairs that have changed only part of the directory and must be finished or undone.
func (v *verifier) reportInterruptedRepairs() {
	t := v.t
	repairs, err := datadir.Repairs(t.fs, t.Root)
	if err != nil {
		v.report(t.unreadableFinding(filepath.Join(t.Root, datadir.RepairsDir), "repairs", err))
	}
	for i := range repairs {
		if r := &repairs[i]; r.State.InProgress() {
			v.report(finding.Finding{
				Code: finding.RepairInterrupted, Verdict: finding.Corrupt,
				File:   filepath.Join(datadir.RepairsDir, r.ID),
				Record: "repair " + r.Verb,
				Evidence: fmt.Sprintf(
					"the repair is in state %s: the directory is only partly changed, and no node can start on it; "+
						"the overwritten data is backed up, and chronik repair undo restores it", r.State),
				Next: r.NextCommand(t.Root),
			})
		}
	}
}

// verifyCopies reports a copy of a state file that is damaged or out of date. The other copy is complete, so the
// finding is only a notice.
func (v *verifier) verifyCopies(what string, copies [2]statefile.Copy) {
	for i, c := range copies {
		other := copies[1-i]
		if c.State == statefile.OK && (other.State != statefile.OK || c.Seq >= other.Seq) {
			continue
		}
		f := finding.Finding{
			Code: c.Code(), Verdict: finding.Notice, File: v.t.rel(c.Name), Length: v.t.totalSize(c.Name),
			Record: what + " copy", Reason: string(c.Reason),
			Evidence: fmt.Sprintf("%s; the other copy is intact and complete: %s", c, other),
		}
		if c.State == statefile.IOError {
			f.Verdict = finding.IOError
		}
		v.report(f)
	}
}

// reportOlderCopy reports a valid copy that is older than the other one. Damaged copies are reported elsewhere.
func (v *verifier) reportOlderCopy(what string, copies [2]statefile.Copy) {
	if copies[0].State == statefile.OK && copies[1].State == statefile.OK {
		v.verifyCopies(what, copies)
	}
}

func hasCorruptCopy(copies [2]statefile.Copy) bool {
	return copies[0].State == statefile.Corrupt || copies[1].State == statefile.Corrupt
}

func (t *Target) unknownFileFinding(path, evidence string) finding.Finding {
	return finding.Finding{
		Code: finding.UnknownFile, Verdict: finding.Notice, File: t.rel(path), Record: "file", Evidence: evidence,
	}
}

// unreadableFinding returns the finding for a path that is missing or cannot be read.
func (t *Target) unreadableFinding(path, record string, err error) finding.Finding {
	f := finding.Finding{
		Code: finding.ReadErrorCode(err), Verdict: finding.IOError, File: t.rel(path), Record: record,
		Evidence: err.Error(),
	}
	if errors.Is(err, fs.ErrNotExist) {
		f.Code, f.Verdict, f.Reason = finding.FileMissing, finding.Corrupt, "file-missing"
	}
	return f
}

// brokenLinkFinding returns the finding for a link whose target is missing, or out of the current user's reach.
func (t *Target) brokenLinkFinding(name string) finding.Finding {
	path := filepath.Join(t.Root, name)
	if _, err := t.fs.Stat(path); errors.Is(err, fs.ErrPermission) {
		return t.unreadableFinding(path, "link", err)
	}
	return finding.Finding{Code: finding.DanglingLink, Verdict: finding.Corrupt, File: name, Record: "link",
		Evidence: "it is a dangling symbolic link", Next: listCommand("-l", path)}
}

// lostCode returns the finding code for a state file that cannot be loaded. It returns fallback unless err has a more
// specific cause.
func lostCode(err error, fallback finding.Code) finding.Code {
	var bad *statefile.UnusableError
	switch {
	case errors.Is(err, fs.ErrPermission):
		return finding.Denied
	case errors.As(err, &bad):
		return statefile.LostCode(bad.Copies, fallback)
	}
	return fallback
}

// verifyRaft verifies the Raft log, both HardState copies and the snapshots, and checks them against each other.
func (v *verifier) verifyRaft(dir string) error {
	d := &raftdump.Dir{FS: v.t.fs, Path: dir, Root: v.t.Root, Live: v.t.Live, Settings: v.t.settings}
	sum, found, err := d.Verify(v.level == Deep)
	if errors.Is(err, raftdump.ErrNodeStarted) {
		v.nodeStarted = true
	} else if err != nil {
		return err
	}
	for i := range found {
		f := &found[i]
		f.File = v.t.rel(f.File)
		if f.LossSummary != "" {
			f.Evidence += "; lost: " + f.LossSummary
		}
	}
	v.sum.RaftStarts = sum.Starts
	v.sum.RaftTerm, v.sum.RaftLast, v.sum.RaftCommit, v.sum.RaftHash = sum.Term, sum.Last, sum.Commit, sum.Hash
	return v.reportUnlessNodeStarted(found)
}

// verifyRecovery checks the WAL, the checkpoint and the partition logs against each other, as startup would.
func (v *verifier) verifyRecovery() error {
	t := v.t
	report, err := v.dryRunRecovery(v.level == Deep)
	v.sum.Rejection = report.Rejection
	v.sum.HasCrashed = v.hasCrashed
	if err != nil {
		return v.reportUnlessNodeStarted(t.startupFailureFindings(report, err))
	}
	v.sum.DurableLSN, v.sum.LastLSN, v.sum.Frames = report.WAL.DurableLSN, report.WAL.Last, report.Frames
	v.sum.Replay = t.forecastReplay(report, v.replayed)
	var found []finding.Finding
	for i := range report.Findings {
		f := t.findingFromWAL(&report.Findings[i].Damage)
		if report.IsRecoverable() && f.Verdict == finding.Corrupt {
			f.Lost, f.Incomplete = nil, false
			f.Evidence += "; the partition logs hold all of this data, and the next startup recovers from them"
			f.Next = t.ServeCommand()
			f.Remedy = finding.Restart
		}
		found = append(found, f)
	}
	for i := range report.Partitions {
		found = append(found, v.offlinePartitionFindings(&report.Partitions[i])...)
		found = append(found, t.restoredBlockFindings(&report.Partitions[i])...)
	}
	found = append(found, t.checkVanishedEnd(report)...)
	for _, m := range report.Moved {
		found = append(found, t.unknownFileFinding(filepath.Join(t.Root, m.From), m.Why))
	}
	if err := v.reportUnlessNodeStarted(found); err != nil || v.nodeStarted {
		return err
	}
	v.verifyCopies("checkpoint", report.Checkpoint.Copies)
	v.reportOlderCopy("manifest", report.WAL.Manifest)
	return nil
}

// restoredBlockFindings returns a notice for each torn block that the next startup restores from the WAL.
func (t *Target) restoredBlockFindings(p *recovery.PartitionReport) (found []finding.Finding) {
	for _, f := range p.Findings {
		if f.Code == finding.BlockRestored && !t.Live {
			found = append(found, finding.Finding{
				Code: f.Code, Verdict: finding.Notice, File: t.rel(f.File), Offset: f.Offset, Length: f.Length,
				Record: "last block", Topic: p.Topic, Partition: new(p.Partition),
				Evidence: f.Evidence + ", which the next startup restores",
				Next:     t.ServeCommand(), Remedy: finding.Restart,
			})
		}
	}
	return found
}

// checkVanishedEnd reports a WAL that looks complete, but ends before the LSN that a cluster member has stored with its
// high watermarks.
func (t *Target) checkVanishedEnd(report *recovery.Report) []finding.Finding {
	stored := datadir.ReadWALWatermark(t.Disk, t.Root, t.DirID)
	if t.Live || stored <= uint64(report.WAL.Highest) || !t.Membership().Member {
		return nil
	}
	return []finding.Finding{{
		Code: finding.RolledBack, Verdict: finding.Corrupt, File: datadir.WatermarksFile, Record: "end of the WAL",
		FirstLSN: uint64(report.WAL.Highest) + 1, LastLSN: stored, Incomplete: true,
		Evidence: fmt.Sprintf("the WAL was durable up to LSN %d, but it ends at %d; only other replicas can have the "+
			"later records", stored, report.WAL.Highest),
		Next: t.ServeCommand(), Remedy: finding.Restart,
	}}
}

// dryRunRecovery runs recovery without writing, and stores in v what the partition files must contain.
func (v *verifier) dryRunRecovery(deep bool) (*recovery.Report, error) {
	t := v.t
	var grown map[string]bool
	var files map[string]*logstate.State
	var cleaned map[string][]int64
	var report *recovery.Report
	var replayed replayCounter
	for tries := 1; ; tries++ {
		grown, files, cleaned = map[string]bool{}, map[string]*logstate.State{}, map[string][]int64{}
		replayed = replayCounter{}
		before := t.checkpointLSN()
		var err error
		report, err = t.checkRecovery(recovery.CheckOptions{
			Deep: deep, Batch: replayed.addBatch, IsAlone: !t.Membership().Member,
			Existing: func(id [16]byte) (string, bool) { return t.Membership().TopicName(id) },
			Config: func(topic string) logstate.Config {
				config := logstate.DefaultConfig()
				config.Replicated = t.Membership().Replicated(topic, 0)
				return config
			},
			Partition: func(o recovery.Outcome) {
				files[o.Files.Dir], cleaned[o.Files.Dir] = &o.Files, o.Replaced
			},
		})
		offline := slices.ContainsFunc(report.Partitions, func(p recovery.PartitionReport) bool {
			return p.Status == recovery.Offline
		})
		// A segment that the node sealed during the read seems to lack its last write groups or its footer.
		walCorrupt := slices.ContainsFunc(report.Findings, func(f recovery.WALFinding) bool {
			return f.Verdict == finding.Corrupt
		})
		// A copy of a state file seems corrupted while the node overwrites it.
		copyCorrupt := hasCorruptCopy(report.Checkpoint.Copies) || hasCorruptCopy(report.WAL.Manifest)
		if tries < maxLiveAttempts && (t.racedWithCheckpoint(err) ||
			(t.Live && (offline || walCorrupt || copyCorrupt || t.checkpointLSN() != before))) {
			// The running node may have taken a checkpoint and released WAL segments that the previous checkpoint
			// needs, or replaced a file after the WAL was read. Try again.
			continue
		}
		if err != nil {
			return report, err
		}
		break
	}
	v.hasCrashed = !report.WAL.Clean
	for i := range report.Partitions {
		v.hasCrashed = v.hasCrashed || report.Partitions[i].Replayed > 0
		grown[report.Partitions[i].Name()] = report.Partitions[i].Replayed > 0 ||
			report.Partitions[i].Code == finding.TailTruncated
	}
	v.grown, v.files, v.cleaned = grown, files, cleaned
	v.replayed = replayed
	return report, nil
}

// loadExpectedStates calls dryRunRecovery at the level Fast, and for a target that is only part of a data directory. If
// the WAL cannot be read, the verification relies on the checkpoint alone.
func (v *verifier) loadExpectedStates() {
	if v.t.Root == "" || v.t.Kafka {
		return
	}
	report, err := v.dryRunRecovery(false) // findings outside the target are not reported
	if err != nil || v.t.Live {
		return
	}
	worst := report.Worst()
	v.recovered = map[string]bool{}
	for i := range report.Partitions {
		r := &report.Partitions[i]
		v.recovered[r.Name()] = r.Replayed > 0 && (worst == finding.Notice || worst == finding.Torn)
		if r.Status == recovery.Offline && v.files[r.Name()] != nil {
			v.verifyBulkBatches(v.files[r.Name()])
		}
	}
}

// startupFailureFindings returns the findings that explain why a node would not start. It prefers those of the WAL
// reader, which have exact positions, and adds a finding for err only if none of them is as severe.
func (t *Target) startupFailureFindings(report *recovery.Report, err error) (found []finding.Finding) {
	general, explained := t.startupErrorFinding(err), false
	for i := range report.Findings {
		f := t.findingFromWAL(&report.Findings[i].Damage)
		found = append(found, f)
		explained = explained || f.Verdict.Rank() >= general.Verdict.Rank()
	}
	if explained {
		return found
	}
	return append(found, general)
}

// startupErrorFinding returns the finding for an error with which startup would fail.
func (t *Target) startupErrorFinding(err error) finding.Finding {
	f := finding.Finding{Code: lostCode(err, finding.WALUnusable), Verdict: finding.Corrupt, File: datadir.WALDir,
		Record: "WAL and checkpoint",
		Reason: finding.WALUnusable.String(), Evidence: err.Error()}
	switch {
	case errors.Is(err, recovery.ErrFormat):
		f.Code, f.Verdict, f.Reason = finding.FormatVersion, finding.UnknownVersion, ""
	case errors.Is(err, recovery.ErrUnreadable), errors.Is(err, fs.ErrPermission):
		f.Code, f.Verdict, f.Reason = finding.ReadErrorCode(err), finding.IOError, ""
	case errors.Is(err, recovery.ErrOlderWAL):
		f.Code = finding.TailTruncated
		f.Verdict = finding.Ambiguous
		f.Next = t.RecoverCommand()
	case errors.Is(err, recovery.ErrNoWAL):
		f.Code, f.Reason = finding.WALMissing, ""
	case errors.Is(err, recovery.ErrNoCheckpoint):
		f.Code = lostCode(err, finding.CheckpointLost)
		f.File = filepath.Join(datadir.WALDir, datadir.CheckpointBase)
		f.Record = "checkpoint"
		if errors.Is(err, recovery.ErrOldCheckpoint) {
			f.Code = finding.CheckpointOld
		}
	}
	return f
}

// findingsFromRecovery returns the finding for a partition that lost records or may have lost some. Data that recovery
// rewrites after the checkpoint is not a finding: the WAL has the same bytes, and this happens after every crash.
func (t *Target) findingsFromRecovery(p *recovery.PartitionReport) []finding.Finding {
	f := finding.Finding{
		Code: p.Code, File: filepath.Join(datadir.TopicsDir, p.Name()), Record: "partition", Reason: string(p.Status),
		Topic: p.Topic, Partition: new(p.Partition), Evidence: p.Reason,
		Next: t.dumpDamagedCommand(p.Topic, p.Partition),
	}
	switch p.Status {
	case recovery.Offline:
		f.Verdict = finding.Corrupt
	case recovery.Ambiguous:
		f.Verdict = finding.Ambiguous
		// Nothing is damaged, so show the records that startup would truncate.
		if p.Code == finding.TailTruncated {
			dump := advice.Command("wal dump").Flag("--topic", p.Topic).Flag("--partition", p.Partition)
			f.Next = t.reading(dump.Flag("--offset", fmt.Sprintf("%d-", p.End)), t.Root)
		}
	default:
		return nil
	}
	return []finding.Finding{f}
}

// dumpDamagedCommand returns the command that shows the damaged parts of a partition.
func (t *Target) dumpDamagedCommand(topic string, number int32) advice.Step {
	dump := advice.Command("wal dump").Switch("--damaged").Flag("--topic", topic).Flag("--partition", number)
	return t.reading(dump, t.Root)
}
