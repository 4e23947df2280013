// Package partition implements `chronik partition`, which runs leader elections and reassignments.
package partition

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/dataloss"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/ident"
)

// Command returns `chronik partition` with its subcommands.
func Command(a *output.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "partition",
		Short: "Elect partition leaders and reassign replicas",
		Long:  "Run leader elections and reassign replicas between nodes, on a chronik or Apache Kafka cluster.",
		Example: `  chronik partition elect
  chronik partition reassign plan`,
		GroupID: usage.GroupAdminister,
	}
	return usage.CommandGroup(cmd, newElectCommand(a), newReassignCommand(a))
}

func newElectCommand(a *output.App) *cobra.Command {
	o := &remote.ClientOptions{}
	var unclean bool
	flags := &uncleanOptions{}
	cmd := &cobra.Command{
		Use:   "elect [TOPIC-PARTITION...]",
		Short: "Run a preferred or an unclean leader election",
		Long: `Run a preferred leader election for the given partitions, or for all partitions: the first replica
in the assignment becomes the leader. Use it to rebalance leaders after a failover or a rolling
restart. No records are lost.

With --unclean, run an unclean election: a replica that is not in the ISR becomes the leader of a
partition that has none. All records after the end of that replica's log are lost, including
acknowledged ones. If you can, start a node of the ISR instead. If several replicas are running, the
one with the most records is elected.

'chronik cluster status' shows a replica as blocked if it cannot lead or follow without the risk of
losing acknowledged records, and names those records. --unclean accepts that loss and unblocks the
replica, unless the obstacle is missing-marker or failing. A replica that truncates records keeps a
copy of them in its evidence/ directory.

An unclean election shows what will be lost and asks for confirmation; without a terminal, pass
--yes. On chronik, the new leader skips the offsets that groups have consumed, so that they
receive every new record.`,
		Example: `  chronik partition elect
  chronik partition elect orders-0
  chronik partition elect orders-0 --unclean`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if unclean && len(args) == 0 {
				return usage.Errorf("--unclean can lose acknowledged records, so the partitions must be specified")
			}
			if flags.withoutArchive && !unclean {
				return usage.Errorf("--without-archive needs --unclean")
			}
			set, err := kafkatext.ParsePartitions(args)
			if err != nil {
				return err
			}
			return o.WithSession(func(s *session.Session, _ []string) error {
				if unclean {
					return flags.elect(a, s, set, args)
				}
				if flags.dryRun {
					return previewElections(a, s, set)
				}
				results, err := s.Admin.ElectLeaders(s.Ctx, kadm.ElectPreferredReplica, set)
				if err != nil {
					return s.RequestError("elect leaders", err, session.NeedsCluster(acl.Alter))
				}
				return reportElections(a, s, results, set != nil, nil)
			})(cmd, args)
		},
	}
	cmd.Flags().BoolVar(&unclean, "unclean", false, "elect an out-of-sync replica; acknowledged records may be lost")
	flags.admin.Add(cmd)
	cmd.Flags().BoolVar(&flags.withoutArchive, "without-archive", false,
		"with --unclean, stop waiting for an archive whose store is gone")
	usage.ConfirmFlags(cmd, &flags.yes, &flags.dryRun)
	return o.Declare(a, cmd, usage.ChangesCluster)
}

