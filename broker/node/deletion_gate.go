package node

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/tick"
	"chronik.dev/chronik/internal/waitlock"
)

const (
	// revealPause is how long retention and offset expiry leave a topic alone after it was undeleted or restored.
	revealPause = 24 * time.Hour
	// holdRetryInterval is the pause before another attempt to commit a hold.
	holdRetryInterval = time.Second
)

// DeletionGate decides whether the node may delete data that no client has asked it to delete. Retention, compaction
// and every expiry ask it first. Three things pause deletion:
//
//   - A hold pauses all of it in the whole cluster, from a possible loss or a doubtful change of the settings until
//     an operator ends the hold.
//   - An undelete or a restore pauses retention and offset expiry of one topic, for revealPause.
//   - An untrusted clock pauses deletion by time on one node.
//
// A hold begins as a marker file, and is pending until the node has committed it to the metadata. It must reach every
// node before the doubtful metadata takes effect there. So a node passes a pending hold on in the probe that precedes
// its Raft messages, and commits it before its own registration and before any command that it proposes for another
// node. No node deletes anything before it has applied its registration.
type DeletionGate struct {
	*Env
	life  *Lifecycle
	meta  *MetaClient
	space *DiskSpace

	clock   TrustedClock                         // see SetClock
	observe func() map[ident.TopicPartition]bool // see SetObserver

	markerMu waitlock.Mutex         // held while the marker file and pending change
	pending  atomic.Pointer[string] // the reason of the pending hold, or nil
	wake     chan struct{}          // holds a value while Run has a hold to commit
}

func newDeletionGate(p *Parts) *DeletionGate {
	return &DeletionGate{Env: p.Env, life: p.Life, meta: p.Meta, space: p.Space, wake: make(chan struct{}, 1)}
}

// TrustedClock says how far the wall clock may decide about deletions.
type TrustedClock interface {
	CheckTrusted() bool
	Discount(nowMs, periodMs int64) int64
}

// SetClock sets the check of the wall clock. It is called once, before any part starts.
func (g *DeletionGate) SetClock(c TrustedClock) { g.clock = c }

// ExpiryTime returns the time by which data that is kept for a period has expired. It is earlier than nowMs after a
// jump of the clock that nothing has confirmed.
func (g *DeletionGate) ExpiryTime(nowMs, periodMs int64) int64 {
	return g.clock.Discount(nowMs, periodMs)
}

// SetObserver sets the function that Announce calls. It is called once, before any part starts.
func (g *DeletionGate) SetObserver(observe func() map[ident.TopicPartition]bool) { g.observe = observe }

// Announce precedes retention, and each request that deletes records or topics. After a recovery, the node first notes
// which of the kept records it serves. It may wait for the disk, so the caller must hold no lock. Retention must
// skip the partitions in the result, which the node could not look at.
func (g *DeletionGate) Announce() map[ident.TopicPartition]bool { return g.observe() }

// LoadMarker reads the hold that a repair or an earlier process has left in the data directory.
func (g *DeletionGate) LoadMarker() {
	if reason := datadir.ReadDeletionHold(g.FS, g.Dir.Path()); reason != "" {
		g.pending.Store(&reason)
	}
}

// MayDelete reports whether anything may be deleted. Until the node is ready, its metadata may lack a hold.
func (g *DeletionGate) MayDelete() bool { return g.life.IsReady() && g.HoldReason() == "" }

// MayExpire reports whether data may be deleted because of its age. Call it after reading the time that the deletion
// uses, so that a clock jump in between is detected.
func (g *DeletionGate) MayExpire() bool { return g.clock.CheckTrusted() && g.MayDelete() }

// MayClean reports whether the logs of a topic may be compacted, and their producer state may expire.
func (g *DeletionGate) MayClean(topic [16]byte) bool { return g.MayDelete() && !g.meta.IsHidden(topic) }

// MayApplyRetention reports whether retention may delete records of a topic. It would delete again what an undelete or
// a restore has just brought back. That pause gives way to a disk that is low on space, but a hold does not.
func (g *DeletionGate) MayApplyRetention(topic [16]byte, nowMs int64) bool {
	return g.MayClean(topic) && (!isRecentlyRevealed(g.meta.Image().TopicsByID[topic], nowMs) || g.space.IsLow())
}

// ConfirmSettings returns nil if the logs have the settings that the cluster has committed by now. A node that is cut
// off, or whose disk hangs, may have missed a longer retention, or the end of compaction or of tiering. If it deleted
// records by the old settings, the other replicas would adopt that deletion once it leads again.
func (g *DeletionGate) ConfirmSettings(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, ReconcileTimeout)
	defer cancel()
	if err := g.meta.SyncMetadata(ctx); err != nil {
		return fmt.Errorf("confirm the metadata: %w", err)
	}
	return nil
}

