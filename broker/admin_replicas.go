package broker

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/internal/ident"
)

// Reassignment requests new replicas for a partition.
type Reassignment struct {
	ident.PartitionName
	Replicas []int32 // the preferred leader first; nil cancels the reassignment in progress
	SameSize bool    // reject a change of the replication factor
}

// Reassign starts to move partitions to other nodes (KIP-455). It returns one error for each entry of list, which is
// nil if the reassignment was accepted. A partition keeps its current replicas until the new ones are in sync.
func (a *Admin) Reassign(ctx context.Context, list []Reassignment) []error {
	if len(list) == 0 {
		return nil
	}
	// A node may just have been cordoned or uncordoned through another node.
	if err := a.meta.AwaitCurrentMetadata(ctx); err != nil {
		return slices.Repeat([]error{err}, len(list))
	}
	image, errs := a.meta.Image(), make([]error, len(list))
	command := &metapb.AssignReplicas{MinIsr: a.meta.DefaultMinISR()}
	var positions []int // in list, of the partitions in command
	for i, r := range list {
		t, p, err := node.FindPartition(image, r.PartitionName)
		if err != nil {
			errs[i] = err
			continue
		}
		// A nil list cancels a reassignment. An empty list would leave the partition without replicas.
		if err := image.CheckReassignment(p, r.Replicas); err != nil || (r.Replicas != nil && len(r.Replicas) == 0) {
			errs[i] = reassignmentError(r, err)
			continue
		}
		isAssigned := func(n int32) bool { return slices.Contains(p.Replicas, n) }
		if err := image.CheckNotCordoned(slices.DeleteFunc(slices.Clone(r.Replicas), isAssigned)...); err != nil {
			errs[i] = reassignmentError(r, err)
			continue
		}
		id := ident.TopicPartition{TopicID: t.ID, Partition: r.Partition}
		if err := a.leaders.CheckPromiseKept(id, p, r.Replicas); err != nil {
			errs[i] = reassignmentError(r, err)
			continue
		}
		if r.SameSize && r.Replicas != nil && len(r.Replicas) != p.Established() {
			errs[i] = node.Errorf(kerr.InvalidReplicationFactor,
				"%s-%d has %d replicas, and the request does not allow a change of the replication factor",
				r.Topic, r.Partition, p.Established())
			continue
		}
		command.Partitions = append(command.Partitions,
			&metapb.Reassignment{TopicId: t.ID[:], Partition: uint32(r.Partition), Target: r.Replicas})
		positions = append(positions, i)
	}
	return a.commitPartitionCommand(ctx, command, positions, errs)
}

func reassignmentError(r Reassignment, cause error) error {
	switch {
	case r.Replicas == nil:
		return node.Errorf(kerr.NoReassignmentInProgress, "%s-%d: %v", r.Topic, r.Partition, cause)
	case len(r.Replicas) == 0:
		return node.Errorf(kerr.InvalidReplicaAssignment, "%s-%d needs at least one replica", r.Topic, r.Partition)
	}
	return node.Errorf(kerr.InvalidReplicaAssignment, "%s-%d: %v", r.Topic, r.Partition, cause)
}

// ElectLeaders runs a preferred or an unclean leader election (KIP-460), and returns one error for each entry of list.
//
// An unclean election is for a partition whose ISR has no live node. It elects the first live replica, and the records
// that this replica lacks are lost. For a partition that has a leader, it lets blocked replicas proceed; see
// BlockedReplicas. In both cases the leader skips the offsets that groups have consumed.
func (a *Admin) ElectLeaders(ctx context.Context, list []ident.PartitionName, unclean bool) []error {
	if !unclean {
		return a.elect(ctx, list, false, node.FindPartition)
	}
	if err := a.meta.AwaitCurrentMetadata(ctx); err != nil {
		return slices.Repeat([]error{err}, len(list))
	}
	unprepared := a.prepareLoss(ctx, list)
	find := func(image *metadata.Image, tp ident.PartitionName) (*metadata.Topic, *metadata.Partition, error) {
		t, p, err := node.FindPartition(image, tp)
		return t, p, cmp.Or(err, unprepared[tp])
	}
	return a.elect(ctx, list, true, find)
}

// prepareLoss calls recovering.Participant.PrepareLoss for the partitions that exist. Its errors are retriable.
func (a *Admin) prepareLoss(ctx context.Context, list []ident.PartitionName) map[ident.PartitionName]error {
	image, names := a.meta.Image(), map[ident.TopicPartition]ident.PartitionName{}
	var ids []ident.TopicPartition
	for _, tp := range list {
		if t, _, err := findStoredPartition(image, tp); err == nil {
			id := ident.TopicPartition{TopicID: t.ID, Partition: tp.Partition}
			names[id] = tp
			ids = append(ids, id)
		}
	}
	unprepared := map[ident.PartitionName]error{}
	for id, err := range a.recovery.PrepareLoss(ctx, ids) {
		unprepared[names[id]] = node.Errorf(kerr.RequestTimedOut, "%s: %v; try again", names[id], err)
	}
	return unprepared
}

