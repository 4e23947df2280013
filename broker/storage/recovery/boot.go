package recovery

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/logdir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/broker/storage/wal/inspector"
	"chronik.dev/chronik/broker/storage/wal/writer"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
)

// Errors of Boot, Inspect and Check. They are wrapped with the location, the cause and the command to run.
var (
	// ErrNoWAL means that a bootstrapped directory has no WAL, or lacks its newest segment. Starting a new WAL would
	// lose acknowledged records.
	ErrNoWAL = errors.New("the WAL is missing")
	// ErrNoCheckpoint means that neither copy of the checkpoint is usable.
	ErrNoCheckpoint = errors.New("no valid checkpoint")
	// ErrOldCheckpoint wraps ErrNoCheckpoint. The WAL has been recycled for a later checkpoint than the one on disk.
	ErrOldCheckpoint = fmt.Errorf("%w", ErrNoCheckpoint)
	// ErrUnreadable means that reading the WAL failed with an I/O error. Nothing was truncated.
	ErrUnreadable = errors.New("the WAL cannot be read")
	// ErrFormat means that the data was written by a release with another format.
	ErrFormat = errors.New("unknown format version")
)

// Options describe the data directory to recover. Boot sets the fields FS, Dir, WAL and ParkFrames of Env.
type Options struct {
	FS        vfs.FS
	Dir       string   // the data directory, locked by the caller
	DirID     [16]byte // its directory ID
	Bootstrap bool     // the directory is new: create the WAL and the first checkpoint
	IsAlone   bool     // the node has no peers that could know a later state of its WAL
	Policy    Policy   // for partitions that lost acknowledged records; a node uses TakeOffline
	WAL       writer.Options
	Env       *partition.Env
	// Topic returns the name of a topic by its ID. known is false if the metadata does not have it. Topic may be nil.
	Topic func(id [16]byte) (name string, known bool)
	// Config returns the configuration of a topic. If it is nil, the defaults are used.
	Config func(topic string) logstate.Config
	// Report records an incident and returns its ID, as datadir.Dir.Report does. It may be nil.
	Report func(datadir.Incident) (id string, err error)
	// Progress is called frequently during recovery. It may be nil.
	Progress func(Progress)
}

// setDefaults fills in the defaults and the options that follow from the data directory.
func (o *Options) setDefaults(l *location) {
	if o.Config == nil {
		o.Config = func(string) logstate.Config { return logstate.DefaultConfig() }
	}
	if o.Env.FS == nil {
		o.Env.FS = o.FS
	}
	o.Env.Dir = l.topicsDir()
	o.Env.ParkFrames = func(id logstate.Identity, after, upTo wal.LSN) (string, wal.LSN, error) {
		return parkFrames(o.FS, o.Dir, o.DirID, id, after, upTo)
	}
	if o.Env.PeerPositions == nil {
		o.Env.PeerPositions = &opaquePeerPositions{}
	}
	o.WAL.FS, o.WAL.Dir, o.WAL.DirID, o.WAL.Kind = o.FS, l.walDir(), o.DirID, wal.KindWAL
}

// opaquePeerPositions carries the peer positions from one checkpoint to the next if the caller does not use them.
type opaquePeerPositions []byte

func (o *opaquePeerPositions) Encode() []byte        { return *o }
func (o *opaquePeerPositions) Decode(b []byte) error { *o = b; return nil }
func (o *opaquePeerPositions) SumLSNs() uint64       { return 0 }

// Result is the storage of a node after recovery.
type Result struct {
	WAL          *writer.Log             // open for appending
	Partitions   []*partition.Log        // the partitions that are open
	Offline      []logstate.State        // the partitions that are offline; the report has the reasons
	Checkpointer *partition.Checkpointer // covers the open and the offline partitions
	Checkpoint   logstate.Checkpoint     // the checkpoint that recovery started from
	LastTime     int64                   // latest wall-clock time in checkpoint and WAL, in ms; 0 if there is none
	Report       *Report
}

// Boot recovers a data directory and opens it. It may be killed at any point and run again. After an error nothing is
// open, and nothing up to the durable LSN has changed, except that evidence may have been saved. The report then covers
// what was found before the error.
func Boot(o Options) (*Result, error) {
	if o.Bootstrap {
		return bootstrap(o)
	}
	s, err := Inspect(o)
	if err != nil {
		report := newReport(s, o.Env.Now())
		report.Failure = err.Error()
		return &Result{Report: report}, err
	}
	return Recover(o, s)
}

