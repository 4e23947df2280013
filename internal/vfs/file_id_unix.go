//go:build unix && !linux

package vfs

import (
	"os"
	"syscall"
)

// Identify implements Identifier.
func (osFS) Identify(name string) (FileID, error) {
	info, err := os.Stat(name)
	if err != nil {
		return FileID{}, err
	}
	return FileID{Inode: info.Sys().(*syscall.Stat_t).Ino}, nil
}
