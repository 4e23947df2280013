package wal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/security/dial"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/client/acltext"
	"chronik.dev/chronik/cmd/chronik/cli/contexts"
	"chronik.dev/chronik/cmd/chronik/cli/inspect"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/planning"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/repair/kafka/importer"
	"chronik.dev/chronik/repair/replay"
	"chronik.dev/chronik/walinspect"
)

const connectTimeout = 5 * time.Second // for each connection to the target cluster

type walReplayOptions struct {
	toDir, to    string
	skipDamaged  bool
	keepUnproven bool
	nodeID       int32
	dryRun, yes  bool
	realRun      advice.Step      // the command without --dry-run
	bar          *output.Progress // of a replay into a directory

	wal      *replay.BareWAL // nil unless the source is only a WAL
	topics   []string
	prefix   string
	create   bool
	unshared bool
	rate     int64
	resume   string
	config   string
	timeout  time.Duration
}

const walReplayHelp = `Replay the contents of the data directory DIR as the node would recover them at its next startup.
DIR is not modified, and its node must be stopped.

--to-dir OUT creates the data directory OUT, which must not exist. The partition logs are copied up
to the checkpoint (sharing blocks with DIR if the file system supports that), the WAL after the
checkpoint is replayed by the broker's own recovery code, and the metadata is rebuilt from the Raft
snapshot and log. Each partition is then compared with DIR batch by batch. The identity file is
written last. OUT has the same node identity as DIR: start one of them, never both. An interrupted
replay leaves an unfinished OUT, on which no node starts. Run it again with another OUT.

If the arguments are the log directories of a stopped Apache Kafka cluster, --to-dir OUT imports
that cluster as one chronik node, with the same offsets, topic IDs and settings, ACLs, quotas, SCRAM
users and group offsets. Name the directories of all brokers and controllers: a batch that is
damaged in one replica is taken from another.

--to HOST:PORT produces the records to a running chronik or Apache Kafka cluster, preserving
partitions, order, timestamps, keys and headers. Each record is written exactly once, even if this
command or the cluster is killed. Progress is fsynced to a resume file (--resume FILE), which is
kept in two copies, FILE.0 and FILE.1. Run the same command again to resume.

If a topic of the target would delete replayed records at once, by its retention or by compaction,
the command asks for confirmation before it writes anything; without a terminal, pass --yes. To keep
the records, create the topic with a longer retention first.

With --to, the source may also be a wal/ directory, or one or more of its segments (.wal). They hold
only recent records, and no settings or bulk writes; the report says what they cannot tell. Name a
topic that they know only by its ID with --topic ID=NAME.

--unshared is for a node that has returned after a recovery without it. It sends only the records
that the cluster lacks. If the node has set its files aside, it reads those, and the node may run.

Batches are sent as stored, except that those a broker would reject (compacted ones, or those with
broker-assigned timestamps) are re-encoded. Control batches, records of aborted or open
transactions, and internal topics such as __consumer_offsets are not sent.

If damage has destroyed data, the replay lists the lost ranges and stops without leaving any output.
--skip-damaged continues without that data; the exit code still reports the loss. With --to-dir,
OUT then has empty batches in place of the damaged ones, unless it is a member of a cluster.
Sectors and files that the disk cannot read count as damage, and the exit code is then 6.

Exit codes:
  0   success
  3   corruption: data is lost, or the copy differs
  5   the node is running
  6   I/O error
  7   refused: OUT exists, the target has too few partitions or is the source cluster, the resume
      file belongs to another replay, or --yes is missing
  9   out of disk space
  10  ambiguous ("undecided") damage
  11  the target is unreachable
  12  DIR or a topic was not found
  14  the target stopped acknowledging records`