// previewElections prints what a preferred leader election would do to the given partitions, or to all if set is nil.
func previewElections(a *output.App, s *session.Session, set kadm.TopicsSet) error {
	meta, err := s.Admin.Metadata(s.Ctx)
	if err != nil {
		return s.RequestError("read the cluster's metadata", err)
	}
	named := set != nil
	if !named {
		remote.WarnAboutUnlistedTopics(a, s)
		set = meta.Topics.TopicsSet()
	}
	var all []session.Change
	for _, name := range kafkatext.SortedNames(set) {
		c := session.Change{Name: name.String()}
		switch d := meta.Topics[name.Topic].Partitions[name.Partition]; {
		case len(d.Replicas) == 0:
			c.Err = kerr.UnknownTopicOrPartition
		case d.Leader == d.Replicas[0] && !named:
			continue
		case d.Leader == d.Replicas[0]:
			c.Result = "needs no election"
		case !slices.Contains(d.ISR, d.Replicas[0]) || !slices.Contains(meta.Brokers.NodeIDs(), d.Replicas[0]):
			c.Err = kerr.PreferredLeaderNotAvailable
		default:
			c.Result = fmt.Sprintf("would be led by node %d", d.Replicas[0])
			c.Detail = "the leader is " + kafkatext.Leader(d.Leader)
		}
		all = append(all, c)
	}
	return printElections(a, s, all)
}

// elect shows what each partition would lose, asks for confirmation, and runs the unclean election.
func (o *uncleanOptions) elect(a *output.App, s *session.Session, set kadm.TopicsSet, args []string) error {
	elector := newUncleanElector(s)
	state, err := elector.awaitDecisions(set)
	if err != nil {
		return err
	}
	var waiting []ident.PartitionName
	for _, r := range state.blocked {
		if r.Obstacle != string(condition.ObstacleAbsentArchive) {
			continue
		}
		if !o.withoutArchive {
			return exit.Refusedf("%s; make the store readable, or add --without-archive; nothing was changed", r)
		}
		waiting = append(waiting, r.PartitionName)
	}
	losses, details, err := describeUnclean(s, set, state)
	if err != nil {
		return err
	}
	o.printLoss(a, s, kafkatext.SortedNames(set))
	names := slices.Sorted(maps.Keys(set))
	output.WriteLines(a.Err, dataloss.Preview(s, operation.Trim, names...).Summary())
	if o.dryRun {
		return previewUnclean(a, s, args, losses)
	}
	if err := a.Confirm(o.yes, strings.Join(losses, "; "), names[0]); err != nil {
		if !output.IsTerminal(a.In) || !output.IsTerminal(a.Err) {
			next := s.Advice.Command("partition elect", args).Switch("--unclean", "--yes")
			if o.withoutArchive {
				next = next.Switch("--without-archive")
			}
			return errors.Join(err, errors.New(next.Because("Nothing was changed. To do it").String()))
		}
		return err
	}
	results, err := electOrSkipArchive(s, set, state, waiting)
	if err != nil {
		return err
	}
	return reportElections(a, s, results, true, details)
}

// describeUnclean returns the losses that the operator must confirm, and the text of each partition's result.
func describeUnclean(
	s *session.Session, set kadm.TopicsSet, state *electionState,
) (losses []string, details map[ident.PartitionName]string, _ error) {
	meta := state.meta
	details = map[ident.PartitionName]string{}
	for _, r := range state.blocked {
		if r.Obstacle == string(condition.ObstacleFailing) {
			continue
		}
		if r.Command != "" {
			return nil, nil, exit.Refusedf("%s; stop node %d and run on its host: %s; nothing was changed", r, r.Node,
				r.Command)
		}
		details[r.PartitionName] = fmt.Sprintf("node %d continues with this loss: %s", r.Node, r.Reason)
		loss := fmt.Sprintf("%s may lose acknowledged records (node %d: %s)", r.PartitionName, r.Node, r.Reason)
		losses = append(losses, loss)
	}
	for _, p := range kafkatext.SortedNames(set) {
		d, ok := meta.Topics[p.Topic].Partitions[p.Partition]
		switch i := slices.IndexFunc(d.Replicas, func(n int32) bool {
			return slices.Contains(meta.Brokers.NodeIDs(), n)
		}); {
		case !ok:
			return nil, nil, exit.Errorf(exit.NotFound,
				"there is no partition %s; %s lists all topics", p, s.Quoted("topic list"))
		case details[p] != "":
		case slices.Contains(state.undecided, p):
			return nil, nil, exit.Refusedf("%s is offline on its leader, which is still trying to repair it; "+
				"nothing was changed; %s shows whether it needs an unclean election", p, s.Quoted("cluster status"))
		case d.Leader >= 0:
			return nil, nil, exit.Refusedf("%s is led by node %d and needs no unclean election; nothing was changed", p,
				d.Leader)
		case i < 0:
			return nil, nil, exit.Refusedf(
				"%s has replicas on nodes %s, and none of them is running: start one; nothing was changed", p,
				kafkatext.JoinIDs(d.Replicas))
		default:
			end := "an unknown offset"
			if at, err := replicaEndOffset(s, d.Replicas[i], p); err == nil {
				end = fmt.Sprintf("offset %d", at)
			}
			details[p] = fmt.Sprintf(
				"node %d is the leader; records that other replicas had at or after %s are lost", d.Replicas[i],
				end)
			losses = append(losses, fmt.Sprintf("%s loses the records that %s at or after %s, including "+
				"acknowledged ones, because the log of the new leader, node %d, ends there",
				p, describeHolders(d.ISR), end, d.Replicas[i]))
		}
	}
	return losses, details, nil
}

