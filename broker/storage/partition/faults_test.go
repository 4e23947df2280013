package partition

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/logdir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// useFaultyDisk lets the test inject faults into the rig's disk.
func (r *rig) useFaultyDisk() *vfstest.Faulty {
	f := vfstest.NewFaulty(r.fs)
	r.env.FS = f
	return f
}

func TestFailedWriteStopsThePartition(t *testing.T) {
	r := newRig(t)
	var incidents []Incident
	r.env.Incident = func(i Incident) { incidents = append(incidents, i) }
	disk := r.useFaultyDisk()
	l := r.create(logstate.DefaultConfig())
	woken := make(chan struct{}, 1)
	l.Watch(woken)
	defer l.Unwatch(woken)
	r.mustAppend(l, makeBatch(2, "v", -1, -1, -1, r.now))
	<-woken
	disk.Inject(vfstest.Fault{Op: vfstest.OpWrite})
	if err := l.Flush(); !errors.Is(err, syscall.EIO) {
		t.Fatal(err)
	}
	<-woken
	if _, err := r.append(l, makeBatch(1, "v", -1, -1, -1, r.now)); !errors.Is(err, ErrOffline) {
		t.Fatal(err)
	}
	if _, err := l.Read(ReadRequest{MaxBytes: 100, UpTo: 2}); !errors.Is(err, ErrOffline) {
		t.Fatal(err)
	}
	if len(incidents) != 1 || incidents[0].Class != "partition-stopped" ||
		incidents[0].Next != "chronik doctor --live /data" {
		t.Fatalf("the failed write reported the incidents %+v, want one of class partition-stopped that advises "+
			"chronik doctor --live /data", incidents)
	}
	if used := r.env.Pool.Used(); used != 0 {
		t.Fatalf("the offline partition keeps %d bytes of the node's memory", used)
	}
	if disk.Count(vfstest.OpSync) != 0 {
		t.Fatal("a failed write was followed by a sync")
	}
}

func TestOfflinePartitionDoesNotPinWAL(t *testing.T) {
	r := newRig(t)
	var held []wal.LSN
	r.env.ParkFrames = func(_ logstate.Identity, after, upTo wal.LSN) (string, wal.LSN, error) {
		held = append(held, after, upTo)
		return "evidence/held", upTo, nil
	}
	l := r.create(logstate.DefaultConfig())
	r.mustAppend(l, makeBatch(1, "v", -1, -1, -1, r.now))
	r.wal.wait.Wait()
	st, _, err := l.Checkpoint(r.wal.Synced())
	if err != nil {
		t.Fatal(err)
	}
	r.mustAppend(l, makeBatch(1, "w", -1, -1, -1, r.now))
	r.wal.wait.Wait()
	l.TakeOffline(errDisk)
	for range 2 {
		now, ok, err := l.Checkpoint(r.wal.Synced())
		if err != nil || !ok || now.LSN != st.LSN || now.ParkedLSN != r.wal.Synced() ||
			now.ParkedFile != "evidence/held" ||
			now.End != 1 {
			t.Fatalf("Checkpoint of the offline partition = %+v, %v, %v; "+
				"want LSN %d, log end 1, and frames parked up to LSN %d in evidence/held",
				now, ok, err, st.LSN, r.wal.Synced())
		}
	}
	if !slices.Equal(held, []wal.LSN{st.LSN, r.wal.Synced()}) {
		t.Fatalf("ParkFrames was called with the LSNs %v, want one call with %d and %d", held, st.LSN, r.wal.Synced())
	}
}

