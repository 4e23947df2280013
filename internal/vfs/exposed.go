package vfs

import (
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
)

// IsWorldReadable reports whether the mode of a file or directory of the operating system lets every user read it.
func IsWorldReadable(path string) bool { return grantsOthers(path, 0o004) }

// IsWorldSearchable reports whether every user can reach the files of a directory, given its parents too.
func IsWorldSearchable(dir string) bool {
	dir, err := filepath.Abs(dir)
	if err == nil {
		dir, err = filepath.EvalSymlinks(dir)
	}
	for ; err == nil && grantsOthers(dir, 0o001); dir = filepath.Dir(dir) {
		if dir == filepath.Dir(dir) {
			return true
		}
	}
	return false
}

func grantsOthers(path string, permission fs.FileMode) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode()&permission != 0 && runtime.GOOS != "windows" // which has no permission bits
}
