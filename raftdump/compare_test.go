package raftdump

import (
	"bytes"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// newMember creates the directory /n<n> of a member whose log has the given entries in term 2 and the given commit
// index. If later is not 0, it appends one more entry in that term.
func newMember(t *testing.T, n int, commit, later uint64, change func(*lab), lines ...string) *Dir {
	t.Helper()
	l := newLab(t)
	l.bootstrap(false)
	for i, line := range append([]string{"init lab", "broker"}, lines...) {
		must(t, l.save(uint64(i)+2, 2, l.id.MemberID, min(commit, uint64(i)+2), l.entry(line)))
	}
	if later > 0 {
		must(t, l.save(l.last+1, later, l.id.MemberID, commit, l.entry("topic late"+fmt.Sprint(later))))
	}
	if change != nil {
		change(l)
	}
	l.stop()
	name := fmt.Sprintf("/n%d", n)
	must(t, l.fs.Rename(root, name))
	return &Dir{FS: l.fs, Path: filepath.Join(name, datadir.RaftDir), Root: name}
}

// TestCompare checks that a member which disagrees with two others is the suspect, and that uncommitted entries are not
// a divergence.
func TestCompare(t *testing.T) {
	good := func(n int) *Dir { return newMember(t, n, 5, 0, nil, "topic a", "topic b", "topic c") }
	other := func(n int, commit uint64) *Dir {
		return newMember(t, n, commit, 0, nil, "topic a", "topic x", "topic c")
	}
	// This member's snapshot has producer IDs that no entry allocated.
	wrong := func(n int) *Dir {
		return newMember(t, n, 5, 0, func(l *lab) {
			l.applyTo(4)
			must(t, l.meta.AdoptTopics(4, "lab", nil, 5))
			l.snapshot(4)
		}, "topic a", "topic b", "topic c")
	}
	empty := vfstest.NewMem(1)
	must(t, vfs.MkdirAll(empty, "/n3/raft"))
	for name, c := range map[string]struct {
		dirs    []*Dir
		what    string // empty: no divergence
		index   uint64
		suspect string
		note    string
	}{
		"the same": {[]*Dir{good(1), good(2), good(3)}, "", 0, "", ""},
		"one is behind": {
			[]*Dir{good(1), newMember(t, 2, 4, 0, nil, "topic a", "topic b")}, "", 0, "", "",
		},
		"one of three":                    {[]*Dir{good(1), other(2, 6), good(3)}, "entry", 5, "/n2", ""},
		"one of two":                      {[]*Dir{good(1), other(2, 6)}, "entry", 5, UnknownSuspect, ""},
		"one entry in one term, two ways": {[]*Dir{good(1), other(2, 4)}, "entry", 5, UnknownSuspect, ""},
		"an end that nobody committed": {
			[]*Dir{newMember(t, 1, 5, 3, nil, "topic a", "topic b"), newMember(t, 2, 5, 4, nil, "topic a", "topic b")},
			"", 0, "", "the next active controller decides",
		},
		"an end that gives way": {
			[]*Dir{newMember(t, 1, 6, 4, nil, "topic a", "topic b"), newMember(t, 2, 5, 3, nil, "topic a", "topic b")},
			"", 0, "", "/n2 has uncommitted entries from index 6 onward",
		},
		"a majority that lost a committed entry": {
			[]*Dir{
				newMember(t, 1, 6, 4, nil, "topic a", "topic b"), newMember(t, 2, 6, 4, nil, "topic a", "topic b"),
				newMember(t, 3, 6, 3, nil, "topic a", "topic b"),
			},
			"entry", 6, UnknownSuspect, "",
		},
		"one that joins": {
			[]*Dir{good(1), good(2), {FS: empty, Path: "/n3/raft", Root: "/n3"}}, "", 0, "", "no metadata yet",
		},
		"a snapshot":               {[]*Dir{good(1), good(2), wrong(3)}, "metadata", 5, "/n3", ""},
		"a snapshot of one of two": {[]*Dir{good(1), wrong(2)}, "metadata", 5, UnknownSuspect, ""},
	} {
		got, err := Compare(c.dirs)
		must(t, err)
		switch d := got.Divergence; {
		case (d == nil) != (c.what == ""), d != nil &&
			(d.Kind != c.what || d.Index != c.index || d.Suspect != c.suspect):
			t.Errorf("%s: Compare found the divergence %+v, "+
				"want the kind %q (none if empty) at index %d with the suspect %q", name, d, c.what, c.index, c.suspect)
		case !strings.Contains(strings.Join(got.Notes, "\n"), c.note), c.note == "" && len(got.Notes) > 0:
			t.Errorf("%s: notes %q", name, got.Notes)
		}
	}
}

// TestCompareSaysWhatItCouldNotCompare has members that agree only because they lack the same thing.
func TestCompareSaysWhatItCouldNotCompare(t *testing.T) {
	damaged := func(n int) *Dir {
		d := newMember(t, n, 6, 0, nil, "topic a", "topic victim", "topic c")
		mem := d.FS.(*vfstest.Mem)
		for _, name := range mem.Files() {
			content, err := mem.Bytes(name)
			must(t, err)
			if at := bytes.Index(content, []byte("victim")); at >= 0 {
				must(t, mem.Flip(name, int64(at), 1))
			}
		}
		return d
	}
	got, err := Compare([]*Dir{damaged(1), damaged(2), damaged(3)})
	must(t, err)
	if got.FirstDamaged != 5 || got.Entries != 4 || got.State != 0 || len(got.Unchecked) != 4 {
		t.Errorf("with entry 5 damaged on all members, Compare returns %+v; want that index, 4 compared entries, and "+
			"the entry and the metadata of 3 members as unchecked", got)
	}

	empty := vfstest.NewMem(1)
	must(t, vfs.MkdirAll(empty, "/n2/raft"))
	got, err = Compare([]*Dir{newMember(t, 1, 4, 0, nil, "topic a"), {FS: empty, Path: "/n2/raft", Root: "/n2"}})
	must(t, err)
	if !got.IsEmpty() {
		t.Errorf("for one member and an empty directory, Compare returns %+v, want that nothing was compared", got)
	}
}
