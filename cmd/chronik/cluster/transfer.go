package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/reassign"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/ident"
)

const metadataLog = "__cluster_metadata" // Kafka's name for the metadata log

func newTransferCommand(a *output.App) *cobra.Command {
	o := &remote.ClientOptions{}
	from := int32(-1)
	var dryRun bool
	cmd := &cobra.Command{
		Use:   "transfer-leader NODE [TOPIC-PARTITION...]",
		Short: "Make a node the active controller or the leader of partitions",
		Long: `Make a node the active controller, which manages topics, elects partition leaders and fences
failed nodes.

With partition arguments or --from, make the node the leader and the preferred leader of those
partitions instead. The node must be in the ISR of each partition. Clients follow the new leader
automatically.

A rolling restart does not need this command: a node that receives SIGTERM transfers leadership
itself.`,
		Example: `  chronik cluster transfer-leader 2
  chronik cluster transfer-leader 2 orders-0 orders-1
  chronik cluster transfer-leader 2 --from 3`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			node, err := kafkatext.ParseNodeID(args[0])
			if err != nil {
				return err
			}
			set, err := kafkatext.ParsePartitions(args[1:])
			if err != nil {
				return err
			}
			if from >= 0 && set != nil {
				return usage.Errorf("specify either partitions or --from, not both")
			}
			return o.WithSession(func(s *session.Session, _ []string) error {
				meta, err := s.Admin.Metadata(s.Ctx)
				if err != nil {
					return s.RequestError("read the cluster's metadata", err)
				}
				if err := reassign.CheckNodeExists(s, &meta, node); err != nil {
					return err
				}
				if from < 0 && set == nil {
					return transferController(a, s, &meta, node, dryRun)
				}
				return transferPartitions(a, s, &meta, node, from, set, dryRun)
			})(cmd, args)
		},
	}
	cmd.Flags().Int32Var(&from, "from", -1,
		"transfer all partitions that this `NODE` leads and that have the target node in their ISR")
	usage.DryRunFlag(cmd, &dryRun)
	return o.Declare(a, cmd, usage.ChangesCluster)
}

// transferController makes a node the active controller.
func transferController(a *output.App, s *session.Session, meta *kadm.Metadata, node int32, dryRun bool) error {
	c := session.Change{
		Name: kafkatext.JoinIDs([]int32{node}), Result: "is the controller", Phrase: "is the active controller",
	}
	switch {
	// Apache Kafka's metadata names an arbitrary broker as the controller.
	case (dryRun || meta.Controller == node) && meta.Controller >= 0 && !s.Inspector().IsChronik(meta.Controller):
		c.Err = errNotChronik
	case meta.Controller == node:
		c.Detail = "no change"
	case dryRun && !slices.Contains(meta.Brokers.NodeIDs(), node):
		c.Err = exit.Refusedf("node %d is down; start it first", node)
	case dryRun:
		c = session.Change{Name: c.Name, Result: "would be the active controller"}
	default:
		// Kafka's protocol has no request for this. chronik treats a reassignment of the metadata log as a transfer of
		// the role; Apache Kafka responds that the topic is unknown.
		var req kadm.AlterPartitionAssignmentsReq
		req.Assign(metadataLog, 0, []int32{node})
		resp, err := s.Admin.AlterPartitionAssignments(s.Ctx, req)
		if err != nil {
			return s.RequestError("transfer the controller role", err)
		}
		for _, r := range resp.Sorted() {
			c.Err = session.BrokerError(r.Err, r.ErrMessage)
			if errors.Is(r.Err, kerr.UnknownTopicOrPartition) {
				c.Err = errNotChronik
			}
		}
		if meta.Controller >= 0 {
			c.Detail = "previously node " + kafkatext.JoinIDs([]int32{meta.Controller})
		}
	}
	return remote.ReportChanges(a, s, "cluster-transfer-leader", "transfer the controller role to", "node",
		[]session.Change{c})
}

var errNotChronik = exit.Refusedf("only a chronik cluster supports transferring the controller role")

