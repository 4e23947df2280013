package cluster

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/dataloss"
	"chronik.dev/chronik/client/health"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/reassign"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/cmd/chronik/cluster/newnode"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
)

func newDrainCommand(a *output.App) *cobra.Command {
	o := &remote.ClientOptions{}
	var fewer, dryRun bool
	var throttle reassign.Rate
	cmd := &cobra.Command{
		Use:   "drain NODE",
		Short: "Reassign all replicas of a node, to decommission it",
		Long: `Reassign all replicas of a node to the other nodes. This is the first step of decommissioning the
node, and all partitions stay available. When 'chronik partition reassign status' exits with 0, stop
the node and unregister it with 'chronik cluster remove-node'.

The node is cordoned, so that it gets no new replicas. To use it again, run 'chronik config unset
broker NODE cordoned.log.dirs'. Once it has no replicas, it also stops voting in the controller
quorum, unless it runs and the other nodes are an even number.

There must be at least as many other nodes as the replication factor of each partition. Otherwise,
--fewer-replicas reduces the replication factor to the number of remaining nodes. A drain that would
reduce a replication factor is rejected while another node is down.

Deleted topics in the trash are not moved. The command says what removing the node does to them.

A rolling restart needs no drain: a node transfers leadership when it receives SIGTERM.`,
		Example: `  chronik cluster drain 4
  chronik cluster drain 3 --fewer-replicas`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			node, err := kafkatext.ParseNodeID(args[0])
			if err != nil {
				return err
			}
			return o.WithSession(func(s *session.Session, _ []string) error {
				if dryRun {
					return previewDrain(a, s, node, fewer)
				}
				return drainNode(a, s, node, fewer, throttle)
			})(cmd, args)
		},
	}
	cmd.Flags().BoolVar(&fewer, "fewer-replicas", false,
		"reduce the replication factor of partitions for which too few nodes remain")
	usage.DryRunFlag(cmd, &dryRun)
	remote.ThrottleFlag(cmd.Flags(), &throttle)
	return o.Declare(a, cmd, usage.ChangesCluster)
}

// previewDrain prints what drainNode would do.
func previewDrain(a *output.App, s *session.Session, node int32, fewer bool) error {
	st, plan, err := reassign.PlanDrain(s, node, fewer)
	if err != nil {
		return err
	}
	remote.WarnAboutPlan(a, s, st, plan)
	printStranded(a, s, node)
	if err := remote.PreviewPlan(a, s, plan); err != nil {
		return err
	}
	remote.Notef(a, "node %d would be cordoned", node)
	return nil
}

// drainNode cordons a node, and starts the reassignment of all its replicas to the other usable nodes.
func drainNode(a *output.App, s *session.Session, node int32, fewer bool, throttle reassign.Rate) error {
	// A drain that is rejected must change nothing, so it is planned before the node is cordoned.
	st, plan, err := reassign.PlanDrain(s, node, fewer)
	if err != nil {
		return err
	}
	printStranded(a, s, node)
	cordonErr := reassign.Cordon(s, st.Brokers.NodeIDs(), node)
	if cordonErr == nil {
		// Topics that were created before the cordon took effect may have replicas on the node.
		if st, plan, err = reassign.PlanDrain(s, node, fewer); err != nil {
			return err
		}
	} else {
		// The node may have been unregistered. Its replicas can still be moved.
		cause := s.RequestError(fmt.Sprintf("cordon node %d", node), cordonErr, session.NeedsCluster(acl.AlterConfigs))
		fmt.Fprintf(a.Err, "warning: %v\nwarning: drain node %d again if it gets replicas of new topics\n", cause, node)
	}
	remote.WarnAboutPlan(a, s, st, plan)
	_, err = remote.ApplyPlan(a, s, st, plan, throttle)
	if err == nil && len(plan.Partitions) == 0 {
		leavesNode := func(m reassign.Ongoing) bool { return slices.Contains(m.Removing, node) }
		err = remote.ThrottleOngoing(a, s, st, leavesNode, throttle)
	}
	if cordonErr == nil {
		remote.Notef(a, "node %d is cordoned and gets no new replicas; to use it again: %s", node,
			health.UncordonStep(node).In(s.Advice))
	}
	if err != nil {
		return err
	}
	a.Hint("When %s exits with 0, stop node %d and unregister it: %s", s.Quoted("partition reassign status"), node,
		s.Advice.Command("cluster remove-node", node))
	return nil
}

// printStranded says what the removal of a node does to the hidden topics, which a drain does not move.
func printStranded(a *output.App, s *session.Session, node int32) {
	outlook := dataloss.PreviewNodeRemoval(s, node)
	output.WriteLines(a.Err, outlook.Summary())
	if len(outlook.Remains) > 0 {
		fmt.Fprintf(a.Err, "a drain does not move deleted topics or unfinished restores; to move one, undelete it or "+
			"finish its restore, and then drain node %d\n", node)
	}
}

