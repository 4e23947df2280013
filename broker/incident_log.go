package broker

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
)

// incidentLog writes the node's incidents to incidents.jsonl and to the logger.
type incidentLog struct {
	*nodeEnv

	mu          sync.Mutex
	counts      map[string]int // calls of report, by class
	lastWarning string         // see warnOnce
}

func newIncidentLog(env *nodeEnv) *incidentLog {
	return &incidentLog{nodeEnv: env, counts: map[string]int{}}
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
}

// report counts an incident, logs it, and appends it to the file, unless the file already has one with the same class,
// partition and message.
func (l *incidentLog) report(i partition.Incident) {
	l.mu.Lock()
	l.counts[i.Class]++
	l.mu.Unlock()
	l.logger.Error("incident", "class", i.Class, "partition", i.Partition, "message", i.Message, "next", i.Next)
	class, ok := incidentClasses[i.Class]
	if !ok {
		class = datadir.Offline
	}
	entry := datadir.Incident{Class: class, Topic: i.Partition, Reason: i.Message, Message: i.Message, Next: i.Next}
	if _, err := l.dir.Report(entry); err != nil {
		l.logWriteFailure(fmt.Errorf("%s: %w", l.dir.Path(datadir.IncidentsFile), err))
	}
}

// append appends an incident to the file without counting or logging it.
func (l *incidentLog) append(i datadir.Incident) {
	if _, err := l.dir.Report(i); err != nil {
		l.logWriteFailure(err)
	}
}

// logWriteFailure logs that the file could not be written. That never stops the node.
func (l *incidentLog) logWriteFailure(err error) {
	l.logger.Error("cannot write the incident log", "error", err)
}

// reportStateLoss records that a subdirectory of the data directory was lost or rolled back. keptIn is where its
// remains were moved, or empty. Each loss gets its own entry, even if an identical one exists.
func (l *incidentLog) reportStateLoss(subdir, keptIn, message string, cause error) {
	next := l.doctorCommand()
	if keptIn != "" {
		message += "; the remaining files are in " + keptIn
		next = "ls -l " + advice.Quote(l.dir.Path(filepath.Dir(keptIn)))
	}
	l.logger.Warn(message, "cause", cause)
	_, err := l.dir.ReportEvent(datadir.Incident{
		Class: datadir.Corrupt, File: subdir, Reason: cause.Error(), Evidence: keptIn, Message: message, Next: next,
	})
	if err != nil {
		l.logWriteFailure(err)
	}
}

// reportAcceptedLoss records that an operator has accepted the loss of records. what describes them.
func (l *incidentLog) reportAcceptedLoss(t *metadata.Topic, index int32, lost logstate.OffsetRange, what string) {
	message := fmt.Sprintf("partition %s continues after an unclean election without %s",
		logstate.DirName(t.Name, index), what)
	l.logger.Error(message)
	l.append(datadir.Incident{
		Class: datadir.Truncated, Topic: t.Name, TopicID: fmt.Sprintf("%x", t.ID), Partition: index,
		FirstOffset: lost.First, LastOffset: lost.Last, Reason: what, Message: message, Next: statusCommand,
	})
}

// saveTornRaftTail copies the torn tail of the Raft log to evidence/ before it is truncated, and records an incident.
func (l *incidentLog) saveTornRaftTail(d inspector.Damage) error {
	// An error is returned to the caller, so that the tail is not truncated without a copy and a record of it.
	name := fmt.Sprintf("raft-%s-%d", filepath.Base(d.File), d.Offset)
	saved, err := datadir.SaveEvidenceRange(l.fs, l.dir.Path(), name, d.File, d.Offset, d.Length)
	if err != nil {
		return err
	}
	_, err = l.dir.Report(datadir.Incident{
		Class: datadir.Torn, File: filepath.Join(datadir.RaftDir, filepath.Base(d.File)),
		Offset: d.Offset, Length: d.Length, FirstLSN: d.FirstLSN, LastLSN: d.LastLSN, Reason: d.Reason, Evidence: saved,
		Message: "the torn tail of the Raft log was truncated: " + d.Evidence, Next: l.doctorCommand(),
	})
	return err
}

// warnOnce logs a warning unless it repeats the previous one.
func (l *incidentLog) warnOnce(message, cause, next string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if text := message + cause + next; text != l.lastWarning {
		l.lastWarning = text
		l.logger.Warn(message, "cause", cause, "next", next)
	}
}

// countsByClass returns how many incidents this process has reported.
func (l *incidentLog) countsByClass() map[string]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.counts)
}