func newWalReplay(a *output.App) *cobra.Command {
	o := &walReplayOptions{}
	cmd := &cobra.Command{
		Use:   "replay DIR... (--to-dir OUT | --to HOST:PORT)",
		Short: "Replay a data directory or a WAL into a new directory or a running cluster",
		Long:  walReplayHelp,
		Example: `  chronik wal replay ./chronik-data --to-dir ./replayed
  chronik wal replay kafka1/ kafka2/ kafka3/ --to-dir ./chronik-data
  chronik wal replay ./chronik-data --to 127.0.0.1:9092 --prefix restored. --create
  chronik wal replay ./chronik-data --to 127.0.0.1:9092 --topic orders=orders-2 --rate 20
  chronik wal replay ./saved/wal --to 127.0.0.1:9092 --create`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return o.run(a, cmd, args) },
	}
	f := cmd.Flags()
	f.StringVar(&o.toDir, "to-dir", "", "new data `directory` to create")
	f.StringVar(&o.to, "to", "", "`HOST:PORT` of a broker in the target cluster")
	f.BoolVar(&o.skipDamaged, "skip-damaged", false, "continue even if damage has destroyed data")
	f.BoolVar(&o.keepUnproven, "keep-unproven", false, "with --to-dir and --skip-damaged: "+planning.KeepUnprovenUsage)
	f.Int32Var(&o.nodeID, "node-id", defaultNodeID,
		"when importing Apache Kafka: the node `ID` of the new directory")
	f.StringArrayVar(&o.topics, "topic", nil,
		"with --to: replay only this topic, given as `NAME[=NEW]` to rename it; repeatable")
	f.StringVar(&o.prefix, "prefix", "", "with --to: add this prefix to every topic name")
	f.BoolVar(&o.create, "create", false,
		"with --to: create missing topics with the source's partition count and configuration")
	f.BoolVar(&o.unshared, "unshared", false,
		"with --to: replay only the records that a recovery of DIR's cluster has continued without")
	usage.RateFlag(f, &o.rate, "rate", usage.RateSyntax{BareUnit: "MB", AllowsZero: true},
		"with --to: limit throughput to `RATE`")
	f.StringVar(&o.resume, "resume", "",
		"with --to: resume `file` (default chronik-replay-ID.resume in the current directory)")
	usage.DurationFlag(f, &o.timeout, "timeout", 2*time.Minute,
		"with --to: fail after this long without an acknowledgement")
	usage.CommandConfigFlag(cmd, &o.config)
	usage.ConfirmFlags(cmd, &o.yes, &o.dryRun)
	_ = cmd.MarkFlagDirname("to-dir")
	cmd.MarkFlagsOneRequired("to-dir", "to")
	cmd.MarkFlagsMutuallyExclusive("to-dir", "to")
	return usage.Declare(a, cmd, usage.CreatesOutput)
}

// run selects the kind of replay by the target and by what the directories are.
func (o *walReplayOptions) run(a *output.App, cmd *cobra.Command, dirs []string) error {
	o.realRun = usage.Invocation(cmd)
	if err := walinspect.CheckNotPacked(a.Host.FS, dirs[0]); err != nil {
		return replayError(dirs[0], err)
	}
	kafka := slices.ContainsFunc(dirs, func(dir string) bool { return len(importer.FindDirs(a.Host.FS, dir)) > 0 })
	o.wal = replay.FindBareWAL(a.Host.FS, dirs)
	switch {
	case o.wal != nil && o.to == "":
		return usage.Errorf("a WAL alone lacks the metadata and the earlier records of a data directory; start a " +
			"node, and replay the WAL into it with --to HOST:PORT --create")
	case kafka && o.to != "":
		return usage.Errorf("--to cannot read the log directories of Apache Kafka; import them with --to-dir OUT " +
			"first, and then replay OUT")
	case !kafka && o.wal == nil && len(dirs) > 1:
		return usage.Errorf("none of the %d directories is a log directory of Apache Kafka, and chronik's data "+
			"directories are replayed one at a time", len(dirs))
	case !kafka && cmd.Flags().Changed("node-id"):
		return usage.Errorf("--node-id can be used only to import Apache Kafka; a replayed directory keeps its node ID")
	case o.keepUnproven && (o.to != "" || !o.skipDamaged):
		return usage.Errorf("--keep-unproven can be used only with --to-dir and --skip-damaged")
	case o.to != "":
		return o.runCluster(cmd.Context(), a, dirs[0])
	}
	for _, name := range []string{
		"topic", "prefix", "create", "unshared", "rate", "resume", "timeout", "command-config",
	} {
		if cmd.Flags().Changed(name) {
			return usage.Errorf("--%s can be used only with --to, not with --to-dir", name)
		}
	}
	if err := datadir.CheckUnfinishedCopy(a.Host.FS, o.toDir); err != nil {
		return exit.Refusedf("refused: %w", err)
	}
	return o.runInterruptibly(cmd.Context(), a, func() error {
		if kafka {
			return o.runImport(a, dirs)
		}
		return o.runDir(a, dirs[0])
	})
}