// previewUnclean prints what an unclean election of the named partitions would lose.
func previewUnclean(a *output.App, s *session.Session, names, losses []string) error {
	a.Warn(strings.Join(losses, "; "))
	var all []session.Change
	for _, name := range names {
		all = append(all, session.Change{Name: name, Result: "would have an unclean election"})
	}
	return printElections(a, s, all)
}

// replicaEndOffset returns the log end offset of one node's replica, which need not be the leader.
func replicaEndOffset(s *session.Session, node int32, p ident.PartitionName) (int64, error) {
	req := kmsg.NewPtrListOffsetsRequest()
	part := kmsg.NewListOffsetsRequestTopicPartition()
	part.Partition = p.Partition
	part.Timestamp = -1
	// A follower responds only to Kafka's debugging replica ID.
	req.ReplicaID = -2
	req.Topics = []kmsg.ListOffsetsRequestTopic{
		{Topic: p.Topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{part}},
	}
	answer, err := s.Broker(int(node)).Request(s.Ctx, req)
	if err != nil {
		return 0, err
	}
	resp, ok := answer.(*kmsg.ListOffsetsResponse)
	if !ok || len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
		return 0, errors.New("the response does not include the partition")
	}
	return resp.Topics[0].Partitions[0].Offset, kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
}

// reportElections prints the results of an election. Partitions that needed no election are listed only if the user
// named them.
func reportElections(
	a *output.App, s *session.Session, results kadm.ElectLeadersResults, named bool,
	details map[ident.PartitionName]string,
) error {
	var all []session.Change
	for _, topic := range slices.Sorted(maps.Keys(results)) {
		for _, number := range slices.Sorted(maps.Keys(results[topic])) {
			r := results[topic][number]
			c := session.Change{
				Name: fmt.Sprintf("%s-%d", topic, number), Result: "has its leader", Phrase: "has an elected leader",
				Detail: details[ident.PartitionName{Topic: topic, Partition: number}],
				Err:    session.BrokerError(r.Err, r.ErrMessage),
			}
			if errors.Is(r.Err, kerr.ElectionNotNeeded) {
				if !named {
					continue
				}
				c.Detail = "no election was needed"
				c.Err = nil
			}
			all = append(all, c)
		}
	}
	return printElections(a, s, all)
}

func printElections(a *output.App, s *session.Session, all []session.Change) error {
	if len(all) == 0 && a.Format == output.FormatTable {
		return output.PrintLine(a.Out, "no partition needs an election")
	}
	return remote.ReportChanges(a, s, "partition-elect", "elect a leader for", "partition", all)
}

// describeHolders says who has the acknowledged records of a leaderless partition. The ISR is empty if its last member
// has lost its disk.
func describeHolders(isr []int32) string {
	if len(isr) == 0 {
		return "the lost disk had"
	}
	return "node " + strings.ReplaceAll(kafkatext.JoinIDs(isr), ",", " or ") + " has"
}
