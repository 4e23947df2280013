package raftdump

import (
	"flag"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/cluster/raftlog"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/internal/vfs"
)

var flipStride = flag.Int("flip.stride", 97, "TestFlips flips every nth byte; 1 flips all of them")

// isUndetectable reports whether damage in a file may go unreported (see docs/internals/format/wal.md). The reserve is
// read only by a deep verification.
func isUndetectable(name string) bool { return filepath.Base(name) == "reserve" }

// covers reports whether a finding includes a byte of a file.
func covers(f *finding.Finding, name string, off int64) bool {
	return f.File == name && f.Offset <= off && off < f.Offset+f.Length
}

// TestFlips corrupts bytes of each file in raft/ with three masks. It checks that each is reported with a range that
// includes the byte, that no other file is reported, and that the verdict is severe if a node would refuse to start.
func TestFlips(t *testing.T) {
	l := newReferenceLab(t)
	clean := map[string][]byte{}
	for _, name := range l.fs.Files() {
		if strings.HasPrefix(name, root+"/raft/") {
			b, err := l.fs.Bytes(name)
			must(t, err)
			clean[name] = b
		}
	}
	d := l.dir()
	if _, found, err := d.Verify(true); err != nil || len(found) > 0 {
		t.Fatalf("clean: %v, %v", found, err)
	}
	flips, bytes, severe := 0, 0, 0
	for name, content := range clean {
		if isUndetectable(name) {
			continue
		}
		stride := *flipStride
		if len(content) < 4096 {
			stride = 1
		}
		if testing.Short() {
			stride *= 13
		}
		bytes += len(content)
		for off := 0; off < len(content); off += stride {
			for _, mask := range []byte{0x01, 0x80, 0xFF} {
				must(t, l.fs.Flip(name, int64(off), mask))
				sum, found, err := d.Verify(false)
				must(t, err)
				flips++
				if bad := misreported(l, sum, found, name, int64(off)); bad != "" {
					var all []string
					for i := range found {
						all = append(all, formatFinding(&found[i]))
					}
					t.Fatalf("%s byte %d, mask %02x: %s\n%s", name, off, mask, bad, strings.Join(all, "\n"))
				}
				if slices.ContainsFunc(found, func(f finding.Finding) bool { return f.Verdict != finding.Notice }) {
					severe++
				}
				must(t, l.fs.Flip(name, int64(off), mask))
			}
		}
	}
	if severe == 0 || severe == flips {
		t.Errorf("%d of %d flips are more severe than a notice", severe, flips)
	}
	t.Logf("%d flips in %d bytes, each reported; %d more severe than a notice", flips, bytes, severe)
}

// misreported describes what is wrong with the findings for one flipped byte, or returns "" if they are correct.
func misreported(l *lab, sum *Verification, found []finding.Finding, name string, off int64) string {
	at := false
	for i := range found {
		f := &found[i]
		at = at || covers(f, name, off)
		if f.File != name && f.Code != finding.RaftSnapshotMissing && f.Code != finding.RaftCommit {
			return "a finding about " + f.File
		}
		if f.Reason == "" || f.Record == "" || f.Evidence == "" {
			return fmt.Sprintf("an empty field in %+v", f)
		}
	}
	if !at {
		return "not reported at its place"
	}
	report, err := raftlog.Inspect(l.dir().logOptions())
	refused := err != nil || report.Damage != nil
	severe := slices.ContainsFunc(found, func(f finding.Finding) bool {
		return f.Verdict != finding.Notice && f.Verdict != finding.Torn
	})
	if refused && !severe {
		return "a node refuses to start, and there are only notices"
	}
	if !refused && sum.Hash == "" {
		return "a node starts, and the state could not be recomputed"
	}
	return ""
}