// runInterruptibly runs a replay into a directory. If the process is asked to stop, it says what the replay leaves
// behind, and returns without waiting for it. The output is then as after a crash.
func (o *walReplayOptions) runInterruptibly(ctx context.Context, a *output.App, run func() error) error {
	ctx, stop := a.Host.NotifyStop(ctx)
	defer stop()
	o.bar = a.NewProgress()
	defer o.bar.Close()
	done := make(chan error, 1)
	go func() { done <- run() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	if err := datadir.CheckUnfinishedCopy(a.Host.FS, o.toDir); err != nil {
		return exit.Errorf(exit.Failed, "interrupted: %w", err)
	}
	return exit.Errorf(exit.Failed, "interrupted; run the command again")
}

// replayGCPercent lowers the peak memory of a replay. Its heap is a few large buffers, which are cheap to collect.
const replayGCPercent = 25

func (o *walReplayOptions) runDir(a *output.App, dir string) error {
	defer debug.SetGCPercent(debug.SetGCPercent(replayGCPercent))
	bar := o.bar
	options := replay.DirOptions{
		FS: a.Host.FS, Dir: dir, Out: o.toDir, SkipDamaged: o.skipDamaged, Progress: bar.Update,
		SHA256:  a.Format != output.FormatTable,
		Salvage: replay.SalvageOptions{Tool: output.BuildInfo().Version, KeepUnproven: o.keepUnproven},
	}
	if o.dryRun {
		preview, err := replay.PreviewDir(options)
		bar.Clear()
		if err != nil {
			return replayError(dir, err)
		}
		return o.printPreview(a, preview)
	}
	report, err := replay.ToDir(options)
	bar.Clear()
	if err != nil {
		return replayError(dir, err)
	}
	if err := output.PrintDocument(a, "wal-replay-dir", report, dirReportText); err != nil {
		return err
	}
	if report.Different > 0 {
		return exit.Errorf(exit.Corrupt,
			"the copy of %s differs from %s; run 'chronik wal verify --deep' on both directories",
			humanize.Count(report.Different, "partition"), dir)
	}
	switch {
	case len(report.Unreadable) > 0:
		return &exit.Error{Code: exit.IO}
	case len(report.Lost) == 0 && len(report.Accepted) > 0:
		// No record is missing, but the repair has aborted a transaction that may have been committed.
		return &exit.Error{Code: exit.Corrupt}
	}
	return lossError(report.Lost)
}

func (o *walReplayOptions) runCluster(ctx context.Context, a *output.App, dir string) error {
	topics := map[string]string{}
	for _, t := range o.topics {
		name, as, renamed := strings.Cut(t, "=")
		if name == "" || (renamed && as == "") {
			return usage.Errorf("invalid --topic %s; expected NAME or NAME=NEW", t)
		}
		if _, twice := topics[name]; twice {
			return usage.Errorf("--topic %s is given twice", name)
		}
		topics[name] = as
	}
	if o.timeout <= 0 {
		return usage.Errorf("--timeout must be positive")
	}
	dialer, err := dial.Load(usage.CommandConfig(o.config), output.PromptPassword)
	if err != nil {
		return err
	}
	dialer.Dial = a.Host.Dial
	output.WarnEach(a.Context(ctx), dialer.Warnings())
	if !o.dryRun {
		describe := func() (remote.Cluster, error) { return remote.DescribeAddress(ctx, o.to, dialer, connectTimeout) }
		if err := remote.CheckUnguarded(a.Context(ctx), contexts.Target{}, describe); err != nil {
			return err
		}
	}
	ctx, stop := a.Host.NotifyStop(ctx)
	defer stop()
	bar := a.NewProgress()
	defer bar.Clear()
	var refusal error
	options := replay.ClusterOptions{
		FS:          a.Host.FS,
		Dir:         dir,
		WAL:         o.wal,
		Address:     o.to,
		Topics:      topics,
		Prefix:      o.prefix,
		Create:      o.create,
		Unshared:    o.unshared,
		Resume:      o.resume,
		Rate:        float64(o.rate),
		Timeout:     o.timeout,
		SkipDamaged: o.skipDamaged,
		Progress:    bar.Update,
		Client:      dialer.Options(connectTimeout),
		Open:        dialer.Open,
		Confirm: func(consequence ...string) error {
			bar.Clear()
			refusal = a.ConfirmChange(o.yes, consequence...)
			return refusal
		},
	}
	if o.dryRun {
		preview, err := replay.PreviewCluster(ctx, options)
		if err != nil {
			return o.clusterError(ctx, dialer, dir, err)
		}
		return o.printPreview(a, preview)
	}
	report, err := replay.ToCluster(ctx, options)
	bar.Clear()
	if refusal != nil {
		return refusal
	}
	if err != nil {
		return o.clusterError(ctx, dialer, dir, err)
	}
	if err := output.PrintDocument(a, "wal-replay", report, clusterReportText); err != nil {
		return err
	}
	return lossError(report.Lost)
}

// clusterError explains why a replay to a cluster has failed, and attaches the exit code.
func (o *walReplayOptions) clusterError(ctx context.Context, d *dial.Dialer, dir string, err error) error {
	if why := o.explainRejection(ctx, d, err); why != nil {
		return fmt.Errorf("cannot replay %s: %w", dir, why)
	}
	if errors.Is(err, context.Canceled) && ctx.Err() != nil {
		return exit.Errorf(exit.Failed, "interrupted; run the same command again to resume")
	}
	return replayError(dir, err)
}

// explainRejection explains an authentication or authorization failure at the target cluster. It returns nil for other
// errors.
func (o *walReplayOptions) explainRejection(ctx context.Context, d *dial.Dialer, err error) error {
	if errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, kerr.ClusterAuthorizationFailed) {
		principal := acltext.FormatPrincipal(acltext.ParsePrincipal(cmp.Or(d.Principal(ctx, o.to), "PRINCIPAL")))
		return fmt.Errorf("%w; an administrator can grant access: %s", err,
			advice.Command("acl allow", principal, "read,write,create", "topic:*").Flag("--bootstrap", o.to))
	}
	if (errors.Is(err, replay.ErrUnreachable) || errors.Is(err, kerr.SaslAuthenticationFailed)) && ctx.Err() == nil {
		return d.Explain(o.to, err)
	}
	return nil
}

