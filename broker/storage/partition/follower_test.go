package partition

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/logdir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/broker/storage/wal/writer"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// follower creates a log that follows in a leader epoch.
func (r *rig) follower(cfg logstate.Config, epoch int32) *Log {
	cfg.Replicated = true
	l := r.create(cfg)
	l.Follow(epoch)
	return l
}

// replicate sends everything that a follower lacks, in excerpts of about size bytes, and then the leader's high
// watermark.
func replicate(t testing.TB, from, to *Log, size int) {
	t.Helper()
	for to.LogEnd() < from.LogEnd() {
		x, err := from.ReadExcerpt(to.LogEnd(), size)
		if err != nil {
			t.Fatal(err)
		}
		got := make(chan appendResult, 1)
		to.AppendReplicated(x, from.LeaderEpoch(), func(end int64, err error) {
			got <- appendResult{Appended{Last: end}, err}
		})
		if a := <-got; a.err != nil || a.Last < x.End {
			t.Fatalf("excerpt to offset %d: acknowledged %d, %v", x.End, a.Last, a.err)
		}
	}
	to.Commit(to.LeaderEpoch(), from.HighWatermark(), 0)
}

// compactedLeader returns a log in which compaction has left gaps, both between batches and at the end of the closed
// segments.
func compactedLeader(t testing.TB) (*rig, *Log) {
	r, cfg := newRig(t), logstate.DefaultConfig()
	cfg.Compact, cfg.Delete, cfg.SegmentBytes, cfg.DeleteRetentionMs = true, false, 500, 0
	l := r.create(cfg)
	l.BeginEpoch(1)
	for i := range 24 {
		if i == 9 || i == 14 {
			l.BeginEpoch(l.LeaderEpoch() + 2)
		}
		if i%7 == 3 {
			r.mustAppend(l, makeRecord(r.now, fmt.Sprint("k", i), []byte("stays")))
		}
		r.mustAppend(l, makeBatch(1, fmt.Sprint("v", i), 3, 0, int32(i), r.now))
	}
	r.mustAppend(l, makeRecord(r.now-1, "k", nil)) // a tombstone, which will be removed although it is the last record
	r.now += l.Config().SegmentMs + 1
	l.Roll(r.now)
	for range 2 { // the first run finds the tombstone, the second removes it
		r.durableCheckpoint(l)
		l.cleaning.cleanedTo = 0
		if err := l.Compact(CompactOptions{Now: r.now}); err != nil {
			t.Fatal(err)
		}
	}
	return r, l
}

// makeRecord returns a batch with one record.
func makeRecord(ts int64, key string, value []byte) []byte {
	b := batch.NewBuilder(batch.None)
	b.Append(ts, []byte(key), value, nil)
	raw, err := b.Bytes(0, 0, -1, -1, -1)
	if err != nil {
		panic(err)
	}
	return raw
}

// TestFollowACompactedLog checks that a replica of a log with gaps has the same records, epochs and end, also after a
// crash.
func TestFollowACompactedLog(t *testing.T) {
	lr, leader := compactedLeader(t)
	if got := readValues(t, leader); len(got) != 3 || leader.LogEnd() != 28 {
		t.Fatalf("the cleaner left %v, log end %d", got, leader.LogEnd())
	}
	for i := range 3 {
		lr.mustAppend(leader, makeBatch(1, fmt.Sprint("w", i), 3, 0, int32(24+i), lr.now))
	}
	for _, size := range []int{1, 200, 1 << 20} {
		for _, synced := range []bool{false, true} {
			r := newRig(t)
			l := r.follower(leader.Config(), leader.LeaderEpoch())
			var st logstate.State
			if synced {
				st = r.durableCheckpoint(l)
			}
			replicate(t, leader, l, size)
			if synced {
				st = r.durableCheckpoint(l)
			}
			r.checkSameLog(leader, l)
			r.wal.wait.Wait()
			again := &rig{t: t, fs: r.fs.Kill(), wal: r.wal, now: r.now, saved: map[string][]byte{}}
			l, _ = again.reopen(st, l.Config())
			l.Commit(l.LeaderEpoch(), leader.HighWatermark(), 0)
			again.checkSameLog(leader, l)
		}
	}
}

