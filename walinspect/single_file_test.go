package walinspect_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/test/sampledir"
	"chronik.dev/chronik/walinspect"
)

const (
	sampleWAL      = "wal/00000000000000000017.wal"
	sampleRaft     = "raft/00000000000000000001.wal"
	sampleSnapshot = "raft/snapshots/00000000000000000001-00000000000000000001.snap"
	sampleSegment  = "topics/orders-1/00000000000000000129"
)

// Results that a case can want besides a verdict.
const (
	needsDirectory finding.Verdict = "ErrUnknownPath"
	// Only the checkpoint shows that the bytes of a partition segment were durable.
	corruptOrUndecided finding.Verdict = "corrupt or undecided"
)

// fileCase is one file of the sample directory, and what Verify must say about it under any name and in any folder.
type fileCase struct {
	name   string
	file   string
	damage func([]byte) // nil leaves the file intact
	want   finding.Verdict
}

func flipAt(position int) func([]byte) { return func(data []byte) { data[position] ^= 0x10 } }

func zeroFirstBlock(data []byte) { clear(data[:4096]) }

var fileCases = []fileCase{
	{"WAL segment", sampleWAL, nil, finding.Clean},
	{"WAL segment, damaged group", sampleWAL, flipAt(4096 + 300), finding.Corrupt},
	{"WAL segment, damaged magic", sampleWAL, flipAt(0), finding.Corrupt},
	{"WAL segment, destroyed header", sampleWAL, zeroFirstBlock, finding.Corrupt},
	{"last WAL segment", "wal/00000000000000000018.wal", nil, finding.Clean},
	{"freed WAL segment", "wal/00000000000000000006.wal", nil, finding.Clean},
	{"freed WAL segment, damaged", "wal/00000000000000000006.wal", flipAt(8192 + 300), finding.Corrupt},
	{"Raft segment", sampleRaft, nil, finding.Clean},
	{"Raft segment, damaged group", sampleRaft, flipAt(4096 + 200), finding.Corrupt},
	{"Raft segment, destroyed header", sampleRaft, zeroFirstBlock, finding.Corrupt},
	{"last Raft segment", "raft/00000000000000000003.wal", nil, finding.Clean},
	{"identity", "identity.0", nil, finding.Clean},
	{"identity, damaged", "identity.0", flipAt(60), finding.Corrupt},
	{"manifest", "wal/manifest.0", nil, finding.Clean},
	{"manifest, damaged", "wal/manifest.0", flipAt(60), finding.Corrupt},
	{"Raft manifest", "raft/manifest.0", nil, finding.Clean},
	{"checkpoint", "wal/checkpoint.1", nil, finding.Clean},
	{"checkpoint, damaged", "wal/checkpoint.1", flipAt(9000), finding.Corrupt},
	{"HardState", "raft/hardstate.0", nil, finding.Clean},
	{"HardState, damaged", "raft/hardstate.0", flipAt(60), finding.Corrupt},
	{"HardState, damaged magic", "raft/hardstate.0", flipAt(0), finding.Corrupt},
	{"Raft snapshot", sampleSnapshot, nil, finding.Clean},
	{"Raft snapshot, damaged", sampleSnapshot, flipAt(100), finding.Corrupt},
	{"Raft snapshot, damaged index", sampleSnapshot, flipAt(24), finding.Corrupt},
	{"partition segment", sampleSegment + ".log", nil, finding.Clean},
	{"partition segment, damaged", sampleSegment + ".log", flipAt(50000), corruptOrUndecided},
	{"partition segment, damaged first batch", sampleSegment + ".log", flipAt(100), corruptOrUndecided},
	{"producer snapshot", sampleSegment + ".snapshot", nil, finding.Clean},
	{"producer snapshot, damaged", sampleSegment + ".snapshot", flipAt(100), finding.Corrupt},
	{"checksums", "topics/orders-1/chronik.sums", nil, finding.Clean},
	{"checksums, damaged", "topics/orders-1/chronik.sums", flipAt(10), finding.Corrupt},
	{"offset index", sampleSegment + ".index", nil, needsDirectory},
	{"offset index, damaged", sampleSegment + ".index", flipAt(11), needsDirectory},
	{"time index", sampleSegment + ".timeindex", nil, needsDirectory},
	{"leader epochs", "topics/orders-1/leader-epoch-checkpoint", nil, needsDirectory},
	{"partition metadata", "topics/orders-1/partition.metadata", nil, needsDirectory},
	{"reserve", "wal/reserve", nil, needsDirectory},
}

