package restore

import (
	"cmp"
	"context"
	"slices"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/coordinator/coordlog"
	"chronik.dev/chronik/broker/coordinator/group"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/internal/ident"
)

// groupBatchBytes is the size at which a batch of rebuilt records ends.
const groupBatchBytes = 256 << 10

// encodeGroups encodes a new log of __consumer_offsets, from offset 0, that has the given offsets. They must be ordered
// by group. It also has the share groups. All groups have been empty since nowMs.
func encodeGroups(
	g *coordlog.Groups, offsets []coordlog.GroupOffset, leaderEpoch int32, nowMs int64,
) (batches [][]byte, err error) {
	var records []batch.Record
	for i, o := range offsets {
		if protocol := g.Protocols[o.Group]; protocol != "" && (i == 0 || offsets[i-1].Group != o.Group) {
			key, err := group.AppendKey(nil, group.Key{Kind: group.MetadataKey, Group: o.Group})
			if err != nil {
				return nil, err
			}
			value, err := group.AppendMetadata(nil, group.Metadata{ProtocolType: protocol, StateSince: nowMs})
			if err != nil {
				return nil, err
			}
			records = append(records, batch.Record{Key: key, Value: value})
		}
		key, err := group.AppendKey(nil, group.Key{Kind: group.OffsetKey, Group: o.Group, Partition: o.Partition})
		if err != nil {
			return nil, err
		}
		records = append(records, batch.Record{Key: key, Value: group.AppendOffset(nil, o.Offset)})
	}
	for _, r := range g.ShareGroups.Records() {
		key, value, err := r.Encode()
		if err != nil {
			return nil, err
		}
		records = append(records, batch.Record{Key: key, Value: value})
	}
	return encodeLog(records, leaderEpoch, nowMs)
}

// GroupOffsets returns the offsets that consumer groups had committed at the point in the topics of the plan, and the
// start offsets of share groups. None is past the end of its partition.
func (p *Plan) GroupOffsets(ctx context.Context) (offsets, shares []coordlog.GroupOffset, err error) {
	// The deletion of a topic removes its offsets, so those of a topic in the trash come from an earlier point.
	if len(p.Topics) == 1 && p.Topics[0].deletedMS != 0 {
		if p, err = p.lastVisibleUpTo(ctx, p.Point); p == nil {
			return nil, nil, err
		}
	}
	ids := p.internalPartitions(metadata.OffsetsTopic)
	groups, states := map[ident.TopicPartition]*coordlog.Groups{}, &coordlog.Shares{}
	want := map[ident.TopicPartition]archive.Range{}
	for _, id := range ids {
		groups[id] = &coordlog.Groups{}
	}
	for _, id := range slices.Concat(ids, p.internalPartitions(metadata.ShareStateTopic)) {
		want[id] = p.rangeOf(id)
	}
	decisions, err := p.readDecisions(ctx, want, func(b archive.Block) error {
		if g := groups[b.ID]; g != nil {
			return g.Apply(b.Batches)
		}
		return states.Apply(b.Batches)
	})
	if err != nil {
		return nil, nil, err
	}
	for _, id := range ids {
		offsets = append(offsets, p.restoredOffsets(groups[id], decisions, id)...)
	}
	return offsets, p.shareStarts(states.States), nil
}

// restoredOffsets returns the offsets of one partition of __consumer_offsets that belong to the topics of the plan.
func (p *Plan) restoredOffsets(
	g *coordlog.Groups, d *coordlog.Transactions, id ident.TopicPartition,
) (kept []coordlog.GroupOffset) {
	for _, o := range g.Offsets(p.committing(d, metadata.OffsetsTopic, id)) {
		i, found := slices.BinarySearchFunc(p.Topics, o.Partition.Topic, func(t *Topic, name string) int {
			return cmp.Compare(t.Name, name)
		})
		if !found {
			continue
		}
		t := p.Topics[i]
		// An offset with another topic ID belongs to a deleted topic of the same name.
		if t.Internal || (o.Offset.TopicID != [16]byte{} && o.Offset.TopicID != t.ID) ||
			o.Partition.Partition < 0 || int(o.Partition.Partition) >= len(t.Partitions) {
			continue
		}
		// A group that is past the end would skip the records that are written there next.
		if end := t.Partitions[o.Partition.Partition].End; o.Offset.Offset > end {
			o.Offset.Offset, o.Offset.LeaderEpoch = end, -1
		}
		kept = append(kept, o)
	}
	return kept
}