// TestGapsSurviveACrash replays a follower's WAL with gaps of several lengths between its batches.
func TestGapsSurviveACrash(t *testing.T) {
	for gap := int64(1); gap <= 3; gap++ {
		r, cfg := newRig(t), logstate.DefaultConfig()
		cfg.Compact = true
		l := r.follower(cfg, 1)
		checkpointed := r.durableCheckpoint(l)
		x := Excerpt{End: gap + 2, Epochs: []logstate.EpochEntry{{Epoch: 1}}}
		for _, offset := range []int64{0, gap + 1} {
			raw := makeRecord(r.now, fmt.Sprint("k", offset), []byte("v"))
			batch.SetBaseOffset(raw, offset)
			batch.SetLeaderEpoch(raw, 1)
			x.Batches = append(x.Batches, raw...)
		}
		done := make(chan error, 1)
		l.AppendReplicated(x, 1, func(_ int64, err error) { done <- err })
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		r.wal.wait.Wait()
		again := &rig{t: t, fs: r.fs.Kill(), wal: r.wal, now: r.now, saved: map[string][]byte{}}
		if l, _ = again.reopen(checkpointed, l.Config()); l.LogEnd() != x.End {
			t.Errorf("after a gap of %d offsets, the log ends at %d instead of %d", gap, l.LogEnd(), x.End)
		}
	}
}

// TestRetentionStopsAtTheHighWatermark lets all segments expire, of which only the first ones are committed.
func TestRetentionStopsAtTheHighWatermark(t *testing.T) {
	r, cfg := newRig(t), logstate.DefaultConfig()
	cfg.SegmentBytes = 400
	cfg.Replicated = true
	l := r.create(cfg)
	l.BeginEpoch(1)
	for range 24 {
		l.Append(makeBatch(1, "v", -1, -1, -1, r.now), AppendInfo{LeaderEpoch: 1}, func(Appended, error) {})
		r.wal.wait.Wait()
	}
	const committed = 13
	l.Commit(1, committed, 0)
	r.durableCheckpoint(l)
	l.ApplyRetention(r.now+2*cfg.RetentionMs, true)
	r.wal.wait.Wait()
	if start := l.LocalStart(); l.LogEnd() != 24 || start == 0 || start > committed {
		t.Errorf("retention has left [%d, %d), and %d records are committed", start, l.LogEnd(), committed)
	}
}

func (r *rig) checkSameLog(leader, l *Log) {
	r.t.Helper()
	mine, end := l.Epochs()
	theirs, want := leader.Epochs()
	if end != want || !slices.Equal(mine, theirs) || l.HighWatermark() != leader.HighWatermark() {
		r.t.Fatalf("epochs %v, log end %d, high watermark %d; the leader has %v, %d, %d", mine, end, l.HighWatermark(),
			theirs, want, leader.HighWatermark())
	}
	if got, want := readValues(r.t, l), readValues(r.t, leader); !slices.Equal(got, want) {
		r.t.Fatalf("holds %v, the leader %v", got, want)
	}
	if !slices.EqualFunc(l.Producers(), leader.Producers(), func(a, b ProducerInfo) bool {
		return a.ID == b.ID && a.LastSequence == b.LastSequence
	}) {
		r.t.Fatalf("producers %v, the leader has %v", l.Producers(), leader.Producers())
	}
}

// TestFollowerTakesNothingElse checks that a follower accepts only excerpts that continue its log and come from the
// leader of its epoch.
func TestFollowerTakesNothingElse(t *testing.T) {
	_, leader := compactedLeader(t)
	x, err := leader.ReadExcerpt(0, 1)
	if err != nil {
		t.Fatal(err)
	}
	r := newRig(t)
	l := r.follower(leader.Config(), 5)
	send := func(x Excerpt, epoch int32) error {
		got := make(chan error, 1)
		l.AppendReplicated(x, epoch, func(_ int64, err error) { got <- err })
		return <-got
	}
	if _, err := r.append(l, makeBatch(1, "mine", -1, -1, -1, r.now)); !errors.Is(err, ErrFencedLeaderEpoch) {
		t.Fatal(err)
	}
	for _, epoch := range []int32{4, 6} {
		if err := send(x, epoch); !errors.Is(err, ErrFencedLeaderEpoch) {
			t.Fatalf("sent in epoch %d: %v", epoch, err)
		}
	}
	if err := send(x, 5); err != nil || l.LogEnd() != x.End {
		t.Fatalf("log end %d, want %d: %v", l.LogEnd(), x.End, err)
	}
	if err := send(x, 5); !errors.Is(err, ErrOffsetOutOfRange) {
		t.Fatal(err)
	}
	l.BeginEpoch(6)
	if err := send(Excerpt{End: 99}, 6); !errors.Is(err, ErrFencedLeaderEpoch) {
		t.Fatal(err)
	}
	if a := r.appendAsLeader(l, 6); a != x.End {
		t.Fatalf("the new leader begins at %d", a)
	}
}

