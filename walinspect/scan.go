package walinspect

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/logdir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/broker/storage/wal/inspector"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/raftdump"
	kafkadir "chronik.dev/chronik/walinspect/kafka/logdir"
)

// Entry describes one file in the output of Scan.
type Entry struct {
	File        string  `json:"file"`
	Kind        string  `json:"kind"`
	Size        int64   `json:"size"`
	Segment     uint64  `json:"segment,omitempty"` // ID of a WAL segment
	FirstLSN    wal.LSN `json:"first_lsn,omitempty"`
	LastLSN     wal.LSN `json:"last_lsn,omitempty"`
	Topic       string  `json:"topic,omitempty"`
	Partition   *int32  `json:"partition,omitempty"`
	FirstOffset *int64  `json:"first_offset,omitempty"`
	LastOffset  *int64  `json:"last_offset,omitempty"`
	Items       int64   `json:"items,omitempty"` // number of frames or batches
	FirstTime   int64   `json:"first_time,omitempty"`
	LastTime    int64   `json:"last_time,omitempty"` // Unix milliseconds
	Note        string  `json:"note,omitempty"`
	// Abnormal means that the file is damaged, unreadable or unknown, so that an overview must show it.
	Abnormal bool `json:"-"`
}

// Notes for abnormal files.
const (
	damagedNote   = "damaged: run wal verify"
	missingNote   = "missing: run wal verify"
	oversizedNote = "oversized: run wal verify"
)

// markAbnormal adds a note to the entry, unless it is already abnormal.
func (e *Entry) markAbnormal(note string) {
	if !e.Abnormal {
		e.Abnormal = true
		e.Note = strings.TrimPrefix(e.Note+", "+note, ", ")
	}
}

// Range formats the range of LSNs or offsets in the file for display.
func (e *Entry) Range() string {
	switch {
	case e.FirstOffset != nil && *e.LastOffset >= *e.FirstOffset:
		return fmt.Sprintf("offset %d-%d", *e.FirstOffset, *e.LastOffset)
	case e.FirstOffset != nil:
		return fmt.Sprintf("offset %d-", *e.FirstOffset)
	case e.LastLSN >= e.FirstLSN && e.FirstLSN > 0:
		return fmt.Sprintf("LSN %d-%d", e.FirstLSN, e.LastLSN)
	case e.FirstLSN > 0:
		return fmt.Sprintf("LSN %d-", e.FirstLSN)
	}
	return ""
}

// ScanSummary is the result of Scan.
type ScanSummary struct {
	Target string `json:"target"`
	Kind   Kind   `json:"kind"`
	Files  int    `json:"files"`
	Size   int64  `json:"size"`
	// OnlyInArchive has the history below the local starts in the checkpoint of a data directory.
	OnlyInArchive []raftdump.ArchivedRange `json:"only_in_archive,omitempty"`

	WAL        *inspector.Inventory `json:"-"` // nil if the target has no WAL, or if its directory cannot be read
	Checkpoint *logstate.Checkpoint `json:"-"` // of a data directory; nil if no copy is usable
}

// scanner holds the state of one call of Scan.
type scanner struct {
	t    *Target
	emit func(*Entry) error
	sum  ScanSummary
	logs map[string]Entry // entries for the segments of the WAL and the Raft log, by path

	listedDir string  // the partition directory that was listed last
	bases     []int64 // of its segments
}

// Scan lists every file under the target in name order, with internal topics last. It reads WAL segments completely to
// find their LSN ranges. Of partition segments it reads only batch headers.
func (t *Target) Scan(emit func(*Entry) error) (*ScanSummary, error) {
	s := &scanner{t: t, emit: emit, sum: ScanSummary{Target: t.Path, Kind: t.Kind}, logs: map[string]Entry{}}
	for _, l := range s.logSources() {
		// The files of a log that cannot be read are described by name only.
		if inv, err := t.inspectLog(l, false, nil); err == nil {
			s.describeSegments(inv)
		}
	}
	if t.Kind == DataDir {
		s.sum.Checkpoint, _, _ = logstate.LoadCheckpoint(t.fs, t.Root, t.DirID) // Verify reports the error
		s.sum.OnlyInArchive = t.listArchivedRanges()
	}
	info, err := t.fs.Stat(t.Path)
	if err != nil {
		return &s.sum, err
	}
	if !info.IsDir() {
		return &s.sum, s.emitFile(cmp.Or(t.log.file, filepath.Clean(t.Path)), info.Size())
	}
	return &s.sum, s.walk(filepath.Clean(t.Path), false)
}

