package mirror

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/units"
)

// progressLogInterval is the time between two lines of progress if standard error is not a terminal.
const progressLogInterval = 10 * time.Second

type startOptions struct {
	changeOptions
	rate                                    int64
	from, topics, groups                    string
	excludeTopics, excludeGroups, copyAgain string
	forward, wait                           bool
	waitLimit                               time.Duration // 0 means none
}

func newStartCommand(a *output.App) *cobra.Command {
	o := &startOptions{}
	cmd := &cobra.Command{
		Use:   "start",
		Short: "Start, change or resume the link to a source",
		Long: `Start to copy the source. Its topics are read-only here until they are promoted. With
--forward-writes, this cluster accepts writes to them and passes them on to the source. Transactions
are not forwarded.

Run the command again to change the link or to resume it. Settings whose flags are omitted stay as
they are.

--dry-run says what would not carry over, and how much disk space and time the first copy needs.

If the source is a chronik cluster that has promoted topics of this one, those topics become read-only
and follow the source. The command then asks for confirmation; without a terminal, pass --yes.`,
		Example: `  chronik mirror start --from kafka1:9092 --dry-run
  chronik mirror start --from kafka1:9092 --rate 50MB/s --wait
  chronik mirror start --forward-writes --rate 0`,
		Args: func(cmd *cobra.Command, args []string) error {
			// The --wait of other commands takes a duration. Here it is optional, so it arrives as an argument.
			if len(args) == 1 && o.wait {
				if limit, err := units.ParseDuration(args[0]); err == nil && limit > 0 {
					o.waitLimit = limit
					return nil
				}
			}
			return cobra.NoArgs(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			change, err := o.parseChange(cmd)
			if err != nil {
				return err
			}
			return o.WithSession(func(s *session.Session, _ []string) error { return o.run(a, s, change) })(cmd, args)
		},
	}
	f := cmd.Flags()
	f.StringVar(&o.from, "from", "", "`HOST:PORT` of a broker of the source, or a comma-separated list")
	f.BoolVar(&o.forward, "forward-writes", false, "pass writes on to the source; --forward-writes=false ends that")
	f.StringVar(&o.topics, "topics", "", "copy only the topics whose whole name matches `REGEXP`")
	f.StringVar(&o.groups, "groups", "", "copy only the offsets of groups whose whole name matches `REGEXP`")
	f.StringVar(&o.excludeTopics, "exclude-topics", "", "leave out the topics whose whole name matches `REGEXP`")
	f.StringVar(&o.excludeGroups, "exclude-groups", "", "leave out the groups whose whole name matches `REGEXP`")
	f.StringVar(&o.copyAgain, "copy-again", "",
		"copy the topics that match `REGEXP` and were deleted here after their promotion")
	usage.RateFlag(f, &o.rate, "rate", usage.RateSyntax{BareUnit: "MB", AllowsZero: true},
		"limit the whole cluster to `RATE`")
	f.BoolVar(&o.wait, "wait", false, "wait for the first copy, and show its progress; --wait 10m limits the wait")
	usage.ConfirmFlags(cmd, &o.yes, &o.dryRun)
	cmd.MarkFlagsMutuallyExclusive("wait", "dry-run")
	return o.Declare(a, cmd, usage.ChangesCluster)
}

// parseChange returns the settings whose flags were given.
func (o *startOptions) parseChange(cmd *cobra.Command) (change operation.MirrorChange, err error) {
	given := cmd.Flags().Changed
	if given("from") {
		if o.from == "" {
			return change, usage.Errorf("--from is empty; give the address of the source, for example kafka1:9092")
		}
		change.From = &o.from
	}
	if given("forward-writes") {
		change.ForwardWrites = &o.forward
	}
	if given("topics") {
		change.Topics = &o.topics
	}
	if given("groups") {
		change.Groups = &o.groups
	}
	if given("exclude-topics") {
		change.ExcludeTopics = &o.excludeTopics
	}
	if given("exclude-groups") {
		change.ExcludeGroups = &o.excludeGroups
	}
	change.CopyAgain = o.copyAgain
	if given("rate") {
		change.Rate = &o.rate
	}
	return change, cmp.Or(checkPattern("--topics", o.topics), checkPattern("--groups", o.groups),
		checkPattern("--exclude-topics", o.excludeTopics), checkPattern("--exclude-groups", o.excludeGroups),
		checkPattern("--copy-again", o.copyAgain))
}

func (o *startOptions) run(a *output.App, s *session.Session, change operation.MirrorChange) error {
	const action = "start the mirror"
	plan, err := operate[operation.MirrorPlan](s, action, operation.StartMirror, false, change)
	if err != nil {
		return err
	}
	if !o.dryRun {
		if o.forward {
			source := func() (remote.Cluster, error) { return describeSource(plan.MirrorSettings), nil }
			if err := remote.CheckSourceUnguarded(s.Ctx, source); err != nil {
				return err
			}
		}
		if len(plan.Adopted) > 0 {
			consequence := fmt.Sprintf("%s will become read-only and follow %s", countAndList(plan.Adopted, "topic"),
				plan.From)
			if err := a.ConfirmAsWorded(o.yes, consequence, "mirror"); err != nil {
				return err
			}
		}
		seconds := plan.Seconds
		if plan, err = operate[operation.MirrorPlan](s, action, operation.StartMirror, true, change); err != nil {
			return err
		}
		// Only a dry run measures the speed of the source.
		plan.Seconds = seconds
	}
	bindAdvice(s.Advice, plan.Problems)
	if err := printResult(a, "mirror-start", plan, o.describe(s.Advice, plan)); err != nil || !o.wait {
		return err
	}
	return awaitFirstCopy(a, s, plan.TopicCount, o.waitLimit)
}

func (o *startOptions) describe(scope advice.Scope, p operation.MirrorPlan) *report {
	r := &report{}
	verb := "mirroring"
	if o.dryRun {
		verb = "would mirror"
	}
	r.addf("%s %s (%s), %s, %s and %s from %s", verb, humanize.Count(p.TopicCount, "topic"),
		humanize.Count(p.Partitions, "partition"), humanize.Count(p.GroupCount, "group"), humanize.Count(p.ACLs, "ACL"),
		humanize.Count(p.Quotas, "quota"), p.From)
	r.addSettings(p.MirrorSettings)
	if len(p.Adopted) > 0 {
		r.addf("adopted: %s, which the source has promoted", countAndList(p.Adopted, "topic"))
	}
	if p.Bytes < 0 {
		r.addf("disk: unknown, because the source does not report the size of its partitions")
	} else if p.Bytes > 0 || !p.Existed {
		r.addf("disk: %s for one replica of the new topics, and %s on the node that gets the most",
			humanize.Size(p.Bytes), humanize.Size(p.NodeBytes))
	}
	if p.Seconds >= 0 && p.Bytes > 0 {
		r.addf("time: about %s for the first copy", humanize.Duration(float64(max(p.Seconds, 1))))
	} else if p.Bytes != 0 {
		r.addf("time: unknown")
	}
	r.addNotes(scope, p.Notes)
	r.addProblems(p.Problems)
	if o.dryRun {
		r.addf("nothing was changed; to start, repeat the command without --dry-run")
	} else if !o.wait {
		r.addNext(scope.Command("mirror status"))
	}
	return r
}

// addSettings says what happens to writes, and adds the settings that differ from their defaults.
func (r *report) addSettings(s operation.MirrorSettings) {
	if s.ForwardWrites {
		r.addf("writes to mirrored topics are forwarded to the source")
	} else {
		r.addf("writes to mirrored topics are rejected; --forward-writes passes them on to the source")
	}
	if s.Topics != "" {
		r.addf("only topics that match %s", advice.Quote(s.Topics))
	}
	if s.Groups != "" {
		r.addf("only groups that match %s", advice.Quote(s.Groups))
	}
	if s.ExcludeTopics != "" {
		r.addf("no topics that match %s", advice.Quote(s.ExcludeTopics))
	}
	if s.ExcludeGroups != "" {
		r.addf("no groups that match %s", advice.Quote(s.ExcludeGroups))
	}
	if s.Rate > 0 {
		r.addf("limited to %s", kafkatext.FormatRate(float64(s.Rate), "B/s"))
	}
}

// awaitFirstCopy prints the progress to standard error until the given number of topics has caught up, or cannot.
// A limit of 0 means none.
func awaitFirstCopy(a *output.App, s *session.Session, topics int, limit time.Duration) error {
	began := time.Now()
	interval := progressLogInterval
	if output.IsTerminal(a.Err) {
		interval = 2 * time.Second
	}
	var printed time.Time
	for ; ; s.Sleep(pollInterval) {
		m, err := readStatus(s, operation.MirrorQuery{})
		if err != nil {
			return fmt.Errorf("%w; the link continues without this command", err)
		}
		failures := ofKinds(m.Problems, operation.LinkStopped, operation.PartitionStopped, operation.TopicNotCopied)
		delays := ofKinds(m.Problems, operation.SourceFailing, operation.MirrorUnknown, operation.PartitionBehind)
		isCopying := m.Progress != nil || len(delays) > 0
		r := &report{}
		switch {
		case !m.Exists || m.Stopped:
			return exit.Errorf(exit.Failed, "the link was stopped before the first copy was complete")
		case !isCopying && len(failures) > 0:
			r.addProblems(failures)
			if err := r.write(a.Err); err != nil {
				return err
			}
			return exit.Errorf(exit.Failed, "the first copy is incomplete")
		case !isCopying && len(m.TopicStates) == 0 && topics == 0 && !m.Complete:
			return exit.Errorf(exit.Failed, "nothing was copied, because the link has no topic yet")
		case !isCopying && (len(m.TopicStates) >= topics || m.Complete):
			r.addf("the first copy is complete")
			r.addNext(s.Advice.Command("mirror status"))
			return r.write(a.Err)
		case limit > 0 && time.Since(began) >= limit:
			return exit.Errorf(exit.Timeout, "the first copy is not complete after %v; the link continues", limit)
		case time.Since(printed) < interval || (printed.IsZero() && m.Progress == nil):
			if printed.IsZero() {
				// The partitions have no state in the first moments of a link, which is not worth a report.
				printed = time.Now()
			}
			continue
		case m.Progress != nil:
			r.addf("%s", kafkatext.CopyProgress(*m.Progress))
			r.addProblems(ofKinds(delays, operation.SourceFailing))
		default:
			r.addf("waiting for the first copy: %d of %s exist here", len(m.TopicStates),
				humanize.Count(topics, "topic"))
			r.addProblems(delays)
		}
		printed = time.Now()
		if err := r.write(a.Err); err != nil {
			return err
		}
	}
}

// ofKinds returns the problems that have one of the kinds.
func ofKinds(problems []condition.Condition, kinds ...condition.Kind) []condition.Condition {
	return slices.DeleteFunc(slices.Clone(problems), func(p condition.Condition) bool {
		return !slices.Contains(kinds, p.Kind)
	})
}
