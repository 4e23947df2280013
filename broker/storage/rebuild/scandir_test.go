package rebuild

import (
	"errors"
	"testing"

	"chronik.dev/chronik/broker/storage/logdir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// mergeSegments merges segment 75 into segment 0, and returns the CRC of the result. A power loss has kept the index of
// segment 75 and the old checksums.
func mergeSegments(t *testing.T, activeBase int64) (*vfstest.Mem, uint32) {
	disk := vfstest.NewMem(1)
	err := disk.Mkdir("/t-0")
	sums := logdir.NewSums(disk, "/t-0")
	for base, offset := range map[int64]int64{0: 70, 75: 75, activeBase: activeBase} {
		raw := encodeBatch(t, offset, 0)
		err = errors.Join(err, vfs.WriteFile(disk, "/t-0/"+segment.Log.Name(base), raw),
			vfs.WriteFile(disk, "/t-0/"+segment.Index.Name(base), nil))
		sums.Add(segment.Log, base, 0, raw)
	}
	merged := "/t-0/" + segment.Log.Name(0)
	err = errors.Join(err, sums.Flush(), disk.Rename("/t-0/"+segment.Log.Name(75), merged))
	crc, crcErr := logdir.FileCRC(disk, merged)
	if err := errors.Join(err, crcErr); err != nil {
		t.Fatal(err)
	}
	return disk, crc
}

func TestScanDirAfterCompactionWithoutWAL(t *testing.T) {
	disk, _ := mergeSegments(t, 76)
	known := logstate.State{Identity: logstate.Identity{Topic: "t"}}
	scan, err := ScanDir(disk, "/", known, logstate.Config{Compact: true}, nil)
	if err != nil {
		t.Fatal(err)
	}
	if len(scan.Gaps) > 0 {
		t.Errorf("the merged segment ends where the next one begins, but the gaps are %v", scan.Gaps)
	}
}

// In TestScanDirAfterCompaction only the WAL can confirm the offsets of the merged segment.
func TestScanDirAfterCompaction(t *testing.T) {
	disk, crc := mergeSegments(t, 77)
	known := logstate.State{Identity: logstate.Identity{Topic: "t"}}
	for newCRC, wantLoss := range map[uint32]bool{crc: false, crc + 1: true} {
		r := logstate.Replacement{NewSize: int64(len(encodeBatch(t, 75, 0))), NewCRC: newCRC, Merged: []int64{75}}
		scan, err := ScanDir(disk, "/", known, logstate.Config{Compact: true}, []logstate.Replacement{r})
		if err != nil {
			t.Fatal(err)
		}
		if hasLoss := len(scan.Gaps) > 0; hasLoss != wantLoss {
			t.Errorf("if the file has CRC %x and the WAL %x, the gaps are %v", crc, newCRC, scan.Gaps)
		}
	}
}

// The file of epochs is written only when a segment ends, so it may lack the epoch of the last batch.
func TestScanDirKeepsBatchOfUnlistedEpoch(t *testing.T) {
	disk := vfstest.NewMem(1)
	log := append(encodeBatch(t, 0, 1), encodeBatch(t, 1, 2)...)
	if err := errors.Join(disk.Mkdir("/t-0"), vfs.WriteFile(disk, "/t-0/"+segment.Log.Name(0), log),
		vfs.WriteFile(disk, "/t-0/"+segment.EpochFileName, []byte("0\n1\n1 0\n"))); err != nil {
		t.Fatal(err)
	}
	known := logstate.State{Identity: logstate.Identity{Topic: "t"}, Epoch: 2}
	scan, err := ScanDir(disk, "/", known, logstate.Config{}, nil)
	if err != nil {
		t.Fatal(err)
	}
	if end, epoch := scan.State.End, logstate.EpochAt(scan.State.Epochs, 1); end != 2 || epoch != 2 {
		t.Errorf("the log ends at offset %d in epoch %d, want offset 2 and epoch 2", end, epoch)
	}
}
