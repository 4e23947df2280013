package topic

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/archive/restore"
	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/dataloss"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/client/succession"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
)

type restoreOptions struct {
	remote.ClientOptions
	operation.TopicRestore
	as            string
	apply, cancel bool
}

func newRestoreCommand(a *output.App) *cobra.Command {
	o := &restoreOptions{}
	cmd := &cobra.Command{
		Use:   "restore TOPIC",
		Short: "Restore a topic from the archive into the running cluster",
		Long: `Restore a topic as it was at a point of the archive, with the same offsets and a new topic ID. The
topic stays hidden until its replicas are filled. If the command is interrupted, the nodes go on
filling them, and the same command waits for them again.

WHEN is a time with its zone, the number of a point, or TOPIC:PARTITION:OFFSET for the state just
before that offset. The default is the newest point that has the topic.

If the name is in use, pass --as or --replace. --replace moves the present topic to the trash, and
its groups must have no members. It is rejected if the trash cannot keep that topic.

Under the topic's own name, groups of every type continue where they were, or at the restored end if
they were after it. --groups sets them back to the point. With --as, they get positions only with
--groups, and the copy gets ACLs if it would otherwise have more readers than the original.

--to-disks also copies the records that only the archive has onto the disks, and ends tiered storage
for the topic. With --replace, it is rejected if the present topic has records after the point.

The topic keeps its replication factor, retention and cleanup policy. The command exits with 9 if
the restore would leave a node low on disk space. It needs a chronik cluster, and ALTER on the
cluster.`,
		Example: `  chronik topic restore orders --apply
  chronik topic restore orders --at 2026-03-01T12:00:00Z --as orders-noon --apply
  chronik topic restore orders --at orders:3:1042 --replace --groups --apply`,
		Args: cobra.ExactArgs(1),
		PreRunE: func(*cobra.Command, []string) error {
			if _, err := restore.ParseWhen(o.At); err != nil {
				return usage.Errorf("--at: %v", err)
			}
			return nil
		},
		RunE: o.WithSession(func(s *session.Session, args []string) error {
			o.Topic = args[0]
			o.Name = cmp.Or(o.as, args[0])
			if o.cancel {
				return o.runCancel(a, s)
			}
			return o.run(a, s)
		}),
	}
	f := cmd.Flags()
	f.StringVar(&o.At, "at", "", "restore to `WHEN` instead of the newest point")
	f.StringVar(&o.as, "as", "", "give the restored topic another `NAME`")
	f.BoolVar(&o.Replace, "replace", false, "move the topic that has the name now to the trash")
	f.BoolVar(&o.Groups, "groups", false, "set groups back to the positions that they had at the point")
	f.StringVar(&o.From, "from", "", "read the archive at `URL`, which chronik.archive.sources must list")
	f.IntVar(&o.AcceptLoss, "accept-loss", 0, "restore a partial point, where `N` partitions may lack records")
	f.BoolVar(&o.ToDisks, "to-disks", false, "copy tiered and undeleted records onto the disks")
	f.BoolVar(&o.cancel, "cancel", false, "discard the unfinished restore to this name")
	usage.ApplyFlags(cmd, &o.apply, "restore the topic")
	cmd.MarkFlagsMutuallyExclusive("as", "replace")
	for _, flag := range []string{"at", "replace", "groups", "from", "accept-loss", "to-disks"} {
		cmd.MarkFlagsMutuallyExclusive("cancel", flag)
	}
	o.Timeout = session.PlanTimeout
	return o.Declare(a, cmd, usage.ChangesClusterOnApply)
}

// restoreReport is the output of `topic restore`.
type restoreReport struct {
	Topic string `json:"topic"`
	As    string `json:"as"`
	operation.RestorePlan
	Groups  []operation.CarriedGroup `json:"groups,omitempty"`
	Applied bool                     `json:"applied"`
	Next    advice.Step              `json:"next,omitzero"`

	withGroups bool
}