// transferPartitions makes a node the preferred replica of partitions and runs a preferred leader election.
func transferPartitions(
	a *output.App, s *session.Session, meta *kadm.Metadata, node, from int32, set kadm.TopicsSet, dryRun bool,
) error {
	if from >= 0 {
		remote.WarnAboutUnlistedTopics(a, s)
		set = kadm.TopicsSet{}
		meta.Topics.EachPartition(func(p kadm.PartitionDetail) {
			if p.Leader == from && from != node && slices.Contains(p.ISR, node) {
				set.Add(p.Topic, p.Partition)
			}
		})
	}
	moves, err := reassign.ListOngoing(s)
	if err != nil {
		return err
	}
	var all []session.Change
	var req kadm.AlterPartitionAssignmentsReq
	elect := kadm.TopicsSet{}
	set.Each(func(topic string, number int32) {
		p := ident.PartitionName{Topic: topic, Partition: number}
		d, ok := meta.Topics[topic].Partitions[number]
		c := session.Change{
			Name: p.String(), Result: "is led by node " + kafkatext.JoinIDs([]int32{node}),
			Detail: "previously node " + kafkatext.Leader(d.Leader),
		}
		switch {
		case !ok:
			c.Err = kerr.UnknownTopicOrPartition
		case slices.ContainsFunc(moves, func(m reassign.Ongoing) bool {
			return ident.PartitionName{Topic: m.Topic, Partition: m.Partition} == p
		}):
			c.Err = exit.Refusedf("it is being reassigned; wait until %s no longer lists it",
				s.Quoted("partition reassign status"))
		case !slices.Contains(d.ISR, node):
			c.Err = exit.Refusedf("node %d is not in its ISR (%s)", node, kafkatext.JoinIDs(d.ISR))
		case dryRun:
			c.Result = fmt.Sprintf("would be led by node %d", node)
			c.Detail = "now node " + kafkatext.Leader(d.Leader)
		default:
			req.Assign(topic, number,
				append([]int32{node}, slices.DeleteFunc(slices.Clone(d.Replicas), func(n int32) bool {
					return n == node
				})...))
			elect.Add(topic, number)
		}
		all = append(all, c)
	})
	if len(elect) > 0 {
		if err := reorderAndElect(s, req, elect, all); err != nil {
			return s.RequestError("transfer partition leadership", err)
		}
	}
	slices.SortFunc(all, func(a, b session.Change) int { return strings.Compare(a.Name, b.Name) })
	if len(all) == 0 && a.Format == output.FormatTable {
		return output.PrintLine(a.Out, "node %d leads no partition that has node %d in its ISR", from, node)
	}
	return remote.ReportChanges(a, s, "cluster-transfer-leader", "change the leader of", "partition", all)
}

// reorderAndElect reorders the replicas of partitions and elects the preferred ones. It records the errors of
// individual partitions in all.
func reorderAndElect(
	s *session.Session, req kadm.AlterPartitionAssignmentsReq, elect kadm.TopicsSet, all []session.Change,
) error {
	failed := map[string]error{}
	ordered, err := s.Admin.AlterPartitionAssignments(s.Ctx, req)
	if err != nil {
		return err
	}
	for _, r := range ordered.Sorted() {
		failed[ident.PartitionName{Topic: r.Topic, Partition: r.Partition}.String()] = session.BrokerError(r.Err,
			r.ErrMessage)
	}
	elected, err := s.Admin.ElectLeaders(s.Ctx, kadm.ElectPreferredReplica, elect)
	if err != nil {
		return err
	}
	for topic, parts := range elected {
		for number, r := range parts {
			if name := (ident.PartitionName{Topic: topic, Partition: number}).String(); failed[name] == nil &&
				!errors.Is(r.Err, kerr.ElectionNotNeeded) {
				failed[name] = session.BrokerError(r.Err, r.ErrMessage)
			}
		}
	}
	for i := range all {
		if all[i].Err == nil {
			all[i].Err = failed[all[i].Name]
		}
	}
	return nil
}
