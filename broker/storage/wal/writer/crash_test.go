package writer

import (
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/broker/storage/wal/inspector"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

var (
	crashSeeds = flag.Int("crash.seeds", 3, "histories of the crash test, each with hundreds of crash states")
	crashFrom  = flag.Uint64("crash.from", 1, "first seed of the crash test")
)

// crashWorld runs one random history of a writer. At its system calls it takes the disk states that a power loss or a
// kill would leave. It then inspects and resumes each.
//
// The seed fixes the whole run. It runs in virtual time, and each call to the disk takes a time that follows from the
// seed, so the seed also decides how the committer and the maintenance goroutine interleave.
type crashWorld struct {
	t     *testing.T
	seed  uint64
	kind  wal.Kind
	acked atomic.Uint64 // LSN
	freed atomic.Uint64 // frames below it may be gone

	generations func() uint64 // no two disks get the same
	crashCounts
}

// crashCounts show that a run has reached the states that matter.
type crashCounts struct{ states, torn, tails int }

// crashState is a disk after a crash, with what the writer had promised at that time.
type crashState struct {
	disk         *vfstest.Mem
	after        vfstest.Op
	acked, freed wal.LSN
	rng          *rand.Rand // for a second crash
}

func newCrashWorld(t *testing.T, seed uint64) *crashWorld {
	w := &crashWorld{t: t, seed: seed, kind: wal.KindWAL, generations: counter(seed)}
	if seed%3 == 0 {
		w.kind = wal.KindRaft
	}
	return w
}

func (w *crashWorld) options(fsys vfs.FS) Options {
	o := testOptions(fsys, "/wal", w.seed)
	o.Kind = w.kind
	o.Now = time.Now
	o.Rand = w.generations
	return o
}

func TestCrash(t *testing.T) {
	var total crashCounts
	seeds := *crashSeeds
	if testing.Short() {
		seeds = 1
	}
	for i := range uint64(seeds) {
		seed := *crashFrom + i
		synctest.Test(t, func(t *testing.T) {
			defer func() {
				if t.Failed() {
					t.Logf("re-run: go test ./broker/storage/wal/writer -run 'TestCrash$' -crash.from %d -crash.seeds 1",
						seed)
				}
			}()
			w := newCrashWorld(t, seed)
			w.run()
			total.states += w.states
			total.torn += w.torn
			total.tails += w.tails
		})
	}
	t.Logf("%d crash states, %d torn, %d with an accepted tail", total.states, total.torn, total.tails)
	if total.states < 50*seeds || total.torn == 0 || total.tails == 0 {
		t.Errorf("the seeds have reached %+v; want at least %d states, and one of each kind", total, 50*seeds)
	}
}

// TestCrashIsRepeatable checks that the line which a failed TestCrash prints leads to the same states.
func TestCrashIsRepeatable(t *testing.T) {
	describe := func(seed uint64) (lines []string) {
		synctest.Test(t, func(t *testing.T) {
			w := newCrashWorld(t, seed)
			crashes, _ := w.writeHistory()
			for _, c := range crashes {
				lines = append(lines, fmt.Sprintf("%s, acknowledged %d, unsynced %d, next random number %d", c.after,
					c.acked, c.disk.Unsynced(), c.rng.Uint64()))
			}
		})
		return lines
	}
	for seed := uint64(1); seed <= 4; seed++ {
		first, second := describe(seed), describe(seed)
		if !slices.Equal(first, second) {
			t.Errorf("two runs of seed %d crash at different places:\n%s\n\nand\n\n%s", seed,
				strings.Join(first, "\n"), strings.Join(second, "\n"))
		}
	}
}

func (w *crashWorld) run() {
	crashes, closed := w.writeHistory()
	for _, c := range crashes {
		if err := w.check(c); err != nil {
			w.t.Fatalf("seed %d, crash at %s, acknowledged %d: %v", w.seed, c.after, c.acked, err)
		}
	}
	inv, frames, err := w.read(closed)
	if err == nil && inv.Tail != nil {
		err = errors.New("the log has a tail")
	}
	if err == nil {
		err = w.resume(closed, inv, frames)
	}
	if err != nil {
		w.t.Fatalf("seed %d, power loss after Close: %v", w.seed, err)
	}
}

// afterEachCall makes each call that changes a disk take some time, and then calls a function with a random source
// that belongs to this call alone. The goroutines therefore draw the same numbers, whichever of them runs first.
func afterEachCall(m *vfstest.Mem, seed uint64, do func(vfstest.Op, *rand.Rand)) {
	m.SetHook(func(op vfstest.Op) {
		if op.Kind == vfstest.OpRead {
			return
		}
		call := fnv.New64a()
		fmt.Fprint(call, op.Kind, op.Name, op.Off, time.Now().UnixNano())
		rng := rand.New(rand.NewPCG(seed, call.Sum64()))
		time.Sleep(randomPause(rng))
		do(op, rng)
	})
}

// delayedWrites is a disk whose writes begin a moment after their call. A goroutine that wakes another one and then
// writes would otherwise race with it.
type delayedWrites struct{ vfs.FS }

func (d delayedWrites) OpenFile(name string, flag int) (vfs.File, error) {
	f, err := d.FS.OpenFile(name, flag)
	if err != nil {
		return nil, err
	}
	return delayedFile{f, time.Duration(1 + crc32.ChecksumIEEE([]byte(name))%1000)}, nil
}

type delayedFile struct {
	vfs.File
	delay time.Duration // differs between the files
}

func (f delayedFile) WriteAt(p []byte, off int64) (int, error) {
	time.Sleep(f.delay)
	return f.File.WriteAt(p, off)
}

// randomPause is long at times, so that one goroutine can take many steps during a single step of another.
func randomPause(rng *rand.Rand) time.Duration {
	limit := 100 * time.Microsecond
	if rng.IntN(8) == 0 {
		limit = 3 * time.Millisecond
	}
	return time.Microsecond + time.Duration(rng.Int64N(int64(limit)))
}

// writeHistory returns the states of crashes during a history, and that of a power loss after its end. Half of the
// seeds use direct I/O, and half use spares.
func (w *crashWorld) writeHistory() (crashes []crashState, closed crashState) {
	m := vfstest.NewMem(w.seed)
	o := w.options(delayedWrites{m})
	o.Buffered = w.seed%2 == 0
	if w.seed%4 < 2 {
		o.Spares = 2
	}
	o.Idle = []time.Duration{-1, 1, 50 * time.Microsecond}[w.seed%3]
	var mu sync.Mutex
	var isCreated atomic.Bool
	afterEachCall(m, w.seed, func(op vfstest.Op, rng *rand.Rand) {
		if !isCreated.Load() || rng.IntN(3) > 0 {
			return
		}
		c := w.notePromises(crashState{after: op, rng: rng})
		if rng.IntN(3) == 0 {
			c.disk = m.Kill() // a later power loss can still lose the unsynced writes
		} else {
			c.disk = m.CrashClone(rng)
		}
		mu.Lock()
		defer mu.Unlock()
		crashes = append(crashes, c)
	})
	l, err := Create(o)
	must(w.t, err)
	isCreated.Store(true)
	rng := rand.New(rand.NewPCG(w.seed, 99))
	for range 60 {
		time.Sleep(randomPause(rng))
		w.step(l, rng)
	}
	time.Sleep(randomPause(rng))
	must(w.t, l.Close())
	return crashes, w.notePromises(crashState{disk: m.CrashClone(rng)})
}

func (w *crashWorld) notePromises(c crashState) crashState {
	c.acked = wal.LSN(w.acked.Load())
	c.freed = wal.LSN(w.freed.Load())
	return c
}

func (w *crashWorld) step(l *Log, rng *rand.Rand) {
	n, size := 1+rng.IntN(4), rng.IntN(9000)
	if rng.IntN(3) > 0 {
		size /= 20
	}
	if rng.IntN(50) == 0 {
		size = 80 << 10 // larger than a segment
	}
	next := l.Next()
	frames := make([]wal.Frame, n)
	for i := range frames {
		frames[i] = testFrame(int32(i), int64(next)+int64(i), size)
	}
	if w.kind == wal.KindRaft {
		lsn, err := l.AppendSync(frames, wal.Note{1, 2, 3, uint64(next)}, true)
		must(w.t, err)
		w.acked.Store(uint64(lsn))
	} else {
		done := make(chan error, 1)
		l.Append(frames, func(err error) {
			if err == nil {
				w.acked.Store(uint64(frames[n-1].LSN))
			}
			done <- err
		})
		must(w.t, <-done)
	}
	if rng.IntN(10) == 0 {
		time.Sleep(randomPause(rng))
		free := wal.LSN(w.acked.Load()) / 2
		w.freed.Store(uint64(free))
		must(w.t, l.FreeBelow(free))
	}
}

// check reads what a crash has left, resumes it and reads it again. It also cuts the power during Resume.
func (w *crashWorld) check(c crashState) error {
	inv, before, err := w.read(c)
	if err != nil {
		return err
	}
	w.states++
	if inv.Worst() == finding.Torn {
		w.torn++
	}
	if inv.Tail != nil {
		w.tails++
	}
	var interrupted []crashState
	var isResumed atomic.Bool
	afterEachCall(c.disk, c.rng.Uint64(), func(op vfstest.Op, rng *rand.Rand) {
		if !isResumed.Load() && rng.IntN(8) == 0 {
			interrupted = append(interrupted,
				crashState{disk: c.disk.CrashClone(rng), after: op, acked: c.acked, freed: c.freed})
		}
	})
	l, err := resume(w.options(c.disk), inv, inspector.ResumeOptions{Incident: "test"})
	if err != nil {
		return err
	}
	isResumed.Store(true)
	if err := w.checkResumed(l, c, inv, before); err != nil {
		return err
	}
	for _, again := range interrupted {
		if err := w.finishResume(again, inv.First, before); err != nil {
			return fmt.Errorf("then inside Resume at %s: %w", again.after, err)
		}
	}
	return nil
}

// finishResume completes an interrupted Resume. The log had the frames before, and was live from first on.
func (w *crashWorld) finishResume(c crashState, first wal.LSN, before []wal.LSN) error {
	inv, frames, err := w.read(c)
	if err != nil {
		return err
	}
	// Unacknowledged frames may disappear at the second crash, but none may appear, except freed ones: a kill can leave
	// a manifest that is readable but not durable.
	for _, lsn := range frames {
		if lsn >= first && !slices.Contains(before, lsn) {
			return fmt.Errorf("LSN %d has appeared; the first inspection had %v, and the second %v", lsn, before, frames)
		}
	}
	return w.resume(c, inv, frames)
}

func (w *crashWorld) resume(c crashState, inv *inspector.Inventory, before []wal.LSN) error {
	l, err := resume(w.options(c.disk), inv, inspector.ResumeOptions{Incident: "test"})
	if err != nil {
		return err
	}
	return w.checkResumed(l, c, inv, before)
}

// checkResumed appends to a resumed log, closes it, and checks that it has its earlier frames and the new one.
func (w *crashWorld) checkResumed(l *Log, c crashState, inv *inspector.Inventory, before []wal.LSN) error {
	next := l.Next()
	lsn, err := l.AppendSync([]wal.Frame{testFrame(9, int64(next), 50)}, wal.Note{}, false)
	if err := errors.Join(err, l.Close()); err != nil {
		return err
	}
	if next <= inv.Highest || (len(before) > 0 && next <= before[len(before)-1]) {
		return fmt.Errorf("next LSN %d, seen %d", next, inv.Highest)
	}
	inv, after, err := w.read(c)
	if err != nil {
		return fmt.Errorf("after Resume: %w", err)
	}
	if !inv.Clean {
		return fmt.Errorf("after Resume: %+v", inv.Findings)
	}
	if len(after) != len(before)+1 || after[len(before)] != lsn {
		return fmt.Errorf("after Resume %d frames, before %d", len(after), len(before))
	}
	for i := range before {
		if before[i] != after[i] {
			return fmt.Errorf("LSN %d became %d", before[i], after[i])
		}
	}
	return nil
}

// read inspects a disk after a power loss, and checks that it holds all acknowledged frames and no unexpected ones.
func (w *crashWorld) read(c crashState) (*inspector.Inventory, []wal.LSN, error) {
	var got []wal.LSN
	io := inspectOptions(w.options(c.disk))
	inv, err := inspector.Inspect(io, func(g *inspector.Group) error {
		for _, f := range g.Frames {
			if len(got) > 0 && f.LSN <= got[len(got)-1] {
				return fmt.Errorf("LSN %d after %d", f.LSN, got[len(got)-1])
			}
			want := testPayload(f.Partition, f.First, len(f.Payload))
			if string(f.Payload) != string(want) || f.First != int64(f.LSN) {
				return fmt.Errorf("LSN %d: invented frame", f.LSN)
			}
			got = append(got, f.LSN)
		}
		return nil
	})
	if err != nil {
		return nil, nil, err
	}
	for _, f := range inv.Findings {
		if f.Verdict != finding.Notice && f.Verdict != finding.Torn {
			return nil, nil, fmt.Errorf("finding %+v", f)
		}
	}
	have := map[wal.LSN]bool{}
	for _, l := range got {
		have[l] = true
	}
	for l := max(inv.First, 1); l <= c.acked; l++ {
		if !have[l] {
			// A truncation may have voided the LSN.
			return nil, nil, fmt.Errorf("acknowledged LSN %d of %d is lost; findings %+v", l, c.acked, inv.Findings)
		}
	}
	if inv.First > max(c.freed, 1) {
		return nil, nil, fmt.Errorf("live from LSN %d, freed below %d", inv.First, c.freed)
	}
	return inv, got, nil
}

// TestCreateCrash crashes inside Create. The result must be a valid log, or have no manifest and no data.
func TestCreateCrash(t *testing.T) {
	rng := rand.New(rand.NewPCG(5, 5))
	for seed := range uint64(30) {
		m := vfstest.NewMem(seed)
		var clones []*vfstest.Mem
		m.SetHook(func(vfstest.Op) { clones = append(clones, m.CrashClone(rng)) })
		o := testOptions(m, "/wal", seed)
		l, err := Create(o)
		must(t, err)
		m.SetHook(nil)
		must(t, l.Close())
		for _, c := range clones {
			o.FS = c
			if ok, err := vfs.Exists(c, "/wal"); !ok || err != nil {
				continue
			}
			inv, err := inspector.Inspect(inspectOptions(o), nil)
			must(t, err)
			if inv.Manifest[0].State != statefile.OK && inv.Manifest[1].State != statefile.OK {
				if _, err := resume(o, inv, inspector.ResumeOptions{}); !errors.Is(err, wal.ErrManifest) {
					t.Fatalf("Resume without a manifest: %v", err)
				}
				must(t, vfs.RemoveAll(c, "/wal"))
				l, err := Create(o)
				must(t, err)
				must(t, l.Close())
				continue
			}
			l, err := resume(o, inv, inspector.ResumeOptions{})
			must(t, err)
			must(t, l.Close())
		}
	}
}

// TestHalfMade cuts the power while a segment file is created, and again while the log is resumed. Until then the file
// is shorter than its header records, which is not damage.
func TestHalfMade(t *testing.T) {
	for _, kind := range []wal.Kind{wal.KindWAL, wal.KindRaft} {
		m := vfstest.NewMem(1)
		o := testOptions(m, "/wal", 4)
		o.Kind = kind
		l, err := Create(o)
		must(t, err)
		var left *vfstest.Mem
		m.SetHook(func(op vfstest.Op) {
			if left == nil && op.Kind == vfstest.OpWrite && op.Off == 0 && strings.HasSuffix(op.Name, "2.wal") {
				left = m.CrashMode(rand.New(rand.NewPCG(1, 1)), vfstest.All)
			}
		})
		for i := int64(0); left == nil; i++ {
			appendAll(t, l, testFrame(0, i, 9000))
		}
		m.SetHook(nil)
		must(t, l.Close())
		const half = "/wal/00000000000000000002.wal"
		b, err := left.Bytes(half)
		must(t, err)
		must(t, left.SetBytes(half, b[:4608]))

		var again []*vfstest.Mem
		left.SetHook(func(vfstest.Op) {
			again = append(again, left.CrashMode(rand.New(rand.NewPCG(1, 1)), vfstest.None))
		})
		o.FS = left
		inv, err := inspector.Inspect(inspectOptions(o), nil)
		must(t, err)
		l, err = resume(o, inv, inspector.ResumeOptions{Incident: "i"})
		must(t, err)
		left.SetHook(nil)
		must(t, l.Close())
		for _, disk := range again {
			o.FS = disk
			inv, err := inspector.Inspect(inspectOptions(o), nil)
			must(t, err)
			if worst := inv.Worst(); worst != finding.Notice && worst != finding.Torn {
				t.Fatalf("%v: %s: %+v", kind, worst, inv.Findings)
			}
		}
	}
}