// replayError attaches the exit code to an error from package replay.
func replayError(dir string, err error) error {
	err = fmt.Errorf("cannot replay %s: %w", dir, err)
	var damage *replay.DamageError
	if errors.As(err, &damage) {
		if len(damage.Unreadable) > 0 {
			return &exit.Error{Code: exit.IO, Err: err}
		}
		return &exit.Error{Code: lossCode(damage.Lost), Err: err}
	}
	for _, c := range []struct {
		cause error
		code  int
	}{
		{replay.ErrRefused, exit.Refused},
		{replay.ErrNodeStarted, exit.Running},
		{replay.ErrUnreachable, exit.Unreachable},
		{replay.ErrNoTopic, exit.NotFound},
		{replay.ErrStalled, exit.Timeout},
	} {
		if errors.Is(err, c.cause) {
			return &exit.Error{Code: c.code, Err: err}
		}
	}
	return err
}

// lossError returns an error with the exit code for a replay that skipped damaged data, or nil if it skipped none.
func lossError(lost []replay.Loss) error {
	if len(lost) == 0 {
		return nil
	}
	return &exit.Error{Code: lossCode(lost)}
}

// lossCode returns the exit code for the most severe loss.
func lossCode(lost []replay.Loss) int {
	code := exit.Ambiguous
	if replay.HasRemote(lost) {
		code = exit.Corrupt
	}
	for _, l := range lost {
		switch inspect.VerdictCode(finding.Verdict(l.Verdict)) {
		case exit.IO:
			return exit.IO
		case exit.Corrupt:
			code = exit.Corrupt
		}
	}
	return code
}

