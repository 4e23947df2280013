package datadir

import (
	"errors"
	"fmt"
	"path/filepath"

	"chronik.dev/chronik/internal/vfs"
)

// ErrUnfinishedCopy means that a directory has UnfinishedCopyFile. It looks damaged, but a repair would discard records
// that its source still has.
var ErrUnfinishedCopy = errors.New("is the unfinished output of a replay or an import")

// BeginCopy durably marks a new directory as unfinished. It must precede all other writes to the directory.
func BeginCopy(fsys vfs.FS, path string) error {
	return writeMarker(fsys, path, UnfinishedCopyFile, struct{}{})
}

// FinishCopy durably removes the mark of BeginCopy. All files in the directory must already be durable.
func FinishCopy(fsys vfs.FS, path string) error { return removeMarker(fsys, path, UnfinishedCopyFile) }

// CheckUnfinishedCopy returns ErrUnfinishedCopy between BeginCopy and FinishCopy.
func CheckUnfinishedCopy(fsys vfs.FS, path string) error {
	marker := filepath.Join(path, UnfinishedCopyFile)
	// Other checks report a directory that cannot be read.
	if exists, _ := vfs.Exists(fsys, marker); !exists {
		return nil
	}
	return fmt.Errorf("%s %w; if that command has ended, run it again with another --to-dir, and then delete this "+
		"directory; only if its source is lost, remove %s and repair what was copied", path, ErrUnfinishedCopy, marker)
}
