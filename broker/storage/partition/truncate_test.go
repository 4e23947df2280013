package partition

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/logdir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// durableCheckpoint makes a checkpoint and fsyncs the files that it lists.
func (r *rig) durableCheckpoint(l *Log) logstate.State {
	r.t.Helper()
	r.wal.wait.Wait()
	st, ok, err := l.Checkpoint(r.wal.Synced())
	if err != nil || !ok {
		r.t.Fatalf("Checkpoint returned ok %v, %v; want true, nil", ok, err)
	}
	if err := l.Checkpointed(); err != nil {
		r.t.Fatal(err)
	}
	if err := r.fs.SyncFS("/data"); err != nil {
		r.t.Fatal(err)
	}
	return st
}

// TestTruncateIntoACleanedSegment truncates a compacted log at every offset, appends more, and crashes. Each segment
// may then have its old or its new file, truncated or not. Replay must report no damage and restore the log end. That
// includes a checkpoint between compaction and truncation, after which the truncation point follows a removed batch.
func TestTruncateIntoACleanedSegment(t *testing.T) {
	for to := int64(1); to < 24; to++ {
		for _, more := range []int{0, 1, 12} {
			for _, known := range []bool{false, true} {
				truncateCompactedLog(t, to, more, known)
			}
		}
	}
}

// newCompactableLog returns a log of a compacted topic with 24 records for one key in several segments, all
// checkpointed.
func newCompactableLog(t *testing.T) (r *rig, l *Log, cfg logstate.Config, st logstate.State) {
	r, cfg = newRig(t), logstate.DefaultConfig()
	cfg.Compact, cfg.Delete, cfg.SegmentBytes = true, false, 500
	l = r.create(cfg)
	for i := range 24 {
		r.mustAppend(l, makeBatch(1, fmt.Sprint("v", i), 3, 0, int32(i), r.now))
	}
	return r, l, cfg, r.durableCheckpoint(l)
}

// truncateCompactedLog truncates to an offset, appends more records and crashes. known means that a checkpoint lists
// the compacted segments.
func truncateCompactedLog(t *testing.T, to int64, more int, known bool) {
	r, l, cfg, st := newCompactableLog(t)
	if err := l.Compact(CompactOptions{Now: r.now}); err != nil {
		t.Fatal(err)
	}
	if known {
		st = r.durableCheckpoint(l)
	}
	if err := l.Truncate(to); err != nil {
		t.Fatal(err)
	}
	for i := range more {
		r.mustAppend(l, makeBatch(1, fmt.Sprint("w", i), -1, 0, -1, r.now))
	}
	if err := l.Flush(); err != nil {
		t.Fatal(err)
	}
	r.checkAfterCrashes(l, cfg, st, more, fmt.Sprintf("truncated to %d, %d more, checkpoint after compaction %v", to,
		more, known))
}

// checkAfterCrashes reopens the log after a kill and after power losses, and compares its end and its last records,
// which were not compacted.
func (r *rig) checkAfterCrashes(l *Log, cfg logstate.Config, st logstate.State, last int, what string) {
	r.t.Helper()
	r.wal.wait.Wait()
	want := readValues(r.t, l)
	for seed := range uint64(10) {
		disk := r.fs.Kill()
		if seed > 0 {
			disk = r.fs.CrashClone(rand.New(rand.NewPCG(seed, 1)))
		}
		again := &rig{t: r.t, fs: disk, wal: r.wal, now: r.now, saved: map[string][]byte{}}
		l2, _ := again.reopen(st, cfg)
		got := readValues(r.t, l2)
		if (seed == 0 && !slices.Equal(got, want)) || l2.LogEnd() != l.LogEnd() ||
			!slices.Equal(got[len(got)-min(last, len(got)):], want[len(want)-last:]) {
			r.t.Errorf("%s, crash %d: [0, %d) %v, want [0, %d) %v", what, seed, l2.LogEnd(), got, l.LogEnd(), want)
		}
	}
}

