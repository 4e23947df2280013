package crash

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
	"chronik.dev/chronik/walinspect"
)

// bulkWriteReference returns the directory of a killed node that made bulk writes after its last checkpoint. The WAL is
// sealed, because damage to its last write group could otherwise be taken for a torn write.
func bulkWriteReference(t *testing.T) (r *reference, batchSize int64) {
	s := randomConfig(1)
	s.bulkWrites, s.cached, s.spares, s.firstSize, s.tailLimit = true, false, -1, 4*wal.BlockSize, 1<<20
	s.partition.SegmentBytes = 1 << 20
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	w, err := simulate(s, &counts{}, 0, 0, 0)
	must(err)
	n, err := startNode(w.disk, s, nil)
	must(err)
	defer n.halt()
	id := logstate.Identity{Topic: "t0", ID: [16]byte{1}}
	w.worker.model.histories = []*history{{id: id}}
	l, err := partition.Create(n.env, id, s.config(id.Topic))
	must(err)
	b := batch.NewBuilder(batch.None)
	b.Append(now(), []byte("k"), bytes.Repeat([]byte("once"), 750), nil)
	raw, err := b.Bytes(0, -1, -1, -1, -1)
	must(err)
	for n.env.BulkWriter.BytesSinceCheckpoint() < 32<<10 {
		if n.env.BulkWriter.NeedsCheckpoint() {
			must(n.checkpoints.Run())
		}
		done := make(chan error, 4)
		for range cap(done) {
			l.Append(raw, partition.AppendInfo{}, func(_ partition.Appended, err error) { done <- err })
		}
		must(errors.Join(<-done, <-done, <-done, <-done))
	}
	must(l.Flush())
	must(n.log.Close())
	w.disk = w.disk.Kill()
	r = &reference{simulation: w}
	if why := r.readFiles(); why != "" {
		t.Fatalf("reading the files of the reference: %s", why)
	}
	if why := r.readExpected(); why != "" {
		t.Fatalf("reading the expected contents of the reference: %s", why)
	}
	return r, int64(len(raw))
}

// TestReferenceBulkWrite corrupts single bytes of WAL and partition files after bulk writes. Each corruption must be
// reported, or the node must serve the same records, as it can if the WAL has a copy of the byte. A finding in a
// partition log must identify the byte or its batch.
func TestReferenceBulkWrite(t *testing.T) {
	r, size := bulkWriteReference(t)
	if found, err := verify(r.disk, root); err != nil || len(found) > 0 {
		t.Fatalf("before any damage: %s %v", summarizeFindings(found), err)
	}
	var inBulkWrites, harmless atomic.Int64
	r.checkEach(t, r.byteFlips(func(name string) bool {
		return strings.Contains(name, "/topics/") || strings.Contains(name, "/wal/0")
	}), func(disk *vfstest.Mem, d *damage) string {
		found, err := verify(disk, root)
		switch {
		case err != nil:
			return err.Error()
		case len(found) == 0:
			harmless.Add(1)
			return r.diffServed(disk)
		case !strings.HasSuffix(d.name, ".log") || findingAt(found, d.name, d.at) != nil:
			return ""
		}
		// The finding is about the whole partition. Its evidence gives the position of the batch.
		want := fmt.Sprintf("%s: byte %d:", d.name, d.at/size*size)
		if found[0].Verdict != finding.Corrupt || !strings.Contains(found[0].Evidence, want) {
			return "the batch is not named: " + summarizeFindings(found)
		}
		inBulkWrites.Add(1)
		return ""
	})
	t.Logf("%d reported in batches that bypassed the WAL, %d proven harmless", inBulkWrites.Load(), harmless.Load())
	if inBulkWrites.Load() == 0 {
		t.Error("no corruption hit a batch that bypassed the WAL")
	}
}

// TestRoomIsNoDamage checks that `wal dump` does not report the preallocated zeros after the last batch of a killed
// node as damage, but does report zeros where the WAL records a batch.
func TestRoomIsNoDamage(t *testing.T) {
	r, size := bulkWriteReference(t)
	name := root + "/topics/t0-0/00000000000000000000.log"
	dump := func() *walinspect.DumpSummary {
		t.Helper()
		target, err := walinspect.Open(walinspect.Options{FS: r.disk, Path: name})
		if err != nil {
			t.Fatal(err)
		}
		sum, err := target.Dump(&walinspect.Filter{}, func(*walinspect.Item) error { return nil })
		if err != nil {
			t.Fatal(err)
		}
		return sum
	}
	raw, err := r.disk.Bytes(name)
	if err != nil {
		t.Fatal(err)
	}
	// batches from the WAL may have used up the preallocated space
	raw = append(raw, make([]byte, vfs.BlockSize-len(raw)%vfs.BlockSize)...)
	if err := r.disk.SetBytes(name, raw); err != nil {
		t.Fatal(err)
	}
	sum := dump()
	if sum.Damaged > 0 || sum.Batches == 0 {
		t.Fatalf("before any damage: %+v", sum)
	}
	clear(raw[(sum.Batches-4)*size:])
	if err := r.disk.SetBytes(name, raw); err != nil {
		t.Fatal(err)
	}
	if sum = dump(); sum.Damaged != 1 {
		t.Fatalf("with zeros in place of the last batches: %+v", sum)
	}
}
