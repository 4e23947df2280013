package recovering

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"chronik.dev/chronik/broker/cluster/peerpb"
	"chronik.dev/chronik/broker/coordinator/coordlog"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/inventory"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/ident"
)

// A group that has read lost records would pass over the new records that get their offsets. Before a node accepts the
// loss of a log's end for a client, it therefore collects the positions of all groups, and gives them to the running
// replicas. Each of those marks its log, and skips to the highest position if it leads. A recovery plan gets the same
// result from its promises.

const (
	// groupOffsetsTimeout limits the wait for a node, which has to read the logs of its coordinators.
	groupOffsetsTimeout = 30 * time.Second
	coordinatorReadSize = 1 << 20
)

// PrepareLoss makes the replicas of some partitions skip the offsets that groups have consumed. It leaves out the
// partitions that their leaders serve. It returns the partitions that must not continue yet, each with the reason.
func (pt *Participant) PrepareLoss(ctx context.Context, list []ident.TopicPartition) map[ident.TopicPartition]error {
	image, failed := pt.parts.Meta.Image(), map[ident.TopicPartition]error{}
	query, asked := &peerpb.GroupOffsetsRequest{}, listCoordinatorNodes(image)
	for _, id := range list {
		// Internal topics skip no offsets, and the elections of the others may depend on theirs.
		if t, p := node.PartitionByID(image, id); p != nil && !t.Internal {
			query.Partitions = append(query.Partitions,
				&peerpb.PartitionOffsets{TopicId: id.TopicID[:], Partition: id.Partition})
			asked = append(asked, p.Leader)
		}
	}
	if len(query.Partitions) == 0 {
		return failed
	}
	responses, queryErr := pt.askNodes(ctx, image, asked, query)
	skip := &peerpb.GroupOffsetsRequest{Skip: true}
	var replicas []int32
	for i, entry := range query.Partitions {
		merged := mergeOffsets(entry, responses, i)
		_, p := node.PartitionByID(image, partitionOf(entry))
		switch {
		case merged.Served:
			// The partition loses no end, so its groups do not matter.
		case queryErr != nil:
			failed[partitionOf(entry)] = fmt.Errorf("the offsets of its groups are unknown: %w", queryErr)
		case len(merged.Offsets) > 0:
			skip.Partitions = append(skip.Partitions, merged)
			replicas = append(replicas, p.Replicas...)
		}
	}
	if _, err := pt.askNodes(ctx, image, replicas, skip); err != nil {
		for _, entry := range skip.Partitions {
			failed[partitionOf(entry)] = fmt.Errorf("a replica has not received the offsets of its groups: %w", err)
		}
	}
	return failed
}

func partitionOf(entry *peerpb.PartitionOffsets) (id ident.TopicPartition) {
	copy(id.TopicID[:], entry.GetTopicId())
	id.Partition = entry.GetPartition()
	return id
}

// mergeOffsets combines what the responses say about entry i of a request.
func mergeOffsets(
	entry *peerpb.PartitionOffsets, responses []*peerpb.GroupOffsetsResponse, i int,
) *peerpb.PartitionOffsets {
	merged := &peerpb.PartitionOffsets{TopicId: entry.TopicId, Partition: entry.Partition}
	for _, r := range responses {
		if i < len(r.GetPartitions()) {
			merged.Offsets = append(merged.Offsets, r.Partitions[i].GetOffsets()...)
			merged.Served = merged.Served || r.Partitions[i].GetServed()
		}
	}
	return merged
}

// coordinatorTopics store the positions of groups.
var coordinatorTopics = []string{metadata.OffsetsTopic, metadata.ShareStateTopic}

// listReaders returns the nodes that read a partition of a coordinator. Without a leader, each replica adds what it
// has. If none of them runs, the positions stay unknown, because its nodes may never return.
func listReaders(p *metadata.Partition) []int32 {
	if p.Leader >= 0 {
		return []int32{p.Leader}
	}
	return p.Replicas
}

func listCoordinatorNodes(image *metadata.Image) (nodes []int32) {
	for _, name := range coordinatorTopics {
		if t := image.Topics[name]; t != nil {
			for i := range t.Partitions {
				nodes = append(nodes, listReaders(&t.Partitions[i])...)
			}
		}
	}
	return nodes
}

// askNodes sends a request to those of some nodes that are not fenced, all at once.
func (pt *Participant) askNodes(
	ctx context.Context, image *metadata.Image, nodes []int32, r *peerpb.GroupOffsetsRequest,
) ([]*peerpb.GroupOffsetsResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, groupOffsetsTimeout)
	defer cancel()
	nodes = slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(nodes))), func(id int32) bool {
		return image.Brokers[id] == nil || image.Brokers[id].Fenced
	})
	env := pt.parts.Env
	responses, errs := make([]*peerpb.GroupOffsetsResponse, len(nodes)), make([]error, len(nodes))
	var calls sync.WaitGroup
	for i, id := range nodes {
		calls.Go(func() {
			if id == env.NodeID {
				responses[i], errs[i] = pt.HandleGroupOffsets(ctx, r)
			} else if env.Network != nil {
				responses[i], errs[i] = env.Network.GroupOffsets(ctx, id, r)
			}
			// A rolling upgrade cannot continue while a partition is offline, so the election must not wait for it.
			if status.Code(errs[i]) == codes.Unimplemented {
				env.Logger.Warn("an unclean election may reuse the offsets of groups, because a node has an older version",
					"node", id)
				errs[i] = nil
			}
		})
	}
	calls.Wait()
	return responses, errors.Join(errs...)
}

