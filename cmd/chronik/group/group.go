// Package group implements `chronik group`, which lists, describes and deletes consumer groups, and resets, exports
// and imports their committed offsets. Offsets are changed only if no member of the group can overwrite them.
package group

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/groupstate"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/exitcode"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
)

// Command returns `chronik group` with its subcommands.
func Command(a *output.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "group",
		Short: "Manage consumer groups and their offsets",
		Long: "Show the consumer groups of a chronik or Apache Kafka cluster with their lag and committed offsets. " +
			"Reset, delete, export and import offsets, and delete groups.",
		Example: `  chronik group list --lag
  chronik group describe billing`,
		GroupID: usage.GroupAdminister,
	}
	return usage.CommandGroup(cmd, newListCommand(a), newDescribeCommand(a), newResetCommand(a), newDeleteCommand(a),
		newDeleteOffsetsCommand(a), newExportCommand(a), newImportCommand(a))
}

// groupRow is one group in the output of `group list`.
type groupRow struct {
	Group       string `json:"group"`
	State       string `json:"state"`
	Type        string `json:"type,omitempty"` // group protocol, as in groupstate.Listed
	Protocol    string `json:"protocol_type"`  // "consumer", or empty for groups that only store offsets
	Coordinator int32  `json:"coordinator"`
	Members     *int64 `json:"members,omitempty"` // with --lag, if known
	Lag         *int64 `json:"lag,omitempty"`     // in records; with --lag, if known
}

type groupTotals struct {
	Groups int `json:"groups"`
}

type listOptions struct {
	remote.ClientOptions
	lag      bool
	states   []string
	protocol string
}

// groupTypes are the group protocols, as ListGroups names them.
var groupTypes = []string{"classic", "consumer", "share", "streams"}

func newListCommand(a *output.App) *cobra.Command {
	o := &listOptions{}
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List consumer groups with their state and, optionally, their lag",
		Long: `List consumer groups with their state and group protocol: classic, consumer (KIP-848) or share
(KIP-932). --lag adds the number of members and the lag of each group, which is the number of records
after the committed offsets, summed over all partitions. The lag of a share group is the number of
its unfinished records.

Apache Kafka also has streams groups, whose members are shown as ? (unknown).`,
		Example: `  chronik group list
  chronik group list --lag --state Stable -o json
  chronik group list --protocol classic`,
		Args: cobra.NoArgs,
		RunE: o.WithSession(func(s *session.Session, _ []string) error { return o.run(a, s) }),
	}
	cmd.Flags().BoolVar(&o.lag, "lag", false, "show members and lag")
	cmd.Flags().StringSliceVar(&o.states, "state", nil, "list only groups in this `STATE`: Stable, Empty, "+
		"PreparingRebalance, CompletingRebalance, Assigning, Reconciling")
	cmd.Flags().StringVar(&o.protocol, "protocol", "",
		"list only groups that use this `PROTOCOL`: classic, consumer or share")
	usage.CompleteValues(cmd, "state", "Stable", "Empty", "PreparingRebalance", "CompletingRebalance", "Assigning",
		"Reconciling")
	usage.CompleteValues(cmd, "protocol", groupTypes[:3]...)
	return o.Declare(a, cmd, usage.ReadOnly)
}

