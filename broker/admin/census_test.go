package admin

import (
	"net/url"
	"testing"
	"time"

	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/broker/api/stats"
	"chronik.dev/chronik/broker/lag"
)

// countingSource has one group with the given number of offsets, and counts how often that is measured.
type countingSource struct {
	Source
	offsets, measured int
	partitionScans    int
}

func (c *countingSource) Partitions() []stats.Partition {
	c.partitionScans++
	return nil
}

func (c *countingSource) Groups() ([]adminv1.Group, error) {
	c.measured++
	return []adminv1.Group{{Name: "g", Partitions: make([]adminv1.GroupPartition, c.offsets)}}, nil
}

// Only a large node reuses its periodic measurement, and only for a request that allows it.
func TestSampledRequests(t *testing.T) {
	for _, c := range []struct {
		offsets int
		sampled string
		want    int
	}{{adminv1.LargeSize, "true", 1}, {adminv1.LargeSize, "", 2}, {adminv1.LargeSize - 1, "true", 2}} {
		s := New(Options{})
		src := &countingSource{offsets: c.offsets}
		s.recordBaselines(time.Now(), src, &stats.Snapshot{})
		if _, err := s.groupPage(src, url.Values{"sampled": {c.sampled}}); err != nil || src.measured != c.want {
			t.Errorf("%+v: measured %d times, %v", c, src.measured, err)
		}
	}
}

func TestStallIsAProblemAfterAnInterval(t *testing.T) {
	for seconds, want := range map[float64]string{2: "", adminv1.BaselineInterval.Seconds(): "t-1"} {
		stall := &lag.Stall{Topic: "t", Partition: 1, Seconds: seconds}
		if got := adminv1.GroupProgress([]adminv1.GroupRow{{Cause: &lag.Cause{Stall: stall}}})[0].Stuck; got != want {
			t.Errorf("after %v s: %q", seconds, got)
		}
	}
}

func TestIdleNodeDoesNotMeasurePartitions(t *testing.T) {
	s, src := New(Options{}), &countingSource{}
	for _, snap := range []stats.Snapshot{
		{Raft: stats.Raft{Applied: 1}}, {Raft: stats.Raft{Applied: 2}},
		{Raft: stats.Raft{Applied: 2}, Traffic: stats.Traffic{FetchedBytes: 1}},
	} {
		src.partitionScans = 0
		for range 5 {
			s.recordBaselines(time.Now(), src, &snap)
		}
		if src.partitionScans != 2 {
			t.Errorf("index %d, %+v: %d scans in five intervals", snap.Raft.Applied, snap.Traffic, src.partitionScans)
		}
	}
}

func TestShortHistoryShowsNoStandstill(t *testing.T) {
	for kind, want := range map[lag.Kind]bool{lag.Unknown: false, lag.Rebalancing: true} {
		row := adminv1.GroupRow{Trend: adminv1.Stalled, Cause: &lag.Cause{Kind: kind}}
		if got := adminv1.GroupProgress([]adminv1.GroupRow{row})[0].Stalled; got != want {
			t.Errorf("with the cause %s, GroupProgress reports Stalled = %t, want %t", kind, got, want)
		}
	}
}
