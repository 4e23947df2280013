package partition

import (
	"fmt"

	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/broker/storage/wal"
)

// DeleteRecords advances the log start to upTo, or to the high watermark if upTo is -1. done is called once: with the
// new log start when every in-sync replica has fsynced it, or with an error such as ErrOffsetOutOfRange. The files of
// obsolete segments are deleted after the next checkpoint.
func (l *Log) DeleteRecords(upTo int64, done func(logStart int64, err error)) {
	l.mu.Lock()
	if upTo == -1 {
		upTo = l.highWatermark
	}
	err := l.checkWritableLocked()
	if err == nil && l.isFollower {
		err = fmt.Errorf("delete records of %s: another node is the leader: %w", l.name, ErrFencedLeaderEpoch)
	}
	// The log start must not pass the high watermark, because a new leader may lack the records after it.
	if err == nil && (upTo < 0 || upTo > l.highWatermark) {
		err = fmt.Errorf("delete records of %s below %d, the high watermark is %d: %w", l.name, upTo, l.highWatermark,
			ErrOffsetOutOfRange)
	}
	if err != nil || upTo <= l.logStart {
		start := l.logStart
		l.mu.Unlock()
		done(start, err)
		return
	}
	l.moveLogStartLocked(upTo, func(err error) {
		if err != nil {
			done(-1, err)
			return
		}
		l.awaitDeletion(&pendingDeletion{upTo, done})
	})
	l.mu.Unlock()
}

// moveLogStartLocked writes a LogStart frame, and applies the new log start once the frame is durable.
func (l *Log) moveLogStartLocked(to int64, done func(error)) {
	l.enqueueLocked([]wal.Frame{l.newFrameLocked(wal.LogStart, to, 0, nil)},
		&pendingWrite{finish: done, apply: func() {
			// On a follower an earlier append may have been rolled back. If the leader has sent its records again,
			// their frames follow this one, and the WAL may still reject them.
			start := max(l.logStart, min(to, l.syncedEnd))
			l.gate.note(l.env.Gate, &l.offsets)
			if l.env.ArchiveLimits == nil {
				l.kept.releaseBelow(start, start)
			} else {
				l.kept.keepUpTo(start, l.epochs)
			}
			l.logStart = start
			l.highWatermark = max(l.highWatermark, l.logStart)
			l.epochs = logstate.TrimEpochs(l.epochs, l.logStart, l.logEnd+1)
			l.notifyLocked()
		}})
}

// The settings by which retention deletes records.
const (
	RetentionMs    = "retention.ms"
	RetentionBytes = "retention.bytes"
)

// Deletion is a range of offsets that retention removes because of one setting.
type Deletion struct {
	First, End int64  // End is exclusive
	Bytes      int64  // size of the segments
	Setting    string // RetentionMs or RetentionBytes
	Limit      int64  // the value of the setting
}

// addDeletion appends d, or extends the last deletion if that has the same cause.
func addDeletion(all []Deletion, d Deletion) []Deletion {
	if last := len(all) - 1; last >= 0 && all[last].Setting == d.Setting {
		all[last].End, all[last].Bytes = d.End, all[last].Bytes+d.Bytes
		return all
	}
	return append(all, d)
}

// ApplyRetention enforces retention.bytes and, if byTime says that the clock can be trusted, retention.ms. It removes
// entire segments by advancing the log start, and returns the removed ranges in order. It does nothing for an
// internal topic, for a topic that is only compacted, and on a follower or a fed log, whose leader or source moves the
// log start.
func (l *Log) ApplyRetention(now int64, byTime bool) (deleted []Deletion) {
	cfg := l.cfg.Load()
	if !cfg.Delete || cfg.Internal || cfg.Fed {
		return nil
	}
	l.preloadTimestamps(cfg, now, byTime)
	l.ioMu.Lock()
	defer l.ioMu.Unlock()
	archived := l.archiveLimits().Delete
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.checkWritableLocked() != nil || l.isFollower {
		return nil
	}
	total := l.sizeLocked()
	// The frame of an earlier pass may not be durable yet, and its deletion must not be reported again.
	logStart := max(l.logStart, l.pendingRetention.Load())
	start := int64(-1)
	for i, s := range l.segments.all {
		if s.BaseOffset() == l.tail.active.base || i == len(l.segments.all)-1 {
			break // the active segment, or one whose roll has not been flushed
		}
		next := l.segments.all[i+1].BaseOffset()
		// As in Kafka, a segment is removed for size only if the rest of the log still has at least retention.bytes.
		tooLarge := cfg.RetentionBytes >= 0 && total-s.Size() >= cfg.RetentionBytes
		// Only a prefix of the log can be removed, and never a segment with uncommitted or unarchived records.
		if next > min(l.highWatermark, archived) || (!tooLarge && !isExpired(cfg, s, now, byTime)) {
			break
		}
		total -= s.Size()
		start = next
		// A segment that an earlier pass has removed stays in the list until the next checkpoint.
		if next > logStart {
			d := Deletion{max(s.BaseOffset(), logStart), next, s.Size(), RetentionMs, cfg.RetentionMs}
			if tooLarge {
				d.Setting, d.Limit = RetentionBytes, cfg.RetentionBytes
			}
			deleted = addDeletion(deleted, d)
		}
	}
	if active := l.segments.last(); active.BaseOffset() == l.tail.active.base && l.tail.active.size > 0 &&
		l.flushedEnd == l.logEnd &&
		(start == l.tail.active.base || len(l.segments.all) == 1) && isExpired(cfg, active, now, byTime) {
		// As in Kafka, an active segment whose records have all expired is rolled, and the next pass deletes it.
		l.rollLocked(cfg)
	}
	if start > logStart {
		l.pendingRetention.Store(start)
		l.moveLogStartLocked(start, func(error) { l.pendingRetention.CompareAndSwap(start, 0) })
	}
	return deleted
}

// preloadTimestamps loads the largest timestamps of the segments that ApplyRetention will examine, so that this I/O
// happens before it takes the locks that appends need.
func (l *Log) preloadTimestamps(cfg *logstate.Config, now int64, byTime bool) {
	l.filesMu.RLock()
	defer l.filesMu.RUnlock()
	l.mu.Lock()
	segs, err := l.segments.all, l.checkWritableLocked()
	l.mu.Unlock()
	if err != nil {
		return
	}
	for _, s := range segs {
		if s.Size() == 0 || !isExpired(cfg, s, now, byTime) {
			return
		}
	}
}

// isExpired reports whether every record of a segment is older than retention.ms. An unreadable segment is not expired.
func isExpired(c *logstate.Config, s *segment.Segment, now int64, byTime bool) bool {
	if !byTime || c.RetentionMs < 0 {
		return false
	}
	newest, err := s.RetentionTime()
	return err == nil && now-newest > c.RetentionMs
}
