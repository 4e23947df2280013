package datadir

import (
	"encoding/binary"
	"hash/crc32"
	"path/filepath"
	"slices"

	"chronik.dev/chronik/internal/vfs"
)

// WatermarksFile holds recent high watermarks of the replicated partitions, and the durable LSN of the WAL. It is a
// hint that is never fsynced: a file that is missing, torn or old only means that less is known to be committed.
const WatermarksFile = "high-watermarks"

// Watermark records that the record before Offset, written in leader epoch Epoch, was committed. An epoch and an offset
// identify exactly one record, so the record is committed in every log that has that offset in that epoch.
type Watermark struct {
	TopicID   [16]byte
	Partition int32
	Epoch     int32
	Offset    int64
}

const (
	watermarksMagic = "CHRHWM01"
	watermarkBytes  = 32
	maxWatermarks   = 64 << 20 // bytes of the file
)

// WriteWatermarks replaces the file.
func (d *Dir) WriteWatermarks(all []Watermark) error {
	// binary.Append would use reflection for each byte of a topic ID, and this runs twice a second.
	data := append(make([]byte, 0, (len(all)+1)*watermarkBytes), watermarksMagic...)
	for i := range all {
		w := &all[i]
		data = append(data, w.TopicID[:]...)
		data = binary.BigEndian.AppendUint32(data, uint32(w.Partition))
		data = binary.BigEndian.AppendUint32(data, uint32(w.Epoch))
		data = binary.BigEndian.AppendUint64(data, uint64(w.Offset))
	}
	return d.replaceHint(WatermarksFile, data)
}

// walPartition marks the entry that holds the durable LSN of the WAL. It has the directory ID in place of a topic ID.
const walPartition = -1

// WALWatermark returns the entry which records that the WAL is durable up to an LSN.
func (d *Dir) WALWatermark(lsn uint64) Watermark {
	return Watermark{TopicID: d.Identity().DirectoryID, Partition: walPartition, Offset: int64(lsn)}
}

// ReadWALWatermark returns an LSN up to which the WAL of the directory at path was durable, or 0 if none is known. It
// reveals a WAL whose last write groups have vanished.
func ReadWALWatermark(fsys vfs.FS, path string, dirID [16]byte) uint64 {
	for _, w := range readWatermarks(fsys, path) {
		if w.Partition == walPartition && w.TopicID == dirID {
			return uint64(w.Offset)
		}
	}
	return 0
}

// ReadWatermarks returns the entries of the partitions, or nothing if the file cannot be used.
func (d *Dir) ReadWatermarks() []Watermark { return ReadWatermarks(d.fsys, d.path) }

// ReadWatermarks is like Dir.ReadWatermarks for a directory that is not open.
func ReadWatermarks(fsys vfs.FS, path string) []Watermark {
	return slices.DeleteFunc(readWatermarks(fsys, path), func(w Watermark) bool {
		return w.Partition == walPartition
	})
}

func readWatermarks(fsys vfs.FS, path string) []Watermark {
	data, err := readWatermarksFile(fsys, path)
	if err != nil || !areWatermarksComplete(data) || areWatermarksCorrupt(data) {
		return nil
	}
	end := len(data) - crc32.Size
	all := make([]Watermark, (end-len(watermarksMagic))/watermarkBytes)
	if _, err := binary.Decode(data[len(watermarksMagic):end], binary.BigEndian, all); err != nil {
		return nil
	}
	return all
}

func readWatermarksFile(fsys vfs.FS, path string) ([]byte, error) {
	return vfs.ReadFile(fsys, filepath.Join(path, WatermarksFile), maxWatermarks)
}

// areWatermarksComplete reports whether the file has the size of a whole number of entries.
func areWatermarksComplete(data []byte) bool {
	return len(data)%watermarkBytes == len(watermarksMagic)+crc32.Size
}

// areWatermarksCorrupt reports whether the file is complete, but has a wrong magic or CRC.
func areWatermarksCorrupt(data []byte) bool {
	end := len(data) - crc32.Size
	return areWatermarksComplete(data) && (string(data[:len(watermarksMagic)]) != watermarksMagic ||
		crc32.Checksum(data[:end], castagnoli) != binary.BigEndian.Uint32(data[end:]))
}
