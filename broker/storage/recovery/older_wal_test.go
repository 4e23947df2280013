package recovery

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math"
	"os"
	"testing"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// TestOlderWAL checks that intact records after the end of the WAL are no torn write, whether or not a checkpoint had
// included them. An unreplicated partition is never truncated, and the node does not start. A replicated one is
// truncated and reports a possible loss.
func TestOlderWAL(t *testing.T) {
	const log = "00000000000000000000.log"
	for i, newer := range [][]string{{log}, {log}, {log, "chronik.sums"}} {
		n := newNode(t)
		l := n.create("t", 7)
		n.produce(l, 2, "early")
		if i > 0 { // otherwise only the WAL knows the partition
			n.checkpoint()
		}
		old := n.fs.Kill()
		n.produce(l, 2, "late")
		n.checkpoint()
		for _, name := range newer {
			data, err := vfs.ReadFile(n.fs, root+"/topics/t-0/"+name, 1<<20)
			if err != nil {
				t.Fatal(err)
			}
			f, err := old.OpenFile(root+"/topics/t-0/"+name, os.O_RDWR)
			if err != nil {
				t.Fatal(err)
			}
			_, err = f.WriteAt(data, 0)
			if err = errors.Join(err, f.Close()); err != nil {
				t.Fatal(err)
			}
		}
		n.fs = old
		for range 2 { // the first failed startup must leave the proof in place
			if err := n.boot(false); !errors.Is(err, ErrOlderWAL) {
				t.Fatalf("newer %v, the only replica: got %v, want ErrOlderWAL", newer, err)
			}
		}
		n.config.Replicated = true
		if err := n.boot(false); err != nil {
			t.Fatal(err)
		}
		if len(n.incidents) == 0 || n.incidents[0].Class != datadir.Ambiguous || n.incidents[0].Evidence == "" {
			t.Errorf("newer %v: %+v, want %s", newer, n.incidents, datadir.Ambiguous)
		}
		if !n.logs["t-0"].PossibleLoss().Exists {
			t.Errorf("newer %v: no possible loss", newer)
		}
	}
}

// storeLSN writes the file in which a running node stores the durable LSN of its WAL.
func storeLSN(t *testing.T, disk vfs.FS, lsn wal.LSN) {
	data := append([]byte("CHRHWM01"), 1)
	data = binary.BigEndian.AppendUint64(append(data, make([]byte, 15)...), math.MaxUint32<<32)
	data = binary.BigEndian.AppendUint64(data, uint64(lsn))
	data = binary.BigEndian.AppendUint32(data, crc32.Checksum(data, batch.Castagnoli))
	must(t, vfs.WriteFile(disk, root+"/"+datadir.WatermarksFile, data))
}

// With bulk writes, a batch after the end of the WAL proves nothing by itself.
func TestStoredLSNRevealsOlderWAL(t *testing.T) {
	n := newNode(t)
	n.bulkWrites = true
	n.crash(vfstest.None)
	must(t, n.boot(false))
	l := n.create("t", 7)
	n.produce(l, 2, "early")
	n.checkpoint()
	old := n.fs.Kill()
	n.produce(l, 2, "late")
	n.checkpoint()
	storeLSN(t, old, n.result.WAL.Synced())
	late, err := n.fs.Bytes(firstSegment)
	must(t, err)

	n.fs = old.Kill()
	must(t, n.fs.SetBytes(firstSegment, late))
	if err := n.boot(false); !errors.Is(err, ErrOlderWAL) {
		t.Fatalf("with the later records in the files, the startup returns %v, want ErrOlderWAL", err)
	}

	n.fs = old.Kill()
	must(t, n.boot(false))
	if len(n.result.Report.UndecidedLosses()) == 0 || !n.logs["t-0"].PossibleLoss().Exists {
		t.Errorf("without the later records, the startup reports no possible loss: %+v", n.result.Report)
	}
	n.crash(vfstest.None)
	must(t, n.boot(false))
	if again := n.result.Report.UndecidedLosses(); len(again) > 0 {
		t.Errorf("the next startup reports the loss again: %q", again)
	}
}

func TestPowerLossIsNoOlderWAL(t *testing.T) {
	n := newNode(t)
	n.create("t", 7)
	// The rounds without records store an LSN that only the startup has reached.
	for round, count := range []int{3, 0, 0, 3} {
		n.produce(n.logs["t-0"], count, "v")
		lsn := n.result.WAL.Synced()
		n.crash(vfstest.None)
		storeLSN(t, n.fs, lsn)
		must(t, n.boot(false))
		if losses := n.result.Report.UndecidedLosses(); len(losses) > 0 {
			t.Fatalf("power loss %d is taken for an older WAL: %q", round, losses)
		}
	}
}
