package vfs

import (
	"errors"
	"io/fs"
	"path/filepath"
	"strings"
	"sync"
)

// linkSet holds the symbolic links that ReadDir has seen. An operator may have moved part of a data directory to
// another disk and left a link in its place.
type linkSet struct{ names sync.Map }

// followedLink describes the target of a link under the link's name. Its mode includes fs.ModeSymlink.
type followedLink struct{ fs.FileInfo }

func (l followedLink) Mode() fs.FileMode { return l.FileInfo.Mode() | fs.ModeSymlink }

// follow describes the target of a link. It returns info itself if name is not a link or has no target. first reports
// whether the link was seen for the first time.
func (l *linkSet) follow(name string, info fs.FileInfo) (target fs.FileInfo, first bool) {
	if info.Mode()&fs.ModeSymlink == 0 {
		return info, false
	}
	target, err := statPath(name, true)
	if err != nil {
		return info, false
	}
	_, known := l.names.LoadOrStore(filepath.Clean(name), nil)
	return followedLink{target}, !known
}

// forEachBelow calls do for every known link below dir, and drops the links that no longer exist.
func (l *linkSet) forEachBelow(dir string, do func(name string) error) (err error) {
	prefix := filepath.Clean(dir) + string(filepath.Separator)
	l.names.Range(func(key, _ any) bool {
		name, _ := key.(string)
		if !strings.HasPrefix(name, prefix) {
			return true
		}
		if err = do(name); errors.Is(err, fs.ErrNotExist) {
			l.names.Delete(name)
			err = nil
		}
		return err == nil
	})
	return err
}

// ErrDanglingLink completes a sentence about a link whose target may be on a volume that is not mounted yet.
var ErrDanglingLink = errors.New("is a dangling symbolic link")

// IsDanglingLink reports whether an entry from ReadDir is a link whose target is missing or inaccessible.
func IsDanglingLink(info fs.FileInfo) bool {
	_, followed := info.(followedLink)
	return info.Mode()&fs.ModeSymlink != 0 && !followed
}

// Lstat describes a file without following a symbolic link. Only OS has links.
func Lstat(fsys FS, name string) (fs.FileInfo, error) {
	if fsys == OS {
		return statPath(name, false)
	}
	return fsys.Stat(name)
}
