package partition

import "math"

// Observer receives the events of a replicated log. Its methods are called by the appending goroutine and by the
// goroutine that commits the WAL, without mu held. They must not block or append.
type Observer interface {
	// Appended means that there are new records for the followers, which may not be fsynced yet.
	Appended()
	// Synced means that the WAL has fsynced or rejected a write; see Log.Offsets.
	Synced()
}

// SetObserver sets the observer, or removes it if o is nil.
func (l *Log) SetObserver(o Observer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.waiters.observer = o
}

// Commit tells the log what every in-sync replica has fsynced, according to the leader of leaderEpoch: all records
// before highWatermark, and the log start offset logStart. The high watermark follows as far as this log is fsynced,
// which completes waiting appends. Commit does nothing if the log is in another epoch or is not replicated.
func (l *Log) Commit(leaderEpoch int32, highWatermark, logStart int64) {
	l.mu.Lock()
	if l.hwLimit == unreplicated || leaderEpoch != l.leaderEpoch ||
		(highWatermark <= l.hwLimit && logStart <= l.isrLogStart) {
		l.mu.Unlock()
		return
	}
	// Neither limit decreases during an epoch, so a late call with older values cannot undo a newer one.
	l.hwLimit, l.isrLogStart = max(l.hwLimit, highWatermark), max(l.isrLogStart, logStart)
	ready := l.advanceHighWatermarkLocked(l.completeDeletionsLocked(nil))
	l.mu.Unlock()
	ready.run()
}

// resetHWLimitLocked lowers hwLimit at the start of a leader epoch. What the previous leader committed may cover
// records that this log no longer has.
func (l *Log) resetHWLimitLocked() {
	if l.hwLimit != unreplicated {
		l.hwLimit = l.highWatermark
	}
}

// pendingDeletion is a DeleteRecords request that is durable on this node and waits for the rest of the ISR.
type pendingDeletion struct {
	to   int64
	done func(logStart int64, err error)
}

// awaitDeletion completes a locally durable DeleteRecords request as soon as the ISR has the new log start.
func (l *Log) awaitDeletion(d *pendingDeletion) {
	l.mu.Lock()
	l.waiters.deletions = append(l.waiters.deletions, d)
	ready := l.completeDeletionsLocked(nil)
	// If the log shut down before the request was added, nothing else would ever complete it.
	if l.failure != nil {
		ready = l.waiters.failDeletions(ready, l.failure)
	}
	l.mu.Unlock()
	ready.run()
}

// completeDeletionsLocked appends to ready the callbacks of the deletions whose log start the whole ISR has fsynced.
func (l *Log) completeDeletionsLocked(ready completions) completions {
	if l.hwLimit == unreplicated {
		return l.waiters.completeDeletions(ready, math.MaxInt64, l.logStart)
	}
	return l.waiters.completeDeletions(ready, l.isrLogStart, l.logStart)
}