// TestCleanedAfterATruncation truncates a log at the base of each segment, appends more and runs the cleaner. Replay
// applies the truncation to the segments of the last checkpoint, so they must not be replaced before the next one.
func TestCleanedAfterATruncation(t *testing.T) {
	_, _, _, st := newCompactableLog(t)
	for _, s := range st.Segments[1:] {
		r, l, cfg, st := newCompactableLog(t)
		if err := l.Truncate(s.Base); err != nil {
			t.Fatal(err)
		}
		for i := range 6 {
			r.mustAppend(l, makeBatch(1, fmt.Sprint("w", i), -1, 0, -1, r.now))
		}
		if err := l.Flush(); err != nil {
			t.Fatal(err)
		}
		before := len(readValues(t, l))
		if err := l.Compact(CompactOptions{Now: r.now}); err != nil {
			t.Fatal(err)
		}
		if len(readValues(t, l)) != before {
			t.Fatalf("truncated to %d: cleaned before the next checkpoint", s.Base)
		}
		r.checkAfterCrashes(l, cfg, st, 6, fmt.Sprint("truncated to ", s.Base))
		st = r.durableCheckpoint(l)
		if err := l.Compact(CompactOptions{Now: r.now}); err != nil {
			t.Fatal(err)
		}
		if s.Base > st.Segments[1].Base && len(readValues(t, l)) == before {
			t.Fatalf("truncated to %d: nothing was cleaned", s.Base)
		}
		r.checkAfterCrashes(l, cfg, st, 6, fmt.Sprint("truncated and cleaned at ", s.Base))
	}
}

// TestTornBlockAfterATruncation checks that the partial block that a truncation leaves, in any segment, is saved in the
// WAL before it is rewritten. Bytes that the WAL has as batches are not reported as a torn block when the file lacks
// them.
func TestTornBlockAfterATruncation(t *testing.T) {
	for _, to := range []int64{3, 9, 12, 15} { // in a closed segment, before the checkpointed end, at it, and after it
		r := newRig(t)
		cfg := logstate.DefaultConfig()
		cfg.SegmentBytes = 500
		l := r.create(cfg)
		fill := func(n int, v string) {
			for i := range n {
				r.mustAppend(l, makeBatch(1, fmt.Sprint(v, i), -1, 0, -1, r.now))
			}
		}
		fill(12, "a")
		st := r.durableCheckpoint(l)
		fill(4, "b")
		if err := l.Truncate(to); err != nil {
			t.Fatal(err)
		}
		fill(2, "c")
		want := readValues(t, l)
		r.wal.wait.Wait()
		for _, mode := range []vfstest.Mode{vfstest.None, vfstest.All} {
			disk := r.fs.CrashMode(rand.New(rand.NewPCG(1, 1)), mode)
			again := &rig{t: t, fs: disk, wal: r.wal, now: r.now, saved: map[string][]byte{}}
			l2, rp := again.reopen(st, cfg)
			for _, f := range rp.Findings() {
				if f.Code == finding.BlockRestored {
					t.Errorf("truncated to %d, %v: %+v", to, mode, f)
				}
			}
			if got := readValues(t, l2); !slices.Equal(got, want) {
				t.Errorf("truncated to %d, %v: %v, want %v", to, mode, got, want)
			}
		}
		if to >= st.End {
			continue
		}
		// Simulate a torn write that corrupts a payload byte of the segment's first batch.
		path := l.path(logdir.LogName(l.segments.last().BaseOffset()))
		if err := r.fs.Flip(path, 70, 1); err != nil {
			t.Fatal(err)
		}
		again := &rig{t: t, fs: r.fs.Kill(), wal: r.wal, now: r.now, saved: map[string][]byte{}}
		l2, rp := again.reopen(st, cfg)
		if got := readValues(t, l2); !slices.Equal(got, want) || len(rp.Findings()) == 0 ||
			rp.Findings()[0].Code != finding.BlockRestored {
			t.Errorf("truncated to %d, torn: %v, want %v; %+v", to, got, want, rp.Findings())
		}
	}
}