func newRemoveNodeCommand(a *output.App) *cobra.Command {
	o := &remote.ClientOptions{}
	var yes, force, dryRun bool
	cmd := &cobra.Command{
		Use:   "remove-node NODE",
		Short: "Unregister a decommissioned or lost node",
		Long: `Unregister a node permanently: it is no longer listed as a broker, and it leaves the controller
quorum. First reassign its replicas with 'chronik cluster drain', and then stop it. A node that is
running or has replicas cannot be removed. A node that is permanently lost can be drained too.

--force removes a node that is down although it has replicas, for example before its replacement
exists. Its partitions stay under-replicated until they are reassigned. Even with --force, a node
that may have the only copy of acknowledged records is not removed.

The command asks for confirmation; without a terminal, pass --yes.`,
		Example: `  chronik cluster remove-node 4
  chronik cluster remove-node 2 --force`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			node, err := kafkatext.ParseNodeID(args[0])
			if err != nil {
				return err
			}
			printRemovalEffects(cmd.Context(), a, o, node)
			if dryRun {
				return o.WithSession(func(s *session.Session, _ []string) error {
					return previewRemoval(a, s, node, force)
				})(cmd, args)
			}
			if err := a.Confirm(yes, "removing node "+args[0]+" discards all records that exist only on its disk",
				args[0]); err != nil {
				return err
			}
			return o.WithSession(func(s *session.Session, args []string) error {
				err := reassign.UnregisterNode(s, node, force)
				if err == nil {
					defer printRemainingPeers(a, s, node)
					defer warnAboutDefaultReplication(a, s, node)
				}
				return remote.ReportChanges(a, s, "cluster-remove-node", "unregister", "node",
					[]session.Change{{Name: args[0], Result: "is forgotten", Phrase: "is unregistered", Err: err}})
			})(cmd, args)
		},
	}
	usage.ConfirmFlags(cmd, &yes, &dryRun)
	cmd.Flags().BoolVar(&force, "force", false, "remove a node that is down although replicas are assigned to it")
	return o.Declare(a, cmd, usage.ChangesCluster)
}

// previewRemoval prints whether UnregisterNode would accept the node.
func previewRemoval(a *output.App, s *session.Session, node int32, force bool) error {
	meta, err := reassign.ReadMetadata(s)
	if err != nil {
		return err
	}
	c := session.Change{Name: strconv.Itoa(int(node)), Result: "would be unregistered"}
	c.Err = reassign.CheckRemoval(s, &meta, node, force)
	if c.Err == nil && !reassign.MayBeRegistered(s, node) {
		c.Err = kerr.BrokerIDNotRegistered
	}
	return remote.ReportChanges(a, s, "cluster-remove-node", "unregister", "node", []session.Change{c})
}

// printRemovalEffects tells the operator what becomes of the node's hidden topics, and whether a node that is still
// running may be stopped. It only informs, so a failure is left for the removal to report.
func printRemovalEffects(ctx context.Context, a *output.App, o *remote.ClientOptions, node int32) {
	s, err := o.Connect(ctx)
	if err == nil {
		defer s.Close()
		printStranded(a, s, node)
		if meta, err := reassign.ReadMetadata(s); err == nil && !slices.Contains(meta.Brokers.NodeIDs(), node) {
			return
		}
		var assessment *health.StopAssessment
		if assessment, err = assessStop(s, []string{strconv.Itoa(int(node))}, nil); err == nil {
			err = output.WriteLines(a.Err, assessment.Lines())
		}
	}
	if err != nil {
		fmt.Fprintf(a.Err, "the effect of removing node %d is unknown: %v\n", node, err)
	}
}

// warnAboutDefaultReplication warns if too few nodes remain for default.replication.factor after the removal of a node.
// It prints nothing if the setting cannot be read.
func warnAboutDefaultReplication(a *output.App, s *session.Session, removed int32) {
	meta, err := reassign.ReadMetadata(s)
	if err != nil {
		return
	}
	remaining := slices.DeleteFunc(append(meta.Brokers.NodeIDs(), s.Inspector().DownNodes(&meta)...),
		func(id int32) bool { return id == removed })
	described, _ := s.Admin.DescribeBrokerConfigs(s.Ctx, meta.Controller)
	for _, broker := range described {
		for _, c := range broker.Configs {
			factor, _ := strconv.Atoi(c.MaybeValue())
			isSet := c.Source != kmsg.ConfigSourceDefaultConfig
			if c.Key == "default.replication.factor" && isSet && factor > len(remaining) {
				fmt.Fprintf(a.Err, "warning: %s is %d and the cluster has %s, so a new topic needs an explicit "+
					"replication factor; lower the setting in each node's properties file and restart the node\n",
					c.Key, factor, humanize.Count(len(remaining), "node"))
			}
		}
	}
}

// printRemainingPeers prints chronik.peers for the nodes that remain after a removal. It prints nothing for Apache
// Kafka, or if the settings cannot be read.
func printRemainingPeers(a *output.App, s *session.Session, removed int32) {
	nodes, err := describeRunningNodes(s)
	if err != nil {
		return
	}
	meta, err := reassign.ReadMetadata(s)
	if err != nil {
		return
	}
	down := slices.DeleteFunc(s.Inspector().DownNodes(&meta), func(id int32) bool { return id == removed })
	remote.Notef(a, "%s", advice.Label+newnode.UpdatePeersStep(nodes, down))
}
