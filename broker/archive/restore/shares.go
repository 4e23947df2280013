package restore

import (
	"chronik.dev/chronik/broker/coordinator/coordlog"
	"chronik.dev/chronik/broker/coordinator/group"
	"chronik.dev/chronik/broker/coordinator/share"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/internal/ident"
)

// shareRecords returns the records of the share partitions that belong to the topics of the plan. No state reaches past
// the end of its partition.
func (p *Plan) shareRecords(states share.States) (records []batch.Record) {
	for _, key := range states.SortedKeys() {
		if part := p.partitions[key.TopicPartition]; part != nil {
			state := states[key].Truncate(part.End)
			// The leaders of the source must not fence those of the restored cluster.
			state.LeaderEpoch = 0
			records = append(records, batch.Record{Key: key.Encode(), Value: state.Encode()})
		}
	}
	return records
}

// shareStarts returns the start offsets of the share partitions that belong to the topics of the plan.
func (p *Plan) shareStarts(states share.States) (starts []coordlog.GroupOffset) {
	for _, key := range states.SortedKeys() {
		if part := p.partitions[key.TopicPartition]; part != nil && states[key].Start != share.Unset {
			starts = append(starts, coordlog.GroupOffset{
				Group: key.Group, Partition: ident.PartitionName{Topic: part.topic.Name, Partition: part.Index},
				Offset: group.Offset{Offset: min(states[key].Start, part.End)},
			})
		}
	}
	return starts
}

// encodeLog returns the batches of a new log that has the given records, from offset 0.
func encodeLog(records []batch.Record, leaderEpoch int32, nowMs int64) (batches [][]byte, err error) {
	for base := int64(0); len(records) > 0; {
		builder := batch.NewBuilder(batch.None)
		for ; len(records) > 0 && builder.Size() < groupBatchBytes; records = records[1:] {
			builder.Append(nowMs, records[0].Key, records[0].Value, nil)
		}
		raw, err := builder.Bytes(base, leaderEpoch, -1, -1, batch.NoSequence)
		if err != nil {
			return nil, err
		}
		batches, base = append(batches, raw), base+int64(builder.Len())
	}
	return batches, nil
}
