package replay

import (
	"errors"
	"io/fs"
	"math"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// badRange is a disk on which the bytes [from, to) of the files with a prefix return EIO.
type badRange struct {
	vfs.FS
	prefix   string
	from, to int64
	onOpen   bool
	onList   bool // the directory with exactly that name cannot be listed
}

func (b badRange) ReadDir(name string) ([]fs.FileInfo, error) {
	if b.onList && filepath.ToSlash(name) == b.prefix {
		return nil, &fs.PathError{Op: "readdir", Path: name, Err: syscall.EIO}
	}
	return b.FS.ReadDir(name)
}

func (b badRange) OpenFile(name string, flag int) (vfs.File, error) {
	if !strings.HasPrefix(filepath.ToSlash(name), b.prefix) {
		return b.FS.OpenFile(name, flag)
	}
	if b.onOpen {
		return nil, &fs.PathError{Op: "open", Path: name, Err: syscall.EIO}
	}
	f, err := b.FS.OpenFile(name, flag)
	if err != nil {
		return nil, err
	}
	return badRangeFile{f, b}, nil
}

type badRangeFile struct {
	vfs.File
	bad badRange
}

func (f badRangeFile) ReadAt(p []byte, off int64) (int, error) {
	if off < f.bad.to && f.bad.from < off+int64(len(p)) {
		return 0, &fs.PathError{Op: "read", Path: f.bad.prefix, Err: syscall.EIO}
	}
	return f.File.ReadAt(p, off)
}

// newFailingNode returns the disk of a node with the topics a and b, and the log end offset of each partition.
func newFailingNode(t *testing.T, batches int, killed bool) (disk *vfstest.Mem, ends map[string]int64) {
	// Without checkpoints, the last records of a killed node are only in the WAL.
	n := startNode(t, vfstest.NewMem(1), rand.New(rand.NewPCG(1, 5)), "chronik.checkpoint.interval.ms=3600000",
		"chronik.checkpoint.bytes=4194304", "chronik.journal.segment.bytes=262144")
	n.create("a")
	n.create("b")
	for range batches {
		n.append(n.logs()[0])
	}
	ends = map[string]int64{}
	for _, l := range n.logs() {
		ends[l.Name()] = l.LogEnd()
	}
	disk = n.Disk.Kill()
	n.Stop()
	if !killed {
		disk = n.Disk.Kill()
	}
	return disk, ends
}

// salvageUnreadable replays a failing disk, and checks that every record is in the copy or is stated as lost.
func salvageUnreadable(t *testing.T, disk *vfstest.Mem, bad badRange, ends map[string]int64) *DirReport {
	t.Helper()
	disk = disk.Kill()
	bad.FS = disk
	_, err := ToDir(DirOptions{FS: bad, Dir: root, Out: outRoot})
	if damage, ok := errors.AsType[*DamageError](err); !ok || len(damage.Unreadable) == 0 ||
		!strings.Contains(err.Error(), "input/output error") || !strings.Contains(err.Error(), "--skip-damaged") {
		t.Fatalf("without SkipDamaged: %v", err)
	}
	report, err := ToDir(DirOptions{FS: bad, Dir: root, Out: outRoot, SkipDamaged: true})
	if err != nil {
		t.Fatal(err)
	}
	if len(report.Unreadable) == 0 || report.Different > 0 || report.Torn > 0 {
		t.Errorf("ToDir with SkipDamaged reports %+v, want unreadable files, and nothing different or torn", report)
	}
	accounted := map[string]int64{}
	for _, p := range report.Partitions {
		accounted[logstate.DirName(p.Topic, p.Partition)] += p.Records
	}
	for _, l := range report.Lost {
		if l.Verdict != string(finding.IOError) {
			t.Errorf("the loss is not blamed on the disk: %s", l)
		}
		if l.Last < 0 {
			l.Last = math.MaxInt32
		}
		accounted[logstate.DirName(l.Topic, l.Partition)] += l.Last - l.First + 1
	}
	for name, end := range ends {
		if accounted[name] < end {
			t.Errorf("%s: %d records are missing without a statement: %+v", name, end-accounted[name], report)
		}
	}
	verifyClean(t, disk, outRoot)
	return report
}

func TestToDirSalvagesUnreadableFiles(t *testing.T) {
	disk, ends := newFailingNode(t, 30, false)
	const segment = "topics/a-0/00000000000000000000"
	for _, c := range []struct {
		bad       badRange
		losesData bool
	}{
		{badRange{prefix: segment + ".log", from: 512, to: 1024}, true},
		{badRange{prefix: segment + ".log", onOpen: true}, true},
		{badRange{prefix: "topics/a-0/", to: math.MaxInt64}, true},
		{badRange{prefix: "topics/a-0/chronik.sums", to: math.MaxInt64}, false},
		{badRange{prefix: "topics/a-0", onList: true}, false},
		{badRange{prefix: "topics", onList: true}, false},
		{badRange{prefix: "identity.0", onOpen: true}, false},
		{badRange{prefix: "identity", to: math.MaxInt64}, false},
		{badRange{prefix: "wal/checkpoint", to: math.MaxInt64}, false},
		{badRange{prefix: "wal/", onOpen: true}, false},
		{badRange{prefix: "raft/0", to: math.MaxInt64}, false},
	} {
		t.Run(c.bad.prefix, func(t *testing.T) {
			c.bad.prefix = root + "/" + c.bad.prefix
			report := salvageUnreadable(t, disk, c.bad, ends)
			var missing int64
			for _, end := range ends {
				missing += end
			}
			if missing -= report.Records; (missing > 0) != c.losesData || missing > ends["a-0"] {
				t.Errorf("%d records are missing: %+v", missing, report)
			}
		})
	}
}

// TestToDirWithUnreadableWAL makes a block of a killed node's WAL unreadable, or all from that block on.
func TestToDirWithUnreadableWAL(t *testing.T) {
	// So few batches stay in the first segment, which grows. Zeros count as never written in such a file.
	disk, ends := newFailingNode(t, 6, true)
	const segment = root + "/wal/00000000000000000001.wal"
	data, err := disk.Bytes(segment)
	if err != nil {
		t.Fatal(err)
	}
	used := int64(len(strings.TrimRight(string(data), "\x00")))
	for at := int64(0); at < used; at += vfs.BlockSize {
		salvageUnreadable(t, disk, badRange{prefix: segment, from: at, to: at + vfs.BlockSize}, ends)
		salvageUnreadable(t, disk, badRange{prefix: segment, from: at, to: math.MaxInt64}, ends)
	}
}