func TestFullDiskIsNoFailure(t *testing.T) {
	r := newRig(t)
	disk := r.useFaultyDisk()
	l := r.create(logstate.DefaultConfig())
	var want []string
	for i := range 5 {
		a := r.mustAppend(l, makeBatch(1, fmt.Sprint("v", i), -1, -1, -1, r.now))
		want = append(want, fmt.Sprintf("%d:v%d-0", a.Base, i))
	}
	disk.Inject(vfstest.Fault{Op: vfstest.OpWrite, Err: syscall.ENOSPC})
	if err := l.Flush(); !errors.Is(err, ErrNoSpace) {
		t.Fatal(err)
	}
	disk.Inject(vfstest.Fault{Op: vfstest.OpWrite, Err: syscall.ENOSPC})
	if _, ok, err := l.Checkpoint(0); ok || !errors.Is(err, ErrNoSpace) {
		t.Fatalf("on a full disk, Checkpoint returned ok %v, %v; want false, ErrNoSpace", ok, err)
	}
	if got := readValues(t, l); !slices.Equal(got, want) {
		t.Fatalf("after the failed flushes, the log has %v, want %v", got, want)
	}
	if err := l.Flush(); err != nil {
		t.Fatal(err)
	}
	if got := readValues(t, l); !slices.Equal(got, want) {
		t.Fatalf("after the successful flush, the log has %v, want %v", got, want)
	}
}

func TestPoisonedWAL(t *testing.T) {
	r := newRig(t)
	r.connect(&fakeWAL{})
	l := r.create(logstate.DefaultConfig())
	r.wal.sync(-1, nil)
	got := make(chan error, 2)
	l.Append(makeBatch(1, "v", -1, -1, -1, r.now), AppendInfo{}, func(_ Appended, err error) { got <- err })
	r.wal.sync(-1, errDisk)
	if err := <-got; !errors.Is(err, errDisk) || !errors.Is(err, ErrOffline) || l.HighWatermark() != 0 {
		t.Fatalf("after a failed fsync, the append returned %v and the high watermark is %d; "+
			"want errDisk with ErrOffline, and 0", err, l.HighWatermark())
	}
	l.Append(makeBatch(1, "v", -1, -1, -1, r.now), AppendInfo{}, func(_ Appended, err error) { got <- err })
	if err := <-got; !errors.Is(err, ErrOffline) {
		t.Fatal(err)
	}
}

func TestTailMemoryIsBounded(t *testing.T) {
	r := newRig(t)
	r.connect(&fakeWAL{auto: true})
	r.env.Pool = NewPool(64 << 10)
	defer r.env.Pool.Close()
	l := r.create(logstate.DefaultConfig())
	var all sync.WaitGroup
	most := int64(0)
	for i := range 400 {
		all.Add(1)
		l.Append(makeBatch(20, fmt.Sprint("v", i), -1, -1, -1, r.now), AppendInfo{}, func(_ Appended, err error) {
			if err != nil {
				t.Error(err)
			}
			all.Done()
		})
		most = max(most, r.env.Pool.Used())
	}
	all.Wait()
	if most > 64<<10+maxChunk {
		t.Fatalf("%d bytes in memory", most)
	}
	if n := len(readValues(t, l)); n != 8000 {
		t.Fatalf("the log has %d records, want 8000", n)
	}
	if err := l.Flush(); err != nil {
		t.Fatal(err)
	}
	if used := r.env.Pool.Used(); used != 0 {
		t.Fatalf("%d bytes in memory after a flush", used)
	}
}

// TestTruncateToTheStart checks that a truncation of everything, which reached the files before a kill, leaves an empty
// log and no damage.
func TestTruncateToTheStart(t *testing.T) {
	r := newRig(t)
	l := r.create(logstate.DefaultConfig())
	r.mustAppend(l, makeBatch(1, "a", 1, 0, 0, r.now))
	st, _, err := l.Checkpoint(0)
	if err != nil {
		t.Fatal(err)
	}
	if err := l.Truncate(0); err != nil {
		t.Fatal(err)
	}
	r.wal.wait.Wait()
	again := &rig{t: t, fs: r.fs.Kill(), wal: r.wal, now: r.now, saved: map[string][]byte{}}
	l2, _ := again.reopen(st, logstate.DefaultConfig())
	if l2.LogEnd() != 0 || l2.Err() != nil {
		t.Fatalf("log end %d, stopped: %v", l2.LogEnd(), l2.Err())
	}
	again.mustAppend(l2, makeBatch(1, "b", 1, 0, 0, r.now))
}

