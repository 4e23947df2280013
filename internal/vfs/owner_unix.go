//go:build unix

package vfs

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// inheritedOwner returns the owner that a file must get if root creates it in dir, which is the owner of dir. ok is
// false if dir is group- or world-writable: there root may need to keep its files, for example in a container that has
// dropped root's access to other users' files.
func inheritedOwner(dir string) (uid, gid int, ok bool) {
	if os.Geteuid() != 0 {
		return 0, 0, false
	}
	info, err := os.Stat(dir)
	if err != nil || info.Mode().Perm()&0o022 != 0 {
		return 0, 0, false
	}
	s, known := info.Sys().(*syscall.Stat_t)
	if !known || s.Uid == 0 {
		return 0, 0, false
	}
	return int(s.Uid), int(s.Gid), true
}

// openHost is like os.OpenFile, but gives a newly created file to its inherited owner.
func openHost(name string, flags int) (*os.File, error) {
	if flags&os.O_CREATE != 0 {
		if uid, gid, ok := inheritedOwner(filepath.Dir(name)); ok {
			// O_EXCL ensures that only a new file is chowned, never a link target
			f, err := openRegular(name, flags|os.O_EXCL)
			if err == nil {
				_ = f.Chown(uid, gid) // not every file system supports owners
			}
			if flags&os.O_EXCL != 0 || !errors.Is(err, fs.ErrExist) {
				return f, err
			}
		}
	}
	return openRegular(name, flags)
}

// openRegular is like os.OpenFile, but saves the four system calls with which that tries to poll a regular file.
func openRegular(name string, flags int) (*os.File, error) {
	for {
		fd, err := syscall.Open(name, flags|syscall.O_CLOEXEC, 0o644)
		if err == nil {
			return os.NewFile(uintptr(fd), name), nil
		}
		if err != syscall.EINTR {
			return nil, &fs.PathError{Op: "open", Path: name, Err: err}
		}
	}
}

// mkdir is like os.Mkdir, but gives the directory to its inherited owner.
func mkdir(name string) error {
	err := os.Mkdir(name, 0o755)
	if uid, gid, ok := inheritedOwner(filepath.Dir(name)); ok && err == nil {
		_ = os.Lchown(name, uid, gid)
	}
	return err
}

// OwnerCanWrite reports whether the owner of a directory may write to a file in it, judging by the file's owner and
// mode. root may write to everything.
func OwnerCanWrite(dir, file fs.FileInfo) bool {
	d, ok := dir.Sys().(*syscall.Stat_t)
	f, known := file.Sys().(*syscall.Stat_t)
	if !ok || !known || d.Uid == 0 {
		return true
	}
	const owner, group, others = 0o200, 0o020, 0o002
	if f.Uid == d.Uid {
		return file.Mode().Perm()&owner != 0
	}
	return file.Mode().Perm()&(group|others) != 0 // group membership is unknown, so it is assumed
}

// Owner returns the user and the group that own a file. ok is false if the file system has no owners.
func Owner(info fs.FileInfo) (uid, gid int, ok bool) {
	s, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return 0, 0, false
	}
	return int(s.Uid), int(s.Gid), true
}

// OnSameDevice reports whether two paths are known to be on the same file system.
func OnSameDevice(fsys FS, a, b string) bool {
	var first, second syscall.Stat_t
	return fsys != OS || (syscall.Stat(a, &first) == nil && syscall.Stat(b, &second) == nil && first.Dev == second.Dev)
}