// bootstrap creates the WAL and the first checkpoint of a new directory.
func bootstrap(o Options) (*Result, error) {
	s := &Survey{location: location{fs: o.FS, dir: o.Dir, dirID: o.DirID}}
	o.setDefaults(&s.location)
	report := newReport(s, o.Env.Now())
	report.Bootstrapped = true
	fail := func(err error) (*Result, error) {
		err = fmt.Errorf("bootstrap %s: %w", o.Dir, err)
		report.Failure = err.Error()
		return &Result{Report: report}, err
	}
	if err := vfs.MkdirAll(o.FS, s.topicsDir()); err != nil {
		return fail(err)
	}
	log, err := writer.Create(o.WAL)
	if err != nil {
		return fail(err)
	}
	first := logstate.Checkpoint{Time: o.Env.Now()}
	file, err := statefile.Create(o.FS, s.checkpointBase(), logstate.CheckpointKind, logstate.CheckpointVersion,
		o.DirID, first.Marshal())
	if err != nil {
		return fail(errors.Join(err, log.Close()))
	}
	o.Env.WAL = log
	return &Result{
		WAL: log, Checkpointer: partition.NewCheckpointer(o.Env, file, log, nil), Checkpoint: first,
		LastTime: first.Time, Report: report,
	}, nil
}

// Recover makes the partition files, the WAL and the checkpoint consistent, based on a survey, and opens them.
func Recover(o Options, s *Survey) (*Result, error) {
	r := newRecoverer(o, s)
	started := time.Now()
	result, err := r.recover()
	r.report.Seconds = (s.duration + time.Since(started)).Seconds()
	r.report.sort()
	if err != nil {
		r.report.Failure = err.Error()
		return &Result{Report: r.report}, err
	}
	return result, nil
}

func (r *recoverer) recover() (*Result, error) {
	if err := r.prepare(); err != nil {
		return nil, err
	}
	if err := r.opts.Env.PeerPositions.Decode(r.Checkpoint.PeerPositions); err != nil {
		return nil, fmt.Errorf("recover %s: the checkpoint: %w", r.dir, err)
	}
	r.meter.enter(StageReplay)
	if err := r.rewriteUnsynced(); err != nil {
		return nil, fmt.Errorf("recover %s: %w", r.dir, err)
	}
	// Corrupted WAL ranges are saved and the frames of offline partitions are parked before writer.Resume truncates the
	// WAL, so a crash in between loses nothing.
	truncationIncident, err := r.saveEvidence()
	if err != nil {
		return nil, err
	}
	// Replay brings the partition files up to the end of the WAL, and decides which partitions go offline.
	if err := r.replayWAL(); err != nil {
		return nil, err
	}
	if err := r.checkUnsavedDamage(); err != nil {
		return nil, err
	}
	if err := r.parkOfflinePartitions(); err != nil {
		return nil, err
	}
	// Directories are cleaned up only after the replay, and incidents are recorded once every status is final.
	droppedDirs, err := r.cleanUpDirectories()
	if err != nil {
		return nil, err
	}
	if err := r.reportPartitions(); err != nil {
		return nil, err
	}
	if err := r.markUndecidedEnds(); err != nil {
		return nil, err
	}
	if err := r.forgetStoredLSN(); err != nil {
		return nil, err
	}
	// Both copies of the checkpoint must be durable before the WAL accepts new frames that build on it.
	if err := r.repairCheckpoint(); err != nil {
		return nil, fmt.Errorf("recover %s: %w", r.dir, err)
	}
	// The WAL is resumed last, because the steps above read it again and require it to match the survey.
	r.meter.enter(StageOpen)
	var log *writer.Log
	point, err := r.WAL.ResumePoint(inspector.ResumeOptions{
		Incident: truncationIncident, DiscardMissing: r.opts.Policy == AcceptLoss,
	})
	if err == nil {
		log, err = writer.Resume(r.opts.WAL, point)
	}
	if err != nil {
		return nil, fmt.Errorf("recover %s: %w", r.dir, err)
	}
	r.opts.Env.WAL = log
	return r.openLogs(log, droppedDirs)
}

// rewriteUnsynced writes the recent bytes of the partition files again if their last fsync did not succeed. Those bytes
// may then exist only in the page cache, and the next checkpoint would count them as durable. A repair runs recovery on
// an in-memory overlay, so it leaves this step to the code that applies its plan.
func (r *recoverer) rewriteUnsynced() error {
	if marked, err := logdir.IsMarkedUnsynced(r.fs, r.topicsDir()); r.opts.Policy != TakeOffline || !marked {
		return err
	}
	states := slices.DeleteFunc(slices.Clone(r.Checkpoint.Partitions), func(st logstate.State) bool {
		h := r.Partitions[ident.TopicPartition{TopicID: st.ID, Partition: st.Partition}]
		// The state is useless if it belongs to an earlier incarnation, or if the log was truncated before its end.
		return !h.Listed || h.lowestTruncation(st.End).LSN > 0
	})
	durable := map[string][]logdir.DurableRange{}
	for _, p := range r.parts {
		durable[p.dir] = append(durable[p.dir], p.listDurableRanges()...)
	}
	return logdir.RewriteUnsynced(r.fs, r.topicsDir(), states, durable)
}