func TestTruncate(t *testing.T) {
	r := newRig(t)
	cfg := logstate.DefaultConfig()
	cfg.SegmentBytes = 500
	l := r.create(cfg)
	fill := func(l *Log, seq int32, n int, v string) {
		for i := range n {
			r.mustAppend(l, makeBatch(2, fmt.Sprint(v, i), 1, 0, seq+int32(2*i), r.now))
		}
	}
	fill(l, 0, 6, "a")
	st, _, err := l.Checkpoint(0)
	if err != nil {
		t.Fatal(err)
	}
	if err := r.fs.SyncFS("/data"); err != nil {
		t.Fatal(err)
	}
	fill(l, 12, 4, "b")
	kept := readValues(t, l)[:8]
	if err := l.Truncate(8); err != nil {
		t.Fatal(err)
	}
	if got := readValues(t, l); !slices.Equal(got, kept) || l.LogEnd() != 8 {
		t.Fatalf("after Truncate(8), the log has %v and ends at %d; want %v and 8", got, l.LogEnd(), kept)
	}
	if _, err := r.append(l, makeBatch(1, "x", 1, 0, 20, r.now)); !errors.Is(err, ErrOutOfOrderSequence) {
		t.Fatal(err)
	}
	if a := r.mustAppend(l, makeBatch(2, "a3", 1, 0, 6, r.now)); !a.Duplicate || a.Base != 6 {
		t.Fatalf("after the truncation, the retry of a kept batch returned %+v, want a duplicate at offset 6", a)
	}
	fill(l, 8, 5, "c")
	want := readValues(t, l)
	checkpoint := func(r *rig, l *Log) {
		t.Helper()
		st, ok, err := l.Checkpoint(r.wal.Synced())
		if err != nil || !ok {
			t.Fatalf("Checkpoint returned ok %v, %v; want true, nil", ok, err)
		}
		if err := verifySums(r.fs, "/data/topics/t-0", st); err != nil {
			t.Fatal(err)
		}
	}
	r.wal.wait.Wait()
	// The files may or may not be truncated, and may or may not have grown again.
	for seed := range uint64(20) {
		again := &rig{
			t: t, fs: r.fs.CrashClone(rand.New(rand.NewPCG(seed, 1))), wal: r.wal, now: r.now,
			saved: map[string][]byte{},
		}
		l2, _ := again.reopen(st, cfg)
		if got := readValues(t, l2); !slices.Equal(got, want) {
			t.Fatalf("seed %d: %v, want %v", seed, got, want)
		}
		if a := again.mustAppend(l2, makeBatch(2, "c4", 1, 0, 16, r.now)); !a.Duplicate || a.Base != 16 {
			t.Fatalf("seed %d: after the crash, the retry of the last batch returned %+v, want a duplicate at offset "+
				"16", seed, a)
		}
		checkpoint(again, l2)
	}
	checkpoint(r, l)
}

func TestTornBlockIsRestored(t *testing.T) {
	r := newRig(t)
	l := r.create(logstate.DefaultConfig())
	r.mustAppend(l, makeBatch(3, "a", -1, -1, -1, r.now))
	st, _, err := l.Checkpoint(0)
	if err != nil {
		t.Fatal(err)
	}
	r.mustAppend(l, makeBatch(3, "b", -1, -1, -1, r.now))
	if err := l.Flush(); err != nil {
		t.Fatal(err)
	}
	want := readValues(t, l)
	r.wal.wait.Wait()
	path := "/data/topics/t-0/" + logdir.LogName(0)
	data, err := r.fs.Bytes(path)
	if err != nil {
		t.Fatal(err)
	}
	// The entire block is torn, including its checkpointed bytes.
	for i := range data {
		data[i] = 0
	}
	if err := r.fs.SetBytes(path, data); err != nil {
		t.Fatal(err)
	}
	l2, rp := r.reopen(st, logstate.DefaultConfig())
	if got := readValues(t, l2); !slices.Equal(got, want) {
		t.Fatalf("after the replay over a torn block, the log has %v, want %v", got, want)
	}
	codes := []finding.Code{}
	for _, f := range rp.Findings() {
		codes = append(codes, f.Code)
	}
	if !slices.Equal(codes, []finding.Code{finding.BlockRestored}) {
		t.Fatalf("the replay has the findings %v, want only %v", codes, finding.BlockRestored)
	}
}