// logSources returns the parts of the WAL and the Raft log that belong to the target.
func (s *scanner) logSources() []logSource {
	t := s.t
	switch t.Kind {
	case DataDir:
		return []logSource{t.walSource(), {dir: filepath.Join(t.Root, datadir.RaftDir), kind: wal.KindRaft}}
	case WALDir:
		return []logSource{{dir: filepath.Clean(t.Path), kind: wal.KindWAL}}
	case RaftDir:
		return []logSource{{dir: filepath.Clean(t.Path), kind: wal.KindRaft}}
	case WALFile:
		return []logSource{t.log}
	}
	return nil
}

// describeSegments prepares the entries for the segments of a WAL or Raft log.
func (s *scanner) describeSegments(inv *inspector.Inventory) {
	kind := inv.Kind
	if kind == wal.KindWAL {
		s.sum.WAL = inv
	}
	for i := range inv.Segments {
		g := &inv.Segments[i]
		e := Entry{
			Kind: kind.String() + " segment", Segment: g.ID, FirstLSN: g.FirstLSN, LastLSN: g.LastLSN, Items: g.Frames,
			FirstTime: g.FirstTime, LastTime: g.LastTime,
		}
		notes := []string{"active"}
		if g.Sealed {
			notes = []string{"closed"}
		}
		if g.Truncation != nil {
			notes = append(notes, fmt.Sprintf("truncated at byte %d", int64(g.Truncation.Block)*wal.BlockSize))
			if g.Truncation.Incident != "" {
				notes = append(notes, "incident "+g.Truncation.Incident)
			}
		}
		e.Note = strings.Join(notes, ", ")
		s.logs[filepath.Clean(g.File)] = e
	}
	for _, g := range inv.Spares {
		s.logs[filepath.Clean(g.File)] = Entry{Kind: "spare " + kind.String() + " segment", Note: g.Description}
	}
	for i := range inv.Findings {
		f := &inv.Findings[i]
		path := filepath.Clean(f.File)
		e, ok := s.logs[path]
		if !ok {
			continue
		}
		if f.Verdict != finding.Notice {
			e.markAbnormal(damagedNote)
		} else if f.Code == finding.Oversized {
			e.markAbnormal(oversizedNote)
		}
		s.logs[path] = e
	}
}

