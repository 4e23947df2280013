package topic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/client/logread"
	"chronik.dev/chronik/client/placement"
	"chronik.dev/chronik/client/recordcopy"
	"chronik.dev/chronik/cmd/chronik/cli/contexts"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
)

const copyHelp = `Copy the committed records of SOURCE to TARGET, which is in the same cluster or in that of
--to-context. The source is not changed. --create creates a missing target like the source.

Exit code 0 means that the target has received every selected record once, each key in one partition
and in the source's order, and that no key of a compacted target has gone back to an older value. The
command first reads and checks all records, and copies none if it would break that, or if the target
would delete any at once (exit code 7). If records cannot be read, because an open transaction blocks
them or the source has deleted them, it copies the others and exits with 17. Each message counts what
is affected, and names the KIND with which --accept allows it.

A record keeps its key, value, headers and timestamp. It goes where the target's producers put its
key, as with 'chronik produce'. The range and the filters are those of 'chronik consume'.

The records are written in transactions, together with the progress. A later run with the same topics
copies only the records that no run has copied, even after a crash. Consumers with
isolation.level=read_committed see each record once. Others may see the last transaction of a run
that failed or was killed twice, which is at most 5,000 records.`

var errInterrupted = errors.New("interrupted")

type copyOptions struct {
	remote.ClientOptions
	recordcopy.Options
	schemas          usage.SchemaFlags
	until, toContext string
	accepted         []string
	apply            bool
}

func newCopyCommand(a *output.App) *cobra.Command {
	o := &copyOptions{}
	o.Timeout = 30 * time.Second
	cmd := &cobra.Command{
		Use:   "copy SOURCE TARGET",
		Short: "Copy records to another topic or cluster, each once",
		Long:  copyHelp,
		Example: `  chronik topic copy orders.dlq orders --header error=timeout --new-timestamps
  chronik topic copy orders.dlq orders --header error=timeout --new-timestamps --apply
  chronik topic copy orders orders.v2 --create --apply
  chronik topic copy orders orders --context prod --to-context staging --from 1h --apply`,
		Args:              cobra.ExactArgs(2),
		RunE:              func(cmd *cobra.Command, args []string) error { return o.run(a, cmd, args[0], args[1]) },
		ValidArgsFunction: remote.CompleteTopics(&o.ClientOptions),
	}
	f := cmd.Flags()
	f.StringVar(&o.toContext, "to-context", "", "the context `NAME` of the target (default: the cluster of the source)")
	f.StringVar(&o.FromText, "from", "beginning", "`POSITION` to start at: "+remote.PositionHelp)
	f.StringVar(&o.until, "until", "end", "stop before `POSITION`")
	f.Int32SliceVarP(&o.Partitions, "partition", "p", nil, "copy only these partitions of the source, as `N,N`")
	f.Int64VarP(&o.Count, "count", "n", 0, "copy at most `N` further records; 0 means no limit")
	usage.FilterFlags(cmd, &o.Criteria, "copy")
	f.BoolVar(&o.schemas.Decode, "decode", false, "apply the filters to decoded Avro, Protobuf or JSON Schema")
	o.schemas.AddSourceFlags(cmd)
	f.StringVar(&o.Partitioner, "partitioner", "",
		"`NAME` of the partitioner: java, librdkafka, sarama, or a value of librdkafka's setting (default: detected)")
	f.BoolVar(&o.KeepsPartitions, "keep-partitions", false, "send records to the partitions that they came from")
	f.BoolVar(&o.IgnoresPartitions, "ignore-partitions", false,
		"spread records without a key; implies --accept reordered")
	f.BoolVar(&o.Creates, "create", false, "create a missing target with the partitions and settings of the source")
	f.BoolVar(&o.NewTimestamps, "new-timestamps", false, "give the copies the current time")
	f.BoolVar(&o.AcceptsDeletion, "yes", false, "also copy records that the target would delete or compact at once")
	f.StringSliceVar(&o.accepted, "accept", nil,
		"accept the shortfalls of these `KIND,KIND`: "+strings.Join(recordcopy.Kinds(), ", "))
	f.StringVar(&o.Name, "name", "", "keep a separate progress under `NAME`, in order to copy records again")
	f.StringVar(&o.ProgressTopic, "progress-topic", recordcopy.DefaultProgressTopic,
		"compacted `TOPIC` for the progress, in the target's cluster; it is created if necessary")
	usage.ApplyFlags(cmd, &o.apply, "copy the records")
	cmd.MarkFlagsMutuallyExclusive("keep-partitions", "ignore-partitions")
	cmd.MarkFlagsMutuallyExclusive("keep-partitions", "partitioner")
	usage.CompleteFlag(cmd, "to-context", contexts.CompleteNames)
	usage.CompleteValues(cmd, "from", "beginning", "end")
	usage.CompleteValues(cmd, "until", "end")
	usage.CompleteValues(cmd, "accept", recordcopy.Kinds()...)
	usage.CompleteValues(cmd, "partitioner", placement.Names()...)
	// Only the target is changed, so the source may have a read-only context.
	o.AddFlags(cmd)
	return usage.Declare(a, cmd, usage.ChangesClusterOnApply)
}