func TestCompact(t *testing.T) {
	r := newRig(t)
	cfg := logstate.DefaultConfig()
	cfg.SegmentBytes, cfg.Compact, cfg.Delete = 600, true, false
	l := r.create(cfg)
	for i := range 40 {
		r.mustAppend(l, makeBatch(1, fmt.Sprint("v", i), -1, -1, -1, r.now)) // one key
	}
	before := l.Size()
	if err := l.Compact(CompactOptions{Now: r.now}); err != nil || l.Size() != before {
		t.Fatal("compacted above the last checkpoint", err)
	}
	st, _, err := l.Checkpoint(0)
	if err == nil {
		err = l.Checkpointed()
	}
	if err != nil {
		t.Fatal(err)
	}
	all := readValues(t, l)
	if err := l.Compact(CompactOptions{Now: r.now}); err != nil {
		t.Fatal(err)
	}
	got := readValues(t, l)
	if len(got) >= 10 || l.Size() >= before/2 || got[len(got)-1] != all[len(all)-1] || l.LogEnd() != 40 {
		t.Fatalf("%d bytes, %v", l.Size(), got)
	}
	r.wal.wait.Wait()
	// the new files, the old ones, some of each
	for _, mode := range []vfstest.Mode{vfstest.All, vfstest.None, vfstest.Random, vfstest.ByFile} {
		again := &rig{
			t: t, fs: r.fs.CrashMode(rand.New(rand.NewPCG(3, 1)), mode), wal: r.wal, now: r.now,
			saved: map[string][]byte{},
		}
		if mode != vfstest.All {
			continue // nothing was fsynced in this test, so only a kill keeps the checkpointed files
		}
		l2, _ := again.reopen(st, cfg)
		if now := readValues(t, l2); !slices.Equal(now, got) {
			t.Fatalf("mode %v: %v, want %v", mode, now, got)
		}
	}
}

// TestStopGivesMemoryBack checks that an offline partition releases its tail. Otherwise every producer of the node
// could wait forever.
func TestStopGivesMemoryBack(t *testing.T) {
	r := newRig(t)
	l := r.create(logstate.DefaultConfig())
	r.mustAppend(l, makeBatch(1, "v", -1, -1, -1, r.now))
	r.wal.wait.Wait()
	if r.env.Pool.Used() == 0 {
		t.Fatal("the tail holds nothing")
	}
	l.TakeOffline(errDisk)
	if used := r.env.Pool.Used(); used != 0 {
		t.Fatalf("%d bytes are still held", used)
	}
}

// TestRollWithoutRoom checks that running out of disk space or file descriptors during a roll does not take the
// partition offline, and that the next flush resumes.
func TestRollWithoutRoom(t *testing.T) {
	for _, cause := range []error{syscall.ENOSPC, syscall.EDQUOT, syscall.EMFILE, syscall.ENFILE} {
		for _, file := range []string{".snapshot", ".log", ".index", ".timeindex", "leader-epoch-checkpoint"} {
			r := newRig(t)
			disk := r.useFaultyDisk()
			cfg := logstate.DefaultConfig()
			cfg.SegmentBytes = 300
			l := r.create(cfg)
			var want []string
			for i := range 8 {
				a := r.mustAppend(l, makeBatch(1, fmt.Sprint("v", i), 7, 0, int32(i), r.now))
				want = append(want, fmt.Sprintf("%d:v%d-0", a.Base, i))
			}
			disk.Inject(vfstest.Fault{Op: vfstest.OpCreate, Match: file, Err: cause})
			if err := l.Flush(); !errors.Is(err, ErrNoSpace) || !errors.Is(err, cause) {
				t.Fatalf("%v at %s: %v", cause, file, err)
			}
			if err := l.Flush(); err != nil {
				t.Fatalf("after %v at %s: %v", cause, file, err)
			}
			if got := readValues(t, l); !slices.Equal(got, want) {
				t.Fatalf("after %v at %s: %v", cause, file, got)
			}
		}
	}
}

