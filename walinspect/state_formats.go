package walinspect

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"path/filepath"

	"chronik.dev/chronik/broker/cluster/raftlog"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/raftdump"
)

// stateFormat is a kind of file that holds no records, and whose own checksums show whether it is intact.
type stateFormat struct {
	kind    Kind
	pattern string // matches its names in a data directory
	matches func(head []byte, size int64) bool
	// regularName returns the relative path at which the node's decoder looks for the file.
	regularName func(head []byte) string
	// check returns the damage in the file, which has its regular name. It fails if the file cannot be read.
	check     func(t *Target) ([]finding.Finding, error)
	unchecked string // what only the data directory shows
}

var stateFormats = []stateFormat{
	copyFormat(IdentityFile, datadir.IdentityBase, identityTag, checkIdentityCopy),
	copyFormat(ManifestFile, datadir.ManifestBase, wal.ManifestKind, checkManifestCopy),
	copyFormat(CheckpointFile, datadir.CheckpointBase, logstate.CheckpointKind, checkCheckpointCopy),
	copyFormat(HardStateFile, datadir.HardStateBase, hardStateTag, checkHardStateCopy),
	{
		kind: RaftSnapshotFile, pattern: "[0-9]*-[0-9]*.snap", matches: isRaftSnapshot, regularName: raftSnapshotName,
		check: checkRaftSnapshot, unchecked: "whether it agrees with the Raft log",
	},
	{
		kind: ProducerSnapshotFile, pattern: "[0-9]*.snapshot", matches: isProducerSnapshot,
		regularName: func([]byte) string { return segment.Snapshot.Name(0) },
		check:       checkProducerSnapshot, unchecked: "whether it agrees with the partition log",
	},
	{
		kind: SumsFile, pattern: segment.SumsFileName, matches: isSums,
		regularName: func([]byte) string { return segment.SumsFileName },
		check:       checkSums, unchecked: "whether it is complete, and whether the partition's files match it",
	},
}

// The kinds in the headers of state files; see docs/internals/format/statefile.md.
var (
	identityTag  = [4]byte{'I', 'D', 'E', 'N'}
	hardStateTag = [4]byte{'H', 'A', 'R', 'D'}
)

// copyFormat returns the format of one of the two copies of a state file.
func copyFormat(kind Kind, base string, tag [4]byte, check func(*Target) ([]finding.Finding, error)) stateFormat {
	return stateFormat{
		kind: kind, pattern: base + ".[01]", check: check,
		matches: func(head []byte, _ int64) bool {
			// The header begins with the magic, two versions and the kind. The first version stands in for a damaged
			// magic.
			return len(head) >= 12 && [4]byte(head[8:]) == tag &&
				(string(head[:4]) == "CHSF" || binary.LittleEndian.Uint16(head[4:]) == 1)
		},
		regularName: func([]byte) string { return statefile.Names(base)[0] },
		unchecked:   "whether the other copy is intact, and whether this one is current",
	}
}

// verifyStateFile verifies a target that has a stateFormat.
func (v *verifier) verifyStateFile() error {
	t := v.t
	found, err := t.state.check(t)
	if t.Live && len(found) > 0 {
		// The read may have overlapped a write of the node.
		found, err = t.state.check(t)
	}
	if err != nil {
		found = append(found, t.unreadableFinding(t.Path, "file", err))
	}
	for _, f := range found {
		f.File = t.Path
		f.Record = t.Kind.String()
		f.Next = t.ScanCommand()
		if t.enclosingDir != "" {
			f.Next = t.reading(advice.Command("wal verify"), t.enclosingDir)
		}
		v.report(f)
	}
	v.addNote("%s was read alone; verify its data directory to learn %s", t.Path, t.state.unchecked)
	return nil
}

func checkIdentityCopy(t *Target) ([]finding.Finding, error) {
	return t.checkCopy(identityTag, datadir.FormatVersion, nil)
}

func checkManifestCopy(t *Target) ([]finding.Finding, error) {
	return t.checkCopy(wal.ManifestKind, wal.ManifestVersion, func(body []byte) error {
		_, err := wal.DecodeManifest(body)
		return err
	})
}

func checkCheckpointCopy(t *Target) ([]finding.Finding, error) {
	return t.checkCopy(logstate.CheckpointKind, logstate.CheckpointVersion, func(body []byte) error {
		_, err := logstate.UnmarshalCheckpoint(body)
		return err
	})
}

func checkHardStateCopy(t *Target) ([]finding.Finding, error) {
	c, err := t.examineRaftFile()
	if err != nil {
		return nil, err
	}
	return describeLoadError(c.HardStateErr)
}

// checkCopy loads the target as the only copy of a state file. decode may be nil.
func (t *Target) checkCopy(tag [4]byte, version uint16, decode func([]byte) error) ([]finding.Finding, error) {
	base, _ := statefile.Base(t.fs.from)
	f, err := statefile.Load(t.fs, base, tag, version, [16]byte{})
	if err == nil && decode != nil {
		err = decode(f.Body())
	}
	return describeLoadError(err)
}