// appendAsLeader appends one record as the leader of an epoch, and returns its offset once the WAL has it.
func (r *rig) appendAsLeader(l *Log, epoch int32) int64 {
	r.t.Helper()
	at := l.LogEnd()
	l.Append(makeBatch(1, "v", -1, -1, -1, r.now), AppendInfo{LeaderEpoch: epoch}, func(_ Appended, err error) {
		if err != nil {
			r.t.Error(err)
		}
	})
	r.wal.wait.Wait()
	return at
}

// TestRefusedExcerpt checks that an excerpt that the WAL rejected, and later ones that it accepted, all fail and can be
// resent.
func TestRefusedExcerpt(t *testing.T) {
	lr, leader := compactedLeader(t)
	lr.mustAppend(leader, makeBatch(1, "w", -1, -1, -1, lr.now))
	r := newRig(t)
	l := r.follower(leader.Config(), leader.LeaderEpoch())
	r.wal.wait.Wait()
	r.wal.auto = false
	var got []error
	for l.LogEnd() < leader.LogEnd() {
		x, err := leader.ReadExcerpt(l.LogEnd(), 1)
		if err != nil {
			t.Fatal(err)
		}
		l.AppendReplicated(x, leader.LeaderEpoch(), func(end int64, err error) {
			if end != l.LogEnd() {
				t.Errorf("reported log end %d, but the log ends at %d", end, l.LogEnd())
			}
			got = append(got, err)
		})
	}
	r.wal.sync(1, writer.ErrNoSpace)
	r.wal.sync(-1, nil)
	if len(got) == 0 || slices.ContainsFunc(got, func(err error) bool { return !errors.Is(err, ErrNoSpace) }) ||
		l.LogEnd() != 0 {
		t.Fatalf("log end %d, %v", l.LogEnd(), got)
	}
	r.wal.auto = true
	replicate(t, leader, l, 1)
	r.checkSameLog(leader, l)
	r.wal.wait.Wait()
	again := &rig{t: t, fs: r.fs.Kill(), wal: r.wal, now: r.now, saved: map[string][]byte{}}
	l, _ = again.reopen(logstate.State{}, l.Config())
	l.Commit(l.LeaderEpoch(), leader.HighWatermark(), 0)
	again.checkSameLog(leader, l)
}

