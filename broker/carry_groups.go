package broker

import (
	"context"
	"encoding/base64"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/archive/restore"
	"chronik.dev/chronik/broker/coordinator"
	"chronik.dev/chronik/broker/coordinator/group"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/internal/ident"
)

// carryGroups implements operation.CarryGroups.
func (b *Broker) carryGroups(ctx context.Context, args operation.Carry, apply bool) (operation.Carried, error) {
	image := b.Image()
	carry := &coordinator.Carry{Carry: args}
	var starts map[int32]int64
	if args.ID != "" || apply {
		t, err := findHiddenTopic(image, args.ID)
		if err != nil {
			return operation.Carried{}, err
		}
		if len(args.Starts) != len(t.Partitions) {
			return operation.Carried{}, node.Errorf(kerr.InvalidRequest, "topic %s has %d partitions, not %d",
				t.Hidden.Name, len(t.Partitions), len(args.Starts))
		}
		carry.Target, starts = t.ID, b.findHiddenStarts(image, t)
	}
	if raw, err := base64.RawURLEncoding.DecodeString(args.SourceID); err == nil && len(raw) == len(carry.Source) {
		carry.Source = [16]byte(raw)
	}
	if source := image.TopicsByID[carry.Source]; source != nil {
		carry.SourceHadName = source.ClientName() == args.Name
	}
	if previous := findLastHolder(image, args.Name); previous != nil {
		carry.Previous = previous.ID
	}
	if apply && len(args.Archived) > 0 {
		if err := b.EnsureOffsetsTopic(ctx); err != nil {
			return operation.Carried{}, err
		}
	}
	result, err := awaitCoordinator(ctx, func(done func(operation.Carried, group.Code)) {
		b.Groups().CarryGroups(carry, apply, done)
	})
	result.Starts = starts
	return result, err
}

// findHiddenStarts returns the log start offsets of those partitions of a hidden topic that this node leads.
func (b *Broker) findHiddenStarts(image *metadata.Image, t *metadata.Topic) map[int32]int64 {
	starts := map[int32]int64{}
	for index, p := range t.Partitions {
		id := ident.TopicPartition{TopicID: t.ID, Partition: int32(index)}
		if l := b.logs.OpenLog(id); l != nil && p.Leader == b.env.NodeID {
			starts[id.Partition] = image.Archive.LogStart(id, l.Status().LogStart)
		}
	}
	return starts
}

// findLastHolder returns the topic that has a name, or else the one in the trash that had it last, or nil.
func findLastHolder(image *metadata.Image, name string) *metadata.Topic {
	if t := image.Topics[name]; t != nil {
		return t
	}
	for _, t := range slices.Backward(image.Trash()) {
		if t.Hidden.Name == name {
			return t
		}
	}
	return nil
}

// planCarry says where groups continue in a restored topic. The result has no partitions if no group is concerned.
func (b *Broker) planCarry(
	ctx context.Context, args operation.TopicRestore, plan *restore.Plan,
) (carry *operation.Carry, err error) {
	image, source := b.Image(), plan.Topics[0]
	carry = &operation.Carry{Name: args.Name}
	keepsName := args.Name == args.Topic
	if !keepsName && !args.Groups && findLastHolder(image, args.Name) == nil {
		return carry, nil
	}
	for _, p := range source.Partitions {
		carry.Starts, carry.Ends = append(carry.Starts, p.Start), append(carry.Ends, p.End)
	}
	// A restored cluster and a mirror keep the topic IDs, but their groups may never have seen the records of another
	// cluster's archive, or of an abandoned branch.
	isOwn := args.From == "" || args.From == b.env.Static.ArchiveURL() || plan.ClusterID == image.ClusterID
	isAncestor := isOwn && !plan.IsAbandoned()
	if isAncestor {
		carry.SourceID = ident.Base64(source.ID)
	}
	if args.Groups || (keepsName && isOwn && !isAncestor) {
		if carry.Archived, err = readPositions(ctx, plan, nil); err != nil {
			return nil, err
		}
	}
	// The positions in a purged topic are only in the archive.
	if keepsName && isAncestor && image.TopicsByID[source.ID] == nil {
		last, err := plan.LastVisible(ctx)
		if last == nil {
			return carry, err
		}
		carry.Archived, err = readPositions(ctx, last, carry.Archived)
		return carry, err
	}
	return carry, nil
}

// readPositions appends the positions of all groups at the point of a plan, for the partitions that are not listed yet.
func readPositions(
	ctx context.Context, plan *restore.Plan, all []operation.GroupOffset,
) ([]operation.GroupOffset, error) {
	offsets, shares, err := plan.GroupOffsets(ctx)
	listed := map[operation.GroupOffset]bool{}
	for _, o := range all {
		listed[operation.GroupOffset{Group: o.Group, Partition: o.Partition}] = true
	}
	for i, o := range slices.Concat(offsets, shares) {
		position := operation.GroupOffset{Group: o.Group, Partition: o.Partition.Partition}
		if !listed[position] {
			position.Offset, position.Metadata, position.Share = o.Offset.Offset, o.Offset.Metadata, i >= len(offsets)
			all = append(all, position)
		}
	}
	return all, err
}