// repairCheckpoint makes both copies of the checkpoint that recovery started from durable. If there was no usable
// checkpoint, it stores a new one. The current time in ms serves as its sequence number, which exceeds all earlier ones
// because there is less than one checkpoint per millisecond.
func (r *recoverer) repairCheckpoint() error {
	if r.File != nil {
		defer r.File.ReleaseBody()
		return r.File.Repair()
	}
	for _, p := range r.parts {
		if p.Listed {
			r.Checkpoint.Partitions = append(r.Checkpoint.Partitions, p.listedState())
		}
	}
	slices.SortFunc(r.Checkpoint.Partitions, logstate.CompareStates)
	var err error
	r.File, err = statefile.Replace(r.fs, r.checkpointBase(), logstate.CheckpointKind, logstate.CheckpointVersion,
		r.dirID, uint64(r.opts.Env.Now()),
		r.Checkpoint.Marshal())
	return err
}

// listedState returns the state of the partition for a checkpoint that is made before the partition is open.
func (p *partitionRecovery) listedState() logstate.State {
	if p.offlineErr != nil && p.State.ParkedLSN != 0 {
		// The partition was offline before this recovery (ParkedLSN != 0) and still is, so it keeps that state.
		return p.State
	}
	return p.from
}

// openLogs opens the logs of a recovered directory. droppedDirs are the directories of dropped partitions.
func (r *recoverer) openLogs(log *writer.Log, droppedDirs []string) (*Result, error) {
	result := &Result{WAL: log, Checkpoint: *r.Checkpoint, Report: r.report, LastTime: r.Checkpoint.Time}
	for i := range r.WAL.Segments {
		result.LastTime = max(result.LastTime, r.WAL.Segments[i].LastTime)
	}
	synced := log.Synced()
	for _, p := range r.parts {
		switch {
		case p.Dropped:
		case p.offlineErr != nil && p.Topic() != "":
			// A partition without a topic name cannot be listed, and appears only in the report.
			result.Offline = append(result.Offline, r.offlineState(p))
		case p.offlineErr == nil && p.replay != nil:
			l, err := partition.Open(r.opts.Env, p.replay.Result(), synced)
			if err != nil {
				return nil, errors.Join(fmt.Errorf("recover %s: %w", r.dir, err), result.close())
			}
			result.Partitions = append(result.Partitions, l)
		}
	}
	result.Checkpointer = partition.NewCheckpointer(r.opts.Env, r.File, log, result.Offline)
	if r.opts.Env.BulkWriter != nil {
		r.opts.Env.BulkWriter.Resume(r.Checkpoint)
	}
	// The checkpoint on disk may still list the dropped partitions, so their directories stay until the next one.
	for _, dir := range droppedDirs {
		result.Checkpointer.DeleteAfterCheckpoint(dir)
	}
	if !r.needsCheckpoint() {
		return result, nil
	}
	// No WAL segment is recycled, because the record of a WAL truncation must remain until something has been written
	// after it.
	if err := result.Checkpointer.RunWithoutRecycling(); err != nil {
		return nil, errors.Join(fmt.Errorf("recover %s: checkpoint after the repair: %w", r.dir, err), result.close())
	}
	return result, nil
}

func (r *Result) close() error {
	var errs []error
	for _, l := range r.Partitions {
		errs = append(errs, l.Close())
	}
	return errors.Join(append(errs, r.WAL.Close())...)
}

// offlineState returns the state that checkpoints list for an offline partition until it is repaired.
func (r *recoverer) offlineState(p *partitionRecovery) logstate.State {
	st := p.listedState()
	if !p.Listed {
		// A repair needs a state from which it can replay the parked frames.
		st = logstate.EmptyState(p.State.Identity, r.opts.Config(p.Topic()))
		st.Dir, st.LSN = p.dir, p.openedLSN
	}
	// A partition that was already offline (ParkedLSN != 0) keeps its parked frames, which are the WAL frames that were
	// copied to evidence/ for it, and its reason. If only the files of a partition are damaged, ParkedLSN stays 0, so
	// that the next startup checks the files again.
	if st.ParkedLSN == 0 && !p.onlyFilesDamaged() {
		st.ParkedLSN, st.ParkedFile, st.OfflineReason = p.parkedUpTo, p.parkedFile, p.offlineErr.Error()
	}
	return st
}

// needsCheckpoint reports whether a partition has state that the WAL lacks: records that were recovered from the
// segment files, or a partition of which only the directory is left. The next startup would no longer see the
// WAL corruption, would not know about that state, and would skip the frames that follow it.
func (r *recoverer) needsCheckpoint() bool {
	return slices.ContainsFunc(r.WAL.Findings, func(f inspector.Damage) bool {
		return f.Verdict == finding.Ambiguous || f.OpenEnded
	}) ||
		slices.ContainsFunc(r.report.Partitions, func(p PartitionReport) bool { return p.Status == Repaired })
}
