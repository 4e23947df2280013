package partition

import (
	"testing"

	"chronik.dev/chronik/broker/storage/logdir"
	"chronik.dev/chronik/broker/storage/logstate"
)

// TestDamagedEnd checks that a corrupted length in a segment's last batch makes only that batch unreadable after a
// restart.
func TestDamagedEnd(t *testing.T) {
	r := newRig(t)
	cfg := logstate.DefaultConfig()
	cfg.SegmentBytes = 450
	l := r.create(cfg)
	for range 14 {
		r.mustAppend(l, makeBatch(1, "value", -1, -1, -1, r.now))
	}
	st, ok, err := l.Checkpoint(0)
	if err != nil || !ok || len(st.Segments) < 3 {
		t.Fatalf("Checkpoint returned %d segments, ok %v, %v; want at least 3, true, nil", len(st.Segments), ok, err)
	}
	second := st.Segments[1]
	name := l.path(logdir.LogName(st.Segments[0].Base))
	data, err := r.fs.Bytes(name)
	if err != nil {
		t.Fatal(err)
	}
	size := int64(len(data)) / second.Base // all batches have the same size
	if err := r.fs.Flip(name, (second.Base-1)*size+11, 1); err != nil {
		t.Fatal(err)
	}
	again, err := r.start(st, cfg)
	if err != nil {
		t.Fatal(err)
	}
	for offset := range st.End {
		raw, err := again.Read(ReadRequest{Offset: offset, UpTo: st.End, MaxBytes: 1, AtLeastOne: true})
		if damaged := offset == second.Base-1; damaged != (err != nil) || damaged != (len(raw) == 0) {
			t.Errorf("offset %d of the segment [0, %d): %d bytes, %v", offset, second.Base, len(raw), err)
		}
	}
}
