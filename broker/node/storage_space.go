package node

import (
	"fmt"

	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/internal/vfs"
)

// These count the files of a partition. Each may take one block, however small it is.
const (
	firstFiles = 5 // the directory, partition.metadata and the first segment
	laterFiles = 4 // what the first flush, a checkpoint, a shutdown and a startup add
)

// pendingBytes returns the disk space that the node will need for what it has accepted: records in tail memory, and
// files that partitions do not have yet. It is 0 before the logs are opened.
func (s *Storage) pendingBytes() int64 {
	if s.env == nil || s.env.Pool == nil {
		return 0
	}
	return s.env.Pool.Used() + s.fileBytesBeyondReserve()
}

// pendingFiles returns an upper bound of the files that the partitions need up to the next startup.
func (s *Storage) pendingFiles() int64 {
	all, deferred := s.env.Pool.CountLogs()
	return int64(all*laterFiles + deferred*firstFiles)
}

// fileBytesBeyondReserve returns the space for pendingFiles that half of the reserve does not cover.
func (s *Storage) fileBytesBeyondReserve() int64 {
	return max(0, s.pendingFiles()*logstate.BlockSize-s.space.Reserve()/2)
}

// CheckRoomForLog returns an error if another partition would leave the node too little space or too few inodes to
// restart. isAmple means that the creation of its files can be deferred, because it will not fail for lack of space.
func (s *Storage) CheckRoomForLog() (isAmple bool, err error) {
	const otherFiles = 100 // for WAL segments, snapshots and reports
	// Some network file systems always report 0. If it is true, the creation fails by itself.
	free := vfs.FreeInodes(s.FS, s.env.Dir)
	if free > 0 && free < uint64(s.pendingFiles()+otherFiles) {
		return false, fmt.Errorf("the file system of %s has only %d free inodes, which its existing partitions need: "+
			"delete topics with --purge, or enlarge it", s.Dir.Path(), free)
	}
	if !s.space.IsLow() {
		return free > 0, nil
	}
	if spare, ok := s.space.Spare(s.space.resumeAt()); ok && spare < 0 && s.fileBytesBeyondReserve() > 0 {
		return false, fmt.Errorf("the disk of %s has no space for more partitions: delete topics with --purge, or "+
			"enlarge the disk", s.Dir.Path())
	}
	return false, nil
}
