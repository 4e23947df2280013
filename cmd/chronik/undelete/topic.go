package undelete

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/client/dataloss"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/client/succession"
	"chronik.dev/chronik/client/trashlist"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
)

type topicOptions struct {
	remote.ClientOptions
	as, id         string
	replace, apply bool
}

func newTopicCommand(a *output.App) *cobra.Command {
	o := &topicOptions{}
	cmd := &cobra.Command{
		Use:   "topic TOPIC",
		Short: "Bring a deleted topic back from the trash",
		Long: `Bring a deleted topic back, with its topic ID, records, settings and the offsets of its groups. No
record is copied, so the time does not depend on the size. Retention then pauses for a day.

If another topic has the name now, pass --as or --replace. --replace moves that topic to the trash,
and its groups must have no members. It is rejected if the trash cannot keep that topic. A
group that has read only the other topic starts at the beginning. With --as, the topic gets ACLs if it
would otherwise have more readers than under its own name.`,
		Example: `  chronik undelete topic orders --apply
  chronik undelete topic orders --as orders-old --apply
  chronik undelete topic orders --replace --apply`,
		Args: cobra.ExactArgs(1),
		RunE: o.WithSession(func(s *session.Session, args []string) error { return o.run(a, s, args[0]) }),
	}
	f := cmd.Flags()
	f.StringVar(&o.as, "as", "", "give the topic another `NAME`")
	f.BoolVar(&o.replace, "replace", false, "move the topic that has the name now to the trash")
	f.StringVar(&o.id, "id", "", "topic `ID`, if several deleted topics had the name (default: the last deleted)")
	usage.ApplyFlags(cmd, &o.apply, "undelete the topic")
	cmd.MarkFlagsMutuallyExclusive("as", "replace")
	return o.Declare(a, cmd, usage.ChangesClusterOnApply)
}

// topicReport is the output of `undelete topic`.
type topicReport struct {
	trashlist.DeletedTopic
	As         string                   `json:"as"`
	ReplacedID string                   `json:"replaced_topic_id,omitempty"`
	Others     int                      `json:"others"` // other topics of this name in the trash
	AddedACLs  []string                 `json:"added_acls,omitempty"`
	Groups     []operation.CarriedGroup `json:"groups,omitempty"`
	Applied    bool                     `json:"applied"`
	Next       advice.Step              `json:"next,omitzero"`

	scope advice.Scope
}

func (o *topicOptions) run(a *output.App, s *session.Session, name string) error {
	trash, err := trashlist.Collect(s, operation.Listing{})
	if err != nil {
		return err
	}
	t, others, err := o.find(s, trash, name)
	if err != nil {
		return err
	}
	args := operation.Reveal{ID: t.ID, Name: cmp.Or(o.as, name), Replace: o.replace}
	if args.Name != name {
		args.Original = name
	}
	var result operation.Revealed
	reveal := func(apply bool) error {
		err := s.Operate("undelete topic "+name, session.AnyNode, operation.UndeleteTopic, apply, args, &result)
		if errors.Is(err, kerr.TopicAlreadyExists) && o.as != "" {
			return exit.Refusedf("topic %s exists; choose another name for --as", o.as)
		} else if errors.Is(err, kerr.TopicAlreadyExists) {
			return exit.Refusedf("another topic is named %s now; add --as NAME to keep both, "+
				"or --replace to move that topic to the trash", name)
		} else if errors.Is(err, kerr.InvalidRequest) && args.Original != "" {
			return fmt.Errorf("%w; if a node has an older release, upgrade it before you use --as", err)
		}
		return err
	}
	if err := reveal(false); err != nil {
		return err
	}
	if result.ReplacedID != "" {
		outlook, err := dataloss.PreviewReplacement(s, name)
		if err == nil {
			err = dataloss.CheckReplaceable(s, name)
		}
		if err != nil {
			return err
		}
		output.WriteLines(a.Err, outlook.Summary())
	}
	report := topicReport{DeletedTopic: t, As: args.Name, Others: others, Applied: o.apply, scope: s.Advice}
	held := selectNamed(trash, args.Name)
	if result.ReplacedID != "" || (len(held) > 0 && held[len(held)-1].ID != t.ID) {
		if report.Groups, err = o.carryGroups(s, t, args.Name); err != nil {
			return err
		}
	}
	if o.apply {
		if args.Name != name {
			if err := awaitMarkers(s, t); err != nil {
				return err
			}
		}
		if err := reveal(true); err != nil {
			return err
		}
		if t.Stranded > 0 {
			report.Next = s.Advice.Command("partition reassign plan").Flag("--topic", args.Name).
				Flag("--out", "plan.json")
		}
	} else {
		report.Next = o.applyCommand(t, others).In(s.Advice)
	}
	report.ReplacedID, report.AddedACLs = result.ReplacedID, result.AddedACLs
	return output.PrintDocument(a, "undelete-topic", report, topicReport.print)
}

