package undelete

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/groupstate"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
)

type groupOptions struct {
	remote.ClientOptions
	id    int64
	topic string
	apply bool
}

func newGroupCommand(a *output.App) *cobra.Command {
	o := &groupOptions{}
	cmd := &cobra.Command{
		Use:   "group GROUP",
		Short: "Bring back the offsets of a group that were deleted or reset",
		Long: `Commit the offsets again that a group had before it was deleted, or before its offsets were deleted
or reset. The group must have no members. The offsets that this replaces are saved in turn.

A reset is a commit by a client that is not a member; of several within a minute, the first is saved.
A group keeps its last eight sets of saved offsets.`,
		Example: `  chronik undelete group billing
  chronik undelete group billing --apply`,
		Args: cobra.ExactArgs(1),
		RunE: o.WithSession(func(s *session.Session, args []string) error { return o.run(a, s, args[0]) }),
	}
	cmd.Flags().Int64Var(&o.id, "id", 0,
		"`ID` of the saved offsets, as 'chronik undelete' lists it (default: the newest)")
	cmd.Flags().StringVar(&o.topic, "topic", "", "bring back only the offsets in `TOPIC`")
	usage.ApplyFlags(cmd, &o.apply, "commit the saved offsets")
	return o.Declare(a, cmd, usage.ChangesClusterOnApply)
}

// groupReport is the output of `undelete group`.
type groupReport struct {
	operation.SavedOffsets
	Applied bool        `json:"applied"`
	Next    advice.Step `json:"next,omitzero"`

	isShare bool
}

func (o *groupOptions) run(a *output.App, s *session.Session, name string) error {
	report := groupReport{Applied: o.apply}
	action := "undelete group " + name
	err := s.RetryCoordinator(func() error {
		coordinator := s.Admin.FindGroupCoordinators(s.Ctx, name)[name]
		if coordinator.Err != nil {
			return s.RequestError(action, coordinator.Err, session.Needs(acl.Group, acl.Describe, name)...)
		}
		return s.Operate(action, coordinator.NodeID, operation.UndeleteGroup, o.apply,
			operation.GroupSelection{Group: name, ID: o.id, Topic: o.topic}, &report.SavedOffsets)
	})
	switch {
	case errors.Is(err, kerr.GroupIDNotFound) && o.topic != "":
		return exit.Errorf(exit.NotFound, "group %s has no such saved offsets in topic %s; without --topic, "+
			"the command shows those of all topics", name, o.topic)
	case errors.Is(err, kerr.GroupIDNotFound) && o.id != 0:
		return exit.Errorf(exit.NotFound, "group %s has no saved offsets with the ID %d; %s "+
			"lists the IDs", name, o.id, s.Quoted("undelete"))
	case errors.Is(err, kerr.GroupIDNotFound):
		return exit.Errorf(exit.NotFound, "group %s has no saved offsets; %s lists the groups "+
			"that have, and the offsets in a deleted topic come back with that topic", name, s.Quoted("undelete"))
	case err != nil:
		return err
	}
	// The group may not exist. Any other error only leaves its type and its current offsets unknown.
	g, err := groupstate.Describe(s, name)
	report.isShare = err == nil && g.IsShare()
	if !o.apply {
		if report.isShare {
			report.addStartOffsets(g)
		}
		report.Next = s.Advice.Command("undelete group", name).
			Flag("--id", report.ID).OptionalFlag("--topic", o.topic).Switch("--apply")
	}
	if err := output.PrintDocument(a, "undelete-group", report, groupReport.print); err != nil || !o.apply {
		return err
	}
	return report.checkReplaced(s)
}

// checkReplaced returns an error if the group is left without a position in a topic that has replaced one of its own.
// Its consumers would apply their auto.offset.reset there.
func (r groupReport) checkReplaced(s *session.Session) error {
	i := slices.IndexFunc(r.Offsets, func(o operation.SavedOffset) bool { return o.Replaced })
	if i < 0 {
		return nil
	}
	topic := r.Offsets[i].Topic
	reset := s.Advice.Command("group reset-offsets", r.Group).Flag("--topic", topic).Flag("--to", "beginning").
		Switch("--create").OptionalFlag("--share", r.isShare)
	return exit.Errorf(exit.Failed, "group %s has no position in topic %s, which has replaced the one of the saved "+
		"offsets; before its consumers start, give it one with %s", advice.Escape(r.Group), topic, reset.Quoted())
}

// addStartOffsets sets the current offsets of a share group, which its group coordinator does not have.
func (r groupReport) addStartOffsets(g *groupstate.Group) {
	starts := map[ident.PartitionName]*int64{}
	for _, p := range g.Partitions {
		starts[ident.PartitionName{Topic: p.Topic, Partition: p.Partition}] = p.Committed
	}
	for i, o := range r.Offsets {
		if !o.Skipped {
			r.Offsets[i].Current = starts[ident.PartitionName{Topic: o.Topic, Partition: o.Partition}]
		}
	}
}

func (r groupReport) print(w io.Writer) error {
	table := output.Table{To: w, Headers: []string{"TOPIC", "PARTITION", "CURRENT", "SAVED"}}
	skipped := 0
	for _, o := range r.Offsets {
		if o.Skipped {
			skipped++
			continue
		}
		table.Row(o.Topic, strconv.Itoa(int(o.Partition)), kafkatext.Offset(o.Current),
			kafkatext.Offset(&o.Offset))
	}
	err := table.Flush()
	verb := "would get back"
	if r.Applied {
		verb = "got back"
	}
	fmt.Fprintf(w, "group %s %s %s, saved at %s (%s)\n", advice.Escape(r.Group), verb,
		humanize.Count(len(r.Offsets)-skipped, "offset"), formatTime(r.Saved), r.Reason)
	if skipped > 0 {
		fmt.Fprintf(w, "left out: %s in deleted topics; undelete those topics, then this group again\n",
			humanize.Count(skipped, "offset"))
	}
	if r.isShare {
		fmt.Fprintln(w, "only start offsets are saved, so records that were finished after them are delivered again")
	}
	return cmp.Or(err, output.WriteNext(w, r.Next))
}
