// Package consume implements `chronik consume`, which prints the records of a topic.
package consume

import (
	"cmp"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/groupstate"
	"chronik.dev/chronik/client/logread"
	"chronik.dev/chronik/client/recordtext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/client/txnstate"
	"chronik.dev/chronik/cmd/chronik/cli/exitcode"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
)

type consumeOptions struct {
	remote.ClientOptions
	schemas                               usage.SchemaFlags
	criteria                              logread.Criteria
	from, until, group, format, isolation string
	partitions                            []int32
	count                                 int64
	idle                                  time.Duration
	untilEnd                              bool // also set by --until
	fromBeginning                         bool
	dryRun                                bool
	share                                 bool // also set if the group exists and is a share group

	// validate derives these from the flags.
	end    session.Position
	filter logread.Filter
}

// defaultLayout is the default of --format.
const defaultLayout = `%v\n`

// untilEndIdleTimeout is the default of --timeout with --until-end or --until.
const untilEndIdleTimeout = 30 * time.Second

// Command returns `chronik consume`.
func Command(a *output.App) *cobra.Command {
	o := &consumeOptions{}
	o.Timeout = 15 * time.Second
	cmd := &cobra.Command{
		Use:   "consume TOPIC",
		Short: "Print the records of a topic",
		Long: `Print the records of a topic, starting at the beginning or at --from. The command waits for new
records until --count, --until, --until-end, --timeout or Ctrl-C stops it. With --group it joins
that consumer group, starts at the group's committed offsets, and commits the offset of each record after
printing it. Without --group it commits nothing, and with --dry-run it starts at the group's offsets
without joining or committing.

If GROUP is a share group, the command accepts each record after printing it. --share creates a share
group, which starts at the end of the topic unless its share.auto.offset.reset says otherwise.

--from and --until are ` + remote.PositionHelp + `.
A time stands for the first record at or after that time. --until stops each partition before that
position, or at its present end if that comes first. If an open transaction blocks committed records
before that position for 10 s, the command prints the records before it, and exits with 17.

--key, --key-regex, --value, --value-regex, --header and --where select records; a record must match
all that are given. The command still reads every record, and --count counts those that match.
Filters cannot be combined with --group.

--where is an expression of jq. Its input is the JSON of the value, and it can use $key, $headers,
$partition, $offset and $timestamp. A record on which it fails is skipped, and counted in a warning.

--decode prints keys and values in Avro, Protobuf or JSON Schema as JSON, and the filters match that
text. A record that cannot be decoded is explained in a warning, and printed as it is.

--format is one of:
  LAYOUT   text with verbs: %t topic, %p partition, %o offset, %d timestamp in ms, %k key,
           %v value, %h{%k=%v } headers, \n and \t (franz-go's kgo.NewRecordFormatter documents
           all verbs); the default is '%v\n'
  json     one line of JSON per record, without the envelope of -o ndjson
  raw      only the bytes of the values

On a terminal, unprintable characters of a record are escaped. A pipe or a file gets them unchanged.`,
		Example: `  chronik consume orders --until-end
  chronik consume orders --from -10 --format '%p %o %k %v %h{%k=%v }\n'
  chronik consume orders --partition 0 --from 0 --count 5 -o json
  chronik consume orders --from 2h --until 1h --key user-1
  chronik consume orders --until-end --header source=web --value-regex 'fail(ed)?'
  chronik consume orders --until-end --where '.id == 4711'
  chronik consume orders --decode --schema-registry https://registry.example.org
  chronik consume orders --group billing --timeout 10s`,
		GroupID: usage.GroupAdminister,
		Args:    cobra.ExactArgs(1),
		RunE:    func(cmd *cobra.Command, args []string) error { return o.run(a, cmd, args[0]) },

		ValidArgsFunction: remote.FirstArgOnly(remote.CompleteTopics(&o.ClientOptions)),
	}
	o.addFlags(a, cmd)
	cmd.Long += "\n\nRead-only without --group."
	return usage.WithEffect(cmd, "Changes the cluster with --group: the command commits offsets.")
}