// TestFailedWALTakesNothingOffline checks that a checkpoint does not list partitions as offline because the WAL has
// failed. They would otherwise stay offline after the restart.
func TestFailedWALTakesNothingOffline(t *testing.T) {
	r := newRig(t)
	r.connect(&fakeWAL{})
	r.env.ParkFrames = func(logstate.Identity, wal.LSN, wal.LSN) (string, wal.LSN, error) {
		t.Error("frames were parked")
		return "evidence/held", 99, nil
	}
	l := r.create(logstate.DefaultConfig())
	r.wal.sync(-1, nil)
	st, ok, err := l.Checkpoint(r.wal.Synced())
	if err != nil || !ok {
		t.Fatalf("Checkpoint returned ok %v, %v; want true, nil", ok, err)
	}
	got := make(chan error, 1)
	l.Append(makeBatch(1, "v", -1, -1, -1, r.now), AppendInfo{}, func(_ Appended, err error) { got <- err })
	r.wal.sync(-1, errDisk)
	<-got
	if now, ok, err := l.Checkpoint(r.wal.Synced()); err != nil || !ok || now.ParkedLSN != 0 || now.LSN != st.LSN {
		t.Fatalf("after the WAL failed, Checkpoint = %+v, %v, %v; want LSN %d and no parked frames",
			now, ok, err, st.LSN)
	}
}

// TestInterruptedSnapshotGoes checks that startup removes an empty producer snapshot at the log end, which a power loss
// during shutdown can leave, and keeps an intact one.
func TestInterruptedSnapshotGoes(t *testing.T) {
	for content, stays := range map[string]bool{"": false, string(segment.EncodeSnapshot(nil)): true} {
		r := newRig(t)
		l := r.create(logstate.DefaultConfig())
		r.mustAppend(l, makeBatch(3, "a", -1, -1, -1, r.now))
		st, _, err := l.Checkpoint(0)
		if err != nil {
			t.Fatal(err)
		}
		r.wal.wait.Wait()
		name := filepath.Join("/data/topics/t-0", segment.Snapshot.Name(3))
		if err := vfs.WriteFile(r.fs, name, []byte(content)); err != nil {
			t.Fatal(err)
		}
		r.reopen(st, logstate.DefaultConfig())
		if there, err := vfs.Exists(r.fs, name); err != nil || there != stays {
			t.Errorf("a snapshot of %d bytes is there: %v, want %v (%v)", len(content), there, stays, err)
		}
	}
}

// TestShapes checks that every segment keeps the index configuration of its roll across configuration changes,
// truncations and replays, and that its indexes follow it.
func TestShapes(t *testing.T) {
	r := newRig(t)
	cfg := logstate.DefaultConfig()
	cfg.SegmentBytes, cfg.IndexIntervalBytes = 1000, 100
	l := r.create(cfg)
	fill := func(v string) {
		for i := range 15 {
			r.mustAppend(l, makeBatch(2, fmt.Sprint(v, i), -1, 0, -1, r.now))
		}
	}
	truncate := func(to int64) {
		if err := l.Truncate(to); err != nil {
			t.Fatal(err)
		}
	}
	check := func(when string, want ...int32) logstate.State {
		t.Helper()
		st, ok, err := l.Checkpoint(r.wal.Synced())
		if err != nil || !ok {
			t.Fatalf("%s: Checkpoint returned ok %v, %v; want true, nil", when, ok, err)
		}
		var got []int32
		for i, s := range st.Segments {
			if n := len(got); n == 0 || got[n-1] != s.Index.IndexInterval {
				got = append(got, s.Index.IndexInterval)
			}
			o := segment.VerifyOptions{
				Size: s.Size, Exact: true, IndexIntervalBytes: s.Index.IndexInterval, Sealed: i < len(st.Segments)-1,
			}
			if _, err := segment.Verify(r.fs, l.dir, s.Base, o, func(f finding.Finding) {
				t.Errorf("%s: Verify of segment %d reports %+v, want no finding", when, s.Base, f)
			}); err != nil {
				t.Fatal(err)
			}
		}
		if !slices.Equal(got, want) {
			t.Fatalf("%s: intervals %v, want %v", when, got, want)
		}
		return st
	}
	fill("a")
	if err := l.Flush(); err != nil {
		t.Fatal(err)
	}
	truncate(0)
	cfg.IndexIntervalBytes = 300
	l.SetConfig(cfg)
	fill("b")
	r.wal.wait.Wait()
	other := cfg
	other.IndexIntervalBytes = 700
	l, _ = r.reopen(logstate.State{}, other)
	check("replay of everything", 100, 300)
	fill("c")
	st := check("another configuration", 100, 300, 700)
	truncate(40)
	fill("d")
	r.wal.wait.Wait()
	l, _ = r.reopen(st, other)
	check("a truncation across a roll", 100, 300, 700)
	truncate(2)
	check("a truncation to the first segment", 100)
}

