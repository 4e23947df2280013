package node

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
)

// ReconcileRounds publishes the progress of the reconciler to the goroutines that wait for it.
type ReconcileRounds struct {
	life *Lifecycle
	last atomic.Pointer[ReconcileRound] // only the reconciler replaces it
	// retryNeeded is set by RequestRetry and cleared by TakeRetry.
	retryNeeded atomic.Bool
	// fullRoundNeeded is set by RequestRetry and MetaClient.WakeReconciler, and cleared by TakeFullRound.
	fullRoundNeeded atomic.Bool
}

// ReconcileRound is the immutable result of one round of the reconciler.
type ReconcileRound struct {
	Index  uint64             // of the image that the round used
	Failed map[[16]byte]error // by topic ID: why some of its partitions could not be opened
	next   chan struct{}      // closed when the next round has finished
}

// err returns the errors of all topics.
func (r *ReconcileRound) err() error { return errors.Join(slices.Collect(maps.Values(r.Failed))...) }

func newReconcileRounds(life *Lifecycle) *ReconcileRounds {
	r := &ReconcileRounds{life: life}
	r.last.Store(&ReconcileRound{next: make(chan struct{})})
	return r
}

// Latest returns the last finished round.
func (r *ReconcileRounds) Latest() *ReconcileRound { return r.last.Load() }

// Publish records a finished round and wakes the goroutines that wait for it.
func (r *ReconcileRounds) Publish(index uint64, failed map[[16]byte]error) {
	// The new round is stored before the channel is closed, so that a woken goroutine finds it.
	previous := r.last.Swap(&ReconcileRound{Index: index, Failed: failed, next: make(chan struct{})})
	close(previous.next)
}

// RequestRetry records that a step of the reconciler has failed.
func (r *ReconcileRounds) RequestRetry() {
	r.retryNeeded.Store(true)
	r.fullRoundNeeded.Store(true)
}

// TakeFullRound reports whether something other than the metadata has given the reconciler work since the last call.
func (r *ReconcileRounds) TakeFullRound() bool { return r.fullRoundNeeded.Swap(false) }

// TakeRetry reports whether a step has failed since the last call. The caller then requests another round. It is
// called after retention, and when a full disk has space again.
func (r *ReconcileRounds) TakeRetry() bool { return r.retryNeeded.Swap(false) }

// AwaitIndex waits until a round has covered the command at a Raft index. It returns that round's error for topicID,
// which may be nil. The errors of other topics do not concern the command.
func (r *ReconcileRounds) AwaitIndex(ctx context.Context, index uint64, topicID []byte) error {
	round := r.Latest()
	for round.Index < index {
		if err := r.AwaitNext(ctx, round); err != nil {
			return err
		}
		round = r.Latest()
	}
	if len(topicID) != 16 {
		return nil
	}
	return round.Failed[[16]byte(topicID)]
}

// AwaitNext waits for the round after the given one.
func (r *ReconcileRounds) AwaitNext(ctx context.Context, round *ReconcileRound) error {
	select {
	case <-round.next:
		return nil
	case <-r.life.Quit():
		return Errorf(kerr.RequestTimedOut, "the node is stopping; the metadata command is committed")
	case <-ctx.Done():
		return Errorf(kerr.RequestTimedOut,
			"the metadata command is committed, but the partitions on this node were not ready in time: %v", ctx.Err())
	}
}

// ReconcileTimeout limits the wait for a retried round, and for the commit of TopicDropped commands.
const ReconcileTimeout = 10 * time.Second