func (o *consumeOptions) addFlags(a *output.App, cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&o.from, "from", "beginning",
		"`POSITION` to start at; with --group, applies only to partitions without a committed offset")
	f.BoolVar(&o.fromBeginning, "from-beginning", false, "the same as --from beginning")
	f.StringVar(&o.until, "until", "", "stop before `POSITION`")
	usage.FilterFlags(cmd, &o.criteria, "print")
	o.schemas.AddDecodeFlag(cmd)
	usage.DryRunFlag(cmd, &o.dryRun)
	f.Int32SliceVarP(&o.partitions, "partition", "p", nil, "consume only these partitions, as `N,N`")
	f.StringVarP(&o.group, "group", "g", "", "consume as a member of `GROUP` and commit offsets")
	f.BoolVar(&o.share, "share", false, "the group is a share group; needed only if it does not exist yet")
	f.Int64VarP(&o.count, "count", "n", 0, "stop after `N` records; 0 means no limit")
	f.BoolVar(&o.untilEnd, "until-end", false,
		"stop at the end offsets that the partitions had when the command started")
	usage.DurationFlag(f, &o.idle, "timeout", 0, "stop when no record arrives for `DURATION`, with exit code 14 if "+
		"--count or the end was not reached; 0 means never, or 30s with --until and --until-end")
	f.StringVar(&o.format, "format", defaultLayout, "output `FORMAT` of a record: a layout, json or raw")
	f.StringVar(&o.isolation, "isolation", "committed", "isolation `LEVEL`: committed (read_committed) skips records "+
		"of open and aborted transactions; uncommitted (read_uncommitted) includes them")
	usage.CompleteFlag(cmd, "group", remote.CompleteGroups(&o.ClientOptions))
	usage.CompleteValues(cmd, "from", "beginning", "end")
	usage.CompleteValues(cmd, "until", "end")
	usage.CompleteValues(cmd, "format", "json", "raw")
	usage.CompleteValues(cmd, "isolation", "committed", "uncommitted")
	o.AddConnectionFlags(cmd)
	usage.FormatFlag(a, cmd)
	cmd.MarkFlagsMutuallyExclusive("output", "format")
	cmd.MarkFlagsMutuallyExclusive("from", "from-beginning")
	cmd.MarkFlagsMutuallyExclusive("until", "until-end")
}

