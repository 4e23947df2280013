package datadir

import (
	"encoding/binary"
	"hash/crc32"

	"chronik.dev/chronik/internal/vfs"
)

// WatermarksFile holds recent high watermarks of the replicated partitions. It is a hint that is never fsynced: a file
// that is missing, torn or old only means that less is known to be committed.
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
	data = binary.BigEndian.AppendUint32(data, crc32.Checksum(data, castagnoli))
	path := d.Path(WatermarksFile)
	if err := vfs.WriteUnsynced(d.fsys, path+vfs.TempSuffix, data); err != nil {
		return err
	}
	return d.fsys.Rename(path+vfs.TempSuffix, path)
}

// ReadWatermarks returns what the file holds, or nothing if it cannot be used.
func (d *Dir) ReadWatermarks() []Watermark {
	data, err := vfs.ReadFile(d.fsys, d.Path(WatermarksFile), maxWatermarks)
	end := len(data) - crc32.Size
	if err != nil || end < len(watermarksMagic) || string(data[:len(watermarksMagic)]) != watermarksMagic ||
		crc32.Checksum(data[:end], castagnoli) != binary.BigEndian.Uint32(data[end:]) {
		return nil
	}
	all := make([]Watermark, (end-len(watermarksMagic))/watermarkBytes)
	if _, err := binary.Decode(data[len(watermarksMagic):end], binary.BigEndian, all); err != nil {
		return nil
	}
	return all
}
