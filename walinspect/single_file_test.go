package walinspect_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/test/sampledir"
	"chronik.dev/chronik/walinspect"
)

const (
	sampleWAL  = "wal/00000000000000000017.wal"
	sampleRaft = "raft/00000000000000000001.wal"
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
}

// neighbors are the files that lie in the same folder as a copy: their names there, and their sources.
var neighbors = map[string]string{
	"00000000000000000002.wal":   "raft/00000000000000000002.wal",
	"00000000000000000016.wal":   "wal/00000000000000000010.wal",
	"manifest.1":                 "raft/manifest.1",
	"hardstate.1":                "raft/hardstate.1",
	"identity.1":                 "identity.1",
	"00000000000000000999.log":   "topics/orders-0/00000000000000000000.log",
	"00000000000000000000.index": "topics/orders-1/00000000000000000258.index",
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
	if err != nil {
		t.Errorf("Open(%s) failed with %v, want the verdict %s", path, err, c.want)
		return
	}
	var found []string
	v, err := target.Verify(walinspect.Default, func(f *finding.Finding) error {
		found = append(found, f.File+": "+f.Headline())
		return nil
	})
	if err != nil || v.Verdict != c.want {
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
