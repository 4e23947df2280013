package crash

import (
	"io/fs"
	"testing"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/internal/vfs/vfstest"
	"chronik.dev/chronik/walinspect"
)

const bulkWriteLog = root + "/topics/t0-0/00000000000000000000.log"

// corruptBulkWrite returns the reference directory with one corrupted byte in a batch that bypassed the WAL, and the
// offset of that batch.
func corruptBulkWrite(t *testing.T) (*reference, int64) {
	r, size := bulkWriteReference(t)
	raw, err := r.disk.Bytes(bulkWriteLog)
	if err != nil {
		t.Fatal(err)
	}
	for offset := int64(len(raw))/size - 1; offset >= 0; offset-- {
		disk := r.disk.Kill()
		if err := disk.Flip(bulkWriteLog, offset*size+size/2, 1); err != nil {
			t.Fatal(err)
		}
		// A finding about a batch that the WAL also has names the byte. One about a bulk write names only the batch.
		found, _ := verify(disk, root)
		if len(found) > 0 && found[0].Verdict == finding.Corrupt &&
			findingAt(found, bulkWriteLog, offset*size+size/2) == nil {
			r.disk = disk
			return r, offset
		}
	}
	t.Fatal("no batch bypassed the WAL")
	return nil, 0
}

// TestBulkWriteDamageInParts checks that a corrupt bulk write is also reported when only the topics directory, one
// partition or one file is verified.
func TestBulkWriteDamageInParts(t *testing.T) {
	r, offset := corruptBulkWrite(t)
	for _, path := range []string{root + "/topics", root + "/topics/t0-0", bulkWriteLog} {
		found, err := verify(r.disk, path)
		if err != nil || len(found) != 1 {
			t.Fatalf("verify of %s found %s, %v; want one finding", path, summarizeFindings(found), err)
		}
		if first, last, _ := found[0].OffsetRange(); found[0].Verdict != finding.Corrupt || first != offset ||
			last != offset {
			t.Errorf("%s: offset %d is damaged, but the findings are %s", path, offset, summarizeFindings(found))
		}
	}
}

// TestLiveFilesGo checks that the tools tolerate files that disappear. A running node frees WAL segments and deletes
// logs while they read.
func TestLiveFilesGo(t *testing.T) {
	r, _ := bulkWriteReference(t)
	lock, err := r.disk.Lock(root)
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	without := func(name string, skip, times int) *walinspect.Target {
		disk := vfstest.NewFaulty(r.disk)
		target, err := walinspect.Open(walinspect.Options{FS: disk, Path: root, Live: true})
		if err != nil {
			t.Fatal(err)
		}
		disk.Inject(vfstest.Fault{Op: vfstest.OpOpen, Match: name, Skip: skip, Times: times, Err: fs.ErrNotExist})
		return target
	}
	for skip := range 40 {
		if _, err := without(".wal", skip, 1).Stats(walinspect.StatsOptions{}, func(*walinspect.TopicStats) error {
			return nil
		}); err != nil {
			t.Errorf("stats fails if open number %d fails: %v", skip, err)
		}
	}
	if _, err := without(bulkWriteLog, 0, -1).Dump(&walinspect.Filter{},
		func(*walinspect.Item) error { return nil }); err != nil {
		t.Error("dump:", err)
	}
}
