package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/broker"
	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/restore"
	"chronik.dev/chronik/broker/archive/restorer"
	"chronik.dev/chronik/broker/cluster/serving"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/coordinator/coordlog"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/broker/storage/salvage"
	"chronik.dev/chronik/cmd/chronik/cli/exitcode"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/vfs"
)

type rehearseOptions struct {
	source
	at, workDir string
	planOnly    bool
}

func newRehearseCommand(a *output.App) *cobra.Command {
	var o rehearseOptions
	cmd := &cobra.Command{
		Use:   "rehearse URL",
		Short: "Restore an archive to a temporary node, read it back and print the time",
		Long: `Restore a point of an archive to a temporary node without listeners, read every record back, and
delete the node. The archive is only read, so the cluster may keep running. The node needs disk space
for one replica of each partition. History needs none, because it is read in the archive. For a
realistic time, put --work-dir on a disk like the cluster's.

WHEN is a time with its zone, the number of a point, or TOPIC:PARTITION:OFFSET for the state just
before that record. The default is the newest point.

Exit codes: 0 restored, 3 the point needs a damaged object, 7 WHEN is ambiguous or the newest point is
unknown, 9 not enough disk space, 12 no such archive or point, 13 denied or no matching key.`,
		Example: `  chronik archive rehearse /mnt/backup/prod
  chronik archive rehearse s3://backups/prod --at 2026-03-01T14:05:00Z --plan`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			// A signal must not leave the temporary node on the disk.
			ctx, stop := a.Host.NotifyStop(cmd.Context())
			defer stop()
			r, err := o.rehearse(ctx, a, args[0])
			if err != nil {
				return err
			}
			if lost := r.Plan.DescribeLostHistory(); lost != "" {
				err = exit.Errorf(exit.Corrupt, "%s: point %d has %s; to find the objects, run: %s", o.url,
					r.Plan.Point, lost, o.verifyDeep())
			}
			return cmp.Or(output.PrintDocument(a, "archive-rehearse", r, (*rehearsal).writeText), err)
		},
	}
	f := cmd.Flags()
	f.StringVar(&o.at, "at", "", "restore to `WHEN` instead of the newest point")
	f.BoolVar(&o.planOnly, "plan", false, "only describe what would be restored")
	f.StringVar(&o.workDir, "work-dir", "",
		"create the temporary node in `DIR` instead of the system's temporary directory")
	o.addFlags(cmd)
	return usage.Declare(a, cmd, usage.ReadOnly)
}

// rehearsal is the result of `archive rehearse`.
type rehearsal struct {
	URL    string           `json:"url"`
	Plan   *restore.Plan    `json:"plan"`
	Result *rehearsalResult `json:"result"` // null with --plan
	// Command restores the same state on each empty node.
	Command string      `json:"command"`
	step    advice.Step // Command, for the nodes of this host
}

type rehearsalResult struct {
	RestoreSeconds float64 `json:"restore_seconds"`
	ReadSeconds    float64 `json:"read_seconds"`
	Records        int64   `json:"records"` // including those of aborted transactions
	Groups         int     `json:"groups"`
}

func (o *rehearseOptions) rehearse(ctx context.Context, a *output.App, url string) (*rehearsal, error) {
	when, err := restore.ParseWhen(o.at)
	if err != nil {
		return nil, usage.Error(fmt.Errorf("--at: %w", err))
	}
	opened, err := o.open(ctx, a.Host.FS, url)
	if err != nil {
		return nil, err
	}
	plan, err := restore.Prepare(ctx, opened.Store, restore.Request{
		URL: o.url, When: when, AcceptLoss: restore.AnyLoss, Now: time.Now(),
		PlaceHistory:  func(*restore.Plan) (restore.HistoryPlace, error) { return restore.HistoryInPlace, nil },
		ChecksHistory: true,
	})
	if err != nil {
		return nil, o.explain(err)
	}
	// A running cluster adds points, so the point is named by its number from here on.
	at := o.at
	if when.Topic == "" {
		when = restore.When{Point: plan.Point}
		at = fmt.Sprint(plan.Point)
	}
	r := &rehearsal{URL: o.url, Plan: plan}
	serve := advice.Command("serve").Flag("--restore", o.url).Flag("--at", at).
		OptionalFlag("--accept-loss", len(plan.Incomplete()))
	if o.keyFile != "" {
		serve = serve.Flag("--set", "chronik.archive.key.file="+o.keyFile)
	}
	r.Command = serve.String()
	r.step = adviseRestore(a.Host, serve, restoreVariables(o.url, at, o.keyFile, len(plan.Incomplete())))
	if !o.planOnly {
		r.Result, err = o.restoreToTemporaryNode(ctx, a, plan, when)
	}
	if failure, ok := errors.AsType[*restorer.Error](err); ok {
		err = failure.Err // explain adds the URL
	}
	if exitcode.Of(err) == exit.NoSpace {
		return nil, fmt.Errorf("%w; choose a larger disk with --work-dir", err)
	}
	return r, o.explain(err)
}

