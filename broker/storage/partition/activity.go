package partition

import (
	"container/list"
	"sync"
	"sync/atomic"
)

// Activity records what happens in all logs of a node, so that periodic work can skip the idle ones. The zero value is
// ready for use.
type Activity struct {
	producedRecords, producedBytes atomic.Uint64
	fetchedRecords, fetchedBytes   atomic.Uint64

	// period counts the calls of ChangedSince. Only a log's first change in a period takes mu.
	period atomic.Uint64

	mu     sync.Mutex // taken after Log.mu
	recent list.List  // of *Log, with the latest period first
}

// activityEntry is a log's place in Activity.recent. It changes only while both Log.mu and Activity.mu are held.
type activityEntry struct {
	element *list.Element
	period  uint64
}

// Traffic returns the traffic of all logs, including those that are no longer open.
func (a *Activity) Traffic() Traffic {
	return Traffic{a.producedRecords.Load(), a.producedBytes.Load(), a.fetchedRecords.Load(), a.fetchedBytes.Load()}
}

// ChangedSince returns the logs whose high watermark, log start, role, name, configuration or error has changed since
// the call that returned the given period. It also returns the period for the next call.
func (a *Activity) ChangedSince(period uint64) (logs []*Log, next uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for e := a.recent.Front(); e != nil && e.Value.(*Log).activity.period >= period; e = e.Next() {
		logs = append(logs, e.Value.(*Log))
	}
	return logs, a.period.Add(1)
}

// noteChangeLocked makes ChangedSince report the log.
func (l *Log) noteChangeLocked() {
	a := l.env.Activity
	// A caller of ChangedSince that ends the period after this check gets the log, and waits for mu to read it.
	if a == nil || (l.activity.element != nil && l.activity.period == a.period.Load()) {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if l.activity.element == nil {
		l.activity.element = a.recent.PushFront(l)
	}
	// This has no effect after unregister.
	a.recent.MoveToFront(l.activity.element)
	l.activity.period = a.period.Load()
}

// unregister removes the references of the Env to a log that was dropped or replaced.
func (l *Log) unregister() {
	l.env.Pool.removeLog(l)
	if a := l.env.Activity; a != nil {
		a.mu.Lock()
		defer a.mu.Unlock()
		if l.activity.element != nil {
			a.recent.Remove(l.activity.element)
		}
	}
}
