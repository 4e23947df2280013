package partition

import (
	"slices"
	"testing"

	"chronik.dev/chronik/broker/storage/logstate"
)

// TestCutToEmptySegment checks that a truncation to the base of the checkpoint's empty last segment removes that
// segment, in replay too.
func TestCutToEmptySegment(t *testing.T) {
	r, cfg := newRig(t), logstate.DefaultConfig()
	l := r.create(cfg)
	r.mustAppend(l, makeBatch(1, "stays", -1, -1, -1, 1))
	l.Roll(2 * cfg.SegmentMs)
	r.wal.wait.Wait()
	st := r.durableCheckpoint(l)
	r.mustAppend(l, makeBatch(1, "goes", -1, -1, -1, 1))
	if err := l.Truncate(1); err != nil || len(st.Segments) != 2 {
		t.Fatalf("Truncate(1) returned %v, and the checkpoint before it has the segments %+v; "+
			"want no error and two segments", err, st.Segments)
	}
	r.mustAppend(l, makeBatch(1, "follows", -1, -1, -1, 1))
	if err := l.Flush(); err != nil {
		t.Fatal(err)
	}
	want := readValues(t, l)
	again, rp := r.reopen(st, cfg)
	if got := readValues(t, again); !slices.Equal(got, want) || len(again.segments.all) != 1 || len(rp.Findings()) > 0 {
		t.Fatalf("%v in %d segments, want %v in one; found %v", got, len(again.segments.all), want, rp.Findings())
	}
}

// TestCutToCleanedSegment checks that a segment that was compacted after the checkpoint, and became the last one by a
// truncation, can be read with its gaps after a restart.
func TestCutToCleanedSegment(t *testing.T) {
	r, cfg := newRig(t), logstate.DefaultConfig()
	cfg.Compact = true
	l := r.create(cfg)
	for _, v := range []string{"a", "b", "c"} {
		r.mustAppend(l, makeBatch(1, v, -1, -1, -1, 1))
		r.durableCheckpoint(l)
	}
	l.Roll(2 * cfg.SegmentMs)
	r.mustAppend(l, makeBatch(1, "goes", -1, -1, -1, 1))
	st := r.durableCheckpoint(l)
	if err := l.Compact(CompactOptions{Now: 2 * cfg.SegmentMs}); err != nil {
		t.Fatal(err)
	}
	if err := l.Truncate(3); err != nil {
		t.Fatal(err)
	}
	want, err := l.Read(ReadRequest{UpTo: 3, MaxBytes: 1 << 20})
	if err != nil || int64(len(want)) != st.Segments[0].Size/3 {
		t.Fatalf("%d bytes are left, %v", len(want), err)
	}
	again, _ := r.reopen(st, cfg)
	if got, err := again.Read(ReadRequest{UpTo: 3, MaxBytes: 1 << 20}); err != nil || !slices.Equal(got, want) {
		t.Fatalf("%d bytes of %d, %v", len(got), len(want), err)
	}
}