func dirReportText(r *replay.DirReport, w io.Writer) error {
	t := output.Table{
		To: w, Headers: []string{"TOPIC", "PARTITION", "OFFSETS", "RECORDS", "SIZE", "COMPARED", "RESULT"},
	}
	omitted := 0
	for _, p := range r.Partitions {
		if metadata.IsCoordinatorTopic(p.Topic) && p.End == 0 && p.Result != replay.Different {
			omitted++
			continue
		}
		compared := "-"
		if p.Result != replay.WALOnly && p.Result != replay.NotCompared {
			compared = fmt.Sprintf("[%d, %d)", p.LogStart, p.Common)
		}
		t.Row(p.Topic, fmt.Sprint(p.Partition), fmt.Sprintf("[%d, %d)", p.LogStart, p.End),
			fmt.Sprint(p.Records), humanize.Size(p.Bytes), compared, walinspect.DisplayKind(string(p.Result)))
	}
	if err := t.Flush(); err != nil {
		return err
	}
	if omitted > 0 {
		output.Printf(w, "not listed: %s of internal topics\n", humanize.Count(omitted, "empty partition"))
	}
	inspect.WriteArchivedRanges(w, r.OnlyInArchive)
	writeDamage(r, w)
	output.Printf(w, "%s: LSN %d (checkpoint %d and %s after it); %s, %s: %d equal, %d "+
		"different, %d in the WAL only\n",
		r.Out, r.LSN, r.Checkpoint, humanize.Count(r.Frames, "frame"),
		humanize.Count(len(r.Partitions), "partition"), humanize.Count(r.Records, "record"), r.Equal,
		r.Different, r.WALOnly)
	if r.Torn > 0 {
		fmt.Fprintln(w, "an interrupted write at the end of the WAL was truncated; none of it had been acknowledged")
	}
	output.Printf(w, "metadata: index %d, %s, hash %s\n", r.Metadata.Index,
		humanize.Count(r.Metadata.Topics, "topic"), r.Metadata.Hash)
	return output.Printf(w,
		"%s is a copy of node %d of cluster %s, with the same directory ID: start it instead of %s, never both\n",
		r.Out, r.Identity.NodeID, r.Identity.ClusterID, r.Source)
}

func writeUnreadable(w io.Writer, ranges []replay.Unreadable) {
	for i, u := range ranges {
		if i == planning.MaxPrintedSteps {
			output.Printf(w, "unreadable: %s more; -o json lists them\n", humanize.Count(len(ranges)-i, "range"))
			break
		}
		output.Printf(w, "unreadable: %s\n", u)
	}
}

// writeDamage describes what the source has lost, and what the repair of the copy has done about it.
func writeDamage(r *replay.DirReport, w io.Writer) {
	writeUnreadable(w, r.Unreadable)
	output.PrintEach(w, "skipped: %s", r.Lost)
	if len(r.Repair)+len(r.Transactions)+len(r.Accepted) > 0 {
		output.Printf(w, "repair of %s:\n", r.Out)
	}
	output.PrintEach(w, "  %s", slices.Concat(r.Repair, r.Accepted))
	planning.WriteTransactions(w, r.Transactions)
	if r.Salvaged {
		output.Printf(w, "the damage is repaired in %s: consumers skip the lost offsets and aborted records\n", r.Out)
	} else if len(r.Lost)+len(r.Unreadable) > 0 {
		output.Printf(w, "%s keeps the damage, because its node can resync from other replicas; only if none is left: "+
			"%s\n", r.Out, advice.Command("repair plan", r.Out))
	}
}

func clusterReportText(r *replay.ClusterReport, w io.Writer) error {
	t := output.Table{
		To: w,
		Headers: []string{
			"TOPIC", "PARTITION", "OFFSETS", "TARGET", "RECORDS", "SIZE", "DUPLICATES", "TARGET OFFSETS",
		},
	}
	for _, p := range r.Partitions {
		at := "-"
		if p.First >= 0 {
			at = fmt.Sprintf("[%d, %d)", p.First, p.End)
		}
		t.Row(p.Topic, fmt.Sprint(p.Partition), fmt.Sprintf("[%d, %d)", p.From, p.To), p.Target,
			fmt.Sprint(p.Records), humanize.Size(p.Bytes), fmt.Sprint(p.Duplicates), at)
	}
	if err := t.Flush(); err != nil {
		return err
	}
	output.PrintEach(w, "skipped: %s", r.Lost)
	output.PrintEach(w, "note: %s", r.Notes)
	if len(r.Internal) > 0 {
		output.Printf(w, "internal topics not replayed: %s\n", strings.Join(r.Internal, ", "))
	}
	if r.Control+r.Aborted+r.Open > 0 {
		output.Printf(w, "not sent: %s, %s of aborted and %d of open transactions\n",
			humanize.Count(r.Control, "control batch"),
			humanize.Count(r.Aborted, "record"), r.Open)
	}
	what := "replayed"
	switch {
	case r.Finished:
		what = "an earlier run already finished, so nothing was resent:"
	case r.Resumed:
		what = "resumed and finished:"
	}
	return output.Printf(w, "%s %s in %s (%s) to cluster %s, %s had already been written; "+
		"this run sent %s in %.1f s; resume file %s\n",
		what, humanize.Count(r.Records, "record"), humanize.Count(r.Batches, "batch"), humanize.Size(r.Bytes),
		r.Cluster, humanize.Count(r.Duplicates, "batch"), humanize.Size(r.Sent), r.Seconds,
		r.Resume)
}