func (o *copyOptions) validate(a *output.App, cmd *cobra.Command) (err error) {
	// An unset shell variable must not select the source's cluster, or the progress of another copy.
	for _, name := range []string{"to-context", "name", "progress-topic", "partitioner"} {
		if f := cmd.Flag(name); f.Changed && f.Value.String() == "" {
			return usage.Errorf("--%s is empty; give it a value, or omit it", name)
		}
	}
	for _, kind := range o.accepted {
		if err := usage.CheckOneOf("--accept", kind, recordcopy.Kinds()...); err != nil {
			return err
		}
		o.Accepted = append(o.Accepted, recordcopy.Kind(kind))
	}
	now := time.Now()
	if o.From, err = remote.ParsePosition("--from", o.FromText, now); err != nil {
		return err
	}
	if o.Until, err = remote.ParsePosition("--until", o.until, now); err != nil {
		return err
	}
	filter, err := o.Criteria.Compile()
	switch {
	case err != nil:
		return err
	case o.Until.IsBefore(o.From):
		return usage.Errorf("--until %s is before --from %s", o.until, o.FromText)
	case o.Count < 0:
		return usage.Errorf("--count cannot be negative")
	case o.schemas.Decode && len(filter) == 0:
		return usage.Errorf("--decode applies only to filters, and records are copied as they are; add a filter " +
			"such as --where, or omit it")
	case o.Partitioner != "" && placement.Find(o.Partitioner) == nil:
		return usage.CheckOneOf("--partitioner", o.Partitioner, placement.Names()...)
	}
	return o.schemas.Load(cmd, a.Host.FS)
}

func (o *copyOptions) run(a *output.App, cmd *cobra.Command, source, target string) error {
	err := o.validate(a, cmd)
	if err != nil {
		return err
	}
	output.LimitHeap()
	ctx, stop := a.Host.NotifyStop(cmd.Context())
	defer stop()
	to := &o.ClientOptions
	if o.toContext != "" {
		to = o.ForContext(o.toContext)
	}
	if o.apply {
		to.ExpectChange()
	}
	bar := a.NewProgress()
	defer bar.Close()
	c := &recordcopy.Copy{Options: o.Options, ShowProgress: bar.Count, ExpectManyKeys: output.LiftHeapLimit}
	c.Source.Topic = source
	c.Target.Topic = target
	c.Warn = func(lines ...string) {
		bar.Clear()
		a.Warn(lines...)
	}
	if c.Target.Session, err = to.Connect(ctx); err != nil {
		return err
	}
	defer c.Target.Close()
	if c.Source.Session, err = o.Connect(ctx); err != nil {
		return err
	}
	defer c.Source.Close()
	// A message may be about either cluster, so it gets no prefix.
	output.NameCluster(ctx, "")
	if o.schemas.Decode {
		topic := logread.NewSchemaSource(c.Source.Session, o.schemas.Topic())
		if c.Decoder, err = o.schemas.NewDecoder(ctx, o.Registry, topic); err != nil {
			return err
		}
	}
	summary, err := c.Plan()
	if ctx.Err() != nil {
		return fmt.Errorf("%w; nothing was copied", errInterrupted)
	}
	if err != nil {
		return err
	}
	var failure error
	if o.apply && c.HasChanges() {
		// A second interrupt ends the process, and does not wait for the transaction.
		context.AfterFunc(ctx, stop)
		summary, failure = c.Apply(ctx, to.Connect)
	}
	if errors.Is(failure, context.Canceled) {
		failure = errInterrupted
	}
	bar.Close()
	return o.report(a, cmd, summary, failure)
}

