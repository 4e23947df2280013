package raftlog

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/broker/storage/wal/inspector"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// buildClosedLog returns a cleanly closed disk with two snapshots and some later entries.
func buildClosedLog(t *testing.T) (*vfstest.Mem, *model) {
	t.Helper()
	disk, s, m := buildOpenLog(t)
	mustClose(t, s)
	return disk, m
}

func buildOpenLog(t *testing.T) (*vfstest.Mem, *Storage, *model) {
	t.Helper()
	disk := vfstest.NewMem(7)
	s, m := mustBootstrap(t, disk), newModel()
	add := func(x step) {
		t.Helper()
		m.do(x)
		if err := runStep(s, x); err != nil {
			t.Fatal(err)
		}
	}
	entry := func(index uint64) *raftpb.Entry {
		return &raftpb.Entry{Index: &index, Term: new(uint64(2)), Data: []byte("entry")}
	}
	for i := uint64(2); i <= 9; i++ {
		add(step{rd: raft.Ready{HardState: newHardState(1+i/2, 1, i), Entries: []*raftpb.Entry{entry(i)}}})
		if i == 4 || i == 7 {
			add(step{snapshot: i})
		}
	}
	return disk, s, m
}

func path(elements ...string) string { return filepath.Join(append([]string{testDir}, elements...)...) }

func flip(t *testing.T, disk *vfstest.Mem, name string, off int64) {
	t.Helper()
	if err := disk.Flip(name, off, 0x10); err != nil {
		t.Fatal(err)
	}
}

func remove(t *testing.T, disk *vfstest.Mem, name string) {
	t.Helper()
	if err := disk.Remove(name); err != nil {
		t.Fatal(err)
	}
}

// TestSmallDamage damages one of two redundant copies. The state must be unchanged, and the report must mention the
// damage.
func TestSmallDamage(t *testing.T) {
	for name, x := range map[string]struct {
		damage func(*testing.T, *vfstest.Mem)
		notice string
	}{
		"one hardstate": {
			func(t *testing.T, d *vfstest.Mem) { flip(t, d, path("hardstate.0"), 50) }, "body CRC differs",
		},
		"hardstate missing": {func(t *testing.T, d *vfstest.Mem) { remove(t, d, path("hardstate.1")) }, "missing"},
		"newest snapshot": {
			func(t *testing.T, d *vfstest.Mem) { flip(t, d, path(snapDir, snapName(7, 2)), 100) },
			"CRC mismatch; an older one is used",
		},
		"newest snapshot's version": {
			func(t *testing.T, d *vfstest.Mem) { flip(t, d, path(snapDir, snapName(7, 2)), snapOffVersion) },
			"header CRC mismatch: the format version is corrupt; an older one is used",
		},
		"snapshot half there": {
			func(t *testing.T, d *vfstest.Mem) { truncateFile(t, d, path(snapDir, snapName(7, 2)), 90) },
			"truncated inside the header",
		},
		"temporary snapshot": {
			func(t *testing.T, d *vfstest.Mem) { writeGarbage(t, d, path(snapDir, snapName(8, 2)+vfs.TempSuffix)) }, "",
		},
		"snapshot of old name": {
			func(t *testing.T, d *vfstest.Mem) { writeGarbage(t, d, path(snapDir, "3-2.snap")) }, "not a snapshot file",
		},
	} {
		t.Run(name, func(t *testing.T) {
			disk, m := buildClosedLog(t)
			x.damage(t, disk)
			before := disk.String()
			report, err := Inspect(testOptions(disk))
			if err != nil || report.Damage != nil || disk.String() != before {
				t.Fatalf("inspect: %v, %v", err, report)
			}
			if !strings.Contains(strings.Join(report.Notices, "; "), x.notice) ||
				(x.notice == "" && len(report.Notices) > 0) {
				t.Fatalf("notices %q, want %q", report.Notices, x.notice)
			}
			s, _ := mustOpen(t, disk)
			if strings.Contains(x.notice, "older one") || strings.Contains(x.notice, "truncated") {
				older := &raftpb.Snapshot{
					Data: []byte("state at 4"), Metadata: &raftpb.SnapshotMetadata{
						Index: new(uint64(4)), Term: new(uint64(2)), ConfState: testConf,
					},
				}
				if got := s.snapshot; !bytes.Equal(got.GetData(), older.GetData()) || s.log.lastIndex() != 9 ||
					s.log.firstIndex() > 5 {
					t.Fatalf("fell back to %v, log %d to %d", got, s.log.firstIndex(), s.log.lastIndex())
				}
				return
			}
			m.check(t, s, true)
			mustClose(t, s)
			if report, err = Inspect(testOptions(disk)); err != nil ||
				report.HardStateCopies[0].State != statefile.OK || report.HardStateCopies[1].State != statefile.OK {
				t.Fatalf("not repaired: %v, %+v", err, report)
			}
		})
	}
}

