package datadir

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
)

// CleanEnds is the content of CleanStopFile: where the replicas ended when their node stopped cleanly.
type CleanEnds map[ident.TopicPartition]int64

// ErrCopiedCleanStop means that CleanStopFile is not the file that the node has written. The original directory may
// have been used since the copy was made.
var ErrCopiedCleanStop = errors.New("the data directory was copied or restored")

type cleanStopFile struct {
	File       vfs.FileID       `json:"file"`
	Partitions []storedCleanEnd `json:"partitions"`
}

type storedCleanEnd struct {
	TopicID   string `json:"topicId"` // hexadecimal
	Partition int32  `json:"partition"`
	End       int64  `json:"end"`
}

// ReadCleanEnds reads CleanStopFile in the directory at path. It returns no entry with an error.
func ReadCleanEnds(fsys vfs.FS, path string) (CleanEnds, error) {
	var file cleanStopFile
	name := filepath.Join(path, CleanStopFile)
	if exists, err := readJSON(fsys, name, maxRefillsFile, &file); err != nil || !exists {
		return nil, err
	}
	if id, err := vfs.Identify(fsys, name); err != nil || id != file.File {
		return nil, cmp.Or(err, ErrCopiedCleanStop)
	}
	return file.decode(name)
}

func (f *cleanStopFile) decode(name string) (CleanEnds, error) {
	ends := CleanEnds{}
	for _, p := range f.Partitions {
		id, err := hex.DecodeString(p.TopicID)
		if err != nil || len(id) != 16 {
			return nil, fmt.Errorf("read %s: %.40q is not a topic ID", name, p.TopicID)
		}
		ends[ident.TopicPartition{TopicID: [16]byte(id), Partition: p.Partition}] = p.End
	}
	return ends, nil
}

// WriteCleanEnds durably replaces CleanStopFile, or removes it if there is no entry.
func WriteCleanEnds(fsys vfs.FS, path string, ends CleanEnds) error {
	if len(ends) == 0 {
		return removeMarker(fsys, path, CleanStopFile)
	}
	var file cleanStopFile
	for id, end := range ends {
		file.Partitions = append(file.Partitions, storedCleanEnd{ident.Hex(id.TopicID), id.Partition, end})
	}
	slices.SortFunc(file.Partitions, func(a, b storedCleanEnd) int {
		return cmp.Or(cmp.Compare(a.TopicID, b.TopicID), cmp.Compare(a.Partition, b.Partition))
	})
	// The file names itself, and not the directory, because a restore may copy files into the same directory.
	return writeIdentified(fsys, filepath.Join(path, CleanStopFile), func(id vfs.FileID) any {
		file.File = id
		return file
	})
}
