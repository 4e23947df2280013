package walinspect

import (
	"path/filepath"
	"slices"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/broker/storage/wal/inspector"
	"chronik.dev/chronik/internal/ident"
)

// logSource is a WAL or a Raft log, or one segment of it.
type logSource struct {
	dir  string // empty if the segment is not in its place in a data directory
	kind wal.Kind
	file string // the only segment to read; empty means all
}

// walSource returns the WAL of the data directory.
func (t *Target) walSource() logSource {
	return logSource{dir: filepath.Join(t.Root, datadir.WALDir), kind: wal.KindWAL}
}

// inspectLog reads a log and calls visit, which may be nil, for each write group.
func (t *Target) inspectLog(l logSource, deep bool, visit func(*inspector.Group) error) (*inspector.Inventory, error) {
	o := inspector.Options{FS: t.fs, Dir: l.dir, DirID: t.DirID, Kind: l.kind, Deep: deep}
	if l.file == "" {
		return inspector.Inspect(o, visit)
	}
	if l.dir == "" {
		return inspector.InspectFile(t.fs, l.file, visit)
	}
	inv, err := inspector.Inspect(o, func(g *inspector.Group) error {
		// A frame in the selected file may refer to a topic that was opened in an earlier one.
		t.notePartitions(g)
		if visit == nil || filepath.Clean(g.File) != l.file {
			return nil
		}
		return visit(g)
	})
	if err != nil {
		return nil, err
	}
	inv.KeepFindingsIn(l.file)
	isSelected := func(s inspector.SegmentInfo) bool { return filepath.Clean(s.File) == l.file }
	if slices.ContainsFunc(inv.Segments, isSelected) {
		return inv, nil
	}
	// The log does not include the file, which is freed or foreign, so nothing has read it yet.
	alone, err := inspector.InspectFile(t.fs, l.file, visit)
	if err != nil {
		return nil, err
	}
	for _, d := range inv.Findings {
		if !slices.ContainsFunc(alone.Findings, func(other inspector.Damage) bool { return other.Code == d.Code }) {
			alone.Findings = append(alone.Findings, d)
		}
	}
	alone.Spares = inv.Spares
	return alone, nil
}

// notePartitions records the topic names and the partitions that appear in a write group.
func (t *Target) notePartitions(g *inspector.Group) {
	for i := range g.Frames {
		f := &g.Frames[i]
		if f.Type == wal.Opened {
			t.names[f.ID] = string(f.Payload)
		}
		if f.Type != wal.RaftEntry {
			t.frames[ident.TopicPartition{TopicID: f.ID, Partition: f.Partition}] = struct{}{}
		}
	}
}
