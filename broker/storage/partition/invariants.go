package partition

import (
	"errors"
	"fmt"
)

// This file checks the invariants that the comments of the types state. See package invariants.

// progress is what a log had reached when its invariants were last checked.
type progress struct {
	logStart, highWatermark, syncedEnd, logEnd, flushedEnd int64

	truncations int
	rollbacks   int64
}

// newInvariantCheck returns the function that checks the state that mu guards.
func (l *Log) newInvariantCheck() func() error {
	var last progress
	return func() error {
		now := progress{
			logStart: l.logStart, highWatermark: l.highWatermark, syncedEnd: l.syncedEnd, logEnd: l.logEnd,
			flushedEnd: l.flushedEnd, truncations: l.segments.truncations, rollbacks: l.generation,
		}
		err := errors.Join(l.checkOffsets(), now.checkSince(last), l.checkLSNs(), l.checkTailLocked(), l.checkEpochs())
		last = now
		if err != nil {
			return fmt.Errorf("%s: %w", l.name, err)
		}
		return nil
	}
}

func (o *offsets) checkOffsets() error {
	if o.logStart > o.highWatermark || o.highWatermark > o.syncedEnd || o.syncedEnd > o.logEnd {
		return fmt.Errorf("want logStart %d <= highWatermark %d <= syncedEnd %d <= logEnd %d", o.logStart,
			o.highWatermark, o.syncedEnd, o.logEnd)
	}
	if o.flushedEnd > o.syncedEnd {
		return fmt.Errorf("want flushedEnd %d <= syncedEnd %d", o.flushedEnd, o.syncedEnd)
	}
	return nil
}

// checkSince checks that only a truncation or a rollback has lowered an offset.
func (p progress) checkSince(last progress) error {
	isTruncated := p.truncations != last.truncations
	isRolledBack := p.rollbacks != last.rollbacks
	hasLostDurable := p.highWatermark < last.highWatermark || p.syncedEnd < last.syncedEnd ||
		p.flushedEnd < last.flushedEnd
	switch {
	case p.logStart < last.logStart:
		return fmt.Errorf("the log start has fallen from %d to %d", last.logStart, p.logStart)
	case hasLostDurable && !isTruncated:
		return fmt.Errorf("an offset has fallen without a truncation, from %+v to %+v", last, p)
	case p.logEnd < last.logEnd && !isTruncated && !isRolledBack:
		return fmt.Errorf("the log end has fallen from %d to %d without a truncation or a rollback", last.logEnd,
			p.logEnd)
	}
	return nil
}

func (p *walPos) checkLSNs() error {
	if p.durableLSN > p.completedLSN || p.completedLSN > p.enqueuedLSN {
		return fmt.Errorf("want durableLSN %d <= completedLSN %d <= enqueuedLSN %d", p.durableLSN, p.completedLSN,
			p.enqueuedLSN)
	}
	return nil
}

// checkTailLocked checks the first and the last chunk. The others were the last one at an earlier check.
func (l *Log) checkTailLocked() error {
	first := l.tail.oldest()
	if first == nil {
		return nil
	}
	last := l.tail.chunks[len(l.tail.chunks)-1]
	if first.flushed >= len(first.batches) || last.flushed >= len(last.batches) {
		return errors.New("the tail has a chunk without an unflushed batch")
	}
	if last != first && last.flushed > 0 {
		return errors.New("a chunk after the first one has flushed batches")
	}
	from := first.firstUnflushed()
	end := last.batches[len(last.batches)-1].last + 1
	if from < l.flushedEnd || end > l.logEnd {
		return fmt.Errorf("the tail [%d, %d) is not within flushedEnd %d and logEnd %d", from, end, l.flushedEnd,
			l.logEnd)
	}
	return nil
}

// checkEpochs checks the last two entries. The others were the last ones at an earlier check.
func (r *role) checkEpochs() error {
	n := len(r.epochs)
	if n >= 2 && (r.epochs[n-2].Epoch >= r.epochs[n-1].Epoch || r.epochs[n-2].Start > r.epochs[n-1].Start) {
		return fmt.Errorf("the leader epochs %v do not ascend", r.epochs)
	}
	return nil
}

func (p *cleanerProgress) checkInvariants() error {
	if compactedBelow := p.compactedBelow.Load(); p.cleanedTo > compactedBelow {
		return fmt.Errorf("want cleanedTo %d <= compactedBelow %d", p.cleanedTo, compactedBelow)
	}
	return nil
}
