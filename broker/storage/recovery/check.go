package recovery

import (
	"cmp"
	"slices"
	"time"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/vfs"
)

// CheckOptions configure Check.
type CheckOptions struct {
	FS     vfs.FS
	Dir    string
	DirID  [16]byte // not verified if it is zero
	Topic  func(id [16]byte) (name string, known bool)
	Config func(topic string) logstate.Config
	Deep   bool // also read the WAL's spare segments and its reserve
	// IsAlone is Options.IsAlone.
	IsAlone bool
	// Existing names the topics that exist according to the metadata. With it, Check fails as Boot does if wal/ is
	// older than one of their partitions. May be nil.
	Existing func(id [16]byte) (name string, known bool)
	// NodeRunning ends the check at the durable LSN, because a running node may still be writing after it.
	NodeRunning bool
	// Progress is called frequently during the check. It may be nil.
	Progress func(Progress)
	// Batch is called, in LSN order, for every batch that Boot would replay. raw is valid only during the call. An
	// error ends the check and is returned. Batch may be nil.
	Batch func(id logstate.Identity, h *batch.Header, raw []byte) error
	// Partition is called at the end for every partition that is not deleted. It may be nil.
	Partition func(Outcome)
}

// Outcome describes a partition as Boot would leave it. Its records are those in Files, followed by those that were
// passed to CheckOptions.Batch.
type Outcome struct {
	// Files is the state from which replay starts, after applying truncations that reach into the checkpointed files.
	// Files.LogStart and Files.End are therefore the offsets before the replay.
	Files         logstate.State
	LogStart, End int64
	Status        Status
	Reason        string // why the partition is offline or may have lost records
	BulkWritten   bool   // some batches after the checkpoint exist only in the files
	Truncated     bool   // the WAL truncates the log, so bytes after Files may predate the truncation
	// Replaced has the base offsets of the segments that the cleaner rewrote or merged after the checkpoint. The .log
	// may be the old or the new version. Its indexes and checksums may belong to either, or be incomplete.
	Replaced []int64
	// TailBlocks are the bytes that the files lack, and that Boot restores from TailBlock frames.
	TailBlocks []logstate.TailBlock
}

// Check reaches the same verdicts as Boot without changing anything. Its memory use is limited.
func Check(o CheckOptions) (*Report, error) {
	started := time.Now()
	now := started.UnixMilli()
	s := &Survey{
		location: location{
			fs: o.FS, dir: o.Dir, dirID: o.DirID, deep: o.Deep, nodeRunning: o.NodeRunning,
			meter: &progressMeter{callback: o.Progress},
		},
	}
	err := s.load(TakeOffline, o.Topic)
	report := newReport(s, now)
	report.RestoredFS = o.FS
	if err == nil {
		env := &partition.Env{FS: o.FS, Now: func() int64 { return now }}
		opts := Options{FS: o.FS, Dir: o.Dir, DirID: o.DirID, Env: env, Config: o.Config, IsAlone: o.IsAlone}
		r := newRecoverer(opts, s)
		r.readOnly, r.checkOpts, r.report = true, o, report
		err = r.check()
	}
	if err != nil {
		report.Failure = err.Error()
		report.Rejection = cmp.Or(report.Rejection, err)
	}
	report.ReadOnly, report.Seconds = true, time.Since(started).Seconds()
	report.sort()
	return report, err
}

func (r *recoverer) check() error {
	// A running node may have created a partition after the WAL was read, which would look like an older WAL.
	if !r.checkOpts.NodeRunning {
		if err := r.rejectUnknownPartitions(r.checkOpts.Existing); err != nil {
			return err
		}
	}
	if err := r.prepare(); err != nil {
		return err
	}
	r.meter.enter(StageReplay)
	if err := r.replayWAL(); err != nil {
		return err
	}
	r.report.RestoredFS = r.buildRestoredFS()
	if _, err := r.cleanUpDirectories(); err != nil {
		return err
	}
	return r.reportPartitions()
}

// buildOutcome returns the partition's Outcome. The cleaner may have replaced closed segments, so their sizes are those
// that the replay found.
func (p *partitionRecovery) buildOutcome(r *PartitionReport) Outcome {
	o := Outcome{
		Files: p.files, LogStart: r.LogStart, End: r.End, Status: r.Status, Reason: r.Reason,
		Truncated: len(p.Truncated) > 0, BulkWritten: len(p.BulkFrames) > 0,
	}
	for _, c := range p.Replaced {
		o.Replaced = append(append(o.Replaced, c.Base), c.Merged...)
	}
	if p.replay == nil {
		o.Files = p.State
		return o
	}
	o.TailBlocks = p.replay.TailBlocks()
	// A truncation may have removed an empty last segment, after which the log continued in the previous one.
	for _, t := range p.Truncated {
		if g, n := o.Files.Segments, len(o.Files.Segments)-1; n > 0 && g[n].Size == 0 && t.At != nil &&
			t.At.Base == g[n-1].Base {
			g[n-1].Size, o.Files.Segments = t.At.Size, g[:n]
		}
	}
	for _, g := range p.replay.State().Segments {
		i := slices.IndexFunc(o.Files.Segments, func(f logstate.SegmentState) bool { return f.Base == g.Base })
		// The last segment has not been compacted, and its final size includes the replayed batches.
		if i >= 0 && i < len(o.Files.Segments)-1 {
			o.Files.Segments[i].Size = g.Size
		}
	}
	return o
}
