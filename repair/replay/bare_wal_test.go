package replay

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"

	"chronik.dev/chronik/broker/brokertest"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/broker/storage/wal/inspector"
	"chronik.dev/chronik/broker/storage/wal/writer"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// TestBareWALMatchesNode replays only the WAL of nodes that have truncated logs, deleted records and replaced topics.
// Without a checkpoint, the target must serve what the node served.
func TestBareWALMatchesNode(t *testing.T) {
	t.Parallel()
	brokertest.Run(t, func(t *testing.T) {
		c := startCluster(t)
		for seed := range uint64(6) {
			n := startNode(t, vfstest.NewMem(1), rand.New(rand.NewPCG(seed, 9)), "chronik.undelete.ms=0",
				"chronik.checkpoint.bytes=4194304", "chronik.checkpoint.interval.ms=3600000")
			n.runWorkload()
			for _, l := range n.logs() {
				n.append(l)
			}
			prefix := fmt.Sprintf("seed%d.", seed)
			o := c.replayOptions(n.Disk.Kill())
			o.Dir = ""
			o.Prefix = prefix
			o.WAL = FindBareWAL(o.FS, []string{filepath.Join(root, "wal")})
			o.Topics = map[string]string{}
			for _, p := range n.Partitions() {
				o.Topics[p.Topic] = ""
			}
			report, err := ToCluster(t.Context(), o)
			if err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
			for _, p := range n.Partitions() {
				got := readRecords(t, c.Broker, prefix+p.Topic, p.Partition)
				if want := readRecords(t, n.Broker, p.Topic, p.Partition); !slices.Equal(got, want) {
					t.Errorf("seed %d: %s-%d has %d records, want %d; %q", seed, p.Topic, p.Partition, len(got),
						len(want),
						report.Notes)
				}
			}
			n.Stop()
		}
	})
}

// writeSegments writes a WAL with one segment for each list of frames, and returns the files.
func writeSegments(t *testing.T, disk vfs.FS, segments ...[]wal.Frame) (files []string) {
	t.Helper()
	o := writer.Options{FS: disk, Dir: "/wal", Kind: wal.KindWAL, NoMaintenance: true, SegmentSize: 1 << 16}
	log, err := writer.Create(o)
	for _, frames := range segments {
		if err != nil {
			t.Fatal(err)
		}
		_, appendErr := log.AppendSync(frames, wal.Note{}, false)
		closeErr := log.Close()
		inv, inspectErr := inspector.Inspect(inspector.Options{FS: disk, Dir: o.Dir, Kind: o.Kind}, nil)
		if err := errors.Join(appendErr, closeErr, inspectErr); err != nil {
			t.Fatal(err)
		}
		files = append(files, inv.Segments[len(inv.Segments)-1].File)
		var point *wal.ResumePoint
		if point, err = inv.ResumePoint(inspector.ResumeOptions{}); err == nil {
			log, err = writer.Resume(o, point)
		}
	}
	if err != nil || log.Close() != nil {
		t.Fatal("cannot close the WAL:", err)
	}
	return files
}

// TestBareWALStatesLosses checks that every offset between the given segments is either read or listed as lost.
func TestBareWALStatesLosses(t *testing.T) {
	record := func(offset int64) wal.Frame {
		b := batch.NewBuilder(batch.None)
		b.Append(1, nil, make([]byte, 2000), nil)
		raw, err := b.Bytes(offset, 0, -1, -1, -1)
		if err != nil {
			t.Fatal(err)
		}
		return wal.Frame{Type: wal.Batch, First: offset, Last: offset, Payload: raw}
	}
	disk := vfstest.NewMem(1)
	files := writeSegments(t, disk,
		[]wal.Frame{{Type: wal.Opened, Payload: []byte("t")}, record(0), record(1), {Type: wal.Truncated, First: 1}},
		[]wal.Frame{record(1)},
		[]wal.Frame{record(2), {Type: wal.Gap, First: 3, Last: 4}, record(5)},
		[]wal.Frame{{Type: wal.BulkWritten, First: 6, Last: 7}, {Type: wal.BulkWritten, First: 8, Last: 9}})
	damaged := disk.Kill()
	if err := damaged.Flip(files[1], wal.BlockSize+1500, 1); err != nil {
		t.Fatal(err)
	}
	recopied := vfstest.NewMem(1)
	opened := wal.Frame{Type: wal.Opened, Payload: []byte("t")}
	writeSegments(t, recopied, []wal.Frame{
		opened, record(0), record(1), {Type: wal.LogStart, First: 2}, {Type: wal.Dropped},
		opened, record(0), record(1), record(2),
	})
	for name, c := range map[string]struct {
		disk  vfs.FS
		paths []string
		want  string
	}{
		"in any order":    {disk, []string{files[2], files[0], files[1]}, "read [0 1 2 5], lost []"},
		"one later":       {disk, files[2:3], "read [2 5], lost []"},
		"one is left out": {disk, []string{files[0], files[2]}, "read [0 2 5], lost [1 1 6 -1]"},
		"bulk writes":     {disk, []string{"/wal"}, "read [0 1 2 5], lost [6 9]"},
		"copied again":    {recopied, []string{"/wal"}, "read [0 1 2], lost []"},
		"damaged end":     {damaged, files[:2], "read [0], lost [1 1]"},
		"damaged start":   {damaged, files[1:3], "read [2 5], lost [1 1]"},
	} {
		s, err := openBareWAL(c.disk, FindBareWAL(c.disk, c.paths))
		if err != nil {
			t.Fatalf("%s: openBareWAL failed: %v", name, err)
		}
		var read, lost []int64
		err = s.bare.eachBatch(func(_ logstate.Identity, h *batch.Header, _ []byte) error {
			read = append(read, h.BaseOffset)
			return nil
		})
		for _, l := range s.lost {
			lost = append(lost, l.First, l.Last)
		}
		if got := fmt.Sprintf("read %v, lost %v", read, lost); err != nil || got != c.want {
			t.Errorf("%s: %s, want %s: %v", name, got, c.want, err)
		}
	}
}