func truncateFile(t *testing.T, disk *vfstest.Mem, name string, n int) {
	t.Helper()
	b, err := disk.Bytes(name)
	if err != nil {
		t.Fatal(err)
	}
	if err := disk.SetBytes(name, b[:n]); err != nil {
		t.Fatal(err)
	}
}

func writeGarbage(t *testing.T, disk *vfstest.Mem, name string) {
	t.Helper()
	if err := vfs.WriteFile(disk, name, []byte("not a snapshot")); err != nil {
		t.Fatal(err)
	}
}

// TestBigDamage causes damage that cannot be repaired. Open must fail with an explanation, and change nothing.
func TestBigDamage(t *testing.T) {
	for name, x := range map[string]struct {
		damage func(*testing.T, *vfstest.Mem)
		file   string
		reason string
	}{
		"both hardstates": {func(t *testing.T, d *vfstest.Mem) {
			flip(t, d, path("hardstate.0"), 50)
			flip(t, d, path("hardstate.1"), 8)
		}, "hardstate", "no usable copy"},
		"hardstates missing": {
			func(t *testing.T, d *vfstest.Mem) {
				remove(t, d, path("hardstate.0"))
				remove(t, d, path("hardstate.1"))
			},
			"hardstate", "neither copy exists",
		},
		"all snapshots": {func(t *testing.T, d *vfstest.Mem) {
			flip(t, d, path(snapDir, snapName(7, 2)), 1)
			remove(t, d, path(snapDir, snapName(4, 2)))
		}, snapDir, "no intact snapshot"},
		"hardstates restored": {rollBack, "hardstate", "rolled back"},
	} {
		t.Run(name, func(t *testing.T) {
			disk, _ := buildClosedLog(t)
			x.damage(t, disk)
			before := disk.String()
			_, _, err := Open(testOptions(disk))
			var damage *DamageError
			if !errors.As(err, &damage) || !strings.Contains(damage.File, x.file) ||
				!strings.Contains(damage.Reason, x.reason) || damage.Lost == "" {
				t.Fatalf("open: %v (%+v)", err, damage)
			}
			if disk.String() != before {
				t.Fatal("a failed Open changed the disk")
			}
			report, err := Inspect(testOptions(disk))
			if err != nil || report.Damage == nil || report.Damage.Reason != damage.Reason {
				t.Fatalf("inspect: %v, %+v", err, report)
			}
		})
	}
}

// rollBack resets both HardState copies to their content at bootstrap.
func rollBack(t *testing.T, disk *vfstest.Mem) {
	old := vfstest.NewMem(1)
	s := mustBootstrap(t, old)
	mustClose(t, s)
	for _, name := range statefile.Names(path(hardStateBase)) {
		b, err := old.Bytes(name)
		if err != nil {
			t.Fatal(err)
		}
		if err := disk.SetBytes(name, b); err != nil {
			t.Fatal(err)
		}
	}
}

func TestMissing(t *testing.T) {
	if _, _, err := Open(testOptions(vfstest.NewMem(1))); !errors.Is(err, ErrMissing) {
		t.Fatalf("open: %v", err)
	}
	if _, err := Inspect(testOptions(vfstest.NewMem(1))); !errors.Is(err, ErrMissing) {
		t.Fatalf("inspect: %v", err)
	}
}