// TestTruncateInsideTheFirstBatch checks that a truncation inside the batch that contains the log start removes the
// entire batch. The log is then empty and keeps its log start, also after a restart.
func TestTruncateInsideTheFirstBatch(t *testing.T) {
	r := newRig(t)
	l := r.create(logstate.DefaultConfig())
	r.mustAppend(l, makeBatch(10, "a", -1, 0, -1, r.now))
	moved := make(chan error, 1)
	l.DeleteRecords(5, func(_ int64, err error) { moved <- err })
	if err := <-moved; err != nil {
		t.Fatal(err)
	}
	before := r.durableCheckpoint(l)
	if err := l.Truncate(7); err != nil {
		t.Fatal(err)
	}
	r.mustAppend(l, makeBatch(1, "b", -1, 0, -1, r.now))
	after := r.durableCheckpoint(l)
	if _, err := logstate.UnmarshalCheckpoint((&logstate.Checkpoint{
		LSN: after.LSN, Partitions: []logstate.State{after},
	}).Marshal()); err != nil {
		t.Fatal(err)
	}
	want := readValues(t, l)
	for _, st := range []logstate.State{before, after} {
		again := &rig{t: t, fs: r.fs.Kill(), wal: r.wal, now: r.now, saved: map[string][]byte{}}
		l2, _ := again.reopen(st, logstate.DefaultConfig())
		if l2.LocalStart() != l.LocalStart() || l2.LogEnd() != l.LogEnd() || !slices.Equal(readValues(t, l2), want) {
			t.Errorf("[%d, %d) %v, want [%d, %d) %v", l2.LocalStart(), l2.LogEnd(), readValues(t, l2), l.LocalStart(),
				l.LogEnd(), want)
		}
	}
}

// TestTruncateInsideABatch checks that the entire batch is removed, also by a replay that finds the file already
// truncated.
func TestTruncateInsideABatch(t *testing.T) {
	r := newRig(t)
	l := r.create(logstate.DefaultConfig())
	r.mustAppend(l, makeBatch(5, "a", -1, 0, -1, r.now))
	r.mustAppend(l, makeBatch(5, "b", -1, 0, -1, r.now))
	st := r.durableCheckpoint(l)
	if err := l.Truncate(7); err != nil || l.LogEnd() != 5 {
		t.Fatalf("Truncate(7) returned %v, and the log ends at %d; want no error and 5, the start of the batch",
			err, l.LogEnd())
	}
	r.wal.wait.Wait()
	again := &rig{t: t, fs: r.fs.Kill(), wal: r.wal, now: r.now, saved: map[string][]byte{}}
	if l2, _ := again.reopen(st, logstate.DefaultConfig()); l2.LogEnd() != 5 ||
		!slices.Equal(readValues(t, l2), readValues(t, l)) {
		t.Fatalf("after the restart, the log ends at %d with %v, want 5 with %v",
			l2.LogEnd(), readValues(t, l2), readValues(t, l))
	}
}

// TestReplayedTruncationRemovesEpochs checks that the epochs of truncated records do not return after a crash.
func TestReplayedTruncationRemovesEpochs(t *testing.T) {
	r := newRig(t)
	l := r.create(logstate.DefaultConfig())
	for epoch := range int32(3) {
		l.BeginEpoch(epoch + 1)
		r.mustAppend(l, makeBatch(2, "v", -1, 0, -1, r.now))
	}
	st := r.durableCheckpoint(l)
	if err := l.Truncate(2); err != nil {
		t.Fatal(err)
	}
	r.wal.wait.Wait()
	again := &rig{t: t, fs: r.fs.Kill(), wal: r.wal, now: r.now, saved: map[string][]byte{}}
	replayed, _ := again.reopen(st, logstate.DefaultConfig())
	if epochs, end := replayed.Epochs(); end != 2 || slices.ContainsFunc(epochs, func(e logstate.EpochEntry) bool {
		return e.Start > end
	}) {
		t.Errorf("a log that ends at %d has the epochs %v", end, epochs)
	}
}
