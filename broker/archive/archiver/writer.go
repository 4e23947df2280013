package archiver

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/archiver/archiverpb"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/internal/tick"
)

var errNotWriter = errors.New("the active controller has changed; try again")

// writer is the role of the active controller. It takes points for as long as it has the role. It writes manifests in
// sessions, each with a writer ID of its own; a new one begins whenever the head is uncertain.
type writer struct {
	*Archiver
	points pointTaker
	check  fullCheck
	tasks  chan task
	done   <-chan struct{}
	// undeleted says why the last maintenance has left objects in the store. It is nil if there is no such problem.
	undeleted atomic.Pointer[condition.Condition]
	// Only the goroutine of run uses these fields.
	consumed positions // at the last point that has left the queue
	claim    ownClaim
}

// task is a Flush, TakeOver or Check request, which the writer's goroutine carries out.
type task struct {
	caller   context.Context
	request  *archiverpb.Request
	deadline time.Time
	result   chan taskResult // has room for the result
}

type taskResult struct {
	response *archiverpb.Response
	err      error
}

// runWriter writes the archive until ctx ends or this node is no longer the active controller.
func (a *Archiver) runWriter(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	w := &writer{Archiver: a, tasks: make(chan task), done: ctx.Done(), consumed: positions{}}
	w.points.Archiver, w.points.limit, w.points.wholeAt = a, minGateLimit, time.Now()
	w.points.nodes = map[int32]*nodeReport{}
	a.health.setWriting(true)
	defer a.health.setWriting(false)
	a.writer.Store(w)
	defer a.writer.Store(nil)
	var wg sync.WaitGroup
	wg.Go(func() { repeat(ctx, a.Timing.Point, func() { w.points.take(ctx) }) })
	wg.Go(func() { w.run(ctx) })
	for a.shouldWrite() && tick.Sleep(ctx, a.Timing.Point/10) {
	}
	cancel()
	wg.Wait()
}

// submit passes a request to the writer's goroutine, and waits for the result.
func (w *writer) submit(ctx context.Context, request *archiverpb.Request) (*archiverpb.Response, error) {
	t := task{ctx, request, time.Now().Add(w.Timing.Flush), make(chan taskResult, 1)}
	for tasks := w.tasks; ; {
		select {
		case tasks <- t:
			tasks = nil
		case r := <-t.result:
			return r.response, r.err
		case <-w.done:
			return nil, errNotWriter
		case <-ctx.Done():
			return nil, errors.New("the store or another node did not respond in time")
		}
	}
}

// run runs one session after the other.
func (w *writer) run(ctx context.Context) {
	isRegistered, id := false, archive.NewWriterID()
	for ctx.Err() == nil {
		// The store is checked before the ID is committed, so that a long outage does not fill the list of writers.
		catalog, err := w.loadHead(ctx)
		if err != nil && ctx.Err() == nil && w.markDeparture(ctx) {
			isRegistered = false // the mark has become the last of the writers
		}
		if err == nil && !isRegistered {
			err = w.Commit(ctx, &metapb.BeginArchiveWriter{Writer: id, NodeId: w.NodeID})
			isRegistered = err == nil
		}
		if err == nil && catalog.Head().GetName() != w.Image().Archive.Head {
			continue // the previous writer has committed one more manifest
		}
		if err == nil {
			if w.claim.name != "" || len(w.Image().Archive.Histories) > 0 {
				w.withdrawClaims(ctx, "")
			}
			if err = w.adoptUncommitted(ctx, id, catalog); err == nil {
				err = newSession(w, id, catalog).run(ctx)
			}
			isRegistered, id = false, archive.NewWriterID()
		}
		if ctx.Err() == nil {
			err = w.claimHistory(ctx, err)
			w.health.record(writing, err)
			w.pause(ctx, err)
		}
	}
}

// markDeparture records that the cluster serves although the store does not confirm its head, and reports whether it
// has tried to. The next startup would otherwise take unknown manifests for the continuation of the present logs.
func (w *writer) markDeparture(ctx context.Context) bool {
	if !w.Image().Archive.FollowsHead() {
		return false
	}
	// After an error, the next attempt to begin a session repeats this.
	_ = w.Commit(ctx, &metapb.BeginArchiveWriter{Writer: metadata.DepartedMark, NodeId: w.NodeID})
	return true
}

// loadHead checks that the store continues this cluster's head, and returns the catalog as of that head.
func (w *writer) loadHead(ctx context.Context) (*archive.Catalog, error) {
	if err := w.checkOriginal(ctx); err != nil {
		return nil, err
	}
	state := w.Image().Archive
	if err := checkBeforeWriting(ctx, w.Store, state); err != nil {
		return nil, err
	}
	if state.Head == "" {
		if err := w.checkBeginning(ctx); err != nil {
			return nil, err
		}
	}
	catalog, err := archive.LoadCatalog(ctx, w.Store, headOf(state))
	if archive.IsDamage(err) {
		return nil, unusableHead(err)
	}
	return catalog, err
}

// pause waits before the next session, and serves the requests that arrive meanwhile.
func (w *writer) pause(ctx context.Context, cause error) {
	delay := w.Timing.Point
	stop, isStopped := errors.AsType[*StopError](cause)
	if isStopped {
		delay = w.Timing.Manifest
	}
	select {
	case <-ctx.Done():
	case <-time.After(delay):
	case t := <-w.tasks:
		if r := t.request.GetTakeOver(); r != nil && isStopped {
			result, err := w.takeOver(ctx, t.caller, stop, r)
			t.result <- taskResult{&archiverpb.Response{TakenOver: result}, err}
		} else if t.request.GetCheck() != nil && isStopped {
			// The operator may just have removed the cause, as with the last copy of a move.
			_, err := w.loadHead(ctx)
			if err == nil {
				w.check.request()
			}
			t.result <- taskResult{&archiverpb.Response{}, err}
		} else {
			t.result <- taskResult{err: cause}
		}
	}
}