// TestFailedWrite makes each disk operation of a Save fail in turn. Save must return the error, and keep returning it.
func TestFailedWrite(t *testing.T) {
	for n := 0; ; n++ {
		faulty := vfstest.NewFaulty(vfstest.NewMem(3))
		s, m := mustBootstrap(t, faulty), newModel()
		faulty.PowerOffAfter(n)
		x := step{
			rd: raft.Ready{
				HardState: newHardState(2, 1, 1), Entries: []*raftpb.Entry{
					{Index: new(uint64(2)), Term: new(uint64(2)), Data: []byte("x")},
				},
			},
		}
		err := runStep(s, x)
		if err == nil {
			if n < 6 {
				t.Fatalf("a Ready with entries and a vote took %d changing calls", n)
			}
			break
		}
		m.check(t, s, true)
		faulty.Clear()
		if again := runStep(s, x); again == nil || again.Error() != err.Error() {
			t.Fatalf("failed with %v, then with %v", err, again)
		}
	}
}

// TestCompaction checks that snapshots free segments, and that nothing is written for a Ready that only commits.
func TestCompaction(t *testing.T) {
	synctest.Test(t, testCompaction)
}

func testCompaction(t *testing.T) {
	counted := vfstest.NewFaulty(vfstest.NewMem(5))
	s, m := mustBootstrap(t, counted), newModel()
	for i := uint64(2); i < 200; i++ {
		e := &raftpb.Entry{Index: &i, Term: new(uint64(1)), Data: make([]byte, 5000)}
		for _, x := range []step{
			{rd: raft.Ready{HardState: newHardState(1, 0, i-1), Entries: []*raftpb.Entry{e}}},
			{rd: raft.Ready{HardState: newHardState(1, 0, i)}}, {snapshot: i},
		} {
			if x.snapshot%10 != 0 {
				continue
			}
			synctest.Wait() // wait for the log's background work
			calls := counted.Count(0)
			m.do(x)
			if err := runStep(s, x); err != nil {
				t.Fatal(err)
			}
			if len(x.rd.Entries) == 0 && x.snapshot == 0 && counted.Count(0) != calls {
				t.Fatalf("commit %d made %d calls", i, counted.Count(0)-calls)
			}
		}
	}
	if n := s.wal.LiveBytes(); n > 400<<10 {
		t.Fatalf("%d bytes live after 1 MB of entries and a snapshot every 50 KB", n)
	}
	m.check(t, s, true)
	mustClose(t, s)
	s, _ = mustOpen(t, counted)
	m.check(t, s, true)
	mustClose(t, s)
}

var flipStride = flag.Int("flip.stride", 53, "TestFlips flips every nth byte")

// TestFlips flips bits throughout every file in raft/, after a clean stop and after a kill. Open must either return the
// same state or report the damage. That holds even for the last write group, because a marker follows it.
func TestFlips(t *testing.T) {
	t.Run("clean stop", func(t *testing.T) {
		if testing.Short() {
			t.Skip("the next case covers the same files")
		}
		disk, m := buildClosedLog(t)
		checkFlips(t, disk, m)
	})
	disk, s, m := buildOpenLog(t)
	killed := disk.Kill()
	mustClose(t, s)
	t.Run("kill", func(t *testing.T) { checkFlips(t, killed, m) })
}

func checkFlips(t *testing.T, disk *vfstest.Mem, m *model) {
	counts := map[string]int{}
	for _, name := range disk.Files() {
		content, err := disk.Bytes(name)
		if err != nil {
			t.Fatal(err)
		}
		stride := min(*flipStride, 1+len(content)/64)
		for off := 0; off < len(content); off += stride {
			copied := disk.Kill()
			if err := copied.Flip(name, int64(off), 1<<(off%8)); err != nil {
				t.Fatal(err)
			}
			counts[openDamaged(t, copied, m, fmt.Sprintf("%s at %d", name, off))]++
		}
	}
	t.Logf("%v", counts)
	if counts["rejected as damaged"] == 0 {
		t.Error("no flip was found to be damage")
	}
}