// TestWholeFiles deletes, truncates, extends, copies and swaps the files of raft/. It checks that each change is
// reported, and that the verdict is severe exactly if a node would refuse to start.
func TestWholeFiles(t *testing.T) {
	l := newReferenceLab(t)
	l.saveFiles("now", root+"/raft/")
	before, _, err := l.dir().Verify(true)
	must(t, err)
	check := func(what string) {
		t.Helper()
		after, found, err := l.dir().Verify(true)
		if err != nil {
			t.Fatalf("%s: Verify failed: %v", what, err)
		}
		if len(found) == 0 && *after != *before {
			t.Errorf("%s: nothing is reported, and %+v became %+v", what, before, after)
		}
		if len(found) == 0 && !strings.Contains(what, "reserve") {
			t.Errorf("%s: nothing is reported", what)
		}
		severe := slices.ContainsFunc(found, func(f finding.Finding) bool {
			return PreventsStartup(&f) || f.Verdict == finding.UnknownVersion
		})
		o := l.options()
		o.FS = l.fs.Kill()
		log, _, err := raftlog.Open(o)
		if refused := err != nil; refused != severe {
			t.Errorf("%s: a member starts: %v; %v", what, err, found)
		}
		if err == nil {
			must(t, log.Close())
		}
		for _, name := range l.fs.Files() { // remove added files
			if _, ours := l.saved["now"][name]; !ours && strings.HasPrefix(name, root+"/raft/") {
				must(t, l.fs.Remove(name))
			}
		}
		l.restoreFiles("now")
	}
	for name, content := range l.saved["now"] {
		must(t, l.fs.Remove(name))
		check("deleted " + name)
		for _, size := range []int{0, 1, len(content) / 2, len(content) - 1} {
			must(t, l.fs.SetBytes(name, content[:size]))
			check(fmt.Sprintf("%s cut to %d bytes", name, size))
		}
		must(t, l.fs.SetBytes(name, append(slices.Clone(content), 0)))
		check(name + " with a byte more")
		must(t, vfs.WriteFile(l.fs, name+".copy", content))
		check("a copy of " + name)
		for other, foreign := range l.saved["now"] {
			if other != name && string(foreign) != string(content) {
				must(t, l.fs.SetBytes(name, foreign))
				check(fmt.Sprintf("%s with the content of %s", name, other))
			}
		}
	}
	names := slices.Sorted(maps.Keys(l.saved["now"]))
	for i, a := range names {
		for _, b := range names[i+1:] {
			must(t, l.fs.Remove(a))
			must(t, l.fs.Remove(b))
			check(fmt.Sprintf("deleted %s and %s", a, b))
			for _, name := range []string{a, b} {
				must(t, l.fs.Flip(name, int64(len(l.saved["now"][name])/2), 0x10))
			}
			check(fmt.Sprintf("a bit of %s and of %s", a, b))
		}
	}
}

// TestOldSnapshots restores snapshots from before the log released some segments, and checks that both Verify and a
// node detect the gap.
func TestOldSnapshots(t *testing.T) {
	l := newLab(t)
	l.bootstrap(false)
	for i := uint64(2); i < 100; i++ {
		e := l.entry(fmt.Sprintf("topic t%d", i))
		if i%2 == 0 {
			e = l.entry("raw " + strings.Repeat("ff", 6000))
		}
		must(t, l.save(i, 2, l.id.MemberID, i, e))
		if i%20 == 0 {
			l.snapshot(i)
		}
		if i == 40 {
			l.saveFiles("old", "/snapshots/")
		}
	}
	l.stop()
	if _, found, err := l.dir().Verify(true); err != nil ||
		slices.ContainsFunc(found, func(f finding.Finding) bool { return f.Code != finding.RaftEntry }) {
		t.Fatalf("before: %v, %v", found, err)
	}
	for _, name := range l.fs.Files() {
		if strings.Contains(name, "/snapshots/") {
			must(t, l.fs.Remove(name))
		}
	}
	l.restoreFiles("old")
	_, found, err := l.dir().Verify(true)
	must(t, err)
	if !slices.ContainsFunc(found, func(f finding.Finding) bool {
		return f.Code == finding.RaftIndexGap && PreventsStartup(&f) && f.LossSummary != ""
	}) {
		t.Fatalf("no gap is found: %v", found)
	}
	if report, err := raftlog.Inspect(l.options()); err != nil || report.Damage == nil {
		t.Fatalf("a node starts on it: %v, %+v", err, report)
	}
}