// describeLoadError converts an error from loading or decoding the first copy of a state file.
func describeLoadError(err error) ([]finding.Finding, error) {
	if err == nil {
		return nil, nil
	}
	f := finding.Finding{Code: finding.BadSyntax, Verdict: finding.Corrupt, Evidence: err.Error()}
	if version, ok := errors.AsType[*statefile.VersionError](err); ok {
		f.Code = finding.FormatVersion
		f.Verdict = finding.UnknownVersion
		f.Evidence = fmt.Sprintf("unknown format version %d: use the release that wrote it, or a newer one",
			version.Version)
	}
	if unusable, ok := errors.AsType[*statefile.UnusableError](err); ok {
		c := unusable.Copies[0]
		if c.Err != nil {
			return nil, c.Err
		}
		f.Code = c.Code()
		f.Offset = c.Offset
		f.Evidence = string(c.Reason) + "; a node uses the other copy if that is intact"
	}
	return []finding.Finding{f}, nil
}

func isRaftSnapshot(head []byte, _ int64) bool { return bytes.HasPrefix(head, []byte("CHSS")) }

// raftSnapshotName names a snapshot by the index and the term in its header; see docs/internals/format/raftlog.md.
func raftSnapshotName(head []byte) string {
	var header [40]byte
	copy(header[:], head)
	index := binary.LittleEndian.Uint64(header[24:])
	term := binary.LittleEndian.Uint64(header[32:])
	return filepath.Join(datadir.SnapshotsDir, raftlog.SnapshotName(index, term))
}

// examineRaftFile reads the target as the only file of a Raft directory.
func (t *Target) examineRaftFile() (*raftlog.Contents, error) {
	return raftlog.Examine(raftlog.Options{FS: t.fs, Dir: filepath.Dir(t.fs.to)})
}

// RaftSnapshot returns a Raft directory that has only the target, which must be a RaftSnapshotFile.
func (t *Target) RaftSnapshot() *raftdump.Dir {
	return &raftdump.Dir{FS: t.fs, Path: filepath.Dir(t.fs.to), OnlyFile: t.Path}
}

func checkRaftSnapshot(t *Target) ([]finding.Finding, error) {
	c, err := t.examineRaftFile()
	if err != nil {
		return nil, err
	}
	described, err := t.RaftSnapshot().Snapshots()
	if err != nil {
		return nil, err
	}
	if len(c.Snapshots) == 0 || len(described) == 0 {
		return nil, errors.New("the file has been removed")
	}
	f := finding.Finding{Code: finding.BadChecksum, Verdict: finding.Corrupt, Evidence: described[0].Problem}
	switch stored := &c.Snapshots[0]; {
	case stored.ReadFailed:
		return nil, stored.Err
	case stored.UnknownVersion:
		f.Code = finding.FormatVersion
		f.Verdict = finding.UnknownVersion
	case described[0].Problem == "":
		return nil, nil
	case stored.Problem == "":
		f.Code = finding.BadSyntax // the checksums match, but the metadata cannot be decoded
	}
	return []finding.Finding{f}, nil
}

// isProducerSnapshot reports whether a file has the version of a producer snapshot, and the size that its count of
// entries implies.
func isProducerSnapshot(head []byte, size int64) bool {
	empty := segment.EncodeSnapshot(nil)
	if len(head) < len(empty) || !bytes.Equal(head[:2], empty[:2]) {
		return false
	}
	entrySize := len(segment.EncodeSnapshot(make([]segment.ProducerEntry, 1))) - len(empty)
	count := binary.BigEndian.Uint32(head[len(empty)-4:])
	return size == int64(len(empty))+int64(count)*int64(entrySize)
}

func checkProducerSnapshot(t *Target) ([]finding.Finding, error) {
	data, err := vfs.ReadFile(t.fs, t.fs.from, maxSmallFile)
	if err != nil {
		return nil, err
	}
	_, err = segment.DecodeSnapshot(data)
	if bad, ok := errors.AsType[*segment.Error](err); ok {
		return []finding.Finding{describeFault(bad)}, nil
	}
	return nil, err
}

func isSums(head []byte, _ int64) bool {
	sums, _, _ := segment.DecodeSums(head)
	return len(sums) > 0
}

func checkSums(t *Target) ([]finding.Finding, error) {
	data, err := vfs.ReadFile(t.fs, t.fs.from, maxSmallFile)
	if err != nil {
		return nil, err
	}
	_, end, faults := segment.DecodeSums(data)
	var found []finding.Finding
	for _, bad := range faults {
		f := describeFault(bad)
		if bad.Offset >= end && f.Verdict == finding.Corrupt {
			f.Verdict = finding.Ambiguous // no valid entry follows, so the write may have been interrupted
		}
		found = append(found, f)
	}
	return found, nil
}

// describeFault converts damage in an auxiliary file of a partition.
func describeFault(bad *segment.Error) finding.Finding {
	f := finding.Finding{
		Code: bad.Code, Verdict: finding.Corrupt, Offset: max(bad.Offset, 0),
		Evidence: bad.Detail + "; the file holds no records",
	}
	if bad.Code == finding.BadVersion {
		f.Verdict = finding.UnknownVersion
	}
	return f
}
