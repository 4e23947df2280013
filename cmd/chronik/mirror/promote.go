package mirror

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/exitcode"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
)

type promoteOptions struct {
	changeOptions
	selection
	writeBack time.Duration
	force     bool
}

func newPromoteCommand(a *output.App) *cobra.Command {
	o := &promoteOptions{}
	cmd := &cobra.Command{
		Use:   "promote",
		Short: "Make this cluster take the writes to mirrored topics",
		Long: `Make mirrored topics writable here. Writes wait for a moment while this cluster reaches the ends of
the source, and no client restarts. The promotion is rejected, with exit code 7, as long as 'chronik
mirror status' reports a problem.

--write-back keeps the source up to date for the given time, so that groups can stay there and
'chronik mirror revert' can return to it. If the selected topics are all promoted already, the flag gives
them a new period: it extends, shortens or resumes their write-back, and cancels an unfinished revert.

Nothing keeps other clients from writing to the source afterwards. Revoke their permission there.

--force is for a source that is gone. Records that were not copied are missing here, and open
transactions are aborted. The command lists both and asks for confirmation; without a terminal, pass
--yes. New records follow the last offset that the link has seen on the source.`,
		Example: `  chronik mirror promote --write-back 7d
  chronik mirror promote --topics 'orders|billing-.*' --dry-run
  chronik mirror promote --force`,
		Args: cobra.NoArgs,
		PreRunE: func(cmd *cobra.Command, _ []string) error {
			if cmd.Flags().Changed("write-back") && o.writeBack < time.Millisecond {
				return usage.Errorf("--write-back %v must be positive, for example 7d", o.writeBack)
			}
			return o.validate()
		},
		RunE: o.WithSession(func(s *session.Session, _ []string) error { return o.run(a, s) }),
	}
	o.selection.addFlags(cmd, "promote")
	usage.DurationFlag(cmd.Flags(), &o.writeBack, "write-back", 0,
		"copy new records to the source for `DURATION`, such as 7d")
	cmd.Flags().BoolVar(&o.force, "force", false, "promote without the source, and accept the loss of what is missing")
	usage.ConfirmFlags(cmd, &o.yes, &o.dryRun)
	cmd.MarkFlagsMutuallyExclusive("force", "write-back")
	return o.Declare(a, cmd, usage.ChangesCluster)
}

func (o *promoteOptions) request(s *session.Session, apply bool) (operation.Promoted, error) {
	p, err := operate[operation.Promoted](s, "promote the mirror", operation.PromoteMirror, apply, operation.Promotion{
		Topics: o.topics, IdleMS: new(o.idle.Milliseconds()), WriteBackMS: o.writeBack.Milliseconds(), Force: o.force,
	})
	if code := exitcode.Of(err); apply && (code == exit.Timeout || code == exit.Unreachable) {
		err = fmt.Errorf("%w; the topics may have been promoted, which %s shows", err, s.Quoted("mirror status"))
	}
	bindAdvice(s.Advice, p.Problems)
	return p, err
}

func (o *promoteOptions) run(a *output.App, s *session.Session) error {
	if o.writeBack > 0 && !o.dryRun {
		err := remote.CheckSourceUnguarded(s.Ctx, func() (remote.Cluster, error) {
			link, err := operate[operation.Mirror](s, "read the link", operation.MirrorStatus, false,
				operation.MirrorQuery{Brief: true})
			return describeSource(link.MirrorSettings), err
		})
		if err != nil {
			return err
		}
	}
	if o.force && !o.dryRun && !o.yes {
		if err := o.confirmForce(a, s); err != nil {
			return err
		}
	}
	p, err := o.request(s, !o.dryRun)
	if err != nil {
		return err
	}
	isRejected := !p.Promoted && (!o.dryRun || (!o.force && len(p.Problems) > 0))
	if err := printResult(a, "mirror-promote", p, o.describe(s.Advice, p, isRejected)); err != nil {
		return err
	}
	if isRejected {
		return &exit.Error{Code: exit.Refused} // the problems are the message
	}
	return nil
}

