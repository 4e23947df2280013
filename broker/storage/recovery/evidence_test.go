package recovery

import (
	"bytes"
	"errors"
	"slices"
	"syscall"
	"testing"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// killAfterFlush returns a killed node whose WAL has batches after the checkpoint, and the content of firstSegment.
func killAfterFlush(t *testing.T, batches int, isFlushed bool) (n *node, whole []byte) {
	n = newNode(t)
	n.config.SegmentBytes = 1 << 20
	l := n.create("t", 7)
	n.produce(l, 1, "early")
	n.checkpoint()
	n.produce(l, batches, "late")
	if isFlushed {
		must(t, l.Flush())
	}
	n.fs = n.fs.Kill()
	whole, err := n.fs.Bytes(firstSegment)
	must(t, err)
	return n, whole
}

// denyEvidence makes the disk too full for the files in evidence/ whose names begin with prefix.
func (n *node) denyEvidence(prefix string) {
	faulty := vfstest.NewFaulty(n.fs)
	match := datadir.EvidenceDir + "/" + prefix
	faulty.Inject(vfstest.Fault{Op: vfstest.OpCreate, Match: match, Times: -1, Err: syscall.ENOSPC})
	n.disk = faulty
}

func TestStartupCopiesNothingThatWALHas(t *testing.T) {
	killed, whole := killAfterFlush(t, 1000, true)
	for name, change := range map[string]func(content []byte){
		"a hole":              func(b []byte) { clear(b[vfs.BlockSize : 2*vfs.BlockSize]) },
		"a large hole":        func(b []byte) { clear(b[vfs.BlockSize : 40*vfs.BlockSize]) },
		"a hole near the end": func(b []byte) { clear(b[len(b)-2*vfs.BlockSize : len(b)-vfs.BlockSize]) },
		"a wrong byte":        func(b []byte) { b[bytes.Index(b, []byte("late20.a"))] ^= 1 },
	} {
		n, content := *killed, bytes.Clone(whole)
		n.fs = killed.fs.Kill()
		change(content)
		must(t, n.fs.SetBytes(firstSegment, content))
		must(t, n.boot(false))
		if saved, _ := n.fs.ReadDir(root + "/" + datadir.EvidenceDir); len(saved) > 0 {
			t.Errorf("after %s, the startup has saved %d bytes of evidence", name, saved[0].Size())
		}
		if got, _ := n.fs.Bytes(firstSegment); !bytes.Equal(got, whole) || len(n.read(n.logs["t-0"])) != 2002 {
			t.Errorf("after %s, the segment differs from the one that was written", name)
		}
	}
}

func TestStartupSavesOtherBatches(t *testing.T) {
	n, whole := killAfterFlush(t, 1000, true)
	// The file has the same records at other positions, as after a truncation.
	content := slices.Concat(whole[:vfs.BlockSize], whole[vfs.BlockSize+1:])
	must(t, n.fs.SetBytes(firstSegment, content))
	must(t, n.boot(false))
	if saved, _ := n.fs.ReadDir(root + "/" + datadir.EvidenceDir); len(saved) != 1 || saved[0].Size() < 200_000 {
		t.Errorf("evidence/ has %v, want the rest of the file", saved)
	}
}

func TestInterruptedWriteNeedsNoEvidence(t *testing.T) {
	n, whole := killAfterFlush(t, 2, true)
	must(t, n.fs.SetBytes(firstSegment, append(bytes.Clone(whole), "torn"...)))
	n.denyEvidence("")
	must(t, n.boot(false))
	if got, _ := n.fs.Bytes(firstSegment); n.logs["t-0"] == nil || !bytes.Equal(got, whole) {
		t.Errorf("the partition is not served without its torn end: %+v", n.result.Report.Partitions)
	}
}

func TestUnsavedRecordsStayInTheirFile(t *testing.T) {
	n := newNode(t)
	l := n.create("t", 7)
	n.produce(l, 2, "early")
	n.checkpoint()
	old := n.fs.Kill()
	n.produce(l, 2, "late")
	n.checkpoint()
	whole, err := n.fs.Bytes(firstSegment)
	must(t, errors.Join(err, old.SetBytes(firstSegment, whole)))
	n.fs = old
	n.config.Replicated = true
	n.denyEvidence("")
	must(t, n.boot(false))
	if got, _ := n.fs.Bytes(firstSegment); len(n.result.Offline) != 1 || !bytes.Equal(got, whole) {
		t.Errorf("the segment has %d of %d bytes, and the report is %+v; want all bytes, and an offline partition",
			len(got), len(whole), n.result.Report.Partitions)
	}
}

func TestDamagedWALWithoutEvidence(t *testing.T) {
	for _, isFlushed := range []bool{true, false} {
		n, _ := killAfterFlush(t, 20, isFlushed)
		for _, name := range n.fs.Files() {
			content, err := n.fs.Bytes(name)
			must(t, err)
			if at := bytes.Index(content, []byte("late5.a")); at >= 0 && name != firstSegment {
				content[at] ^= 1
				must(t, n.fs.SetBytes(name, content))
			}
		}
		n.denyEvidence(datadir.WALDir)
		switch err := n.boot(false); {
		case isFlushed && (err != nil || len(n.read(n.logs["t-0"])) != 42):
			t.Errorf("the partition log has the damaged batch, but the startup does not serve it: %v", err)
		case !isFlushed && !errors.Is(err, syscall.ENOSPC):
			t.Errorf("the WAL has the only copy of the damaged batch, but the startup returns %v", err)
		}
	}
}
