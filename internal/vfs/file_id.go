package vfs

// FileID tells a file or a directory from its copies. It survives a rename and a reboot, and so does a snapshot of the
// whole volume. It has no device number, which may change whenever a volume is attached. What a file system does not
// provide is zero.
type FileID struct {
	Inode uint64 `json:"inode,omitempty"`
	// BirthNS is the time of the creation, in nanoseconds. A file system reuses the inodes of deleted files.
	BirthNS int64 `json:"birthNs,omitempty"`
}

// Identifier is an FS that can identify its files.
type Identifier interface {
	Identify(name string) (FileID, error)
}

// Identify returns the ID of a file or a directory. It follows symbolic links.
func Identify(fsys FS, name string) (FileID, error) {
	if identifier, ok := fsys.(Identifier); ok {
		return identifier.Identify(name)
	}
	_, err := fsys.Stat(name)
	return FileID{}, err
}

// Identify implements Identifier.
func (w *Watch) Identify(name string) (FileID, error) {
	defer w.begin(measuring, name).End()
	return Identify(w.under, name)
}
