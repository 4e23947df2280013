package vfs

import (
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
)

// TestLinks checks that a link is listed as its target, synced at its target and removed without its target, and that a
// dangling link is recognized.
func TestLinks(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("links need a privilege")
	}
	dir, disk := t.TempDir(), t.TempDir()
	must(t, os.WriteFile(filepath.Join(disk, "log"), []byte("12345"), 0o644))
	must(t, os.Mkdir(filepath.Join(dir, "topics"), 0o755))
	must(t, os.Symlink(disk, filepath.Join(dir, "topics", "a")))
	must(t, os.Symlink(filepath.Join(disk, "log"), filepath.Join(dir, "topics", "b")))
	must(t, os.Symlink(filepath.Join(disk, "nothing"), filepath.Join(dir, "topics", "c")))
	l := &linkSet{}
	o := osFS{newDirtyTracker(), l}
	infos, err := o.ReadDir(filepath.Join(dir, "topics"))
	must(t, err)
	if a, b, c := infos[0], infos[1], infos[2]; !a.IsDir() || a.Name() != "a" || IsDanglingLink(a) || b.IsDir() ||
		b.Size() != 5 || IsDanglingLink(b) || c.IsDir() || !IsDanglingLink(c) ||
		a.Mode()&b.Mode()&c.Mode()&fs.ModeSymlink == 0 {
		t.Errorf("ReadDir returned %v, %v and %v; want links to the directory a, to a file of 5 bytes and to nothing",
			a, b, c)
	}
	synced := func() (names []string) {
		must(t, l.forEachBelow(dir, func(name string) error {
			names = append(names, filepath.Base(name))
			_, err := os.Stat(name)
			return err
		}))
		slices.Sort(names)
		return names
	}
	if got := synced(); !slices.Equal(got, []string{"a", "b"}) {
		t.Errorf("synced: %v", got)
	}
	must(t, o.SyncFS(dir))
	must(t, RemoveAll(o, filepath.Join(dir, "topics")))
	if _, err := os.Stat(filepath.Join(disk, "log")); err != nil {
		t.Errorf("the target of a link was removed: %v", err)
	}
	synced() // drops the links that no longer exist
	if got := synced(); len(got) != 0 {
		t.Errorf("synced: %v", got)
	}
	must(t, o.SyncFS(dir))
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