// MaySkipConfirmation reports whether retention applies although ConfirmSettings has failed. A node with a low disk may
// need the space to write its metadata. Only a single node is sure that no newer settings exist.
func (g *DeletionGate) MaySkipConfirmation() bool {
	return len(g.meta.Image().Brokers) <= 1 && g.space.IsLow()
}

// KeepsOffsets reports whether the committed offsets of a topic are exempt from the expiry that MayExpire allows.
func (g *DeletionGate) KeepsOffsets(topic string, nowMs int64) bool {
	t := g.meta.Image().Topics[topic]
	return isRecentlyRevealed(t, nowMs) || (t != nil && t.Mirror.CopiesOffsets())
}

// RecordRetention returns for how many milliseconds a topic keeps its records: -1 if they do not expire, and 0 if the
// topic does not exist.
func (g *DeletionGate) RecordRetention(topic string) int64 {
	t := g.meta.Image().Topics[topic]
	if t == nil {
		return 0
	}
	if cfg := LogConfigOf(g.meta.Config(), t); cfg.Delete {
		return cfg.RetentionMs
	}
	return -1
}

func isRecentlyRevealed(t *metadata.Topic, nowMs int64) bool {
	return t != nil && t.RevealedMS != 0 && nowMs < t.RevealedMS+revealPause.Milliseconds()
}

// HoldReason returns why deletions are on hold, or "" if they are not.
func (g *DeletionGate) HoldReason() string {
	// The pending hold is read first. It is cleared only after the image has it, so one of the two reads sees it.
	return cmp.Or(g.PendingHold(), g.meta.Image().DeletionHold)
}

// PendingHold returns the reason of a hold that this node has yet to commit, or "".
func (g *DeletionGate) PendingHold() string {
	if reason := g.pending.Load(); reason != nil {
		return *reason
	}
	return ""
}

// Hold puts deletions on hold, with a reason from datadir.DatedHoldReason. It waits for the disk, but not for Raft.
func (g *DeletionGate) Hold(reason string) error {
	if g.PendingHold() != "" || g.meta.Image().DeletionHold == reason {
		return nil
	}
	return g.HoldAgain(reason)
}

// HoldAgain is Hold, but replaces a pending reason, and does not rely on a hold in metadata that may be outdated. After
// an error, the hold is pending in this process only.
func (g *DeletionGate) HoldAgain(reason string) error {
	g.markerMu.Lock()
	defer g.markerMu.Unlock()
	err := datadir.WriteDeletionHold(g.FS, g.Dir.Path(), reason)
	g.pending.Store(&reason)
	tick.Wake(g.wake)
	if err != nil {
		return fmt.Errorf("put deletions on hold: %w", err)
	}
	return nil
}

// CommitHold moves a pending hold from the marker file to the metadata. It does nothing if no hold is pending.
func (g *DeletionGate) CommitHold(ctx context.Context) error {
	reason := g.pending.Load()
	if reason == nil {
		return nil
	}
	if _, err := g.meta.Commit(ctx, metadata.SetDeletionHold(*reason)); err != nil {
		return fmt.Errorf("commit the hold on deletions: %w", err)
	}
	g.markerMu.Lock()
	defer g.markerMu.Unlock()
	if !g.pending.CompareAndSwap(reason, nil) {
		return nil // a concurrent call has finished first, or Run is going to commit another reason
	}
	g.Logger.Warn("deletions are on hold", "cause", *reason, "next", condition.ResumeDeletionStep.String())
	if err := g.Dir.ClearMarker(datadir.DeletionHoldFile); err != nil {
		g.Logger.Warn("the next startup will put deletions on hold again", "error", err)
	}
	return nil
}

// EndHold ends the hold in the whole cluster.
func (g *DeletionGate) EndHold(ctx context.Context) error {
	// A hold that stayed pending would come back.
	if err := g.CommitHold(ctx); err != nil {
		return err
	}
	if _, err := g.meta.Commit(ctx, metadata.SetDeletionHold("")); err != nil {
		return err
	}
	g.Logger.Info("an operator has ended the hold on deletions")
	return nil
}

// Run commits the holds that begin while the node is running, until it closes.
func (g *DeletionGate) Run() {
	for {
		select {
		case <-g.life.Quit():
			return
		case <-g.wake:
		}
		for g.tryCommitHold() != nil && g.life.Sleep(holdRetryInterval) {
		}
	}
}

// tryCommitHold limits one attempt, because the node's other commands wait for it.
func (g *DeletionGate) tryCommitHold() error {
	ctx, cancel := context.WithTimeout(g.life.Draining(), ReconcileTimeout)
	defer cancel()
	return g.CommitHold(ctx)
}
