package vfs

import (
	"io/fs"
	"os"
	"time"
)

// OwnerCanWrite always returns true on Windows, where file ownership is not checked.
func OwnerCanWrite(fs.FileInfo, fs.FileInfo) bool { return true }

// openHost ignores Private, because a file on Windows inherits the access rights of its directory.
func openHost(name string, flags int) (*os.File, error) {
	return os.OpenFile(name, flags&^Private, FileMode)
}

func mkdir(name string) error { return makeDirectory(name) }

// SameFile is os.SameFile.
func SameFile(a, b fs.FileInfo) bool { return os.SameFile(a, b) }

func countLinks(fs.FileInfo) uint64 { return 1 }

func readChangeTime(*os.File) time.Time { return time.Time{} }

func findKeeper(string) (*Keeper, string) { return nil, "" }

// Owner always returns false on Windows.
func Owner(fs.FileInfo) (uid, gid int, ok bool) { return 0, 0, false }

// OnSameDevice reports whether two paths are known to be on the same file system.
func OnSameDevice(fsys FS, _, _ string) bool { return fsys != OS }
