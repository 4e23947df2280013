package broker

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/coordinator/group"
	"chronik.dev/chronik/broker/coordinator/share"
	"chronik.dev/chronik/broker/lag"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/sharing"
	"chronik.dev/chronik/internal/ident"
)

// Shares returns the share sessions and share partitions of this node.
func (b *Broker) Shares() *sharing.Manager { return b.shares }

// CheckShareGroups returns why the cluster cannot serve share groups, or nil if it can.
func (b *Broker) CheckShareGroups() error {
	image := b.Image()
	if image.Features[metadata.ShareVersion] == 0 {
		return node.Errorf(kerr.UnsupportedVersion, "the feature %s is not finalized: upgrade all nodes, then run %s",
			metadata.ShareVersion, finalizeStep)
	}
	if t := image.Topics[metadata.ShareStateTopic]; t != nil && !t.Internal {
		return node.Errorf(kerr.InvalidRequest, "a client created a topic named %s, which share groups need as an "+
			"internal topic: delete it, and use another name for its records", t.Name)
	}
	return nil
}

// DescribeShareOffsets returns the start offsets and the lag of a share group. Topics that are nil mean all of its own.
func (b *Broker) DescribeShareOffsets(
	ctx context.Context, asked kmsg.DescribeShareGroupOffsetsRequestGroup,
) kmsg.DescribeShareGroupOffsetsResponseGroup {
	result := kmsg.DescribeShareGroupOffsetsResponseGroup{GroupID: asked.GroupID}
	if asked.Topics == nil {
		listed := make(chan group.Code, 1)
		b.Groups().SharePartitions(asked.GroupID, func(topics []kmsg.AssignmentTopicPartition, code group.Code) {
			for _, t := range topics {
				asked.Topics = append(asked.Topics,
					kmsg.DescribeShareGroupOffsetsRequestGroupTopic{Topic: t.Topic, Partitions: t.Partitions})
			}
			listed <- code
		})
		result.ErrorCode = int16(<-listed)
	}
	var requests []share.Request
	var positions []lag.Position
	var entries []*kmsg.DescribeShareGroupOffsetsResponseGroupTopicPartition
	for _, t := range asked.Topics {
		out := kmsg.DescribeShareGroupOffsetsResponseGroupTopic{Topic: t.Topic}
		out.Partitions = make([]kmsg.DescribeShareGroupOffsetsResponseGroupTopicPartition, len(t.Partitions))
		topic := b.Image().Topics[t.Topic]
		if topic != nil {
			out.TopicID = topic.ID
		}
		for i, index := range t.Partitions {
			p := &out.Partitions[i]
			p.Partition, p.StartOffset, p.Lag = index, share.Unset, -1
			if topic != nil && index >= 0 && int(index) < len(topic.Partitions) {
				id := ident.TopicPartition{TopicID: topic.ID, Partition: index}
				key := share.Key{Group: asked.GroupID, TopicPartition: id}
				requests = append(requests, share.Request{Operation: share.Describe, Key: key})
				positions = append(positions, lag.Position{Topic: t.Topic, Partition: index})
				entries = append(entries, p)
			}
		}
		result.Topics = append(result.Topics, out)
	}
	states, codes := b.shares.CallAll(requests)
	for i := range positions {
		positions[i].Committed = max(0, states[i].Start)
	}
	measured := b.MeasureLag(ctx, positions)
	for i, p := range entries {
		if p.ErrorCode = int16(codes[i]); codes[i] != group.None {
			continue
		}
		p.StartOffset, p.LeaderEpoch = states[i].Start, states[i].LeaderEpoch
		if backlog := measured[positions[i]].Report; backlog != nil && p.StartOffset != share.Unset {
			// Records that retention has removed are no lag, although the start offset moves only with the next fetch.
			remaining := states[i].Merge(backlog.GetLogStart(), nil)
			p.Lag = max(0, backlog.GetHighWatermark()-remaining.Start-remaining.Finished())
		}
	}
	return result
}
