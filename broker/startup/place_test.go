package startup

import (
	"os"
	"path/filepath"
	"testing"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/vfs"
)

func TestComparePlaces(t *testing.T) {
	type home = datadir.ArchiveHome
	from := home{BirthNS: 1, Hostname: "db1", Host: "kafka1"}
	for _, c := range []struct {
		name        string
		to          home
		isContainer bool
		want        Move
	}{
		{"the same place", from, false, Stayed},
		{"a place of which nothing is known", home{}, false, Stayed},
		{"copied files", home{BirthNS: 2, Hostname: "db1"}, false, Restored},
		{"a clone with the same settings", home{BirthNS: 1, Hostname: "db2", Host: "kafka1"}, false, OnOtherHost},
		{"another advertised name", home{BirthNS: 1, Hostname: "db1", Host: "kafka2"}, true, OnOtherHost},
		{"a new container with the same volume", home{BirthNS: 1, Hostname: "c0ffee"}, true, Stayed},
		{"a new container with a copied volume", home{BirthNS: 2, Hostname: "c0ffee"}, true, OnOtherHost},
	} {
		if got := comparePlaces(from, c.to, false, c.isContainer); got != c.want {
			t.Errorf("%s: got the move %d, want %d", c.name, got, c.want)
		}
	}
}

func createDirectory(path string) error {
	dir, err := datadir.Open(vfs.OS, path, datadir.Options{NodeID: 1})
	if err != nil {
		return err
	}
	defer dir.Close()
	return dir.WriteArchiveHome(FindPlace(vfs.OS, config.New(), path, "db1").Now)
}

// A mount point stays the same directory, whatever is restored into it.
func TestRestoreIntoSameDirectoryIsNoticed(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, datadir.ArchiveHomeFile)
	if err := createDirectory(dir); err != nil {
		t.Fatal(err)
	}
	first, _ := vfs.Identify(vfs.OS, file)
	if first.BirthNS == 0 {
		t.Skip("the file system does not record when a file was created")
	}
	earlier, err := os.ReadFile(file)
	// The clock of a file system is coarse.
	for later := first; err == nil && later.BirthNS == first.BirthNS; later, _ = vfs.Identify(vfs.OS, file) {
		err = createDirectory(dir)
	}
	if got := FindPlace(vfs.OS, config.New(), dir, "db1").Move; err != nil || got != Stayed {
		t.Fatalf("after another start: got the move %d and %v, want none", got, err)
	}
	err = os.WriteFile(file, earlier, 0o600)
	if got := FindPlace(vfs.OS, config.New(), dir, "db1").Move; err != nil || got != Restored {
		t.Errorf("after a restore in place: got the move %d and %v, want %d", got, err, Restored)
	}
}

func TestOnlyACopyLeavesAnOriginal(t *testing.T) {
	renameAnd := func(then func(from string) error) func(from, to string) error {
		return func(from, to string) error {
			if err := os.Rename(from, to); err != nil {
				return err
			}
			return then(from)
		}
	}
	for _, c := range []struct {
		name   string
		move   func(from, to string) error
		isCopy bool
	}{
		{"renamed", os.Rename, false},
		{"linked", os.Symlink, false},
		{"renamed, with a mount point", renameAnd(func(from string) error { return os.Mkdir(from, 0o700) }), false},
		{"renamed, with another node in its place", renameAnd(createDirectory), false},
		{"copied", func(from, to string) error { return os.CopyFS(to, os.DirFS(from)) }, true},
	} {
		from, to := filepath.Join(t.TempDir(), "data"), filepath.Join(t.TempDir(), "data")
		if err := createDirectory(from); err != nil {
			t.Fatal(err)
		}
		if err := c.move(from, to); err != nil {
			t.Fatal(err)
		}
		got := FindPlace(vfs.OS, config.New(), to, "db1").Move
		if got.MayBeCopy() != c.isCopy || got.MayBeOutdated() != c.isCopy {
			t.Errorf("%s: got the move %d, want a copy: %v", c.name, got, c.isCopy)
		}
	}
}