// neighbors are the files that lie in the same folder as a copy: their names there, and their sources.
var neighbors = map[string]string{
	"00000000000000000002.wal":       "raft/00000000000000000002.wal",
	"00000000000000000016.wal":       "wal/00000000000000000010.wal",
	"manifest.1":                     "raft/manifest.1",
	"hardstate.1":                    "raft/hardstate.1",
	"identity.1":                     "identity.1",
	"00000000000000000129.timeindex": "topics/orders-1/00000000000000000258.timeindex",
	"00000000000000000999.log":       "topics/orders-0/00000000000000000000.log",
	"00000000000000000000.index":     "topics/orders-1/00000000000000000258.index",
}

func TestNamedFileIsJudgedByContent(t *testing.T) {
	dir := sampledir.Create()
	defer os.RemoveAll(dir)
	for _, c := range fileCases {
		t.Run(c.name, func(t *testing.T) {
			original := filepath.Join(dir, c.file)
			intact := readSample(t, original)
			defer writeSample(t, original, intact)
			data := bytes.Clone(intact)
			if c.damage != nil {
				c.damage(data)
			}
			writeSample(t, original, data)
			c.check(t, original, len(data))

			folder := t.TempDir()
			for name, source := range neighbors {
				writeSample(t, filepath.Join(folder, name), readSample(t, filepath.Join(dir, source)))
			}
			for _, name := range []string{filepath.Base(c.file), "copy", "node1.wal", "00000000000000000005.wal"} {
				path := filepath.Join(folder, name)
				writeSample(t, path, data)
				c.check(t, path, len(data))
			}
		})
	}
}

func (c *fileCase) check(t *testing.T, path string, size int) {
	t.Helper()
	target, err := walinspect.Open(walinspect.Options{Path: path})
	if c.want == needsDirectory {
		if !errors.Is(err, walinspect.ErrUnknownPath) {
			t.Errorf("Open(%s) returned the error %v, want ErrUnknownPath", path, err)
		}
		return
	}
	if err != nil {
		t.Errorf("Open(%s) failed with %v, want the verdict %s", path, err, c.want)
		return
	}
	var found []string
	v, err := target.Verify(walinspect.Default, func(f *finding.Finding) error {
		found = append(found, f.File+": "+f.Headline())
		return nil
	})
	isDamaged := v.Verdict == finding.Corrupt || v.Verdict == finding.Ambiguous
	isWanted := v.Verdict == c.want || (c.want == corruptOrUndecided && isDamaged)
	if err != nil || !isWanted {
		t.Errorf("Verify(%s) returned %s with the findings %q and the error %v, want %s", path, v.Verdict, found, err,
			c.want)
	}
	if v.Verdict == finding.Clean && v.Bytes < int64(size) {
		t.Errorf("Verify(%s) returned clean after reading %d bytes, want at least %d", path, v.Bytes, size)
	}
	if target.Kind != walinspect.WALFile {
		return
	}
	dump, err := target.Dump(&walinspect.Filter{}, func(*walinspect.Item) error { return nil })
	if err != nil || dump.Frames == 0 || (c.damage == nil && dump.Damaged > 0) {
		t.Errorf("Dump(%s) returned %+v and the error %v, want frames, of which none is damaged in an intact file",
			path, dump, err)
	}
}

func TestSegmentAfterCheckpointIsNotClean(t *testing.T) {
	dir := sampledir.Create()
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, "topics/orders-1/00000000000000009999.log")
	writeSample(t, path, []byte("these bytes are not a batch"))
	target, err := walinspect.Open(walinspect.Options{Path: path})
	if err != nil {
		t.Fatal(err)
	}
	if v, err := target.Verify(walinspect.Default, func(*finding.Finding) error { return nil }); err == nil {
		t.Errorf("Verify of a segment that the checkpoint does not list returned %s, want an error", v.Verdict)
	}
}

func readSample(t *testing.T, path string) []byte {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

func writeSample(t *testing.T, path string, data []byte) {
	t.Helper()
	if err := os.WriteFile(path, data, 0o644); err != nil {
		t.Fatal(err)
	}
}