// walk emits the files under dir. linked is true if dir was reached through a symbolic link. A second link is not
// followed, because links may form a cycle.
func (s *scanner) walk(dir string, linked bool) error {
	entries, err := s.t.fs.ReadDir(dir)
	if errors.Is(err, fs.ErrPermission) {
		return s.emit(&Entry{File: s.t.rel(dir), Kind: "directory", Note: unreadableNote, Abnormal: true})
	}
	if err != nil {
		return err
	}
	for _, e := range sortEntries(entries) {
		path := filepath.Join(dir, e.Name())
		link := e.Mode()&fs.ModeSymlink != 0
		if e.IsDir() && link && linked {
			continue
		}
		if vfs.IsDanglingLink(e) {
			err = s.emit(&Entry{
				File: s.t.rel(path), Kind: "link", Note: "dangling link; mount the volume that it points to",
				Abnormal: true,
			})
		} else if e.IsDir() {
			err = s.walk(path, linked || link)
		} else {
			err = s.emitFile(path, e.Size())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *scanner) emitFile(path string, size int64) error {
	s.sum.Files++
	s.sum.Size += size
	e, ok := s.logs[path]
	if !ok {
		e = s.describeFile(s.regularPath(path), size)
	}
	if _, isCopy := statefile.Base(filepath.Base(path)); isCopy && size > wal.MaxSegmentSize {
		e.markAbnormal(oversizedNote)
	}
	e.File, e.Size = s.t.rel(path), size
	return s.emit(&e)
}

// regularPath returns the path under which a file that was identified by its content is read. A snapshot of Apache
// Kafka keeps its name, which alone distinguishes it from a segment.
func (s *scanner) regularPath(path string) string {
	if kafkadir.IsSnapshot(filepath.Base(path)) {
		return path
	}
	return cmp.Or(s.t.fs.from, path)
}

// describeFile identifies a file by its name and location.
func (s *scanner) describeFile(path string, size int64) Entry {
	name, parent := filepath.Base(path), filepath.Base(filepath.Dir(path))
	if kind, base, ok := segment.ParseName(name); ok {
		return s.describePartitionFile(path, kind, base, size)
	}
	if e, ok := s.describeKafkaFile(path); ok && s.t.Kafka {
		return e
	}
	if base, ok := statefile.Base(name); ok {
		switch base {
		case datadir.IdentityBase, datadir.ManifestBase, datadir.CheckpointBase, datadir.HardStateBase:
			return Entry{Kind: base + " copy"}
		}
	}
	switch {
	case name == datadir.IncidentsFile:
		return Entry{Kind: "incident ledger"}
	case strings.TrimSuffix(name, ".1") == datadir.AuditFile:
		return Entry{Kind: "audit log"}
	case name == datadir.WatermarksFile:
		return Entry{Kind: "high watermarks"}
	case name == datadir.AppliedIndexFile:
		return Entry{Kind: "applied index"}
	case name == datadir.ProblemsFile:
		return Entry{Kind: "timeline of problems"}
	case name == datadir.ProgressFile:
		return Entry{Kind: "log progress", Note: "how far the logs are compacted, and the times of their segments"}
	case name == config.LastStartFile:
		return Entry{Kind: "settings", Note: "where the settings of the last start came from"}
	case datadir.IsMarker(name):
		return Entry{Kind: "mark", Note: "records a state of the node that must survive a restart"}
	case name == reserveName && (parent == datadir.WALDir || parent == datadir.RaftDir):
		return Entry{Kind: "space reserve", Note: "released when the disk is full"}
	case name == logdir.UnsyncedFile && parent == datadir.WALDir:
		return Entry{
			Kind: "mark", Note: "an fsync of the partition files began after the last checkpoint; the next startup " +
				"does not rely on that fsync",
		}
	case parent == datadir.SnapshotsDir:
		return Entry{Kind: "Raft snapshot"}
	case s.isBelow(path, datadir.EvidenceDir):
		return Entry{Kind: "evidence"}
	case s.isBelow(path, datadir.RepairsDir):
		return Entry{Kind: "repair"}
	case s.isBelow(path, datadir.QuarantineDir):
		return Entry{Kind: "quarantined"}
	case name == datadir.AdminKeyFile:
		return Entry{Kind: "temporary", Note: "the key for the admin endpoint"}
	case strings.HasSuffix(name, vfs.TempSuffix):
		return Entry{Kind: "temporary", Note: "left by an interrupted write"}
	}
	return Entry{Kind: "unknown", Note: "not a file that this release knows", Abnormal: true}
}

// unreadableNote is the note for a file that the current user has no permission to read.
const unreadableNote = "the current user cannot read it"

// reserveName is the file in wal/ and raft/ that reserves disk space for metadata and repairs.
const reserveName = "reserve"

func (s *scanner) isBelow(path, folder string) bool {
	return s.t.Root != "" && strings.HasPrefix(path, filepath.Join(s.t.Root, folder)+string(filepath.Separator))
}

// segmentKinds maps the kinds of partition files to their Entry.Kind.
var segmentKinds = map[segment.Kind]string{
	segment.Log: "partition segment", segment.Index: "offset index", segment.TimeIndex: "time index",
	segment.Snapshot: "producer snapshot",
	segment.TxnIndex: "aborted transactions", segment.EpochFile: "leader epochs",
	segment.MetaFile: "partition metadata", segment.SumsFile: "checksums",
}

func (s *scanner) describePartitionFile(path string, kind segment.Kind, base, size int64) Entry {
	e := Entry{Kind: segmentKinds[kind]}
	if topic, number, ok := kafkadir.ParseDirName(filepath.Base(filepath.Dir(path))); ok {
		e.Topic, e.Partition = topic, &number
	}
	if kind != segment.Log || size == 0 {
		return e
	}
	f, err := s.t.fs.OpenFile(path, os.O_RDONLY)
	if err == nil {
		err = errors.Join(s.readRange(&e, f, path, base, size), f.Close())
	}
	if errors.Is(err, fs.ErrPermission) {
		e.markAbnormal(unreadableNote)
	} else if err != nil {
		e.markAbnormal(damagedNote)
	}
	return e
}

// readRange sets the offset and timestamp range of a partition segment without reading records. The range starts at the
// first batch and ends before the next segment. For the last segment, it follows the batch headers to the end of the
// file.
func (s *scanner) readRange(e *Entry, f vfs.File, path string, base, size int64) error {
	preallocation := s.t.preallocatedTail(path, -1)
	first, err := s.readHeader(f, 0)
	if err != nil && preallocation.StartsAt(f, 0, size) {
		return nil
	}
	if err != nil {
		return err
	}
	e.FirstOffset, e.LastOffset, e.FirstTime = &first.BaseOffset, new(int64), first.BaseTimestamp
	if dir := filepath.Dir(path); dir != s.listedDir {
		bases, err := s.t.listSegments(dir)
		if err != nil {
			return err
		}
		s.listedDir = dir
		s.bases = bases
	}
	if i, isListed := slices.BinarySearch(s.bases, base); isListed && i+1 < len(s.bases) {
		*e.LastOffset, e.LastTime = s.bases[i+1]-1, s.lastTime(path, base)
		return nil
	}
	for pos := int64(0); pos < size; {
		h, err := s.readHeader(f, pos)
		if errors.Is(err, errPreallocated) ||
			((err != nil || pos+int64(h.Size()) > size) && preallocation.StartsAt(f, pos, size)) {
			break
		}
		if err != nil || pos+int64(h.Size()) > size {
			return cmp.Or(err, io.ErrUnexpectedEOF)
		}
		*e.LastOffset, e.LastTime = h.LastOffset(), max(e.LastTime, h.MaxTimestamp)
		pos += int64(h.Size())
	}
	return nil
}

// lastTime returns the timestamp of the last entry in a segment's time index, or 0 if there is none.
func (s *scanner) lastTime(path string, base int64) int64 {
	name := filepath.Join(filepath.Dir(path), segment.TimeIndex.Name(base))
	info, err := s.t.fs.Stat(name)
	if err != nil || info.Size() < segment.TimeEntrySize {
		return 0
	}
	f, err := s.t.fs.OpenFile(name, os.O_RDONLY)
	if err != nil {
		return 0
	}
	entry := make([]byte, segment.TimeEntrySize)
	_, err = f.ReadAt(entry, info.Size()/segment.TimeEntrySize*segment.TimeEntrySize-segment.TimeEntrySize)
	if errors.Join(err, f.Close()) != nil {
		return 0
	}
	return int64(binary.BigEndian.Uint64(entry))
}

// errPreallocated means that there are zeros, preallocated by Kafka, where a batch would begin.
var errPreallocated = errors.New("no batch")

// readHeader reads the batch header at pos. For a message in an old Kafka format, it returns an equivalent header.
func (s *scanner) readHeader(f vfs.File, pos int64) (batch.Header, error) {
	head := make([]byte, batch.HeaderSize)
	n, err := f.ReadAt(head, pos)
	if s.t.Kafka && batch.IsMessage(head[:n]) {
		return batch.MessageHeader(head[:n]), nil
	}
	if s.t.Kafka && n > 0 && len(bytes.Trim(head[:n], "\x00")) == 0 {
		return batch.Header{}, errPreallocated
	}
	if n < len(head) {
		return batch.Header{}, cmp.Or(err, io.ErrUnexpectedEOF)
	}
	return batch.Parse(head)
}