// TestStartAt checks that a follower that has nothing in common with its leader starts at the leader's log start and
// knows the earlier producers, also after a crash.
func TestStartAt(t *testing.T) {
	lr, cfg := newRig(t), logstate.DefaultConfig()
	cfg.SegmentBytes = 500
	leader := lr.create(cfg)
	leader.BeginEpoch(3)
	old := makeBatch(2, "old", 7, 0, 0, lr.now)
	lr.mustAppend(leader, old)
	for i := range 20 {
		lr.mustAppend(leader, makeBatch(1, fmt.Sprint("v", i), 8, 0, int32(i), lr.now))
	}
	leader.DeleteRecords(10, func(int64, error) {})
	lr.durableCheckpoint(leader)
	for _, had := range []int{0, 3, 30} { // number of follower records, in an epoch that the leader never had
		for _, listed := range []bool{false, true} {
			r := newRig(t)
			l := r.create(cfg)
			l.BeginEpoch(2)
			for i := range had {
				r.mustAppend(l, makeBatch(1, fmt.Sprint("other", i), -1, 0, -1, r.now))
			}
			var st logstate.State
			if listed {
				st = r.durableCheckpoint(l)
			}
			copied := cfg
			copied.Replicated = true
			l.SetConfig(copied)
			l.Follow(3)
			if at, ok := leader.CommonEnd(l.Epochs()); ok {
				t.Fatalf("the logs have offset %d in common", at)
			}
			err := l.Truncate(l.LocalStart())
			if err == nil {
				err = l.StartAt(leader.Origin())
			}
			if err != nil {
				t.Fatal(err)
			}
			replicate(t, leader, l, 300)
			r.checkSameLog(leader, l)
			r.wal.wait.Wait()
			again := &rig{t: t, fs: r.fs.Kill(), wal: r.wal, now: r.now, saved: map[string][]byte{}}
			l, _ = again.reopen(st, copied)
			l.Commit(l.LeaderEpoch(), leader.HighWatermark(), 0)
			again.checkSameLog(leader, l)
			if err := l.Truncate(12); err != nil {
				t.Fatal(err)
			}
			l.BeginEpoch(4)
			l.Commit(l.LeaderEpoch(), math.MaxInt64, 0)
			dup := make(chan Appended, 1)
			l.Append(old, AppendInfo{LeaderEpoch: 4}, func(a Appended, err error) { dup <- a })
			if a := <-dup; !a.Duplicate || a.Base != 0 {
				t.Fatalf("a batch from before the log start is appended again: %+v", a)
			}
		}
	}
}

// TestStartAtWithoutDirectory replays the start of a log whose directory is lost.
func TestStartAtWithoutDirectory(t *testing.T) {
	r, cfg := newRig(t), logstate.DefaultConfig()
	cfg.Replicated = true
	l := r.create(cfg)
	st := r.durableCheckpoint(l)
	l.Follow(1)
	if err := l.StartAt(0, segment.ProducerTable{}); err != nil {
		t.Fatal(err)
	}
	r.wal.wait.Wait()
	again := &rig{t: t, fs: r.fs.Kill(), wal: r.wal, now: r.now, saved: map[string][]byte{}}
	if err := vfs.RemoveAll(again.fs, l.dir); err != nil {
		t.Fatal(err)
	}
	again.reopen(st, cfg)
	if _, err := logdir.ReadSnapshot(again.fs, l.dir, 0); err != nil {
		t.Fatal(err)
	}
}

// TestStartAtListedSegment checks that a power failure cannot tear the snapshot of a segment that a checkpoint lists.
func TestStartAtListedSegment(t *testing.T) {
	r, cfg := newRig(t), logstate.DefaultConfig()
	cfg.Replicated = true
	l := r.create(cfg)
	r.durableCheckpoint(l)
	l.Follow(1)
	if err := l.StartAt(0, segment.ProducerTable{}); err != nil {
		t.Fatal(err)
	}
	for seed := range uint64(50) {
		disk := r.fs.CrashMode(rand.New(rand.NewPCG(seed, 0)), vfstest.Random)
		if _, err := logdir.ReadSnapshot(disk, l.dir, 0); err != nil && !errors.Is(err, fs.ErrNotExist) {
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
}

// TestProducersOfBefore checks that a truncation keeps the state of producers from before the log start, and all
// batches that may be retried.
func TestProducersOfBefore(t *testing.T) {
	r, cfg := newRig(t), logstate.DefaultConfig()
	cfg.SegmentBytes = 500
	l := r.create(cfg)
	old := makeBatch(2, "old", 7, 0, 0, r.now)
	r.mustAppend(l, old)
	var sent [][]byte
	for i := range 20 {
		sent = append(sent, makeBatch(1, fmt.Sprint("v", i), 8, 0, int32(i), 0)) // with the oldest possible timestamp
		r.mustAppend(l, sent[i])
	}
	l.DeleteRecords(10, func(int64, error) {})
	r.durableCheckpoint(l)
	if err := l.Truncate(20); err != nil {
		t.Fatal(err)
	}
	l.Roll(r.now)
	for _, raw := range append([][]byte{old}, sent[14:18]...) {
		if a := r.mustAppend(l, raw); !a.Duplicate {
			t.Fatalf("appended again: %+v", a)
		}
	}
}
