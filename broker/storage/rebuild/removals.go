package rebuild

import (
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/segment"
)

// ApplyRemovals returns a batch without the records that an operator has removed on purpose.
func ApplyRemovals(removals []datadir.Removal, h batch.Header, raw []byte) (_ []byte, err error) {
	for _, r := range removals {
		if r.IsTruncation || h.LeaderEpoch > r.Epoch || h.LastOffset() < r.First || h.BaseOffset > r.Last {
			continue
		}
		// A batch that loses all records is not decoded, because undecodable records are a reason to remove them.
		if r.First <= h.BaseOffset && h.LastOffset() <= r.Last {
			raw = batch.WithoutRecords(raw)
		}
		stays := func(record batch.Record) bool { return record.Offset < r.First || record.Offset > r.Last }
		raw, _, err = batch.Filter(raw, segment.MaxBatch, stays)
		if err != nil {
			return nil, err
		}
	}
	return raw, nil
}
