package partition

import (
	"math"
	"slices"

	"chronik.dev/chronik/broker/storage/logstate"
)

// ArchiveLimits are the offsets from which the records of a log must stay, because the archive still needs them.
type ArchiveLimits struct {
	Delete  int64 // for retention, and for the files of records below the log start
	Compact int64
}

// archiveLimits must be called without mu.
func (l *Log) archiveLimits() ArchiveLimits {
	if l.env.ArchiveLimits == nil {
		return ArchiveLimits{math.MaxInt64, math.MaxInt64}
	}
	return l.env.ArchiveLimits(l)
}

// keptRecords are the records below the log start that the archive can still read. A point that was taken before a
// DeleteRecords request needs them, and Kafka Streams sends such requests all the time. They are not kept across a
// restart. The fields are guarded by Log.mu.
type keptRecords struct {
	keptStart  int64                 // at most logStart
	keptEpochs []logstate.EpochEntry // of the offsets from keptStart to logStart
}

// keptEpochsLocked returns the leader epochs from keptStart on. The caller must not modify them.
func (l *Log) keptEpochsLocked() []logstate.EpochEntry {
	if len(l.keptEpochs) == 0 {
		return l.epochs
	}
	all := slices.Clip(l.keptEpochs)
	for _, e := range l.epochs {
		if e.Epoch > all[len(all)-1].Epoch {
			all = append(all, e)
		}
	}
	return all
}

// keepRecordsLocked must precede a move of the log start to an offset.
func (l *Log) keepRecordsLocked(to int64) {
	if l.env.ArchiveLimits == nil {
		l.keptStart = to
		return
	}
	l.keptEpochs = slices.Clone(logstate.TrimEpochs(l.keptEpochsLocked(), l.keptStart, to))
}

// releaseKeptRecords stops keeping the records below logStart that the archive has, and returns the offset from which
// the files must stay. The caller holds ioMu.
func (l *Log) releaseKeptRecords(logStart int64) int64 {
	l.mu.Lock()
	kept := l.keptStart
	l.mu.Unlock()
	if kept >= logStart {
		return logStart
	}
	limit := l.archiveLimits().Delete
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.keptStart = max(l.keptStart, min(limit, logStart)); l.keptStart == l.logStart {
		l.keptEpochs = nil
	}
	l.keptEpochs = logstate.TrimEpochs(l.keptEpochs, l.keptStart, l.logStart)
	return l.keptStart
}

// ArchiveState is a consistent snapshot of what the archive needs to know of a log.
type ArchiveState struct {
	First                     int64 // the lowest offset that a ReadRequest with Deleted can read
	Start, HighWatermark, End int64
	Epochs                    []logstate.EpochEntry // from First on
	LeaderEpoch               int32
	IsLeader                  bool
	// CleanedUpTo is an offset below which compaction may have used records to remove older ones, here or on the
	// replica from which this log was copied.
	CleanedUpTo int64
}

// ArchiveState returns the snapshot.
func (l *Log) ArchiveState() ArchiveState {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := ArchiveState{
		First: l.keptStart, Start: l.logStart, HighWatermark: l.highWatermark, End: l.logEnd,
		Epochs: slices.Clone(l.keptEpochsLocked()), LeaderEpoch: l.leaderEpoch, IsLeader: l.isLeaderLocked(),
	}
	// A log that is in its first epoch and its first segment is neither a copy nor compacted.
	if l.Config().Compact && (l.leaderEpoch > 0 || l.tail.active.base > 0) {
		s.CleanedUpTo = l.logEnd
	}
	return s
}

// ClosedEnd returns the end of the last closed segment that is committed, or 0. Retention and compaction can free only
// the records before it.
func (l *Log) ClosedEnd() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	if i := findSegment(l.segments.all, l.highWatermark); i > 0 {
		return l.segments.all[i].BaseOffset()
	}
	return 0
}