// confirmForce shows what a forced promotion overrides, and asks whether to continue.
func (o *promoteOptions) confirmForce(a *output.App, s *session.Session) error {
	p, err := o.request(s, false)
	if err != nil {
		return err
	}
	r := &report{}
	r.addLoss(p, "would be")
	if err := r.write(a.Err); err != nil {
		return err
	}
	return a.Confirm(false, fmt.Sprintf("promoting %s by force leaves out all records that only %s has",
		countAndList(p.Topics, "topic"), p.From), "promote")
}

func (o *promoteOptions) describe(scope advice.Scope, p operation.Promoted, isRejected bool) *report {
	r := &report{}
	topics := countAndList(p.Topics, "topic")
	switch {
	case isRejected:
		r.addf("cannot promote %s; nothing was changed", topics)
		r.addNotes(scope, p.Notes)
		r.addProblems(p.Problems)
		return r
	case p.Extended && p.Promoted:
		r.addf("began a new period of write-back for %s", topics)
	case p.Extended:
		r.addf("would begin a new period of write-back for %s", topics)
	case o.force && p.Promoted:
		r.addf("promoted %s by force", topics)
		r.addLoss(p, "was")
	case o.force:
		r.addf("would promote %s by force", topics)
		r.addLoss(p, "would be")
	case p.Promoted:
		r.addf("promoted %s; writes waited for %d ms", topics, p.PauseMS)
	default:
		r.addf("would promote %s", topics)
	}
	r.addNotes(scope, p.Notes)
	switch {
	case !p.Promoted:
		r.addf("nothing was changed; to promote, repeat the command without --dry-run")
	case o.force:
		r.addNext(advice.Manual("point the applications at this cluster, and restart the transactional producers"))
		r.addNext(advice.Manual("if %s comes back, revoke Write on these topics there before any client reaches it", p.From))
	case o.writeBack > 0:
		r.addf("new records are written back for %s; until then, %s returns to the source",
			humanize.Duration(o.writeBack.Seconds()), scope.Command("mirror revert").Quoted())
		r.addNext(advice.Manual("on %s, revoke Write on these topics from every user except the one of the link", p.From))
	default:
		r.addNext(advice.Manual("on %s, revoke Write on these topics from every user", p.From))
	}
	return r
}

// addLoss adds what a forced promotion overrides, lacks and aborts. The verb is "was" or "would be".
func (r *report) addLoss(p operation.Promoted, verb string) {
	var problems, lag, aborted []string
	for _, problem := range p.Problems {
		problems = append(problems, "overridden: "+problem.Text)
	}
	var oldest int64
	for _, l := range p.Lag {
		age := "it is unknown when it last had all records"
		if l.AgeMS >= 0 {
			age = "it has what the source had " + kafkatext.MirrorAge(l.AgeMS) + " ago"
		}
		switch {
		case l.End < 0 || l.SourceEnd < 0:
			lag = append(lag, fmt.Sprintf("%s lacks an unknown number of records; %s", l.Partition, age))
		case l.End < l.SourceEnd:
			lag = append(lag, fmt.Sprintf("%s lacks at least the offsets %d to %d; %s", l.Partition, l.End,
				l.SourceEnd-1, age))
		case l.AgeMS < 0:
			lag = append(lag, fmt.Sprintf("%s ends at offset %d; %s", l.Partition, l.End, age))
		default:
			oldest = max(oldest, l.AgeMS, 1)
		}
	}
	for _, t := range p.Aborted {
		aborted = append(aborted, fmt.Sprintf("%s: the transaction of producer %d from offset %d %s aborted",
			t.Partition, t.ProducerID, t.FirstOffset, verb))
	}
	for _, lines := range [][]string{problems, lag, aborted} {
		r.lines = append(r.lines, lines[:min(len(lines), maxListed)]...)
		if len(lines) > maxListed {
			r.addf("and %d more; -o json lists all", len(lines)-maxListed)
		}
	}
	if oldest > 0 {
		r.addf("partitions without known lag had all records at most %s ago", kafkatext.MirrorAge(oldest))
	}
	r.addf("it is unknown what the source has accepted since the last contact")
	r.addf("groups resume from the offsets that were copied last, and may repeat records; " +
		"auto.offset.reset applies to a group whose offsets were never copied")
}