func (o *restoreOptions) run(a *output.App, s *session.Session) error {
	report := restoreReport{Topic: o.Topic, As: o.Name, Applied: o.apply, withGroups: o.Groups}
	plan := &report.RestorePlan
	if err := o.request(a, s, false, plan); err != nil {
		return err
	}
	// The point is fixed from here on, because the archive gets a newer one each second.
	if when, _ := restore.ParseWhen(o.At); when.Topic == "" {
		o.At = strconv.FormatUint(plan.Point, 10)
	}
	if err := checkRoom(a, s, plan); err != nil {
		return err
	}
	outlook, err := o.checkReplacement(s, plan)
	if err != nil {
		return err
	}
	if report.Groups, err = o.carryGroups(s, plan, false); err != nil {
		return err
	}
	output.WriteLines(a.Err, outlook.Summary())
	if !o.apply {
		report.Next = o.applyCommand(s)
	} else if err := o.restore(a, s, &report); err != nil {
		return err
	}
	report.Carry = nil
	return output.PrintDocument(a, "topic-restore", report, restoreReport.print)
}

// restore carries out the plan of a report, and updates the report.
func (o *restoreOptions) restore(a *output.App, s *session.Session, report *restoreReport) error {
	// Only the first plan compares the point with the time that was asked for, and only the second one may have read
	// the blocks of the history.
	description := report.Description
	report.RestorePlan = operation.RestorePlan{}
	plan := &report.RestorePlan
	if err := o.request(a, s, true, plan); err != nil {
		return err
	}
	added := slices.DeleteFunc(plan.Description, func(line string) bool { return slices.Contains(description, line) })
	plan.Description = append(description, added...)
	reveal := operation.Reveal{ID: plan.ID, Name: o.Name, Replace: o.Replace}
	err := o.awaitFill(a, s, reveal)
	if err == nil {
		_, err = o.checkReplacement(s, plan) // a consumer may have started, or a disk filled up, during the fill
	}
	if err == nil {
		report.Groups, err = o.carryGroups(s, plan, true)
	}
	var revealed operation.Revealed
	if err == nil {
		reveal.Original = o.original()
		err = s.Operate("reveal topic "+o.Name, session.AnyNode, operation.FinishRestore, true, reveal, &revealed)
	}
	if _, failed := errors.AsType[fillError](err); failed {
		return err
	} else if err != nil {
		return fmt.Errorf("%w; the restored topic is still hidden, and this command continues: %s", err,
			o.applyCommand(s))
	}
	plan.ReplacedID = revealed.ReplacedID
	plan.AddedACLs = append(plan.AddedACLs, revealed.AddedACLs...)
	return nil
}

// original returns the name of the archived topic if the restored one gets another.
func (o *restoreOptions) original() string {
	if o.Name == o.Topic {
		return ""
	}
	return o.Topic
}

// carryGroups says where the groups continue in the restored topic, and with apply stores those positions.
func (o *restoreOptions) carryGroups(
	s *session.Session, plan *operation.RestorePlan, apply bool,
) ([]operation.CarriedGroup, error) {
	if len(plan.Carry.Starts) == 0 {
		return nil, nil
	}
	plan.Carry.ID = plan.ID
	return succession.CarryGroups(s, plan.Carry, apply)
}

// request gets the plan, and with apply begins the restore.
func (o *restoreOptions) request(a *output.App, s *session.Session, apply bool, plan *operation.RestorePlan) error {
	defer remote.ShowPlanProgress(a, s)()
	s.RenewTimeout()
	err := s.Operate("restore topic "+o.Topic, session.AnyNode, operation.RestoreTopic, apply, o.TopicRestore, plan)
	switch {
	case errors.Is(err, kerr.TopicAlreadyExists) && o.as != "":
		return exit.Refusedf("topic %s exists; choose another name for --as", o.as)
	case errors.Is(err, kerr.TopicAlreadyExists):
		return exit.Refusedf("topic %s exists; add --as NAME to keep both, or --replace to move it to the trash",
			o.Topic)
	case errors.Is(err, kerr.ResourceNotFound):
		return exit.Errorf(exit.NotFound, "%w; %s shows what can be restored", err, s.Quoted("archive status"))
	case err == nil && plan.Carry == nil:
		return exit.Errorf(exit.Version, "a node has an older release, whose restore keeps neither the positions of "+
			"groups nor the ACLs of a copy; upgrade all nodes first, or use the command of that release")
	}
	return err
}

// groupsOf returns the groups that have offsets in a plan, sorted.
func groupsOf(plan *operation.RestorePlan) (groups []string) {
	for _, o := range plan.Offsets {
		groups = append(groups, o.Group)
	}
	slices.Sort(groups)
	return slices.Compact(groups)
}

