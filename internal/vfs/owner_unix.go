//go:build unix

package vfs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// inheritance is what a file must get if root creates it, so that the users of its directory can use it too.
type inheritance struct {
	uid, gid int  // -1 keeps the owner or the group
	isShared bool // the group gets the access of the owner
}

// ownerSample is the number of entries by which the user of a shared directory is identified.
const ownerSample = 64

// inheritFrom returns what a new file or subdirectory in dir must get. ok is false if that is nothing.
//
// It gets the owner of dir, unless dir is group- or world-writable. There root may need to keep its access, for example
// in a container that has dropped root's access to other users' files, so the file is shared through its group.
func inheritFrom(dir string, isDir bool) (h inheritance, ok bool) {
	if os.Geteuid() != 0 {
		return h, false
	}
	info, err := statPath(dir, true)
	if err != nil {
		return h, false
	}
	uid, gid, _ := Owner(info)
	mode := info.Mode()
	if mode&0o022 == 0 {
		return inheritance{uid: uid, gid: gid}, uid != 0
	}
	if mode&fs.ModeSticky != 0 {
		return h, false // the users of such a directory do not share their files
	}
	h = inheritance{uid: -1, gid: -1, isShared: true}
	if isDir {
		h.uid = findSoleUser(dir)
	}
	getsGroup := mode&fs.ModeSetgid != 0 || gid == os.Getegid()
	return h, h.uid > 0 || (getsGroup && mode&0o020 != 0)
}

// findSoleUser returns the only user other than root who owns entries of a directory, or -1.
func findSoleUser(dir string) int {
	f, err := openRegular(dir, os.O_RDONLY)
	if err != nil {
		return -1
	}
	defer f.Close()
	entries, _ := f.Readdir(ownerSample) // those that could be read decide
	user := -1
	for _, entry := range entries {
		if uid, _, _ := Owner(entry); uid != 0 && user < 0 {
			user = uid
		} else if uid != 0 && uid != user {
			return -1
		}
	}
	return user
}

// apply ignores errors, because not every file system supports owners and modes.
func (h inheritance) apply(f *os.File) {
	if h.isShared {
		if info, err := f.Stat(); err == nil {
			_ = f.Chmod(info.Mode() | (info.Mode()&0o700)>>3)
		}
	}
	_ = f.Chown(h.uid, h.gid)
}

// openHost is like os.OpenFile, but gives a newly created file its inheritance.
func openHost(name string, flags int) (*os.File, error) {
	if flags&os.O_CREATE != 0 {
		if h, ok := inheritFrom(filepath.Dir(name), false); ok {
			// O_EXCL ensures that only a new file is chowned, never a link target
			f, err := openRegular(name, flags|os.O_EXCL)
			if err == nil {
				h.isShared = h.isShared && flags&Private == 0
				h.apply(f)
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
	mode := FileMode
	if flags&Private != 0 {
		mode = PrivateFileMode
	}
	fd, err := openDescriptor(name, flags&^Private, uint32(mode))
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: name, Err: err}
	}
	return os.NewFile(uintptr(fd), name), nil
}

// mkdir is like os.Mkdir, but gives the directory its inheritance.
func mkdir(name string) error {
	if err := makeDirectory(name); err != nil {
		return err
	}
	if h, ok := inheritFrom(filepath.Dir(name), true); ok {
		// Another user may have replaced the directory with a link.
		if f, err := openRegular(name, syscall.O_DIRECTORY|syscall.O_NOFOLLOW); err == nil {
			h.apply(f)
			return f.Close()
		}
	}
	return nil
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
	perm := file.Mode().Perm()
	return perm&others != 0 || (perm&group != 0 && (f.Gid == d.Gid || mayBeMember(d.Uid, f.Gid)))
}

// mayBeMember reports whether a user is in a group. That is assumed for a user whom this host does not know.
func mayBeMember(uid, gid uint32) bool {
	u, err := user.LookupId(fmt.Sprint(uid))
	if err != nil {
		return true
	}
	groups, err := u.GroupIds()
	return err != nil || slices.Contains(groups, fmt.Sprint(gid))
}

// Owner returns the user and the group that own a file. ok is false if the file system has no owners.
func Owner(info fs.FileInfo) (uid, gid int, ok bool) {
	s, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return 0, 0, false
	}
	return int(s.Uid), int(s.Gid), true
}

// SameFile is like os.SameFile, for the results of both OS and package os.
func SameFile(a, b fs.FileInfo) bool {
	first, isFirstKnown := a.Sys().(*syscall.Stat_t)
	second, isSecondKnown := b.Sys().(*syscall.Stat_t)
	return isFirstKnown && isSecondKnown && first.Dev == second.Dev && first.Ino == second.Ino
}

// countLinks returns the number of names of a file.
func countLinks(info fs.FileInfo) uint64 { return uint64(info.Sys().(*syscall.Stat_t).Nlink) }

// readChangeTime returns the ctime of a file, or the zero time if it is unknown.
func readChangeTime(f *os.File) time.Time {
	var st unix.Stat_t
	if unix.Fstat(int(f.Fd()), &st) != nil {
		return time.Time{}
	}
	return time.Unix(st.Ctim.Unix())
}

// OnSameDevice reports whether two paths are known to be on the same file system.
func OnSameDevice(fsys FS, a, b string) bool {
	var first, second syscall.Stat_t
	return fsys != OS || (syscall.Stat(a, &first) == nil && syscall.Stat(b, &second) == nil && first.Dev == second.Dev)
}