// TestStopWithoutRoom checks that Close reports a full disk, and that chronik.sums covers no file that could not be
// written.
func TestStopWithoutRoom(t *testing.T) {
	for _, file := range []string{".snapshot", segment.EpochFileName} {
		r := newRig(t)
		disk := r.useFaultyDisk()
		l := r.create(logstate.DefaultConfig())
		r.mustAppend(l, makeBatch(1, "v", -1, -1, -1, r.now))
		disk.Inject(vfstest.Fault{Op: vfstest.OpWrite, Match: file, Err: syscall.ENOSPC})
		if err := l.Close(); !errors.Is(err, syscall.ENOSPC) {
			t.Fatalf("without space for %s, Close returned %v, want ENOSPC", file, err)
		}
		if _, _, err := l.Checkpoint(r.wal.Synced()); err != nil {
			t.Fatal(err)
		}
		sums, err := segment.OpenSums(r.fs, "/data/topics/t-0")
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range sums.Files() {
			if there, err := vfs.Exists(r.fs, filepath.Join("/data/topics/t-0", s.Kind.Name(s.Base))); err != nil ||
				!there {
				t.Errorf("no space for %s: chronik.sums covers %s, which does not exist, %v", file, s.Kind.Name(s.Base),
					err)
			}
		}
	}
}

// A read that misses a segment takes the log offline, unless the node will write the file back.
func TestReadOfDeletedSegment(t *testing.T) {
	for _, canWriteBack := range []bool{false, true} {
		r := newRig(t)
		l := r.create(logstate.DefaultConfig())
		r.mustAppend(l, makeBatch(1, "a", -1, -1, -1, r.now))
		l, _ = r.reopen(r.durableCheckpoint(l), logstate.DefaultConfig())
		l.env.CanWriteBack = func(string) bool { return canWriteBack }
		if err := errors.Join(l.closeFiles(), r.fs.Remove(l.path(logdir.LogName(0)))); err != nil {
			t.Fatal(err)
		}
		if _, err := l.Read(ReadRequest{UpTo: 1, MaxBytes: 1 << 20}); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the read returns %v, want ErrNotExist", err)
		}
		if isOffline := errors.Is(l.Err(), ErrOffline); isOffline == canWriteBack {
			t.Errorf("CanWriteBack returns %v, and the log has the error %v", canWriteBack, l.Err())
		}
	}
}

// A log does without the indexes that were deleted while the pool had closed their descriptors.
func TestDeletedIndexes(t *testing.T) {
	r := newRig(t)
	pool := vfs.NewDescriptorPool(r.fs, 100)
	r.env.FS = pool
	l := r.create(logstate.DefaultConfig())
	appendFive := func() {
		for range 5 {
			r.mustAppend(l, makeBatch(1, strings.Repeat("a", 5000), -1, -1, -1, r.now+l.LogEnd()))
		}
		r.durableCheckpoint(l)
	}
	appendFive()
	err := errors.Join(pool.EvictAll(), r.fs.Remove(l.path(segment.Index.Name(0))),
		r.fs.Remove(l.path(segment.TimeIndex.Name(0))))
	if err != nil {
		t.Fatal(err)
	}
	if out, err := l.Read(ReadRequest{Offset: 3, UpTo: 5, MaxBytes: 1 << 20}); len(out) == 0 || err != nil {
		t.Errorf("the read returns %d bytes and %v, want batches", len(out), err)
	}
	if offset, _, _, err := l.OffsetForTime(r.now + 3); offset != 3 || err != nil {
		t.Errorf("the search by time returns %d and %v, want 3", offset, err)
	}
	appendFive()
	if err := l.Truncate(8); err != nil {
		t.Errorf("the truncation returns %v, want nil", err)
	}
	if got := readValues(t, l); len(got) != 8 || l.Err() != nil {
		t.Errorf("the log has %d records and the error %v, want 8 and nil", len(got), l.Err())
	}
}

