package partition

import (
	"slices"
	"testing"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/logstate"
)

// TestStableOffsetFollowsHighWatermark: a marker counts only below the high watermark, also after a restart from a
// checkpoint that includes it. The last stable offset is never below the log start.
func TestStableOffsetFollowsHighWatermark(t *testing.T) {
	r, cfg := newRig(t), logstate.DefaultConfig()
	l := r.create(cfg)
	r.mustAppend(l, makeBatch(1, "a", -1, -1, -1, r.now))
	cfg.Replicated = true
	l.SetConfig(cfg)
	l.Append(txnBatch(2, "b", 7, 0, r.now), AppendInfo{InTxn: true}, func(Appended, error) {})
	l.Append(batch.Marker{}.Encode(r.now, 7, 0), AppendInfo{Internal: true}, func(Appended, error) {})
	r.wal.wait.Wait()
	l.Commit(l.LeaderEpoch(), 3, 0)
	expect := func(when string, want int64) {
		t.Helper()
		if got := l.LastStable(); got != want {
			t.Errorf("%s: the last stable offset is %d, want %d", when, got, want)
		}
	}
	expect("with the marker above the high watermark", 1)
	l, _ = r.reopen(r.durableCheckpoint(l), cfg)
	expect("after a restart", 1)
	l.DeleteRecords(2, func(int64, error) {})
	r.wal.wait.Wait()
	expect("with the log start inside the transaction", 2)
	l.Commit(l.LeaderEpoch(), 4, 0)
	expect("with the marker committed", 4)
}

// TestCompactionLags: max.compaction.lag.ms rolls the active segment, min.compaction.lag.ms keeps its records from the
// cleaner, and the cleaner reports its I/O to the throttle.
func TestCompactionLags(t *testing.T) {
	r, cfg := newRig(t), logstate.DefaultConfig()
	cfg.Compact, cfg.MaxCompactionLagMs, cfg.MinCompactionLagMs = true, 1000, 500
	l := r.create(cfg)
	r.mustAppend(l, makeRecord(r.now, "k", []byte("old")))
	r.mustAppend(l, makeRecord(r.now+900, "k", []byte("new")))
	paced := 0
	clean := func(after int64) []string {
		l.Roll(r.now + after)
		r.wal.wait.Wait()
		r.durableCheckpoint(l)
		pace := func(bytes int) error { paced += bytes; return nil }
		if err := l.Compact(CompactOptions{Now: r.now + after, KeyTableBytes: 4096, Pace: pace}); err != nil {
			t.Fatal(err)
		}
		return readValues(t, l)
	}
	if got := clean(1001); len(got) != 2 || len(l.segments.all) != 2 {
		t.Errorf("within min.compaction.lag.ms: %v in %d segments", got, len(l.segments.all))
	}
	if got := clean(1401); !slices.Equal(got, []string{"1:new"}) || paced == 0 {
		t.Errorf("after it: %v, %d bytes were paced", got, paced)
	}
}
