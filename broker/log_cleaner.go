package broker

import (
	"context"
	"errors"
	"slices"
	"time"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/storage/partition"
)

// logCleaner deletes records that are no longer needed, by retention and by compaction. Each has its own goroutine.
type logCleaner struct {
	*nodeEnv
	life    *lifecycle
	meta    *metaClient
	logs    *logTable
	rounds  *reconcileRounds
	space   *diskSpace
	storage *localStorage
	clock   *clockMonitor
	txns    *txnRouter
	events  *cleanerEvents
}

// newLogCleaner creates the cleaner of a node.
func newLogCleaner(p *sharedParts, clock *clockMonitor, txns *txnRouter) *logCleaner {
	return &logCleaner{
		nodeEnv: p.nodeEnv,
		life:    p.life,
		meta:    p.meta,
		logs:    p.logs,
		rounds:  p.rounds,
		space:   p.space,
		storage: p.storage,
		clock:   clock,
		txns:    txns,
		events:  newCleanerEvents(p.logger),
	}
}

// runRetention calls retentionRound every log.retention.check.interval.ms, until the node closes.
func (c *logCleaner) runRetention() {
	for c.life.sleep(time.Duration(c.meta.Config().RetentionCheckIntervalMs()) * time.Millisecond) {
		c.retentionRound(c.clock.now().UnixMilli())
	}
}

// retentionRound rolls old segments and applies retention. It also does the node's other periodic maintenance: it
// retries what the reconciler could not do, and aborts hanging transactions.
func (c *logCleaner) retentionRound(nowMs int64) {
	// The caller has already read nowMs, so this check also detects a clock jump since then. Retention by size does not
	// depend on the clock, and runs in either case.
	byTime := c.clock.checkTrusted()
	if c.rounds.takeRetry() {
		ctx, cancel := context.WithTimeout(context.Background(), reconcileTimeout)
		if err := c.meta.retryReconcile(ctx); err != nil {
			c.logger.Warn("the partitions do not match the metadata yet; retrying", "error", err)
		}
		cancel()
	}
	image, lowOnSpace := c.meta.Image(), c.space.isLow()
	for _, l := range c.logs.openLogs() {
		if c.meta.isHidden(l.Identity().ID) {
			continue
		}
		if byTime {
			l.Roll(nowMs) // also expires producer state
		}
		// Retention would delete again what an undelete or a restore has just brought back.
		if isRecentlyRevealed(image.TopicsByID[l.Identity().ID], nowMs) && !lowOnSpace {
			continue
		}
		for _, d := range l.ApplyRetention(nowMs, byTime) {
			c.events.recordDeletion(l, d)
		}
	}
	if byTime {
		c.txns.abortHangingTransactions(nowMs)
	}
}

// runCompaction compacts the logs of compacted topics, one at a time, until the node closes.
func (c *logCleaner) runCompaction() {
	var failures map[*partition.Log]string
	for c.life.sleep(time.Duration(c.meta.Config().CleanerBackoffMs()) * time.Millisecond) {
		if now := c.clock.now(); c.clock.checkTrusted() { // tombstones and min.compaction.lag.ms depend on the clock
			failures = c.compactionRound(now.UnixMilli(), failures)
		}
	}
}

// compactionRound compacts each log once, and returns the errors. It logs only those that differ from the errors of the
// previous round.
func (c *logCleaner) compactionRound(nowMs int64, previous map[*partition.Log]string) map[*partition.Log]string {
	failures := map[*partition.Log]string{}
	throttle := compactionThrottle{config: c.meta.Config, ctx: c.life.Draining()}
	logs := slices.Clone(c.logs.openLogs())
	logs = slices.DeleteFunc(logs, func(l *partition.Log) bool {
		return !l.Config().Compact || c.meta.isHidden(l.Identity().ID)
	})
	c.prepareCompaction(nowMs, logs)
	for _, l := range logs {
		began := time.Now()
		err := l.Compact(partition.CompactOptions{
			Now: nowMs, KeyTableBytes: c.meta.Config().CleanerDedupeBytes(), Pace: throttle.wait,
			Done: func(r partition.CompactResult) { c.events.recordCompaction(l, r, time.Since(began)) },
		})
		// A shutdown interrupts compaction through the throttle, which is not a failure of the log.
		if c.life.Draining().Err() != nil {
			return previous
		}
		if err == nil || errors.Is(err, partition.ErrOffline) || errors.Is(err, partition.ErrDeleted) {
			continue
		}
		c.events.countCompactionFailure()
		failures[l] = err.Error()
		if previous[l] != failures[l] {
			c.logger.Warn("compaction failed and left the log unchanged; retrying", "partition", l.Name(), "error", err)
		}
	}
	return failures
}

// prepareCompaction enforces max.compaction.lag.ms. Only closed segments that a checkpoint covers are compacted, so it
// rolls the segments that are due, and takes one checkpoint for all logs that need it.
func (c *logCleaner) prepareCompaction(nowMs int64, logs []*partition.Log) {
	needsCheckpoint := false
	for _, l := range logs {
		needsCheckpoint = l.PrepareCompaction(nowMs) || needsCheckpoint
	}
	if !needsCheckpoint {
		return
	}
	// After a lack of space the previous checkpoint stays valid, and the next round tries again.
	if err := c.storage.checkpoint(); err != nil && !errors.Is(err, partition.ErrNoSpace) {
		c.life.fail(err)
	}
}

// compactionThrottle limits compaction to log.cleaner.io.max.bytes.per.second.
type compactionThrottle struct {
	config func() *config.Config
	ctx    context.Context // ends the waits
	due    time.Time       // when the bytes so far would have been processed at the limit
}

// throttleSlack is how far compaction may be ahead of the limit, because the timer would round shorter waits up.
const throttleSlack = 20 * time.Millisecond

func (t *compactionThrottle) wait(bytes int) error {
	now := time.Now()
	// Idle time earns no credit, which would otherwise allow a burst above the limit.
	if t.due.Before(now) {
		t.due = now
	}
	t.due = t.due.Add(time.Duration(float64(bytes) / t.config().CleanerBytesPerSecond() * float64(time.Second)))
	if ahead := t.due.Sub(now); ahead > throttleSlack {
		select {
		case <-t.ctx.Done():
		case <-time.After(ahead):
		}
	}
	return t.ctx.Err()
}
