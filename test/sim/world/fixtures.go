package world

import (
	"archive/zip"
	"io/fs"
	"path"
	"strings"

	"chronik.dev/chronik/internal/vfs"
)

// Unzip copies a directory of a ZIP file on the real disk to a simulated disk.
func (w *World) Unzip(archive, dir string, disk vfs.FS, to string) {
	files, err := zip.OpenReader(archive)
	w.Must(err)
	defer files.Close()
	w.Must(fs.WalkDir(files, dir, func(file string, entry fs.DirEntry, err error) error {
		w.Must(err)
		copied := path.Join(to, strings.TrimPrefix(file, dir))
		if entry.IsDir() {
			return vfs.MkdirAll(disk, copied)
		}
		content, err := fs.ReadFile(files, file)
		w.Must(err)
		return vfs.WriteFile(disk, copied, content)
	}))
}

// RemoveFiles removes the names below dir that match patterns, and returns their number. Only the last element of a
// pattern may have wildcards. The node must not be running.
func (m *Machine) RemoveFiles(dir string, patterns ...string) (count int) {
	for _, pattern := range patterns {
		parent := path.Join(dir, path.Dir(pattern))
		entries, _ := m.Disk().ReadDir(parent) // an earlier damage may have removed it
		for _, e := range entries {
			if matches, _ := path.Match(path.Base(pattern), e.Name()); matches {
				m.world.Must(vfs.RemoveAll(m.Disk(), path.Join(parent, e.Name())))
				count++
			}
		}
	}
	m.world.Must(m.Disk().SyncFS("/"))
	return count
}