// openDamaged opens a damaged directory and classifies the outcome.
func openDamaged(t *testing.T, disk *vfstest.Mem, m *model, where string) string {
	t.Helper()
	s, report, err := Open(testOptions(disk))
	var damage *DamageError
	switch {
	case errors.As(err, &damage):
		if damage.File == "" || damage.Reason == "" || damage.Lost == "" {
			t.Fatalf("%s: Open returned %#v, want File, Reason and Lost to be set", where, damage)
		}
		return "rejected as damaged"
	case errors.Is(err, ErrVersion) || (err != nil && strings.Contains(err.Error(), "unknown format version")):
		return "rejected as unknown version"
	case err != nil:
		t.Fatalf("%s: Open returned %v, want success, a DamageError or an unknown format version", where, err)
	}
	defer mustClose(t, s)
	switch {
	case m.differs(s, false) == "":
		return "the same state"
	case len(report.Notices) > 0 && s.snapshot.GetMetadata().GetIndex() == 4 && s.log.lastIndex() == m.last() &&
		s.hardState.GetVote() == m.hard.GetVote():
		return "an older snapshot"
	}
	t.Fatalf("%s: %s; report %+v", where, m.differs(s, false), report)
	return ""
}

// TestTornEnd interrupts the write of the last write group, so that no marker follows it. Open must save the torn bytes
// as evidence and then truncate them.
func TestTornEnd(t *testing.T) { synctest.Test(t, testTornEnd) }

func testTornEnd(t *testing.T) {
	rng := rand.New(rand.NewPCG(5, 6))
	cut := 0
	for seed := range uint64(300) {
		disk := vfstest.NewMem(7)
		disk.SetPace(seed)
		s, before := mustBootstrap(t, disk), newModel()
		var torn *vfstest.Mem
		disk.SetHook(func(op vfstest.Op) {
			if torn == nil && rng.IntN(3) == 0 {
				torn = disk.CrashClone(rng)
			}
		})
		entry := &raftpb.Entry{Index: new(uint64(2)), Term: new(uint64(1)), Data: make([]byte, 30_000)}
		after := before.clone()
		x := step{rd: raft.Ready{HardState: newHardState(1, 0, 1), Entries: []*raftpb.Entry{entry}}}
		after.do(x)
		if err := runStep(s, x); err != nil {
			t.Fatal(err)
		}
		disk.SetHook(nil)
		mustClose(t, s)
		if torn == nil {
			continue
		}
		o := testOptions(torn)
		saved := 0
		o.Evidence = func(f inspector.Damage) error {
			saved++
			if f.File == "" || f.Length == 0 {
				t.Fatalf("evidence of %+v", f)
			}
			return nil
		}
		s, report, err := Open(o)
		if err != nil {
			t.Fatal(err)
		}
		if saved != len(report.Truncated) {
			t.Fatalf("%d truncations, %d saved", len(report.Truncated), saved)
		}
		cut += saved
		mustClose(t, s)
		if matchingModel(s, before, after) == nil {
			t.Fatalf("neither %s nor %s", before.differs(s, false), after.differs(s, false))
		}
	}
	if cut == 0 {
		t.Error("nothing was ever truncated")
	}
}

// TestDamagedPadding damages the padding sectors of the log's blocks. Open must rewrite them.
func TestDamagedPadding(t *testing.T) {
	names := func(disk *vfstest.Mem) (logs []string) {
		infos, err := disk.ReadDir(testDir)
		if err != nil {
			t.Fatal(err)
		}
		for _, info := range infos {
			if strings.HasSuffix(info.Name(), ".wal") {
				logs = append(logs, path(info.Name()))
			}
		}
		return logs
	}
	first, _ := buildClosedLog(t)
	repaired := 0
	for _, name := range names(first) {
		b, err := first.Bytes(name)
		if err != nil {
			t.Fatal(err)
		}
		for at := int64(0); at < int64(len(b)); at += wal.SectorSize {
			disk, _ := buildClosedLog(t)
			flip(t, disk, name, at+7)
			report, err := Inspect(testOptions(disk))
			if err != nil || report.Damage != nil || len(report.Findings) == 0 ||
				report.Findings[0].Verdict != finding.Corrupt || report.Findings[0].Code != finding.SectorCheck {
				// The sector was not padding.
				continue
			}
			s, _ := mustOpen(t, disk)
			mustClose(t, s)
			if report, err = Inspect(testOptions(disk)); err != nil {
				t.Fatal(err)
			}
			if len(report.Findings) == 0 {
				repaired++
			}
		}
	}
	if repaired < 10 {
		t.Fatalf("only %d damaged sectors were repaired", repaired)
	}
}
