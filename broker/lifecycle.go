package broker

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"chronik.dev/chronik/broker/metadata"
)

// lifecycle tracks whether a node is ready, shutting down or failed. Any goroutine may use it.
type lifecycle struct {
	*nodeEnv

	listeners atomic.Pointer[[]metadata.Endpoint] // nil until the first registration has succeeded
	ready     atomic.Bool                         // set by markReady, cleared by Drain and fail
	leaving   atomic.Bool                         // a controlled shutdown has begun

	draining context.Context
	drain    context.CancelFunc
	alive    context.Context
	endAlive context.CancelFunc
	quit     chan struct{}

	failOnce sync.Once
	failed   chan struct{}
	failure  error // written before failed is closed
}

func newLifecycle(env *nodeEnv) *lifecycle {
	l := &lifecycle{nodeEnv: env, quit: make(chan struct{}), failed: make(chan struct{})}
	l.draining, l.drain = context.WithCancel(context.Background())
	l.alive, l.endAlive = context.WithCancel(context.Background())
	return l
}

// Quit returns a channel that is closed when the node begins to close. It ends the background goroutines.
func (l *lifecycle) Quit() <-chan struct{} { return l.quit }

// Alive returns a context that ends when the node fails or begins to close.
func (l *lifecycle) Alive() context.Context { return l.alive }

// Draining returns a context that ends with Drain or endWaits. It ends the waits that could delay a shutdown.
func (l *lifecycle) Draining() context.Context { return l.draining }

// endWaits ends the context of Draining, when the node finds that it must leave its cluster.
func (l *lifecycle) endWaits() { l.drain() }

// markRegistered records the listeners with which this process has registered as a broker.
func (l *lifecycle) markRegistered(endpoints []metadata.Endpoint) { l.listeners.Store(&endpoints) }

// forgetRegistration returns to the state before markRegistered, so that a test can act as a node that is starting.
func (l *lifecycle) forgetRegistration() { l.listeners.Store(nil) }

// markReady records that the node may serve clients.
func (l *lifecycle) markReady() { l.ready.Store(true) }

// isReady reports whether the node may serve clients.
func (l *lifecycle) isReady() bool { return l.ready.Load() }

// beginLeaving records that a controlled shutdown has begun. It returns false if one had begun before.
func (l *lifecycle) beginLeaving() bool { return !l.leaving.Swap(true) }

// isLeaving reports whether a controlled shutdown has begun.
func (l *lifecycle) isLeaving() bool { return l.leaving.Load() }

// Listeners returns the addresses that were given to markRegistered.
func (l *lifecycle) Listeners() []metadata.Endpoint {
	if endpoints := l.listeners.Load(); endpoints != nil {
		return *endpoints
	}
	return nil
}

// isRegistered reports whether this process has registered as a broker.
func (l *lifecycle) isRegistered() bool { return l.listeners.Load() != nil }

// isServing reports whether the node is ready and has not begun a controlled shutdown.
func (l *lifecycle) isServing() bool { return l.ready.Load() && !l.leaving.Load() }

// Failed returns a channel that is closed when the node has stopped itself, for example after a disk failure. Err
// returns the reason.
func (l *lifecycle) Failed() <-chan struct{} { return l.failed }

// Err returns why the node has stopped itself, or nil if it has not.
func (l *lifecycle) Err() error {
	select {
	case <-l.failed:
		return l.failure
	default:
		return nil
	}
}

// fail marks the node as failed, for a reason that requires a restart. Only the first reason is kept.
func (l *lifecycle) fail(err error) {
	l.failOnce.Do(func() {
		l.failure = err
		l.ready.Store(false)
		l.logger.Error("the node is stopping after a fatal error", "cause", err)
		close(l.failed)
		// The context ends last, so that a goroutine that it wakes finds the failure in Err.
		l.endAlive()
	})
}

// Drain announces a shutdown, before the listeners close. The node is no longer ready, and appends that wait for space
// in the WAL are rejected, so that no client delays the shutdown. Everything else still works.
func (l *lifecycle) Drain() {
	l.ready.Store(false)
	l.drain()
}

// beginClose signals the background goroutines to return. It is called once.
func (l *lifecycle) beginClose() {
	close(l.quit)
	l.endAlive()
}

// sleep waits for d. It returns false as soon as the node is closing.
func (l *lifecycle) sleep(d time.Duration) bool {
	select {
	case <-l.quit:
		return false
	case <-time.After(d):
		return true
	}
}
