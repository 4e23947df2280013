package vfs

import (
	"errors"
	"io/fs"
	"path/filepath"
	"testing"
)

func TestFileIDFollowsRenameButNotCopy(t *testing.T) {
	dir, disk := t.TempDir(), NewWatch(OS)
	original, renamed := filepath.Join(dir, "original"), filepath.Join(dir, "renamed")
	create := func() FileID {
		err := WriteFile(disk, original, []byte("content"))
		id, idErr := Identify(disk, original)
		if err := errors.Join(err, idErr); err != nil {
			t.Fatal(err)
		}
		return id
	}
	before := create()
	if err := disk.Rename(original, renamed); err != nil {
		t.Fatal(err)
	}
	if after, err := Identify(disk, renamed); err != nil || after != before {
		t.Errorf("a renamed file has the ID %+v (%v), want %+v", after, err, before)
	}
	if _, err := Identify(disk, original); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a missing file: got %v, want fs.ErrNotExist", err)
	}
	if copied := create(); copied == before {
		t.Errorf("a copy at the old path has the ID %+v of its original", copied)
	}
}