// A segment that has been replaced by a shorter file is a problem from the first read that fails.
func TestReadOfShortenedSegment(t *testing.T) {
	first := makeBatch(1, "a", -1, -1, -1, 0)
	for _, size := range []int{0, 10, len(first) - 1, len(first), len(first) + 10, 2*len(first) - 1} {
		r := newRig(t)
		l := r.create(logstate.DefaultConfig())
		r.mustAppend(l, makeBatch(1, "a", -1, -1, -1, r.now))
		r.mustAppend(l, makeBatch(1, "b", -1, -1, -1, r.now))
		l, _ = r.reopen(r.durableCheckpoint(l), logstate.DefaultConfig())
		path := l.path(logdir.LogName(0))
		content, err := vfs.ReadFile(r.fs, path, 1<<20)
		if err = errors.Join(err, l.closeFiles(), vfs.WriteFile(r.fs, path, content[:size])); err != nil {
			t.Fatal(err)
		}
		_, err = l.Read(ReadRequest{Offset: 1, UpTo: 2, MaxBytes: 1 << 20})
		if _, isFound := l.CorruptBatch(); err == nil || !isFound {
			t.Errorf("with %d bytes, the read returns %v, and corruption is reported: %v", size, err, isFound)
		}
	}
}

// A roll in a deleted directory takes the log offline, unless the node will write the active segment back.
func TestRollAfterDeletedSegment(t *testing.T) {
	for _, canWriteBack := range []bool{false, true} {
		r := newRig(t)
		r.env.CanWriteBack = func(string) bool { return canWriteBack }
		cfg := logstate.DefaultConfig()
		cfg.SegmentBytes = 100
		l := r.create(cfg)
		r.mustAppend(l, makeBatch(1, "a", -1, -1, -1, r.now))
		if err := errors.Join(l.Flush(), vfs.RemoveAll(r.fs, l.dir)); err != nil {
			t.Fatal(err)
		}
		r.mustAppend(l, makeBatch(1, "b", -1, -1, -1, r.now))
		if err := l.Flush(); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the flush returns %v, want ErrNotExist", err)
		}
		if isOffline := errors.Is(l.Err(), ErrOffline); isOffline == canWriteBack {
			t.Errorf("CanWriteBack returns %v, and the log has the error %v", canWriteBack, l.Err())
		}
	}
}

// A checkpoint that finds a segment deleted takes the log offline, unless the node will write the file back.
func TestCheckpointOfDeletedSegment(t *testing.T) {
	for _, canWriteBack := range []bool{false, true} {
		r := newRig(t)
		r.env.CanWriteBack = func(string) bool { return canWriteBack }
		l := r.create(logstate.DefaultConfig())
		r.mustAppend(l, makeBatch(1, "a", -1, -1, -1, r.now))
		before := r.durableCheckpoint(l)
		r.mustAppend(l, makeBatch(1, "b", -1, -1, -1, r.now))
		if err := errors.Join(l.Flush(), r.fs.Remove(l.path(logdir.LogName(0)))); err != nil {
			t.Fatal(err)
		}
		after, _, err := l.Checkpoint(r.wal.Synced())
		if err != nil || after.LSN != before.LSN {
			t.Errorf("the checkpoint has LSN %d, want the previous one, %d: %v", after.LSN, before.LSN, err)
		}
		if isOffline := errors.Is(l.Err(), ErrOffline); isOffline == canWriteBack {
			t.Errorf("CanWriteBack returns %v, and the log has the error %v", canWriteBack, l.Err())
		}
	}
}
