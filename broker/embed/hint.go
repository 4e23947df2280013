package embed

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"path/filepath"
	"strings"
	"syscall"

	"chronik.dev/chronik/broker/cluster/guard"
	"chronik.dev/chronik/internal/systemd"
	"chronik.dev/chronik/internal/vfs"
)

// hints maps operating system errors to the next step. The error itself says only where the failure happened.
var hints = []struct {
	cause error
	next  string // %s is the data directory
}{
	{
		syscall.EMFILE,
		"raise the open file limit (ulimit -n, or LimitNOFILE= in the systemd unit) and restart the node; no acknowledged record is lost",
	},
	{
		syscall.ENFILE,
		"the host has run out of file descriptors: raise fs.file-max or stop the processes that hold " +
			"them, and restart the node; no acknowledged record is lost",
	},
	{
		syscall.ENOSPC,
		"free up space on the disk of %s, at most the size of its wal/ directory and 36 KiB for each partition, " +
			"check that it has free inodes, and restart the " +
			"node; no acknowledged record is lost",
	},
	{
		syscall.EFBIG,
		"the file size limit was reached: raise it (ulimit -f, or LimitFSIZE= in the systemd unit) " +
			"and restart the node; no acknowledged record is lost",
	},
	{syscall.EDQUOT, "raise the user's quota on the disk of %s and restart the node; no acknowledged record is lost"},
	{
		syscall.EROFS,
		"the file system of %s is read-only: find the cause (dmesg), check the file system, remount " +
			"it read-write and restart the node; chronik wal verify works on a read-only file system",
	},
	{
		syscall.EIO,
		"the disk of %s has failed: find the cause (dmesg), and restart the node once the disk works; " +
			"chronik doctor shows what is unreadable, and how to continue on another disk",
	},
	{syscall.ENOTDIR, "%s needs a directory where there is a file: move the file away, or choose another --data-dir"},
	{fs.ErrPermission, "make the node's user the owner of %s and everything in it (chown -R), and restart the node"},
}

// withHint appends the next step to err if it is one of the errors in hints.
func withHint(err error, dir string) error {
	// A store that denies access has nothing to do with the owner of the files.
	if _, isOfOS := errors.AsType[syscall.Errno](err); !isOfOS {
		return err
	}
	if _, isOfSocket := errors.AsType[*net.OpError](err); isOfSocket && errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("%w; a port below 1024 needs the capability CAP_NET_BIND_SERVICE", err)
	}
	failedDir := affectedDir(err, dir)
	if next := systemd.ExplainDenial(err, failedDir, systemd.Required); next != "" {
		return fmt.Errorf("%w; %s", err, next)
	}
	for _, h := range hints {
		if errors.Is(err, h.cause) {
			next := h.next
			if errors.Is(err, guard.ErrRolledBack) {
				next = strings.TrimSuffix(next, "; no acknowledged record is lost")
			}
			isDenied := errors.Is(h.cause, fs.ErrPermission)
			if file := pathOutsideDataDir(err, dir); file != "" && isDenied {
				next = fmt.Sprintf("give the node's user access to %s, and restart the node", file)
			} else if isDenied && emptyDirectory(vfs.OS, dir) {
				// The owner of an empty mount point would start an empty node on it.
				next = dir + " is empty, so check that its volume is mounted; if the node is new, " +
					fmt.Sprintf(next, dir)
			} else if strings.Contains(next, "%s") {
				next = fmt.Sprintf(next, failedDir)
			}
			return fmt.Errorf("%w; %s", err, next)
		}
	}
	return err
}

// pathOutsideDataDir returns the path that err refers to, such as a certificate file, if that is neither inside the
// data directory nor one of its ancestors. Otherwise it returns "".
func pathOutsideDataDir(err error, dir string) string {
	var pathErr *fs.PathError
	if !errors.As(err, &pathErr) {
		return ""
	}
	file, err1 := filepath.Abs(pathErr.Path)
	dir, err2 := filepath.Abs(dir)
	inside, err3 := filepath.Rel(dir, file)
	if errors.Join(err1, err2, err3) != nil || filepath.IsLocal(inside) || strings.Trim(inside, "./") == "" {
		return ""
	}
	return pathErr.Path
}

// affectedDir returns the directory whose disk caused err: the data directory, the target of a symbolic link that leads
// out of it, or the directory of a file elsewhere.
func affectedDir(err error, dir string) string {
	if file := pathOutsideDataDir(err, dir); file != "" {
		return filepath.Dir(file)
	}
	var pathErr *fs.PathError
	if !errors.As(err, &pathErr) || filepath.Clean(pathErr.Path) == filepath.Clean(dir) {
		return dir
	}
	target, err1 := filepath.EvalSymlinks(filepath.Dir(pathErr.Path))
	root, err2 := filepath.EvalSymlinks(dir)
	if errors.Join(err1, err2) != nil {
		return dir
	}
	if inside, err := filepath.Rel(root, target); err == nil && filepath.IsLocal(inside) {
		return dir
	}
	return target
}