// restoreToTemporaryNode runs the same restore as `serve --restore` on one node.
func (o *rehearseOptions) restoreToTemporaryNode(
	ctx context.Context, a *output.App, plan *restore.Plan, when restore.When,
) (result *rehearsalResult, err error) {
	dir, err := vfs.MkdirTemp(a.Host.FS, o.workDir, "chronik-rehearsal-")
	if err != nil {
		return nil, fmt.Errorf("create the temporary node: %w; choose a directory with --work-dir", err)
	}
	defer func() { err = errors.Join(err, vfs.RemoveAll(a.Host.FS, dir)) }()
	began := time.Now()
	node, err := broker.Open(ctx, broker.Options{
		DataDir: dir, Config: config.New(), FS: a.Host.FS, Logger: slog.New(slog.DiscardHandler),
		Version: output.BuildInfo().Version,
		Restore: &restorer.Options{
			URL: o.url, Store: o.objects, When: when, AcceptLoss: restore.AnyLoss, FailFast: true, IsRehearsal: true,
		},
	})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, node.Close(ctx)) }()
	if err := node.SetListeners(ctx, nil); err != nil {
		return nil, err
	}
	if err := awaitRestore(ctx, a, node); err != nil {
		return nil, err
	}
	result = &rehearsalResult{RestoreSeconds: time.Since(began).Seconds()}
	began = time.Now()
	err = result.readBack(ctx, a, node, plan)
	result.ReadSeconds = time.Since(began).Seconds()
	return result, err
}

func awaitRestore(ctx context.Context, a *output.App, node *broker.Broker) error {
	result := make(chan error, 1)
	go func() { result <- node.AwaitRestore(ctx) }()
	bar, ticker := a.NewProgress(), time.NewTicker(100*time.Millisecond)
	defer bar.Clear()
	defer ticker.Stop()
	for {
		select {
		case err := <-result:
			if ctx.Err() != nil {
				return errors.New("the rehearsal was interrupted")
			}
			return err
		case <-ticker.C:
			if p := node.RestoreProgress(); p.Total > 0 {
				bar.Update(p.Done, p.Total)
			}
		}
	}
}

// readBack reads every restored partition, and compares its offsets with the plan.
func (r *rehearsalResult) readBack(ctx context.Context, a *output.App, node *broker.Broker, plan *restore.Plan) error {
	bar, done := a.NewProgress(), int64(0)
	defer bar.Clear()
	// A leader skips the offsets that were used after the point when it is first looked up. All logs are looked up
	// before any is read, so that these writes share their fsyncs.
	logs := map[*restore.Partition]serving.LeaderLog{}
	for _, t := range plan.Topics {
		for _, p := range t.Partitions {
			l, err := node.Log(t.Name, p.Index)
			if err != nil {
				return err
			}
			logs[p] = l
		}
	}
	for _, t := range plan.Topics {
		for _, p := range t.Partitions {
			err := awaitCommit(ctx, node, logs[p])
			if err == nil {
				err = r.readPartition(ctx, plan, t, p, logs[p], func(bytes int) {
					done += int64(bytes)
					bar.Update(done, plan.Bytes+plan.HistoryBytes)
				})
			}
			if err != nil {
				return fmt.Errorf("read %s back: %w", p.Name(), err)
			}
		}
	}
	return nil
}