// checkRoom asks the live nodes whether they have the disk space for their replicas. Each node checks that again when
// it begins to fill them.
func checkRoom(a *output.App, s *session.Session, plan *operation.RestorePlan) error {
	if len(plan.NodeBytes) == 0 {
		return nil // the restore has begun already
	}
	s.RenewTimeout()
	brokers, err := s.Admin.ListBrokers(s.Ctx)
	if err != nil {
		return s.RequestError("list the nodes", err)
	}
	rooms, errs := session.OperateOnEach[operation.Room](s, "check the disk space", brokers.NodeIDs(),
		operation.CheckRoom, plan.Needs)
	for _, err := range errs {
		a.Warn(err.Error())
	}
	var shortages []string
	for _, room := range rooms {
		if room.Shortage != "" {
			shortages = append(shortages, room.Shortage)
		}
	}
	if len(shortages) == 0 {
		return nil
	}
	slices.Sort(shortages)
	return exit.Errorf(exit.NoSpace, "%s; nothing was changed. Free disk space or enlarge the disk; %s "+
		"shows what the trash takes", strings.Join(shortages, "; "), s.Quoted("undelete"))
}

// checkReplacement rejects a restore that would change the topic or the offsets under running consumers, or lose the
// topic that it replaces. It returns what remains of that topic.
func (o *restoreOptions) checkReplacement(
	s *session.Session, plan *operation.RestorePlan,
) (outlook dataloss.Outlook, err error) {
	if plan.ReplacedID != "" {
		outlook, err = dataloss.PreviewReplacement(s, o.Name)
	}
	if err == nil && (plan.ReplacedID != "" || len(plan.Offsets) > 0) {
		s.RenewTimeout()
		err = dataloss.CheckReplaceable(s, o.Name, groupsOf(plan)...)
	}
	if err == nil && plan.ReplacedID != "" && o.ToDisks {
		err = o.checkNothingLater(s, plan)
	}
	return outlook, err
}

// checkNothingLater rejects the replacement of a topic that has records after the point. It discards the restore,
// if that has begun, because its point stays too old.
func (o *restoreOptions) checkNothingLater(s *session.Session, plan *operation.RestorePlan) error {
	s.RenewTimeout()
	present, err := s.Admin.ListEndOffsets(s.Ctx, o.Name)
	if err = cmp.Or(err, present.Error()); err != nil {
		return s.RequestError("list the offsets of "+o.Name, err, session.Needs(acl.Topic, acl.Describe, o.Name)...)
	}
	var later int64
	for index, end := range present[o.Name] {
		if int(index) < len(plan.Ends) {
			end.Offset -= plan.Ends[index]
		}
		later += max(end.Offset, 0)
	}
	if later == 0 {
		return nil
	}
	if plan.ID != "" && o.apply {
		err = o.discardHidden(s)
	}
	return fillError{errors.Join(exit.Refusedf("topic %s has %s after point %d, which the restored topic would lack; "+
		"stop its producers and omit --at, or use --as", o.Name, humanize.Count(later, "offset"), plan.Point), err)}
}

func (o *restoreOptions) discardHidden(s *session.Session) error {
	return s.Operate("discard the hidden topic", session.AnyNode, operation.CancelRestore, true,
		operation.Topics{Names: []string{o.Name}}, &operation.HiddenTopics{})
}

// fillError means that the hidden topic no longer exists, so repeating the command does not continue the restore.
type fillError struct{ error }

func (e fillError) Unwrap() error { return e.error }

const (
	fillPollInterval   = 200 * time.Millisecond
	fillReportInterval = 10 * time.Second // between two lines of progress if stderr is not a terminal
)