// HandleGroupOffsets does this node's part of PrepareLoss.
func (pt *Participant) HandleGroupOffsets(
	ctx context.Context, r *peerpb.GroupOffsetsRequest,
) (*peerpb.GroupOffsetsResponse, error) {
	response := &peerpb.GroupOffsetsResponse{}
	if !pt.parts.Life.IsReady() {
		return nil, fmt.Errorf("node %d is starting or stopping", pt.parts.Env.NodeID)
	}
	if r.GetSkip() {
		pt.markGroupOffsets(r.GetPartitions())
		return response, nil
	}
	// The sender has chosen the nodes by its metadata, so this node must not read by an older one.
	if err := pt.parts.Meta.AwaitCurrentMetadata(ctx); err != nil {
		return nil, err
	}
	positions, err := pt.readPositions(ctx)
	if err != nil {
		return nil, err
	}
	for _, entry := range r.GetPartitions() {
		id := partitionOf(entry)
		_, isServed := pt.findLedLog(id)
		response.Partitions = append(response.Partitions, &peerpb.PartitionOffsets{
			TopicId: entry.GetTopicId(), Partition: id.Partition, Served: isServed,
			Offsets: slices.Sorted(maps.Keys(positions[id])),
		})
	}
	return response, nil
}

// markGroupOffsets marks the replicas of this node that end before a position of a group.
func (pt *Participant) markGroupOffsets(entries []*peerpb.PartitionOffsets) {
	ends := map[ident.TopicPartition]int64{}
	for _, entry := range entries {
		id := partitionOf(entry)
		if _, p := node.PartitionByID(pt.parts.Meta.Image(), id); p == nil ||
			!slices.Contains(p.Replicas, pt.parts.Env.NodeID) {
			continue
		}
		// The repair of an offline or a damaged replica may keep any part of its log.
		state, _ := pt.parts.Storage.Checkpointer().State(id.TopicID, id.Partition)
		end, keptEnd := state.End, int64(0)
		if l := pt.parts.Logs.OpenLog(id); l != nil {
			end = l.LogEnd()
			if !hasDamage(l) {
				keptEnd = end
			}
		}
		for _, offset := range entry.GetOffsets() {
			// A client may commit any number, also one that no log can have reached.
			if offset > keptEnd && offset-end <= inventory.MaxGroupLead {
				ends[id] = max(ends[id], offset)
			}
		}
	}
	pt.opts.Leaders.MarkUsedEnds(ends)
}

// groupPositions has the set of the positions of the groups in each partition.
type groupPositions map[ident.TopicPartition]map[int64]bool

func (all groupPositions) add(id ident.TopicPartition, offset int64) {
	if all[id] == nil {
		all[id] = map[int64]bool{}
	}
	all[id][offset] = true
}

// readPositions reads the logs of the coordinators for which this node is a reader. It does not ask the coordinators,
// which may be loading, or may wait for an election themselves.
func (pt *Participant) readPositions(ctx context.Context) (groupPositions, error) {
	image, all := pt.parts.Meta.Image(), groupPositions{}
	for _, name := range coordinatorTopics {
		t := image.Topics[name]
		for i := 0; t != nil && i < len(t.Partitions); i++ {
			l := pt.parts.Logs.OpenLog(ident.TopicPartition{TopicID: t.ID, Partition: int32(i)})
			if l == nil || !slices.Contains(listReaders(&t.Partitions[i]), pt.parts.Env.NodeID) {
				continue
			}
			// A damaged log stays so, and contributes what precedes the damage.
			if err := all.addLog(ctx, image, l); err != nil && !hasDamage(l) {
				return nil, fmt.Errorf("read %s on node %d: %w", l.Name(), pt.parts.Env.NodeID, err)
			}
		}
	}
	return all, nil
}

// addLog adds the positions in a log of one of the coordinatorTopics. After an error it adds those that it has read.
func (all groupPositions) addLog(ctx context.Context, image *metadata.Image, l *partition.Log) (err error) {
	var groups coordlog.Groups
	var shares coordlog.Shares
	apply := groups.Apply
	if l.Identity().Topic == metadata.ShareStateTopic {
		apply = shares.Apply
	}
	for offset, end := l.LocalStart(), l.LogEnd(); offset < end && err == nil; {
		var excerpt partition.Excerpt
		if excerpt, err = l.ReadExcerpt(offset, coordinatorReadSize); err != nil || excerpt.End <= offset {
			break
		}
		_ = apply(excerpt.Batches) // the coordinator cannot load what this cannot decode
		offset, err = excerpt.End, ctx.Err()
	}
	// A consumer has read up to the offsets in an open transaction, however that ends.
	for _, o := range slices.Concat(groups.Offsets(groups.OpenProducers()), groups.TrashedOffsets()) {
		id := ident.TopicPartition{TopicID: o.Offset.TopicID, Partition: o.Partition.Partition}
		// An old commit knows only the name of its topic.
		if t := image.Topics[o.Partition.Topic]; t != nil && id.TopicID == [16]byte{} {
			id.TopicID = t.ID
		}
		all.add(id, o.Offset.Offset)
	}
	for key, s := range shares.States {
		all.add(key.TopicPartition, s.Start)
		if n := len(s.Spans); n > 0 {
			all.add(key.TopicPartition, s.Spans[n-1].End)
		}
	}
	return err
}
