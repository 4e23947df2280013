package administer

import (
	"errors"
	"slices"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/cmd/chronik/output"
	"chronik.dev/chronik/cmd/chronik/usage"
)

func newClusterDrain(a *output.App) *cobra.Command {
	o := &clientOptions{}
	var fewer bool
	cmd := &cobra.Command{
		Use:   "drain NODE",
		Short: "Move every replica from a node to the others",
		Long: `Move every replica from a node to the others, which have to be as many as a partition has replicas, or --fewer-replicas gives such a partition one on each of them. Everything is served all
the while. When 'chronik partition reassign status' ends with 0, the node can be stopped for good and
forgotten with 'chronik cluster remove-node'.

A drain that would reduce the number of replicas is refused while another node is down.`,
		Example: "  chronik cluster drain 4\n  chronik cluster drain 3 --fewer-replicas",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			node, err := nodeArgument(args[0])
			if err != nil {
				return err
			}
			return o.asking(func(s *session, _ []string) error { return drain(a, s, node, fewer) })(cmd, args)
		},
	}
	o.flags(cmd)
	cmd.Flags().BoolVar(&fewer, "fewer-replicas", false, "let partitions have fewer replicas where the other nodes are too few")
	usage.FormatFlag(a, cmd)
	return usage.Marked(cmd, usage.ChangesCluster)
}

// drain begins to move every replica away from a node.
func drain(a *output.App, s *session, node int32, fewer bool) error {
	meta, err := s.admin.Metadata(s.ctx)
	if err != nil {
		return s.failed("read the cluster's metadata", err)
	}
	if err := known(&meta, node); err != nil {
		return err
	}
	others := racks(&meta, func(n int32) bool { return n != node })
	if len(others) == 0 {
		return output.Refusedf("node %d is the only one that is up: start another one first", node)
	}
	if err := refuseShrinkWhileDown(s, &meta, node, len(others)); err != nil {
		return err
	}
	tooMany := func(p kadm.PartitionDetail) bool {
		return slices.Contains(p.Replicas, node) && len(p.Replicas) > len(others)
	}
	for _, t := range meta.Topics.Sorted() {
		for _, p := range t.Partitions.Sorted() {
			if tooMany(p) && !fewer {
				return output.Refusedf("%s-%d has %s, and without node %d the cluster has %s: add a node first, or let it have fewer: chronik cluster drain %[4]d --fewer-replicas",
					t.Topic, p.Partition, output.Counted(len(p.Replicas), "replica"), node, output.Counted(len(others), "node"))
			}
		}
	}
	plan := spread(meta.Topics, func(p kadm.PartitionDetail) bool { return slices.Contains(p.Replicas, node) && !tooMany(p) }, others, 0)
	plan.Partitions = append(plan.Partitions, spread(meta.Topics, tooMany, others, len(others)).Partitions...)
	if err := reassign(a, s, plan); err != nil {
		return err
	}
	a.Hint("When 'chronik partition reassign status' ends with 0, stop node %d, and forget it: chronik cluster remove-node %[1]d", node)
	return nil
}

// refuseShrinkWhileDown refuses a drain for which the running nodes are too few while another node is down. That node
// may only be restarting, and it would lose its replicas or not get the ones that it should.
func refuseShrinkWhileDown(s *session, meta *kadm.Metadata, node int32, running int) error {
	st := &clusterStatus{}
	s.nodes(st, meta)
	down := without(st.down(), []int32{node})
	if len(down) == 0 {
		return nil
	}
	for _, t := range meta.Topics.Sorted() {
		for _, p := range t.Partitions.Sorted() {
			if slices.Contains(p.Replicas, node) && len(p.Replicas) > running {
				which, _ := nodesNamed(down)
				return output.Refusedf("%s-%d would be left with %s, because only nodes that run can take replicas: "+
					"start %s first; to give up the replicas there: "+
					"chronik partition reassign plan --replicas %d --onto NODES",
					t.Topic, p.Partition, output.Counted(running, "replica"), which, running)
			}
		}
	}
	return nil
}

func newClusterRemove(a *output.App) *cobra.Command {
	o := &clientOptions{}
	var yes bool
	cmd := &cobra.Command{
		Use:   "remove-node NODE",
		Short: "Forget a node that is gone for good",
		Long: `Forget a node that is gone for good: it is listed no more, and leaves the metadata group. Move its replicas away first ('chronik cluster drain'), and stop it. A node that answers is not
forgotten.`,
		Example: "  chronik cluster remove-node 4",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			node, err := nodeArgument(args[0])
			if err != nil {
				return err
			}
			if err := a.Confirm(yes, "node "+args[0]+" is forgotten, and what only its disk has is given up", args[0]); err != nil {
				return err
			}
			return o.asking(func(s *session, args []string) error {
				req := kmsg.NewPtrUnregisterBrokerRequest()
				req.BrokerID = node
				resp, err := req.RequestWith(s.ctx, s.Client)
				if err == nil {
					err = brokerError(kerr.ErrorForCode(resp.ErrorCode), output.OrEmpty(resp.ErrorMessage))
				}
				if errors.Is(err, kerr.InvalidRequest) {
					err = &output.ExitError{Code: output.ExitRefused, Err: err}
				}
				return changes(a, s, "cluster-remove-node", "forget", "node", []change{{Name: args[0], Result: "is forgotten", err: err}})
			})(cmd, args)
		},
	}
	o.flags(cmd)
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask")
	usage.FormatFlag(a, cmd)
	return usage.Marked(cmd, usage.ChangesCluster)
}

// known is an error if a cluster has no such node, neither up nor as the place of a replica.
func known(meta *kadm.Metadata, node int32) error {
	found := slices.Contains(meta.Brokers.NodeIDs(), node)
	meta.Topics.EachPartition(func(p kadm.PartitionDetail) { found = found || slices.Contains(p.Replicas, node) })
	if !found {
		return output.Errorf(output.ExitNotFound, "there is no node %d; 'chronik cluster status' lists them", node)
	}
	return nil
}