// ElectForRecovery runs unclean elections. Unlike a client, a recovery also names the partitions of hidden topics,
// and its plan has the offsets to skip.
func (a *Admin) ElectForRecovery(ctx context.Context, list []ident.PartitionName) []error {
	return a.elect(ctx, list, true, findStoredPartition)
}

func findStoredPartition(image *metadata.Image, tp ident.PartitionName) (*metadata.Topic, *metadata.Partition, error) {
	if t := image.HiddenTopics[tp.Topic]; t != nil && tp.Partition >= 0 && int(tp.Partition) < len(t.Partitions) {
		return t, &t.Partitions[tp.Partition], nil
	}
	return node.FindPartition(image, tp)
}

func (a *Admin) elect(
	ctx context.Context, list []ident.PartitionName, unclean bool,
	find func(*metadata.Image, ident.PartitionName) (*metadata.Topic, *metadata.Partition, error),
) []error {
	if err := a.meta.AwaitCurrentMetadata(ctx); err != nil {
		return slices.Repeat([]error{err}, len(list))
	}
	image, errs := a.meta.Image(), make([]error, len(list))
	command := &metapb.ElectLeaders{MinIsr: a.meta.DefaultMinISR()}
	var positions []int // in list, of the partitions in command
	for i, tp := range list {
		t, p, err := find(image, tp)
		if err != nil {
			errs[i] = err
			continue
		}
		if unclean && p.Leader >= 0 && a.replication.Manager() != nil {
			errs[i] = a.replication.AcceptLoss(ctx, tp, ident.TopicPartition{TopicID: t.ID, Partition: tp.Partition})
			continue
		}
		node, err := chooseLeader(image, tp, p, unclean)
		if err != nil {
			errs[i] = err
			continue
		}
		command.Partitions = append(command.Partitions,
			&metapb.Election{TopicId: t.ID[:], Partition: uint32(tp.Partition), NodeId: node, Unclean: unclean})
		positions = append(positions, i)
	}
	return a.commitPartitionCommand(ctx, command, positions, errs)
}

// chooseLeader returns the node that an election makes the leader of a partition.
func chooseLeader(image *metadata.Image, tp ident.PartitionName, p *metadata.Partition, unclean bool) (int32, error) {
	if !unclean {
		preferred := p.Replicas[0]
		if p.Leader == preferred {
			return 0, node.Errorf(kerr.ElectionNotNeeded, "%s-%d is led by its preferred replica", tp.Topic,
				tp.Partition)
		}
		if image.IsDemoted(preferred) {
			return 0, node.Errorf(kerr.PreferredLeaderNotAvailable, "%s-%d: broker %d is demoted because it is slow",
				tp.Topic, tp.Partition, preferred)
		}
		if err := image.CheckLeader(p, preferred, false); err != nil {
			return 0, node.Errorf(kerr.PreferredLeaderNotAvailable, "%s-%d: %v", tp.Topic, tp.Partition, err)
		}
		return preferred, nil
	}
	if p.Leader >= 0 {
		return 0, node.Errorf(kerr.ElectionNotNeeded, "%s-%d has a leader", tp.Topic, tp.Partition)
	}
	i := slices.IndexFunc(p.Replicas, func(node int32) bool { return image.CheckLeader(p, node, true) == nil })
	if i < 0 {
		return 0, node.Errorf(kerr.EligibleLeadersNotAvailable, "%s-%d: no replica is on a live node", tp.Topic,
			tp.Partition)
	}
	return p.Replicas[i], nil
}

// commitPartitionCommand commits a command that changes several partitions, unless it has none. It stores the error of
// the command's partition i in errs[positions[i]], and returns errs.
func (a *Admin) commitPartitionCommand(
	ctx context.Context, command proto.Message, positions []int, errs []error,
) []error {
	if len(positions) == 0 {
		return errs
	}
	result, err := a.meta.CommitAndReconcile(ctx, command)
	for i, position := range positions {
		switch {
		case err != nil:
			errs[position] = node.AsError(err)
		case slices.Contains(result.Rejected, uint32(i)):
			// The partition passed the checks against this node's image, but the state machine rejected it when it
			// applied the command.
			errs[position] = node.Errorf(kerr.NotController, "the partition changed meanwhile; try again")
		}
	}
	return errs
}

// Unregister removes a decommissioned node from the metadata. It fails while the node is live, or if the node has the
// last complete replica of a partition.
func (a *Admin) Unregister(ctx context.Context, nodeID int32) error {
	if err := a.meta.AwaitCurrentMetadata(ctx); err != nil {
		return err
	}
	if a.meta.Image().Brokers[nodeID] == nil {
		return node.Errorf(kerr.BrokerIDNotRegistered, "no broker %d is registered", nodeID)
	}
	_, err := a.meta.CommitAndReconcile(ctx, &metapb.UnregisterBroker{NodeId: nodeID, MinIsr: a.meta.DefaultMinISR()})
	if errors.Is(err, metadata.ErrConflict) {
		// A conflict normally maps to NOT_CONTROLLER, which clients retry. This one needs an operator, so it gets a
		// code that is not retriable.
		return node.Errorf(kerr.InvalidRequest, "%s", node.AsError(err).Message)
	}
	return node.AsErrorOrNil(err)
}
