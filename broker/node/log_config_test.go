package node

import (
	"testing"

	"chronik.dev/chronik/broker/storage/logstate"
)

// Partitions roll their segments at different times, at most segment.jitter.ms early, and the jitter of each is stable.
func TestJitter(t *testing.T) {
	cfg, times := logstate.DefaultConfig(), map[int64]bool{}
	for n := range int32(100) {
		got := WithSegmentJitter(cfg, 1000, [16]byte{8: 1}, n)
		if early := cfg.SegmentMs - got.SegmentMs; early < 0 || early >= 1000 ||
			got != WithSegmentJitter(cfg, 1000, [16]byte{8: 1}, n) {
			t.Fatalf("partition %d: %d ms early", n, early)
		}
		times[got.SegmentMs] = true
	}
	if len(times) < 50 || WithSegmentJitter(cfg, 0, [16]byte{}, 3) != cfg {
		t.Errorf("%d distinct roll times for 100 partitions", len(times))
	}
}
