package replica

import (
	"maps"
	"slices"
	"sync"
	"time"
)

// A replica is idle if the passing of time cannot change its state. The ticker skips it until an append, an fsync, a
// message or new metadata activates it.

// activeLogs is the set of the replicas that are not idle.
type activeLogs struct {
	mu   sync.Mutex // no other lock is taken while it is held
	logs map[*replicatedLog]struct{}
}

func (a *activeLogs) list() []*replicatedLog {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Collect(maps.Keys(a.logs))
}

// activate includes the replica in the next tick. The caller must hold mu, or have completed its change.
func (rl *replicatedLog) activate() {
	if rl.changed.Load() || rl.changed.Swap(true) {
		return
	}
	a := &rl.m.active
	a.mu.Lock()
	defer a.mu.Unlock()
	a.logs[rl] = struct{}{}
}

// deactivate excludes the replica from further ticks, unless it has changed since the current one began.
func (rl *replicatedLog) deactivate() {
	a := &rl.m.active
	a.mu.Lock()
	defer a.mu.Unlock()
	if !rl.changed.Load() {
		delete(a.logs, rl)
	}
}

// isIdleFollowerLocked reports whether a follower has neither a session to retry, nor a log to verify, nor failures to
// report.
func (rl *replicatedLog) isIdleFollowerLocked() bool {
	return rl.failures == 0 && (rl.leader == nil || (rl.replica.following && !rl.replica.unverified))
}

// Suspend reports whether a leader is idle: no proposal is open, and every follower has the whole log, except those
// outside the ISR that have not reported. If so, ProposeISRChange need not be called until something changes.
func (c *Core) Suspend() bool {
	if c.proposed != nil || len(c.maybeInISR) > 0 {
		return false
	}
	for _, n := range c.assignment.Replicas {
		if synced, _ := c.syncedBy(n); synced < c.ends.End && (synced >= 0 || slices.Contains(c.assignment.ISR, n)) {
			return false
		}
	}
	for _, f := range c.followers {
		f.wasIdle = f.synced >= c.ends.End
	}
	return true
}

// Resume must precede the first ProposeISRChange after Suspend. The time in between does not count as lag.
func (c *Core) Resume(now time.Duration) {
	for _, f := range c.followers {
		if f.wasIdle {
			f.wasIdle = false
			f.caughtUpAt, f.catchUpOffset, f.catchUpOffsetAt = now, c.ends.End, now
		}
	}
}

// ActiveStates returns the states of the replicas that are not idle. They include every partition that this node leads
// and in which a follower is known to lack records.
func (m *Manager) ActiveStates() []State {
	var states []State
	for _, p := range m.active.list() {
		states = append(states, p.state())
	}
	return states
}
