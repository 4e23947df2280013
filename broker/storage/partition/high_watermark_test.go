package partition

import (
	"fmt"
	"slices"
	"testing"

	"chronik.dev/chronik/broker/storage/logstate"
)

// TestCompactBelowTheHighWatermark checks that an uncommitted record does not remove a committed one with the same key,
// which would be the only one left after a truncation.
func TestCompactBelowTheHighWatermark(t *testing.T) {
	r := newRig(t)
	cfg := logstate.DefaultConfig()
	cfg.SegmentBytes, cfg.Compact, cfg.Delete = 600, true, false
	l := r.create(cfg)
	const committed = 25
	for i := range committed {
		r.mustAppend(l, makeBatch(1, fmt.Sprint("v", i), -1, -1, -1, r.now)) // one key
	}
	cfg.Replicated = true
	l.SetConfig(cfg)
	for i := committed; i < 40; i++ {
		l.Append(makeBatch(1, fmt.Sprint("v", i), -1, -1, -1, r.now), AppendInfo{}, func(Appended, error) {})
	}
	r.durableCheckpoint(l)
	before := l.Size()
	if err := l.Compact(CompactOptions{Now: r.now}); err != nil {
		t.Fatal(err)
	}
	if l.Size() >= before || l.HighWatermark() != committed {
		t.Fatalf("nothing below the high watermark %d was cleaned: %d bytes of %d", l.HighWatermark(), l.Size(), before)
	}
	if err := l.Truncate(committed); err != nil { // the new leader never had the rest
		t.Fatal(err)
	}
	got := readValues(t, l)
	if want := fmt.Sprintf("%d:v%d-0", committed-1, committed-1); len(got) == 0 || got[len(got)-1] != want {
		t.Fatalf("left are %v, want %s as the last", got, want)
	}
}

// TestHighWatermarkAfterARestart checks that a replicated log restarts with the checkpointed high watermark, and an
// unreplicated one with its log end.
func TestHighWatermarkAfterARestart(t *testing.T) {
	r := newRig(t)
	cfg := logstate.DefaultConfig()
	l := r.create(cfg)
	r.mustAppend(l, makeBatch(2, "a", -1, -1, -1, r.now))
	cfg.Replicated = true
	l.SetConfig(cfg)
	add := func(v string) {
		l.Append(makeBatch(1, v, -1, -1, -1, r.now), AppendInfo{}, func(Appended, error) {})
		r.wal.wait.Wait()
	}
	add("b")
	st := r.durableCheckpoint(l)
	add("c")
	l.Commit(l.LeaderEpoch(), 3, 0)
	if l.HighWatermark() != 3 || st.HighWatermark != 2 {
		t.Fatalf("high watermark %d, in the checkpoint %d", l.HighWatermark(), st.HighWatermark)
	}
	again := &rig{t: t, fs: r.fs.Kill(), wal: r.wal, now: r.now, saved: map[string][]byte{}}
	l, _ = again.reopen(st, cfg)
	if got := readValues(t, l); l.HighWatermark() != 2 || l.LogEnd() != 4 ||
		!slices.Equal(got, []string{"0:a-0", "1:a-1"}) {
		t.Fatalf("high watermark %d, log end %d, visible are %v", l.HighWatermark(), l.LogEnd(), got)
	}
	l.Commit(l.LeaderEpoch(), 3, 0)
	if got := readValues(t, l); !slices.Equal(got, []string{"0:a-0", "1:a-1", "2:b-0"}) {
		t.Fatalf("after the restart and a commit up to offset 3, the visible records are %v, want [0:a-0 1:a-1 2:b-0]",
			got)
	}
	cfg.Replicated = false
	l.SetConfig(cfg)
	if l.HighWatermark() != 4 {
		t.Fatalf("high watermark %d of an unreplicated log", l.HighWatermark())
	}
	again = &rig{t: t, fs: r.fs.Kill(), wal: r.wal, now: r.now, saved: map[string][]byte{}}
	if l, _ = again.reopen(st, cfg); l.HighWatermark() != 4 {
		t.Fatalf("high watermark %d of an unreplicated log after a restart", l.HighWatermark())
	}
}
