package partition

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"chronik.dev/chronik/broker/storage/logdir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/wal/writer"
)

// bulkRound writes the batches in one round of the BulkWriter, and returns while the WAL has not completed any of their
// frames. It must run in a synctest bubble.
func (r *rig) bulkRound(l *Log, epoch int32, batches ...[]byte) <-chan error {
	r.t.Helper()
	done, before := make(chan error, len(batches)), r.env.BulkWriter.TotalBytes()
	r.env.BulkWriter.addWALBytes(1) // a busy WAL delays the round until all batches are staged
	for _, b := range batches {
		l.Append(b, AppendInfo{LeaderEpoch: epoch}, func(_ Appended, err error) { done <- err })
	}
	r.env.BulkWriter.walSynced(1)
	synctest.Wait()
	if r.env.BulkWriter.TotalBytes() == before {
		r.t.Fatal("the batches went through the WAL")
	}
	return done
}

// batchOfSize returns a batch with a value of about n bytes.
func batchOfSize(v string, n int) []byte { return makeBatch(1, strings.Repeat(v, n), -1, -1, -1, 1) }

// tearBlock overwrites the first size bytes of the block at pos of the first segment, as a torn write does.
func (r *rig) tearBlock(l *Log, pos, size int64) {
	r.t.Helper()
	name := l.path(logdir.LogName(0))
	content, err := r.fs.Bytes(name)
	if err != nil {
		r.t.Fatal(err)
	}
	clear(content[pos : pos+size])
	if err := r.fs.SetBytes(name, content); err != nil {
		r.t.Fatal(err)
	}
}

// TestTailBlockOfPartlyRejectedRound checks that replay does not restore the bytes of an append that the WAL rejected
// over the acknowledged batches that took its place.
func TestTailBlockOfPartlyRejectedRound(t *testing.T) {
	for name, test := range map[string]struct {
		first, rejected, successor int // sizes of the values
		throughWAL                 bool
	}{
		"successor fills the block":            {first: 1100, rejected: 1000, successor: 5000},
		"successor ends in the block":          {first: 1100, rejected: 2000, successor: 1200},
		"successor has the same size":          {first: 1100, rejected: 1200, successor: 1200},
		"successor begins in an earlier one":   {first: 1100, rejected: 5000, successor: 4000},
		"successor follows a batch in the WAL": {first: 1100, rejected: 2000, successor: 5000, throughWAL: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, l, cfg := newBulkRig(t)
				done := r.bulkRound(l, 0, batchOfSize("a", test.first), batchOfSize("b", test.rejected))
				r.wal.sync(1, nil)
				r.wal.sync(1, writer.ErrNoSpace)
				if first, second := <-done, <-done; first != nil || !errors.Is(second, ErrNoSpace) {
					t.Fatalf("the two appends of the round returned %v and %v, want nil and ErrNoSpace", first, second)
				}
				if test.throughWAL {
					l.Append(batchOfSize("w", 100), AppendInfo{LeaderEpoch: 1}, func(Appended, error) {})
					r.wal.sync(-1, nil)
				}
				r.awaitAppends(r.bulkRound(l, 1, batchOfSize("c", test.successor)), 1)
				want := readValues(t, l)
				again, rp := r.reopen(logstate.State{}, cfg)
				if got := readValues(t, again); !slices.Equal(got, want) || len(rp.Findings()) > 0 {
					t.Fatalf("%d records came back of %d, found: %v", len(got), len(want), rp.Findings())
				}
			})
		})
	}
}

// TestTailBlockRestoresAcceptedAppends checks that the appends of a round that the WAL accepted survive a torn block,
// although it rejected a later one.
func TestTailBlockRestoresAcceptedAppends(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, l, cfg := newBulkRig(t)
		r.bulkRound(l, 0, batchOfSize("a", 4500), batchOfSize("b", 300), batchOfSize("c", 300))
		r.wal.sync(2, nil)
		r.wal.sync(1, writer.ErrNoSpace)
		want := readValues(t, l)
		r.tearBlock(l, logstate.BlockSize, 1200)
		again, _ := r.reopen(logstate.State{}, cfg)
		if got := readValues(t, again); !slices.Equal(got, want) || len(got) != 2 {
			t.Fatalf("%d records came back of %d", len(got), len(want))
		}
	})
}

// TestCheckpointDuringRound checks that a checkpoint does not separate the TailBlock frame of a round from the appends
// that it protects. Replay skips the frames that a checkpoint covers.
func TestCheckpointDuringRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, l, cfg := newBulkRig(t)
		done := r.bulkRound(l, 0, batchOfSize("a", 1100), batchOfSize("b", 1100))
		r.wal.sync(1, nil)
		checkpoint := make(chan logstate.State, 1)
		go func() {
			st, ok, err := l.Checkpoint(r.wal.Synced())
			if !ok || err != nil {
				t.Errorf("during the round, Checkpoint returned ok %v, %v; want true, nil", ok, err)
			}
			checkpoint <- st
		}()
		synctest.Wait()
		r.awaitAppends(done, 2)
		st, want := <-checkpoint, readValues(t, l)
		// The next append rewrites the block, and a power loss tears it.
		r.wal.sync(-1, nil)
		l.Append(batchOfSize("c", 100), AppendInfo{}, func(Appended, error) {})
		r.wal.sync(-1, nil)
		r.tearBlock(l, 0, 2300)
		again, _ := r.reopen(st, cfg)
		if got := readValues(t, again); len(got) != 3 || !slices.Equal(got[:2], want) {
			t.Fatalf("%d records came back of 3", len(got))
		}
	})
}
