package mirror

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chronik.dev/chronik/broker/metadata"
)

// requestLife is how long a group counts as waiting after a client was last turned away.
const requestLife = 15 * time.Second

// groupGate keeps clients out of the groups that still belong to the source, and remembers which ones they want.
type groupGate struct {
	copiesOffsets atomic.Bool   // some topic of the link does
	wake          chan struct{} // has a value when a client wants a group for the first time

	mu       sync.Mutex
	wanted   map[string]time.Time // when a client was last turned away
	admitted map[string]bool      // that have moved without waiting; the metadata does not show that yet
}

func (g *groupGate) init() {
	g.wake, g.wanted, g.admitted = make(chan struct{}, 1), map[string]time.Time{}, map[string]bool{}
	g.copiesOffsets.Store(true) // until the topics have been looked at
}

// AdmitGroup implements coordinator.Options.AdmitGroup. A group moves with its first join or commit here, once it has
// no members on the source and its last offsets have been copied. A rolling deployment therefore repeats no record.
func (m *Mirror) AdmitGroup(name string, hasMembers bool) bool {
	g, link := &m.gate, m.Meta.Image().Link
	if !g.isClosed(link) || link.HasMoved(name) || !link.Groups.Matches(name) {
		return true
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	// A group with members was here before the link, and a stopped link has nothing to wait for.
	if hasMembers || link.Stopped || g.admitted[name] {
		g.admitted[name] = true
		return true
	}
	if _, isWanted := g.wanted[name]; !isWanted {
		signal(g.wake)
	}
	g.wanted[name] = time.Now()
	return false
}

// isClosed reports whether groups may still belong to the source.
func (g *groupGate) isClosed(link *metadata.Link) bool {
	return link != nil && (!link.Complete || g.copiesOffsets.Load())
}

// admittedGroups returns the groups that have been admitted and are not marked as moved yet.
func (g *groupGate) admittedGroups(link *metadata.Link) []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	maps.DeleteFunc(g.admitted, func(name string, _ bool) bool { return link == nil || link.HasMoved(name) })
	return slices.Collect(maps.Keys(g.admitted))
}

// hasMoved reports whether a group commits its offsets here.
func (g *groupGate) hasMoved(link *metadata.Link, name string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.admitted[name] || link.HasMoved(name)
}

// wantedGroups returns the groups for which clients are waiting.
func (g *groupGate) wantedGroups(link *metadata.Link) map[string]time.Time {
	g.mu.Lock()
	defer g.mu.Unlock()
	maps.DeleteFunc(g.wanted, func(name string, at time.Time) bool {
		return time.Since(at) > requestLife || link.HasMoved(name)
	})
	return maps.Clone(g.wanted)
}