func (o *consumeOptions) run(a *output.App, cmd *cobra.Command, topic string) error {
	if cmd.Flags().Changed("until") && o.until == "" {
		return usage.Errorf("--until is empty; use %s", remote.PositionHelp)
	}
	if cmd.Flags().Changed("from-beginning") && !o.fromBeginning {
		o.from = "end"
	}
	position, format, err := o.validate()
	if err == nil {
		err = o.schemas.Load(cmd, a.Host.FS)
	}
	if err != nil {
		return err
	}
	output.LimitHeap()
	ctx, stop := a.Host.NotifyStop(cmd.Context())
	defer stop()
	outages := &remote.OutageReporter{App: a}
	// Control records are kept so that --until-end can advance past a transaction marker at the end of a partition.
	opts := []kgo.Opt{
		kgo.KeepControlRecords(), kgo.FetchIsolationLevel(kgo.ReadUncommitted()), kgo.WithHooks(outages),
		kgo.FetchMaxWait(time.Second),
	}
	committed := o.isolation == "committed"
	if committed {
		opts = append(opts, kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	}
	if o.group != "" && !o.dryRun {
		o.ExpectChange()
	}
	s, err := o.Connect(ctx)
	if err != nil {
		return err
	}
	defer s.Close()
	s.Purpose = acl.Read
	begin, err := o.resolveStart(s, topic, position, committed)
	if err != nil {
		return err
	}
	if err := o.checkShareFlags(cmd); err != nil {
		return err
	}
	end, err := o.resolveEnd(s, topic, begin, committed)
	if err != nil {
		return err
	}
	outages.Enable()
	c := &consumer{o: o, topic: topic, next: begin, end: end.Ends, outages: outages, session: s}
	if o.schemas.Decode {
		if err := c.enableDecoding(ctx, a); err != nil {
			return err
		}
	}
	closeOutput := c.openOutput(a, format)
	failure := c.runUntilPipeCloses(ctx, s.Address, opts, position)
	if failure == nil && c.reason == "end" && end.CountBlocked() > 0 {
		c.reason = "transaction"
		failure = exit.Errorf(exit.Incomplete, "stopped before the end: %s; --isolation uncommitted reads on, and "+
			"also prints the records of open and aborted transactions", end.DescribeBlocked(s, topic))
	}
	if err := closeOutput(); err != nil {
		return err
	}
	if c.undecided.Records > 0 {
		a.Warn(c.undecided.Warning())
	}
	if len(o.filter) > 0 {
		a.Hint("%d of %s matched", c.printed, humanize.Count(c.printed+c.skipped, "record"))
	} else {
		a.Hint("%s", humanize.Count(c.printed, "record"))
	}
	return cmp.Or(failure, c.report.Close())
}

func (o *consumeOptions) validate() (session.Position, *recordtext.Format, error) {
	now := time.Now()
	position, err := remote.ParsePosition("--from", o.from, now)
	o.end = session.EndPosition()
	if err == nil && o.until != "" {
		o.untilEnd = true
		if o.end, err = remote.ParsePosition("--until", o.until, now); err == nil && o.end.IsBefore(position) {
			err = usage.Errorf("--until %s is before --from %s", o.until, o.from)
		}
	}
	if err == nil {
		o.filter, err = o.criteria.Compile()
	}
	if err != nil {
		return position, nil, err
	}
	format, err := recordtext.NewFormat(o.format)
	switch {
	case err != nil:
		return position, nil, usage.Error(fmt.Errorf("--format: %w", err))
	case usage.CheckOneOf("--isolation", o.isolation, "committed", "uncommitted") != nil:
		return position, nil, usage.CheckOneOf("--isolation", o.isolation, "committed", "uncommitted")
	case o.count < 0:
		return position, nil, usage.Errorf("--count cannot be negative")
	case o.share && o.group == "":
		return position, nil, usage.Errorf("--share needs --group")
	case o.group != "" && len(o.filter) > 0:
		return position, nil, usage.Errorf("--group cannot be combined with a filter: the group would commit the " +
			"offsets of records that were not printed, and never read them")
	case o.group != "" && len(o.partitions) > 0:
		return position, nil, usage.Errorf(
			"--group and --partition cannot be combined: the group assigns the partitions")
	}
	for _, p := range o.partitions {
		if p < 0 {
			return position, nil, usage.Errorf("--partition %d is not a valid partition", p)
		}
	}
	if o.untilEnd {
		o.idle = cmp.Or(o.idle, untilEndIdleTimeout)
	}
	return position, format, nil
}

// resolveStart returns the start position and the end offset of every selected partition.
func (o *consumeOptions) resolveStart(
	s *session.Session, topic string, position session.Position, committed bool,
) (map[int32]session.OffsetRange, error) {
	all, err := s.ResolveInPartitions(position, committed, topic, o.partitions)
	if err != nil {
		return nil, err
	}
	for p, b := range all {
		if o.group == "" && (b.Offset < b.Start || b.Offset > b.End) {
			return nil, exit.Errorf(exit.NotFound,
				"%s-%d has no offset %d: its offsets range from %d to %d; choose another --from or --partition", topic,
				p, b.Offset, b.Start, b.End)
		}
	}
	if o.group == "" {
		return all, nil
	}
	if err := o.applyCommittedOffsets(s, topic, all); err != nil {
		return nil, err
	}
	if o.dryRun {
		// From here on, the command reads as it does without a group, where an offset must be in range.
		o.group = ""
		for p, b := range all {
			b.Offset = min(max(b.Offset, b.Start), b.End)
			all[p] = b
		}
	}
	return all, nil
}

// resolveEnd returns the offset before which --until or --until-end stops in each partition of begin.
func (o *consumeOptions) resolveEnd(
	s *session.Session, topic string, begin map[int32]session.OffsetRange, committed bool,
) (*txnstate.Readable, error) {
	end := &txnstate.Readable{Ends: map[int32]int64{}}
	if !o.untilEnd {
		return end, nil
	}
	limits, err := s.ResolveInPartitions(o.end, false, topic, o.partitions)
	if err != nil {
		return nil, err
	}
	ranges, isStable := map[int32]txnstate.Range{}, true
	for p, b := range begin {
		end.Ends[p] = min(limits[p].End, limits[p].Offset)
		ranges[p] = txnstate.Range{First: max(b.Offset, b.Start), End: end.Ends[p]}
		isStable = isStable && end.Ends[p] <= b.End
	}
	if isStable || !committed {
		return end, nil
	}
	all, err := s.LookupTopics(topic)
	if err != nil {
		return nil, err
	}
	return txnstate.FindReadable(s, all[topic], ranges)
}

// resetStep returns the command that gives the group a new offset in a partition.
func (o *consumeOptions) resetStep(s *session.Session, topic string, partition int32, to any) advice.Step {
	return s.Advice.Command("group reset-offsets", o.group).
		Flag("--topic", fmt.Sprintf("%s:%d", topic, partition)).Flag("--to", to).Switch("--apply")
}

// applyCommittedOffsets moves the start position of each partition to the group's committed offset, if there is one.
func (o *consumeOptions) applyCommittedOffsets(
	s *session.Session, topic string, all map[int32]session.OffsetRange,
) error {
	g, err := groupstate.Describe(s, o.group)
	if exitcode.Of(err) == exit.NotFound {
		return nil
	}
	if err != nil {
		return err
	}
	if o.share && !g.IsShare() {
		return usage.Errorf("--share: group %s uses the %s protocol; choose another name", g.Group, g.Type)
	}
	o.share = g.IsShare()
	for _, p := range g.Partitions {
		if p.Topic == topic && p.StateLost {
			return exit.Refusedf("refused: share group %s has lost its state for %s-%d; choose a start offset: %s",
				o.group, topic, p.Partition, o.resetStep(s, p.Topic, p.Partition, "OFFSET"))
		}
		b, ok := all[p.Partition]
		if !ok || p.Topic != topic || p.Committed == nil {
			continue
		}
		if p.IsPastEnd() {
			return exit.Refusedf("refused: group %s committed offset %d of %s-%d, which ends at %d: the log was "+
				"truncated or restored to an older state, and the group would skip the records written since; "+
				"reset its offset: %s", o.group, *p.Committed, topic, p.Partition, *p.End,
				o.resetStep(s, p.Topic, p.Partition, "OFFSET"))
		}
		b.Offset = *p.Committed
		all[p.Partition] = b
	}
	return nil
}
