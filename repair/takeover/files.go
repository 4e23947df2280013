package takeover

import (
	"path/filepath"

	"chronik.dev/chronik/broker/storage/kafkadir"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/broker/storage/volume"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/vfs"
)

// renameOnFullDisk durably renames an entry of a log directory. Some file systems need a free block even for that, in
// which case it deletes the indexes of Apache Kafka first. Kafka rebuilds them at its next startup.
func renameOnFullDisk(fsys vfs.FS, dir, from, to string) error {
	rename := func() error { return fsys.Rename(filepath.Join(dir, from), filepath.Join(dir, to)) }
	err := rename()
	if vfs.IsResourceExhausted(err) {
		if err = removeIndexes(fsys, dir); err == nil {
			err = rename()
		}
	}
	if err != nil {
		return err
	}
	return fsys.SyncDir(dir)
}

func removeIndexes(fsys vfs.FS, dir string) error {
	partitions, err := kafkadir.ListPartitions(fsys, dir)
	if err != nil {
		return err
	}
	for _, p := range partitions {
		entries, _ := fsys.ReadDir(p.Path) // the other partitions may free enough
		for _, e := range entries {
			if kind, _, _ := segment.ParseName(e.Name()); kind == segment.Index || kind == segment.TimeIndex {
				if err := fsys.Remove(filepath.Join(p.Path, e.Name())); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// removeRemains deletes the record of a takeover and the scratch directory. The record goes first, because a record
// without either directory means that the node's data was lost.
func removeRemains(fsys vfs.FS, dir string) error {
	for _, name := range []string{volume.RecordFile, volume.RecordFile + vfs.TempSuffix, volume.ScratchDir} {
		if !kafkadir.HasEntry(fsys, dir, name) {
			continue
		}
		if err := vfs.RemoveAll(fsys, filepath.Join(dir, name)); err != nil {
			return err
		}
		if err := fsys.SyncDir(dir); err != nil {
			return err
		}
	}
	return nil
}

// findVolume returns the directory with a takeover that a path stands for: itself, or the only one below it.
func findVolume(fsys vfs.FS, path string) (*volume.Volume, error) {
	var found *volume.Volume
	for _, v := range volume.Classify(fsys, path).All() {
		if !v.HasTakeoverFiles() && v.Kind != volume.Mixed {
			continue
		}
		if found != nil {
			return nil, exit.Errorf(exit.NotFound, "%s has several directories that were taken over, such as %s and %s; "+
				"name one of them", path, found.Path, v.Path)
		}
		found = v
	}
	switch {
	case found == nil:
		return nil, notTakenOver(path)
	case found.Kind == volume.Mixed:
		return nil, DescribeMixed(fsys, found).Err()
	}
	return found, nil
}

func notTakenOver(path string) error {
	return exit.Errorf(exit.NotFound, "%s has not been taken over; name the directory in log.dirs", path)
}