// report prints the summary, which is nil if the copy has failed before its first transaction.
func (o *copyOptions) report(a *output.App, cmd *cobra.Command, summary *recordcopy.Summary, failure error) error {
	if summary == nil {
		return failure
	}
	summary.Applied, summary.Complete = o.apply, summary.Complete && failure == nil
	for _, s := range summary.Shortfalls {
		if s.Accepted {
			a.Warn(fmt.Sprintf("accepted as %s: %s", s.Kind, s.Message))
		}
	}
	err := output.PrintDocument(a, "topic-copy", summary, func(s *recordcopy.Summary, w io.Writer) error {
		return output.WriteLines(w, o.describe(s, usage.Invocation(cmd, "apply").Switch("--apply")))
	})
	switch {
	case exit.Code(failure) == exit.Refused:
		return fmt.Errorf("the copy is not complete: %w", failure)
	case failure != nil:
		return fmt.Errorf("the copy is not complete, and the same command continues it: %w", failure)
	}
	return cmp.Or(err, summary.Err())
}

func (o *copyOptions) describe(s *recordcopy.Summary, apply advice.Step) []string {
	target := s.Target
	if o.toContext != "" {
		target += " in context " + o.toContext
	}
	verb := "would copy"
	if s.Applied {
		verb = "copied"
	}
	first := fmt.Sprintf("%s %s from %s to %s", verb, humanize.Count(s.Records, "record"), s.Source, target)
	if s.Records > 0 {
		first += fmt.Sprintf(" (%s in %s)", humanize.Size(s.Bytes), humanize.Count(len(s.Partitions), "partition"))
	}
	lines := []string{first}
	add := func(isTrue bool, line string) {
		if isTrue {
			lines = append(lines, line)
		}
	}
	if t := s.Creates; t != nil {
		line := fmt.Sprintf("new topic: %s, %s", humanize.Count(t.Partitions, "partition"),
			humanize.Count(int32(t.Replicas), "replica"))
		for _, key := range slices.Sorted(maps.Keys(t.Settings)) {
			line += ", " + key + "=" + t.Settings[key]
		}
		lines = append(lines, line)
	}
	add(s.Records > 0 && s.Partitioner != "", "keys: placed by the partitioner "+s.Partitioner)
	add(s.Records > 0 && s.NewTimestamps, "timestamps: new")
	add(s.Records > 0 && !s.NewTimestamps, "timestamps: those of the source")
	add(s.Resumes, "range: from the start of the unfinished run, which this one continues")
	add(s.Skipped > 0, "not selected by the filters: "+humanize.Count(s.Skipped, "record"))
	add(s.CopiedByOthers > 0,
		"copied by earlier runs with other filters: "+humanize.Count(s.CopiedByOthers, "record"))
	add(s.EarlierOffsets > 0, fmt.Sprintf("covered by earlier runs: %s; to copy them again, pass a new --name",
		humanize.Count(s.EarlierOffsets, "offset")))
	add(!s.Complete && o.Count > 0 && s.Records == o.Count, "--count ends this run before the end of the range")
	add(!s.Applied && (s.Records > 0 || s.Creates != nil),
		"Nothing was changed. To copy the records, run: "+apply.Line())
	return lines
}