// awaitFill waits until the replicas of the hidden topic are filled, and shows the progress. --timeout limits each
// request, and not the wait.
func (o *restoreOptions) awaitFill(a *output.App, s *session.Session, topic operation.Reveal) error {
	bar := a.NewProgress()
	defer bar.Clear()
	began, reported := time.Now(), time.Now()
	for ; ; s.Sleep(fillPollInterval) {
		s.RenewTimeout()
		brokers, err := s.Admin.ListBrokers(s.Ctx)
		if err != nil {
			return s.RequestError("list the nodes", err)
		}
		all, errs := session.OperateOnEach[operation.FillProgress](s, "follow the restore", brokers.NodeIDs(),
			operation.RestoreStatus, topic)
		if len(all) == 0 && errors.Is(errors.Join(errs...), kerr.InvalidRequest) {
			return fillError{fmt.Errorf("the restore of topic %s has ended: another command has finished or canceled "+
				"it, or a node has discarded it because its disk was low on space; %s and the "+
				"nodes' logs show which", o.Topic, s.Quoted("topic list"))}
		} else if len(all) == 0 {
			return cmp.Or(append(errs, errors.New("no node is live"))...)
		}
		var done, total int64
		for _, p := range all {
			if p.Ready {
				return nil
			} else if p.Failure != "" {
				err := o.discardHidden(s)
				return fillError{errors.Join(fmt.Errorf("cannot restore topic %s: %s", o.Topic, p.Failure), err)}
			}
			done += p.Done
			total += p.Total
		}
		bar.Update(done, total)
		if (total > done && output.IsTerminal(a.Err)) || time.Since(reported) < fillReportInterval {
			continue
		}
		nodes := condition.NameNodes(all[0].WaitingFor)
		line := fmt.Sprintf("%s of %s restored; waiting for %s", humanize.Size(done), humanize.Size(total), nodes)
		if done > 0 && total > done {
			line += ", about " + humanize.Duration(time.Since(began).Seconds()*float64(total-done)/float64(done))
		}
		bar.Clear()
		fmt.Fprintln(a.Err, line)
		reported = time.Now()
	}
}

func (o *restoreOptions) applyCommand(s *session.Session) advice.Step {
	return s.Advice.Command("topic restore", o.Topic).
		Flag("--at", o.At).
		OptionalFlag("--from", o.From).
		OptionalFlag("--as", o.as).
		OptionalFlag("--replace", o.Replace).
		OptionalFlag("--to-disks", o.ToDisks).
		OptionalFlag("--groups", o.Groups).
		OptionalFlag("--accept-loss", o.AcceptLoss).
		Switch("--apply")
}

func (r restoreReport) print(w io.Writer) error {
	restored, moved := "would be restored", "would move"
	if r.Applied {
		restored, moved = "restored", "moved"
	}
	if r.As != r.Topic {
		restored += " as " + r.As
	}
	lines := append(slices.Clone(r.Description),
		fmt.Sprintf("topic %s %s, with %s", r.Topic, restored, humanize.Count(r.Replicas, "replica")))
	if r.ReplacedID != "" {
		lines = append(lines, fmt.Sprintf("the other topic %s (ID %s) %s to the trash", r.As, r.ReplacedID, moved))
	}
	archived := "the last offsets in the archive"
	if r.withGroups {
		archived = "the offsets of the point"
	}
	lines = slices.Concat(lines, succession.DescribeACLs(r.AddedACLs, r.Topic, r.As, r.Applied),
		succession.DescribeGroups(r.Groups, r.Applied, archived))
	switch {
	case len(r.Groups) == 0 && r.withGroups:
		lines = append(lines, "no group had offsets in the topic at the point")
	case len(r.Groups) == 0:
		lines = append(lines, "no group has a position in the restored topic; --groups restores those of the point")
	}
	return cmp.Or(output.WriteLines(w, lines), output.WriteNext(w, r.Next))
}

// runCancel is `topic restore --cancel`.
func (o *restoreOptions) runCancel(a *output.App, s *session.Session) error {
	var hidden operation.HiddenTopics
	if err := s.Operate("cancel the restore of "+o.Name, session.AnyNode, operation.CancelRestore, o.apply,
		operation.Topics{Names: []string{o.Name}}, &hidden); err != nil {
		return err
	}
	if len(hidden.Topics) == 0 {
		return exit.Errorf(exit.NotFound, "no topic is being restored to the name %s; %s "+
			"lists the hidden topics", o.Name, s.Quoted("undelete"))
	}
	change := session.Change{Name: o.Name, Result: "canceled"}
	if !o.apply {
		change.Result = "would be canceled"
		change.Note = s.Advice.Command("topic restore", o.Name).Switch("--cancel", "--apply").Next()
	}
	return remote.ReportChanges(a, s, "topic-restore-cancel", "cancel", "restore of", []session.Change{change})
}
