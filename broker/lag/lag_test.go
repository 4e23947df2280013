package lag

import (
	"context"
	"math"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"chronik.dev/chronik/broker/cluster/peerpb"
	"chronik.dev/chronik/broker/metadata"
)

func TestExpiry(t *testing.T) {
	now := time.UnixMilli(1_000_000)
	record := Record{Timestamp: 940_000, BytesAfter: 400, BytesPerSecond: 10}
	const never = -1
	for _, c := range []struct {
		name      string
		retention Retention
		record    Record
		seconds   time.Duration
	}{
		{"by time", Retention{true, 100_000, -1}, record, 40},
		{"by size, which is sooner", Retention{true, 100_000, 500}, record, 10},
		{"by time, which is sooner", Retention{true, 100_000, 5000}, record, 40},
		{"overdue by time", Retention{true, 1000, -1}, record, 0},
		{"overdue by size, in an idle log", Retention{true, -1, 300}, Record{BytesAfter: 400}, 0},
		{"timestamp in the future", Retention{true, 1000, -1}, Record{Timestamp: 1_009_000}, 10},
		{"idle log", Retention{true, -1, 500}, Record{BytesAfter: 400}, never},
		{"no timestamp", Retention{true, 1000, -1}, Record{Timestamp: -1}, never},
		{"unlimited", Retention{true, -1, -1}, record, never},
		{"largest values", Retention{true, math.MaxInt64, math.MaxInt64}, record, never},
		{"compacted", Retention{false, 1000, 1}, record, never},
	} {
		left, ok := c.retention.Expiry(c.record, now)
		if ok != (c.seconds != never) || (ok && left != c.seconds*time.Second) {
			t.Errorf("%s: Expiry = %v, %v; want %d s (%d means never)",
				c.name, left, ok, int64(c.seconds), int64(never))
		}
	}
}

// Collect calls each leader once. Only a leader that serves a partition yields a report.
func TestCollect(t *testing.T) {
	const serving, old, starting, deposed = 1, 2, 3, 4
	topic := &metadata.Topic{}
	var positions []Position
	for i, leader := range []int32{serving, serving, old, starting, deposed, -1} {
		topic.Partitions = append(topic.Partitions, metadata.Partition{Leader: leader})
		positions = append(positions, Position{"t", int32(i), 5}, Position{"t", int32(i), 5})
	}
	var calls atomic.Int32
	ask := func(_ context.Context, node int32, r *peerpb.BacklogsRequest) (*peerpb.BacklogsResponse, error) {
		calls.Add(1)
		response := &peerpb.BacklogsResponse{}
		switch node {
		case old:
			return nil, status.Error(codes.Unimplemented, "unknown method")
		case starting:
			return response, nil
		}
		for _, p := range r.Positions {
			response.Backlogs = append(response.Backlogs,
				&peerpb.Backlog{Served: node == serving, HighWatermark: 10 + int64(p.Partition)})
		}
		return response, nil
	}
	got := Collect(t.Context(), &metadata.Image{Topics: map[string]*metadata.Topic{"t": topic}}, positions, ask)
	for _, p := range positions {
		m := got[p]
		if !m.Exists || (m.Report != nil) != (p.Partition < 2) ||
			(m.Report != nil && m.Report.HighWatermark != 10+int64(p.Partition)) {
			t.Errorf("Collect returned %+v with the report %+v for %v; want an existing partition, and a report with "+
				"high watermark 10 + partition only for partitions 0 and 1", m, m.Report, p)
		}
	}
	if calls.Load() != 4 {
		t.Errorf("%d calls to 4 leaders", calls.Load())
	}
}