// find returns the topic that the command selects, and how many others of its name are in the trash.
func (o *topicOptions) find(
	s *session.Session, trash trashlist.Inventory, name string,
) (t trashlist.DeletedTopic, others int, err error) {
	named := selectNamed(trash, name)
	for _, t := range slices.Backward(named) {
		if o.id == "" || o.id == t.ID {
			return t, len(named) - 1, nil
		}
	}
	if len(named) > 0 {
		return t, 0, exit.Errorf(exit.NotFound, "no deleted topic %s has the ID %s; %s "+
			"lists the IDs", name, o.id, s.Quoted("undelete"))
	}
	return t, 0, exit.Errorf(exit.NotFound, "topic %s is not in the trash; %s lists what "+
		"is, and %s looks for it in the archive; for records that were deleted from it, "+
		"add --at with a time before the deletion", name, s.Quoted("undelete"), s.Quoted("topic restore", name))
}

// selectNamed returns the topics in the trash that had a name, in the order of their deletion.
func selectNamed(trash trashlist.Inventory, name string) []trashlist.DeletedTopic {
	return slices.DeleteFunc(slices.Clone(trash.Topics), func(t trashlist.DeletedTopic) bool {
		return t.Restoring || t.Topic != name
	})
}

// carryGroups gives the groups that have read another topic under a name a position in the one that takes it.
func (o *topicOptions) carryGroups(
	s *session.Session, t trashlist.DeletedTopic, name string,
) ([]operation.CarriedGroup, error) {
	carry := &operation.Carry{ID: t.ID, SourceID: t.ID, Name: name, Starts: slices.Repeat([]int64{-1}, t.Partitions)}
	groups, err := succession.CarryGroups(s, carry, false) // this also finds the starts
	if err != nil || !o.apply {
		return groups, err
	}
	return succession.CarryGroups(s, carry, true)
}

func (o *topicOptions) applyCommand(t trashlist.DeletedTopic, others int) advice.Step {
	step := advice.Command("undelete topic", t.Topic)
	if others > 0 {
		step = step.Flag("--id", t.ID)
	}
	return step.OptionalFlag("--as", o.as).OptionalFlag("--replace", o.replace).Switch("--apply")
}

// markerPollInterval is the time between two checks of awaitMarkers.
const markerPollInterval = 200 * time.Millisecond

// awaitMarkers waits until a topic in the trash has no open transaction. Markers find a topic by its former name, so
// they would not reach it under another one.
func awaitMarkers(s *session.Session, t trashlist.DeletedTopic) error {
	ctx, cancel := s.FreshContext()
	defer cancel()
	for t.OpenTransactions > 0 || t.Bytes == nil {
		select {
		case <-ctx.Done():
			cause := "it has an open transaction, which " + s.Quoted("txn list") + " shows"
			if t.OpenTransactions == 0 {
				cause = "not all its partitions have a leader that responds, so it may have an open transaction"
			}
			return exit.Errorf(exit.Timeout, "topic %s cannot get another name yet: %s; try again later, "+
				"or undelete it under its own name", t.Topic, cause)
		case <-time.After(markerPollInterval):
		}
		all, err := trashlist.Collect(s, operation.Listing{})
		i := slices.IndexFunc(all.Topics, func(other trashlist.DeletedTopic) bool { return other.ID == t.ID })
		if i < 0 {
			return err // without an error, the undelete reports that the topic has left the trash
		}
		t = all.Topics[i]
	}
	return nil
}

func (r topicReport) print(w io.Writer) error {
	undeleted, moved := "would be undeleted", "would move"
	if r.Applied {
		undeleted, moved = "undeleted", "moved"
	}
	if r.As != r.Topic {
		undeleted += " as " + r.As
	}
	size := ""
	if r.Bytes != nil {
		size = ", " + humanize.Size(*r.Bytes)
	}
	text := fmt.Sprintf("topic %s %s (%s%s, deleted at %s)\n", r.Topic, undeleted,
		humanize.Count(r.Partitions, "partition"), size, formatTime(r.Deleted))
	if r.ReplacedID != "" {
		text += fmt.Sprintf("the other topic %s (ID %s) %s to the trash\n", r.Topic, r.ReplacedID, moved)
	}
	for _, line := range slices.Concat(succession.DescribeACLs(r.AddedACLs, r.Topic, r.As, r.Applied),
		succession.DescribeGroups(r.Groups, r.Applied, "")) {
		text += line + "\n"
	}
	if r.Others > 0 {
		text += fmt.Sprintf("the trash also has %s of this name, which %s lists and --id selects\n",
			humanize.Count(r.Others, "other topic"), r.scope.Command("undelete").Quoted())
	}
	if r.Leaderless > 0 {
		text += fmt.Sprintf("%d of its partitions have no leader; after the undelete, %s says why\n",
			r.Leaderless, r.scope.Command("cluster status").Quoted())
	}
	if r.Stranded > 0 {
		text += fmt.Sprintf("a removed node had a replica of %s; that copy is missing until a reassignment\n",
			humanize.Count(r.Stranded, "partition"))
	}
	_, err := io.WriteString(w, text)
	return cmp.Or(err, output.WriteNext(w, r.Next))
}
