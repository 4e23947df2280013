package vfs

import (
	"errors"

	"golang.org/x/sys/unix"
)

// Identify implements Identifier.
func (osFS) Identify(name string) (id FileID, _ error) {
	err := resolveStatus(name, func(dir int, relative string) error {
		var extended unix.Statx_t
		err := unix.Statx(dir, relative, 0, unix.STATX_INO|unix.STATX_BTIME, &extended)
		// Old kernels lack statx(2), and old seccomp profiles deny it.
		if errors.Is(err, unix.ENOSYS) || errors.Is(err, unix.EPERM) {
			var plain unix.Stat_t
			err = unix.Fstatat(dir, relative, &plain, 0)
			id.Inode = plain.Ino
			return err
		}
		id.Inode = extended.Ino
		if extended.Mask&unix.STATX_BTIME != 0 {
			id.BirthNS = extended.Btime.Sec*1e9 + int64(extended.Btime.Nsec)
		}
		return err
	})
	if err != nil {
		return FileID{}, wrapPathError("statx", name, err)
	}
	return id, nil
}
