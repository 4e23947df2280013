package walinspect

import (
	"fmt"
	"path/filepath"
	"strings"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/kafkadir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/internal/advice"
)

// setNextCommand sets the command that the operator should run next for a finding, unless the finding already has one.
// The command either shows what is lost or repairs the damage.
func (t *Target) setNextCommand(f *finding.Finding) {
	if f.Next == "" {
		f.Next, f.Remedy = t.nextCommand(f)
	}
}

func (t *Target) nextCommand(f *finding.Finding) (command string, remedy finding.Remedy) {
	path := t.abs(f.File)
	inDataDir := t.Root != "" && !t.Kafka
	switch f.Verdict {
	case finding.UnknownVersion:
		return "chronik version", finding.Examine
	case finding.NoAccess:
		return "sudo chronik wal verify " + quote(t.Path), finding.Examine
	case finding.IOError:
		return "chronik wal verify " + quote(t.Path), finding.Examine // to be run when the device is readable again
	}
	if a, ok := t.kafkaAdvice(f); ok {
		return a.command, a.remedy
	}
	if inDataDir && corruptWith(finding.LogMissing, finding.FileMissing, finding.PartitionMissing)(f) {
		if command := t.renameCommand(path); command != "" {
			return command, finding.Rename
		}
	}
	if topic, number, ok := canReindex(f); inDataDir && ok {
		return fmt.Sprintf("chronik log reindex %s --partition %s", quote(t.Root),
			quote(logstate.DirName(topic, number))), finding.Rebuild
	}
	switch {
	case inDataDir && f.Code == finding.LogMissing: // there is nothing to dump
		return "chronik repair plan " + quote(t.Root), finding.Examine
	case f.Verdict == finding.Corrupt || f.Verdict == finding.Ambiguous:
		return "chronik wal dump --damaged " + quote(t.dumpablePath(path)), finding.Examine
	case inDataDir:
		// Startup truncates or repairs the damage, after saving a copy of the bytes.
		return t.serveCommand(), finding.Restart
	}
	return "chronik wal scan " + quote(t.Path), finding.Examine
}

// serveCommand returns the command that starts a node on the target's data directory.
func (t *Target) serveCommand() string { return t.membership().ServeCommand() }

// abs returns the full path of a file named in a finding. It is the inverse of rel.
func (t *Target) abs(file string) string {
	if t.Root == "" || filepath.IsAbs(file) {
		return file
	}
	return filepath.Join(t.Root, file)
}

// canReindex reports whether `chronik log reindex` can fix a finding by rebuilding a file from the batches and the
// checkpoint, and returns the partition.
func canReindex(f *finding.Finding) (topic string, number int32, ok bool) {
	if topic, number, ok = kafkadir.ParseDirName(filepath.Base(filepath.Dir(f.File))); !ok ||
		f.Code == finding.UnknownFile {
		return "", 0, false
	}
	kind, _, known := segment.ParseName(filepath.Base(f.File))
	switch kind {
	case segment.Log:
		return topic, number, known && (f.Code == finding.NoSum || f.Code == finding.BadSum)
	case segment.Snapshot:
		return "", 0, false // the node writes a new snapshot at the next segment roll
	}
	return topic, number, known
}

// dumpablePath returns the path closest to a file that Dump accepts as a target.
func (t *Target) dumpablePath(path string) string {
	switch filepath.Ext(path) {
	case ".log", walSuffix:
		return path
	}
	if t.Root != "" && strings.HasPrefix(path, filepath.Join(t.Root, datadir.TopicsDir)+string(filepath.Separator)) {
		return filepath.Dir(path)
	}
	return t.Path
}

// quote makes a path safe to paste into a shell.
func quote(path string) string { return advice.Quote(path) }
