package partition

import (
	"errors"
	"slices"
	"testing"
)

// TestTail checks that the tail keeps exactly the unflushed batches, and returns the memory of the others.
func TestTail(t *testing.T) {
	pool := NewPool(1 << 20)
	defer pool.Close()
	var tail tail
	appendBatch := func(offset int64) *chunk {
		raw, c := tail.copyBatch(pool, make([]byte, 100))
		span := batchSpan{base: offset, last: offset, from: len(c.buf) - len(raw), to: len(c.buf)}
		c.batches = append(c.batches, span)
		return c
	}
	first := appendBatch(0)
	rejected := &pendingWrite{base: 1, lsn: 7, prevActive: tail.active}
	appendBatch(1)
	tail.beginRoll(pendingRoll{base: 2, write: &pendingWrite{lsn: 8}})
	if appendBatch(2) == first {
		t.Error("one chunk has the batches of two segments")
	}
	tail.rollBack(rejected)
	if _, isPending := tail.nextRoll(); isPending || tail.active.base != 0 || tail.unflushedBytes(-1) != 100 {
		t.Errorf("after the rollback: %+v with %d bytes", tail, tail.unflushedBytes(-1))
	}
	second := appendBatch(1)
	if second == first {
		t.Error("a batch follows the bytes of a dropped one in the same chunk")
	}
	tail.markFlushed(first, 1)
	if tail.oldest() != second || tail.unflushedBytes(0) != 100 || tail.unflushedBytes(1) != 0 {
		t.Error("the second chunk is not all that remains after the first was flushed")
	}
	tail.release()
	if pool.Used() != 0 {
		t.Errorf("an empty tail uses %d bytes", pool.Used())
	}
}

// TestWaitersCompleteOnce checks that a waiting request is either completed or failed, and never both.
func TestWaitersCompleteOnce(t *testing.T) {
	var w waiters
	var failedAppends, deletions []int64
	for end := range int64(4) {
		w.forCommit = append(w.forCommit, &pendingWrite{
			end: end, done: func(Appended, error) { failedAppends = append(failedAppends, end) },
		})
		w.deletions = append(w.deletions, &pendingDeletion{
			to: end, done: func(logStart int64, _ error) { deletions = append(deletions, logStart) },
		})
	}
	cause := errors.New("failed")
	if w.forCommit.popUpTo(0) == nil || w.forCommit.popUpTo(0) != nil {
		t.Error("popUpTo(0) does not return exactly the append that ends at 0")
	}
	w.failAppends(nil, 1, Appended{}, cause).run()
	w.failAppends(nil, -1, Appended{}, cause).run()
	if want := []int64{2, 3, 1}; !slices.Equal(failedAppends, want) {
		t.Errorf("failed appends: %v, want %v", failedAppends, want)
	}
	w.completeDeletions(nil, 1, 9).run()
	w.failDeletions(nil, cause).run()
	w.failDeletions(nil, cause).run()
	if want := []int64{9, 9, -1, -1}; !slices.Equal(deletions, want) {
		t.Errorf("results of the deletions: %v, want %v", deletions, want)
	}
}

// TestStagingKeepsOrder checks that a ready append does not overtake an earlier one that is still being written.
func TestStagingKeepsOrder(t *testing.T) {
	var q staging
	first, second := &stagedAppend{}, &stagedAppend{ready: true}
	if !q.add(first) || len(q.claim()) != 1 || !q.add(second) {
		t.Error("an append after a claim is not the first unclaimed one")
	}
	if q.popReady() != nil {
		t.Error("the second append left the queue before the first")
	}
	first.ready = true
	if q.popReady() != first || !slices.Equal(q.claim(), []*stagedAppend{second}) {
		t.Error("the next round does not claim exactly the second append")
	}
}