func (o *listOptions) run(a *output.App, s *session.Session) error {
	if o.protocol != "" && !slices.Contains(groupTypes, o.protocol) {
		return usage.Errorf("--protocol %q must be classic, consumer, share or streams", o.protocol)
	}
	groups, err := groupstate.List(s, o.states...)
	if err != nil {
		return s.RequestError("list the groups", err)
	}
	if len(groups) == 0 && !s.MayOnCluster(kmsg.ACLOperationDescribe) {
		a.Warn("this covers only the groups that you may describe")
	}
	if o.protocol != "" {
		groups = slices.DeleteFunc(groups, func(g groupstate.Listed) bool { return g.Type != o.protocol })
	}
	rows := &output.Tabular[groupRow, groupTotals]{
		Headers: []string{"group", "state", "type", "protocol", "coordinator"},
		Row: func(g groupRow) []string {
			return []string{
				g.Group, g.State, output.OrDash(g.Protocol), output.OrDash(g.Type), strconv.Itoa(int(g.Coordinator)),
			}
		},
		End: func(sum groupTotals, w io.Writer) error {
			return output.PrintLine(w, "%s", humanize.Count(sum.Groups, "group"))
		},
	}
	if o.lag {
		rows.Headers = []string{"group", "state", "members", "lag"}
		rows.Row = func(g groupRow) []string {
			return []string{g.Group, g.State, kafkatext.Offset(g.Members), kafkatext.Offset(g.Lag)}
		}
	}
	p := a.NewPrinter("group-list", rows)
	var sum groupTotals
	describe := groupstate.NewDescriber(s, groups)
	for _, g := range groups {
		line := groupRow{
			Group: g.Group, State: g.State, Type: g.Type, Protocol: g.ProtocolType, Coordinator: g.Coordinator,
		}
		if o.lag {
			info, err := describe(g.Group)
			if exitcode.Of(err) == exit.NotFound {
				// The group was deleted after it was listed.
				continue
			} else if err != nil {
				return err
			}
			if !info.MembersUnknown {
				line.Members = new(int64(len(info.Members)))
			}
			if !info.OffsetsUnknown && info.UnknownPartitions == 0 {
				line.Lag = &info.Lag
			}
		}
		sum.Groups++
		p.Add(line)
	}
	if err := p.Close(sum); err != nil {
		return err
	}
	return checkAllGroupsListed(s)
}

// checkAllGroupsListed returns an error if the list may be incomplete because a partition of the offsets topic is
// offline.
func checkAllGroupsListed(s *session.Session) error {
	return s.CheckCoordinatorTopic(metadata.OffsetsTopic, "groups")
}

func newDeleteCommand(a *output.App) *cobra.Command {
	o := &struct {
		remote.ClientOptions
		yes, dryRun bool
	}{}
	cmd := &cobra.Command{
		Use:   "delete GROUP...",
		Short: "Delete groups and their committed offsets",
		Long: `Delete consumer groups and all their committed offsets. No records are deleted. To back up the
offsets first, use 'chronik group export'. A group with active members is rejected (exit code 7).

The command shows what it will delete and asks you to type each group's name; without a terminal,
pass --yes.`,
		Example: `  chronik group delete billing
  chronik group delete billing audit --yes`,
		Args: cobra.MinimumNArgs(1),
		RunE: o.WithSession(func(s *session.Session, args []string) error {
			var infos []*groupstate.Group
			describe := groupstate.NewDescriber(s, groupstate.ListNamed(s, args))
			bar := a.NewProgress()
			defer bar.Close()
			for i, name := range args {
				bar.Count("checked", i, len(args), "group")
				info, err := describe(name)
				if err != nil {
					return err
				}
				if err := info.CheckNoMembers("delete it"); err != nil {
					return err
				}
				infos = append(infos, info)
			}
			bar.Close()
			for _, g := range infos {
				consequence := fmt.Sprintf("deleting group %s discards its %s", g.Group, describeOffsets(g))
				if err := a.ConfirmAsWorded(o.yes || o.dryRun, consequence+undoClause, g.Group); err != nil {
					return err
				}
			}
			var deleted kadm.DeleteGroupResponses
			var err error
			result := "would be deleted"
			if !o.dryRun {
				s.RenewTimeout()
				deleted, err = s.Admin.DeleteGroups(s.Ctx, args...)
				result = "deleted"
			}
			if err != nil {
				return s.RequestError("delete "+strings.Join(args, ", "), err,
					session.Needs(acl.Group, acl.Delete, args...)...)
			}
			var all []session.Change
			for i, name := range args {
				r := deleted[name]
				all = append(all, session.Change{
					Name: name, Result: result, Detail: describeOffsets(infos[i]),
					Err: session.BrokerError(r.Err, r.ErrMessage),
				})
			}
			return remote.ReportChanges(a, s, "group-delete", "delete", "group", all,
				session.Needs(acl.Group, acl.Delete, args...)...)
		}),
		ValidArgsFunction: remote.CompleteGroups(&o.ClientOptions),
	}
	usage.ConfirmFlags(cmd, &o.yes, &o.dryRun)
	return o.Declare(a, cmd, usage.ChangesCluster)
}

// describeOffsets names what the deletion of a group discards.
func describeOffsets(g *groupstate.Group) string {
	if g.OffsetsUnknown {
		return g.Type + " group state"
	}
	if g.IsShare() {
		return humanize.Count(g.CommittedPartitions(), "start offset")
	}
	return humanize.Count(g.CommittedPartitions(), "committed offset")
}