// awaitCommit waits until consumers can read a log up to its end.
func awaitCommit(ctx context.Context, node *broker.Broker, l serving.LeaderLog) error {
	changed := make(chan struct{}, 1)
	l.Watch(changed)
	defer l.Unwatch(changed)
	for l.Err() == nil && l.HighWatermark() < l.LogEnd() {
		select {
		case <-changed:
		case <-node.Failed():
			return node.Err()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return l.Err()
}

// readPartition reads the log and the archived offsets of a partition. It calls count with the size of what it reads.
func (r *rehearsalResult) readPartition(
	ctx context.Context, plan *restore.Plan, t *restore.Topic, p *restore.Partition, l serving.LeaderLog,
	count func(bytes int),
) error {
	var groups coordlog.Groups
	got := restoredOffsets{start: l.LocalStart(), filledEnd: l.LogEnd(), stableEnd: l.LastStable(), end: l.LogEnd()}
	err := readLog(ctx, l.Reader, func(h batch.Header, raw []byte) error {
		count(len(raw))
		if t.Name == metadata.OffsetsTopic {
			return groups.Apply(raw)
		}
		got.addBatch(&h, l.Epoch)
		return batch.Records(raw, maxDecompressedBytes, func(record batch.Record) error {
			if !t.Internal && !h.IsControl() && record.Offset >= p.LocalStart {
				r.Records++
			}
			return nil
		})
	})
	if err == nil && !t.Internal {
		err = got.check(p)
	}
	if err != nil {
		return err
	}
	names := map[string]bool{}
	for _, offset := range groups.Offsets(nil) {
		names[offset.Group] = true
	}
	r.Groups += len(names) + len(groups.ShareGroups)
	return plan.ReadHistory(ctx, p, p.Start, func(b archive.Block) error {
		count(len(b.Batches))
		return r.countRecords(b)
	})
}

// restoredOffsets are the offsets of a restored log whose batches are all committed.
type restoredOffsets struct {
	start     int64
	filledEnd int64 // the end of what the restore has written; the leader has skipped the offsets from here on
	stableEnd int64
	end       int64
}

// addBatch takes the next batch of the log into account. The skipped offsets must not hide that records are missing.
func (o *restoredOffsets) addBatch(h *batch.Header, leaderEpoch int32) {
	if salvage.IsReplacement(h) && h.LeaderEpoch == leaderEpoch && h.BaseOffset >= o.start {
		o.filledEnd = min(o.filledEnd, h.BaseOffset)
	}
}

// check compares the offsets with the plan. The restore may have added markers after the plan's end.
func (o *restoredOffsets) check(p *restore.Partition) error {
	switch {
	case o.start != p.LocalStart || o.filledEnd < p.End:
		return fmt.Errorf("it was restored from offset %d up to %d, but the plan has %d up to %d", o.start, o.filledEnd,
			p.LocalStart, p.End)
	case o.stableEnd != o.end:
		return fmt.Errorf("the restore has left a transaction open at offset %d", o.stableEnd)
	}
	return nil
}

// countRecords decodes and counts the records of a block of history.
func (r *rehearsalResult) countRecords(b archive.Block) error {
	return batch.Each(b.Batches, func(h batch.Header, raw []byte) error {
		return batch.Records(raw, maxDecompressedBytes, func(record batch.Record) error {
			if !h.IsControl() && b.First <= record.Offset && record.Offset < b.End {
				r.Records++
			}
			return nil
		})
	})
}

const (
	readBytes            = 4 << 20
	maxDecompressedBytes = 64 << 20
)

// readLog calls visit with each batch of a log, after checking its CRC.
func readLog(ctx context.Context, l *partition.Reader, visit func(batch.Header, []byte) error) error {
	for offset := l.LocalStart(); offset < l.LogEnd() && ctx.Err() == nil; {
		excerpt, err := l.ReadExcerpt(offset, readBytes)
		if err != nil {
			return err
		}
		err = batch.Each(excerpt.Batches, func(h batch.Header, raw []byte) error {
			if _, err := batch.CheckStored(raw); err != nil {
				return err
			}
			return visit(h, raw)
		})
		if err != nil {
			return err
		}
		offset = excerpt.End
	}
	return ctx.Err()
}

func (r *rehearsal) writeText(w io.Writer) error {
	for _, line := range r.Plan.Describe() {
		fmt.Fprintln(w, line)
	}
	if result := r.Result; result != nil {
		fmt.Fprintf(w, "restored onto one node in %.1f s; read back %s and the offsets of %s in %.1f s\n",
			result.RestoreSeconds, humanize.Count(result.Records, "record"), humanize.Count(result.Groups, "group"),
			result.ReadSeconds)
	}
	fmt.Fprintf(w, "if chronik.archive.url of the new nodes names this archive, first stop all old nodes and wait %.0f s; "+
		"the new ones exit until it has been idle that long\n", restore.MinIdle.Seconds())
	_, err := fmt.Fprintf(w, "to restore this state, %s\nafterwards, %s\n", r.step, restore.ClientAdvice)
	return err
}
