package node

import (
	"fmt"
	"maps"
	"path/filepath"
	"sync"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/broker/storage/wal/inspector"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/vfs"
)

// IncidentLog writes the node's incidents to incidents.jsonl and to the logger.
type IncidentLog struct {
	*Env

	mu          sync.Mutex
	counts      map[string]int // calls of Report, by class
	lastWarning string         // see WarnOnce
}

func newIncidentLog(env *Env) *IncidentLog {
	return &IncidentLog{Env: env, counts: map[string]int{}}
}

// incidentClasses maps the class of a partition.Incident to one of the fixed classes of incidents.jsonl.
var incidentClasses = map[string]datadir.Class{
	"replica-diverged":  datadir.Ambiguous,
	"partition-stopped": datadir.Offline,
	"partition-damaged": datadir.Corrupt,
	"partition-moved":   datadir.Quarantined,
	"trash-purged":      datadir.TrashPurged,
	"clock-jump":        datadir.ClockJump,
	"journal-cap":       datadir.WALFull,
	"transaction-hung":  datadir.TxnHung,
	"archive-gap":       datadir.ArchiveGap,
	"archive-retired":   datadir.Truncated,
	"mirror-stopped":    datadir.MirrorStopped,
	"mirror-gap":        datadir.MirrorGap,
}

// Report counts an incident, logs it, and appends it to the file, unless the file already has one with the same class,
// partition and message.
func (l *IncidentLog) Report(i partition.Incident) {
	l.mu.Lock()
	l.counts[i.Class]++
	l.mu.Unlock()
	l.Logger.Error("incident", "class", i.Class, "partition", i.Partition, "message", i.Message, "next", i.Next)
	class, ok := incidentClasses[i.Class]
	if !ok {
		class = datadir.Offline
	}
	entry := datadir.Incident{Class: class, Topic: i.Partition, Reason: i.Message, Message: i.Message, Next: i.Next}
	if _, err := l.Dir.Report(entry); err != nil {
		l.LogWriteFailure(fmt.Errorf("%s: %w", l.Dir.Path(datadir.IncidentsFile), err))
	}
}

// Append appends an incident to the file without counting or logging it.
func (l *IncidentLog) Append(i datadir.Incident) {
	if _, err := l.Dir.Report(i); err != nil {
		l.LogWriteFailure(err)
	}
}

// LogWriteFailure logs that the file could not be written. That never stops the node.
func (l *IncidentLog) LogWriteFailure(err error) {
	l.Logger.Error("cannot write the incident log", "error", err)
}

// ReportStateLoss records that a subdirectory of the data directory was lost or rolled back. keptIn is where its
// remains were moved, or empty. Each loss gets its own entry, even if an identical one exists.
func (l *IncidentLog) ReportStateLoss(subdir, keptIn, message string, cause error) {
	next := l.DoctorCommand()
	if keptIn != "" {
		message += "; the remaining files are in " + keptIn
		next = advice.Program("ls -l", l.Dir.Path(filepath.Dir(keptIn))).Line()
	}
	l.Logger.Warn(message, "cause", cause)
	_, err := l.Dir.ReportEvent(datadir.Incident{
		Class: datadir.Corrupt, File: subdir, Reason: cause.Error(), Evidence: keptIn, Message: message, Next: next,
	})
	if err != nil {
		l.LogWriteFailure(err)
	}
}

// ReportAcceptedLoss records that an operator has accepted the loss of records. what describes them. first and
// last are their offsets, or 0 if unknown.
func (l *IncidentLog) ReportAcceptedLoss(t *metadata.Topic, index int32, first, last int64, what string) {
	message := fmt.Sprintf("partition %s continues after an unclean election without %s",
		logstate.DirName(t.Name, index), what)
	l.Logger.Error(message)
	l.Append(datadir.Incident{
		Class: datadir.Truncated, Topic: t.Name, TopicID: fmt.Sprintf("%x", t.ID), Partition: index,
		FirstOffset: first, LastOffset: last, Reason: what, Message: message, Next: StatusCommand,
	})
}

// SaveTornRaftTail copies the torn tail of the Raft log to evidence/ before it is truncated, and records an incident.
func (l *IncidentLog) SaveTornRaftTail(d inspector.Damage) error {
	// The tail was never acknowledged, so the node starts even if the disk has no space for the copy or the incident.
	name := fmt.Sprintf("raft-%s-%d", filepath.Base(d.File), d.Offset)
	saved, err := datadir.SaveEvidenceRange(l.FS, l.Dir.Path(), name, d.File, d.Offset, d.Length)
	if err != nil {
		l.Logger.Warn("the startup keeps no copy of the torn tail of the Raft log", "error", err)
	}
	_, err = l.Dir.Report(datadir.Incident{
		Class: datadir.Torn, File: filepath.Join(datadir.RaftDir, filepath.Base(d.File)),
		Offset: d.Offset, Length: d.Length, FirstLSN: d.FirstLSN, LastLSN: d.LastLSN, Reason: d.Reason, Evidence: saved,
		Message: "the torn tail of the Raft log was truncated: " + d.Evidence, Next: l.DoctorCommand(),
	})
	if vfs.IsResourceExhausted(err) {
		l.LogWriteFailure(err)
		return nil
	}
	return err
}

// WarnOnce logs a warning unless it repeats the previous one.
func (l *IncidentLog) WarnOnce(message, cause, next string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if text := message + cause + next; text != l.lastWarning {
		l.lastWarning = text
		l.Logger.Warn(message, "cause", cause, "next", next)
	}
}

// CountsByClass returns how many incidents this process has reported.
func (l *IncidentLog) CountsByClass() map[string]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.counts)
}
