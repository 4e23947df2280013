package broker

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
)

// reconcileRounds publishes the progress of the reconciler to the goroutines that wait for it.
type reconcileRounds struct {
	life *lifecycle
	last atomic.Pointer[reconcileRound] // only the reconciler replaces it
	// retryNeeded is set by requestRetry and cleared by takeRetry.
	retryNeeded atomic.Bool
}

// reconcileRound is the immutable result of one round of the reconciler.
type reconcileRound struct {
	index  uint64             // of the image that the round used
	failed map[[16]byte]error // by topic ID: why some of its partitions could not be opened
	next   chan struct{}      // closed when the next round has finished
}

// err returns the errors of all topics.
func (r *reconcileRound) err() error { return errors.Join(slices.Collect(maps.Values(r.failed))...) }

func newReconcileRounds(life *lifecycle) *reconcileRounds {
	r := &reconcileRounds{life: life}
	r.last.Store(&reconcileRound{next: make(chan struct{})})
	return r
}

// latest returns the last finished round.
func (r *reconcileRounds) latest() *reconcileRound { return r.last.Load() }

// publish records a finished round and wakes the goroutines that wait for it.
func (r *reconcileRounds) publish(index uint64, failed map[[16]byte]error) {
	// The new round is stored before the channel is closed, so that a woken goroutine finds it.
	previous := r.last.Swap(&reconcileRound{index: index, failed: failed, next: make(chan struct{})})
	close(previous.next)
}

// requestRetry records that a step of the reconciler has failed.
func (r *reconcileRounds) requestRetry() { r.retryNeeded.Store(true) }

// takeRetry reports whether a step has failed since the last call. The caller then requests another round. It is
// called after retention, and when a full disk has space again.
func (r *reconcileRounds) takeRetry() bool { return r.retryNeeded.Swap(false) }

// awaitIndex waits until a round has covered the command at a Raft index. It returns that round's error for topicID,
// which may be nil. The errors of other topics do not concern the command.
func (r *reconcileRounds) awaitIndex(ctx context.Context, index uint64, topicID []byte) error {
	round := r.latest()
	for round.index < index {
		if err := r.awaitNext(ctx, round); err != nil {
			return err
		}
		round = r.latest()
	}
	if len(topicID) != 16 {
		return nil
	}
	return round.failed[[16]byte(topicID)]
}

// awaitNext waits for the round after the given one.
func (r *reconcileRounds) awaitNext(ctx context.Context, round *reconcileRound) error {
	select {
	case <-round.next:
		return nil
	case <-r.life.Quit():
		return errorf(kerr.RequestTimedOut, "the node is stopping; the metadata command is committed")
	case <-ctx.Done():
		return errorf(kerr.RequestTimedOut,
			"the metadata command is committed, but the partitions on this node were not ready in time: %v", ctx.Err())
	}
}

// reconcileTimeout limits the wait for a retried round, and for the commit of TopicDropped commands.
const reconcileTimeout = 10 * time.Second
