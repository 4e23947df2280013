package partition

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/broker/storage/wal/writer"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// newManualLog connects the rig to a WAL whose fsyncs the test controls, and returns a log with one durable checkpoint.
func (r *rig) newManualLog(cfg logstate.Config) (*Log, logstate.State) {
	r.t.Helper()
	r.connect(&fakeWAL{})
	l := r.create(cfg)
	l.Append(makeBatch(2, "a", -1, -1, -1, r.now), AppendInfo{}, func(Appended, error) {})
	r.wal.sync(-1, nil)
	st, ok, err := l.Checkpoint(r.wal.Synced())
	if err != nil || !ok {
		r.t.Fatalf("Checkpoint returned ok %v, %v; want true, nil", ok, err)
	}
	if err := l.Checkpointed(); err != nil {
		r.t.Fatal(err)
	}
	return l, st
}

// truncate truncates the log while the WAL completes every write with the given result.
func (r *rig) truncate(l *Log, to int64, answer error) error {
	done := make(chan error, 1)
	go func() { done <- l.Truncate(to) }()
	for {
		select {
		case err := <-done:
			return err
		default:
			r.wal.sync(1, answer)
		}
	}
}

// TestDeleteRecordsBehindARefusedAppend has the WAL reject an append and accept a later LogStart frame. The log start
// must move, in replay too.
func TestDeleteRecordsBehindARefusedAppend(t *testing.T) {
	r := newRig(t)
	l, st := r.newManualLog(logstate.DefaultConfig())
	refused, moved := make(chan error, 1), make(chan int64, 1)
	l.Append(makeBatch(1, "b", -1, -1, -1, r.now), AppendInfo{}, func(_ Appended, err error) { refused <- err })
	l.DeleteRecords(1, func(start int64, err error) {
		if err != nil {
			t.Error(err)
		}
		moved <- start
	})
	r.wal.sync(1, writer.ErrNoSpace)
	r.wal.sync(1, nil)
	if err := <-refused; !errors.Is(err, ErrNoSpace) {
		t.Fatal(err)
	}
	if start := <-moved; start != 1 || l.LocalStart() != 1 {
		t.Fatalf("reported log start %d, but it is %d", start, l.LocalStart())
	}
	if again, _ := r.reopen(st, logstate.DefaultConfig()); again.LocalStart() != 1 {
		t.Fatalf("after a restart the log start is %d", again.LocalStart())
	}
}

