package serving

import (
	"maps"
	"sync/atomic"
	"time"

	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/tick"
)

// cleanStopInterval is how often a starting node removes the replicas that are in service again from the file.
const cleanStopInterval = 250 * time.Millisecond

// CleanStop keeps datadir.CleanStopFile, which lets a replica lead without a witness after its node has stopped
// cleanly. A snapshot of a running node looks like a crash, so it has no such file.
//
// Only a verified log gets an entry, so a clean stop does not end the wait of a replica that has crashed before. An
// entry lasts until the log is verified again, however often the node restarts before that.
type CleanStop struct {
	*node.Env
	life        *node.Lifecycle
	logs        *node.LogTable
	replication *Replication

	ends    atomic.Pointer[datadir.CleanEnds] // never nil; a stored map is not modified
	isStale bool                              // the file has other entries than ends
}

// NewCleanStop creates the keeper of the file. Load, Run and Record must not overlap.
func NewCleanStop(p *node.Parts, replication *Replication) *CleanStop {
	c := &CleanStop{Env: p.Env, life: p.Life, logs: p.Logs, replication: replication}
	c.ends.Store(new(datadir.CleanEnds))
	return c
}

// Load reads the file once the logs are recovered.
func (c *CleanStop) Load() {
	ends, err := datadir.ReadCleanEnds(c.FS, c.Dir.Path())
	if err != nil {
		c.Logger.Info("the last clean stop does not count, so the replicas need a witness to lead", "cause", err)
		c.isStale = true
	}
	c.ends.Store(&ends)
	c.prune()
}

// Covers reports whether a log ends where it did at a clean stop, and has not been in service since. It does not block.
func (c *CleanStop) Covers(id ident.TopicPartition, end int64) bool {
	stored, exists := (*c.ends.Load())[id]
	return exists && stored == end
}

// Run removes the entries that no longer apply, until none is left or the node closes.
func (c *CleanStop) Run() {
	for (c.isStale || len(*c.ends.Load()) > 0) && c.life.Sleep(tick.Until(cleanStopInterval)) {
		c.prune()
	}
}

func (c *CleanStop) prune() {
	if kept := c.listUnused(); len(kept) < len(*c.ends.Load()) {
		c.ends.Store(&kept)
		c.isStale = true
	}
	if c.isStale {
		// A failed write, as on a full disk, is repeated by the next call.
		c.isStale = datadir.WriteCleanEnds(c.FS, c.Dir.Path(), *c.ends.Load()) != nil
	}
}

// listUnused returns the entries whose logs are intact and unchanged, and are not verified yet.
func (c *CleanStop) listUnused() datadir.CleanEnds {
	kept := datadir.CleanEnds{}
	maps.Copy(kept, *c.ends.Load())
	maps.DeleteFunc(kept, func(id ident.TopicPartition, end int64) bool {
		l := c.logs.OpenLog(id)
		if l == nil || l.LogEnd() != end || c.isVerified(id) {
			return true
		}
		return l.PossibleLoss().Exists || c.replication.Marks.Pending(id) != nil
	})
	return kept
}

func (c *CleanStop) isVerified(id ident.TopicPartition) (isVerified bool) {
	if m := c.replication.Manager(); m != nil {
		_, isVerified = m.VerifiedUncleanEpoch(id, c.logs.OpenLog(id))
	}
	return isVerified
}

// Record writes the file. The logs must be closed, and a checkpoint must cover them.
func (c *CleanStop) Record() {
	ends := c.listUnused()
	for id, l := range c.logs.OpenLogsByID() {
		if c.isVerified(id) {
			ends[id] = l.LogEnd()
		}
	}
	if err := datadir.WriteCleanEnds(c.FS, c.Dir.Path(), ends); err != nil {
		c.Logger.Warn("cannot record the clean stop, so the replicas will need a witness to lead", "error", err)
	}
}