// TestLogStartDoesNotPassResentRecords has the WAL reject a follower's append and accept a later LogStart frame. The
// leader has meanwhile sent the records again. They are not fsynced, so the log start must not pass them.
func TestLogStartDoesNotPassResentRecords(t *testing.T) {
	source := newRig(t)
	leader := source.create(logstate.DefaultConfig())
	leader.BeginEpoch(1)
	source.mustAppend(leader, makeBatch(2, "a", -1, -1, -1, source.now))
	excerpt, err := leader.ReadExcerpt(0, 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	r := newRig(t)
	r.connect(&fakeWAL{})
	l := r.follower(logstate.DefaultConfig(), 1)
	r.wal.sync(-1, nil)

	l.AppendReplicated(excerpt, 1, func(int64, error) {})
	l.MoveLogStart(2, 1, func(error) {})
	r.wal.sync(1, writer.ErrNoSpace)
	l.AppendReplicated(excerpt, 1, func(int64, error) {})
	r.wal.sync(1, nil)
	r.wal.sync(1, writer.ErrNoSpace)
	if got := l.Offsets(); got != (Offsets{}) || l.HighWatermark() != 0 {
		t.Errorf("after both appends were rejected, the offsets are %+v and the high watermark %d; want all 0", got,
			l.HighWatermark())
	}
}

// TestTruncationRefused checks that a truncation that the WAL rejects leaves the log unchanged and open.
func TestTruncationRefused(t *testing.T) {
	r := newRig(t)
	l, _ := r.newManualLog(logstate.DefaultConfig())
	if err := r.truncate(l, 0, writer.ErrNoSpace); !errors.Is(err, writer.ErrNoSpace) {
		t.Fatal(err)
	}
	got := make(chan error, 1)
	l.Append(makeBatch(1, "b", -1, -1, -1, r.now), AppendInfo{}, func(_ Appended, err error) { got <- err })
	r.wal.sync(-1, nil)
	if err := <-got; err != nil {
		t.Fatal(err)
	}
	if v := readValues(t, l); !slices.Equal(v, []string{"0:a-0", "1:a-1", "2:b-0"}) {
		t.Fatalf("after a rejected truncation and an append, the log has %v, want [0:a-0 1:a-1 2:b-0]", v)
	}
	if err := r.truncate(l, 0, nil); err != nil || l.LogEnd() != 0 {
		t.Fatalf("the second truncation to 0 returned %v, and the log ends at %d; want no error and 0", err, l.LogEnd())
	}
}

// TestTruncateBehindARefusedBlock has the WAL reject a TailBlock frame, so that the log cannot be flushed. A truncation
// must then fail without losing anything, and succeed when it is retried.
func TestTruncateBehindARefusedBlock(t *testing.T) {
	r := newRig(t)
	l, _ := r.newManualLog(logstate.DefaultConfig())
	send := func(v string) { l.Append(makeBatch(1, v, -1, -1, -1, r.now), AppendInfo{}, func(Appended, error) {}) }
	send("b")
	r.wal.sync(-1, nil)
	send("c") // in flight, so the checkpoint submits the TailBlock frame by itself
	if _, ok, err := l.Checkpoint(r.wal.Synced()); err != nil || !ok {
		t.Fatalf("Checkpoint returned ok %v, %v; want true, nil", ok, err)
	}
	r.wal.sync(1, nil)               // c
	r.wal.sync(1, writer.ErrNoSpace) // the block
	if err := r.truncate(l, 3, nil); !errors.Is(err, ErrNoSpace) {
		t.Fatalf("log end %d, %v", l.LogEnd(), err)
	}
	if v := readValues(t, l); !slices.Equal(v, []string{"0:a-0", "1:a-1", "2:b-0", "3:c-0"}) {
		t.Fatalf("after the rejected truncation, the log has %v, want [0:a-0 1:a-1 2:b-0 3:c-0]", v)
	}
	r.wal.sync(-1, nil)
	if err := r.truncate(l, 3, nil); err != nil {
		t.Fatal(err)
	}
	if v := readValues(t, l); !slices.Equal(v, []string{"0:a-0", "1:a-1", "2:b-0"}) || l.LogEnd() != 3 {
		t.Fatalf("after the truncation to 3, the log has %v and ends at %d; want [0:a-0 1:a-1 2:b-0] and 3",
			v, l.LogEnd())
	}
}

// TestStopDuringACheckpoint checks that everything a partition acknowledged before it went offline is parked. That
// includes frames after the LSN at which the checkpoint began, and a partition that no checkpoint lists yet.
func TestStopDuringACheckpoint(t *testing.T) {
	for _, listed := range []bool{true, false} {
		t.Run(fmt.Sprint("listed ", listed), func(t *testing.T) {
			r := newRig(t)
			var after, upTo wal.LSN
			r.env.ParkFrames = func(_ logstate.Identity, a, u wal.LSN) (string, wal.LSN, error) {
				after, upTo = a, u
				return "evidence/held", u, nil
			}
			l := r.create(logstate.DefaultConfig())
			r.mustAppend(l, makeBatch(1, "v", -1, -1, -1, r.now))
			r.wal.wait.Wait()
			var st logstate.State
			if listed {
				st, _, _ = l.Checkpoint(r.wal.Synced())
			}
			idle := r.wal.Synced()
			r.mustAppend(l, makeBatch(1, "w", -1, -1, -1, r.now))
			r.wal.wait.Wait()
			l.TakeOffline(errDisk)
			now, ok, err := l.Checkpoint(idle)
			if err != nil || !ok || now.ParkedLSN != r.wal.Synced() || upTo != r.wal.Synced() || after != now.LSN ||
				len(now.Segments) != 1 {
				t.Fatalf("%+v, %v, %v; held (%d, %d], synced %d", now, ok, err, after, upTo, r.wal.Synced())
			}
			if (listed && now.LSN != st.LSN) || (!listed && now.LSN != 1) {
				t.Fatalf("LSN %d", now.LSN)
			}
			now.ParkedLSN = 0 // as a repair does before it replays the frames
			again := &rig{t: t, fs: r.fs.Kill(), wal: r.wal, now: r.now, saved: map[string][]byte{}}
			l, _ = again.reopen(now, logstate.DefaultConfig())
			if v := readValues(t, l); !slices.Equal(v, []string{"0:v-0", "1:w-0"}) {
				t.Fatalf("after the replay of the parked frames, the log has %v, want [0:v-0 1:w-0]", v)
			}
		})
	}
}

// TestOpenedRefused checks that rejected Opened frames are resubmitted, so that an idle partition does not prevent the
// WAL from being recycled.
func TestOpenedRefused(t *testing.T) {
	r := newRig(t)
	r.connect(&fakeWAL{})
	l := r.create(logstate.DefaultConfig())
	var before wal.LSN
	for range 3 {
		r.wal.sync(-1, writer.ErrNoSpace)
		st, ok, err := l.Checkpoint(r.wal.Synced())
		if ok || err != nil || st.LSN < before || (before > 0 && st.LSN == before) {
			t.Fatalf("the WAL is retained from LSN %d, previously from %d; %v, %v", st.LSN, before, ok, err)
		}
		before = st.LSN
	}
	r.wal.sync(-1, nil)
	if st, ok, err := l.Checkpoint(r.wal.Synced()); !ok || err != nil || st.LSN != r.wal.Synced() {
		t.Fatalf("once the WAL has space, Checkpoint = %+v, %v, %v; want LSN %d, true, nil",
			st, ok, err, r.wal.Synced())
	}
	l.Append(makeBatch(1, "a", -1, -1, -1, r.now), AppendInfo{}, func(_ Appended, err error) {
		if err != nil {
			t.Error(err)
		}
	})
	r.wal.sync(-1, nil)
	again, _ := r.reopen(logstate.State{}, logstate.DefaultConfig())
	if v := readValues(t, again); !slices.Equal(v, []string{"0:a-0"}) {
		t.Fatalf("after a replay without a checkpoint, the log has %v, want [0:a-0]", v)
	}
}

// TestDropAgain checks that Drop can be retried after an error of the WAL or the disk, and that the partition stops
// retaining the WAL once its Dropped frame is durable.
func TestDropAgain(t *testing.T) {
	r := newRig(t)
	disk := vfstest.NewFaulty(r.fs)
	l, _ := r.newManualLog(logstate.DefaultConfig())
	r.env.FS = disk
	drop := func(answer error) error {
		done := make(chan error, 1)
		go func() { _, err := l.Drop(9); done <- err }()
		for {
			select {
			case err := <-done:
				return err
			default:
				r.wal.sync(1, answer)
			}
		}
	}
	if err := drop(writer.ErrNoSpace); !errors.Is(err, writer.ErrNoSpace) {
		t.Fatal(err)
	}
	if st, ok, err := l.Checkpoint(99); !ok || err != nil || st.LSN == 99 {
		t.Fatalf("the partition is not listed although it has no Dropped frame: %+v, %v, %v", st, ok, err)
	}
	disk.Inject(vfstest.Fault{Op: vfstest.OpRename, Err: errDisk})
	if err := drop(nil); !errors.Is(err, errDisk) {
		t.Fatal(err)
	}
	if st, ok, err := l.Checkpoint(99); ok || err != nil || st.LSN != 99 {
		t.Fatalf("the partition retains the WAL: %+v, %v, %v", st, ok, err)
	}
	if err := drop(nil); err != nil || len(r.env.Pool.allLogs()) != 0 {
		t.Fatal(err)
	}
}

// Retention reports a deletion once while its frame waits for the WAL, and tries again if the WAL rejects the frame.
func TestRetentionWithPendingFrame(t *testing.T) {
	r := newRig(t)
	cfg := logstate.DefaultConfig()
	l, _ := r.newManualLog(cfg)
	later := r.now + cfg.RetentionMs + 1
	l.ApplyRetention(later, true) // rolls the active segment
	r.wal.sync(-1, nil)
	if _, _, err := l.Checkpoint(r.wal.Synced()); err != nil {
		t.Fatal(err)
	}
	for _, result := range []error{writer.ErrNoSpace, nil} {
		first := l.ApplyRetention(later, true)
		if second := l.ApplyRetention(later, true); first == nil || second != nil {
			t.Errorf("before the result %v, two passes reported %v and %v", result, first, second)
		}
		r.wal.sync(-1, result)
	}
	if l.LocalStart() != 2 {
		t.Errorf("the log starts at %d, want 2", l.LocalStart())
	}
}

// closedWAL rejects every frame without giving it an LSN, as a writer.Log does after Close.
type closedWAL struct{ *fakeWAL }

func (closedWAL) Append(_ []wal.Frame, done func(error)) wal.LSN {
	go done(writer.ErrClosed)
	return 0
}

func TestAppendToClosedWAL(t *testing.T) {
	r := newRig(t)
	l, _ := r.newManualLog(logstate.DefaultConfig())
	r.env.WAL = closedWAL{r.wal}
	done := make(chan error, 1)
	l.Append(makeBatch(1, "b", -1, -1, -1, r.now), AppendInfo{}, func(_ Appended, err error) { done <- err })
	if err := <-done; !errors.Is(err, ErrOffline) {
		t.Errorf("the append returns %v, want %v", err, ErrOffline)
	}
}
