package node

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/broker/storage/recovery"
	"chronik.dev/chronik/broker/storage/wal/writer"
	"chronik.dev/chronik/internal/outbox"
	"chronik.dev/chronik/internal/tick"
)

const (
	// CheckpointPollInterval is how often RunCheckpoints checks whether a checkpoint is due.
	CheckpointPollInterval = 100 * time.Millisecond
	// lowSpaceInterval is how often the free disk space is checked, and how often checkpoints are taken or retried
	// while space is scarce or can be freed.
	lowSpaceInterval = time.Second
	// recyclingInterval is the least time after a checkpoint at which the WAL's lack of a spare causes another one.
	recyclingInterval = 3 * time.Second
	// walSpaceTimeout limits how long an append waits for the WAL to fall below its size limit.
	walSpaceTimeout = 30 * time.Second
)

// Storage owns what all partition logs of a node share: the WAL, the tail memory, the bulk writer and the
// checkpoints.
type Storage struct {
	*Env
	life      *Lifecycle
	meta      *MetaClient
	rounds    *ReconcileRounds
	space     *DiskSpace
	incidents *IncidentLog

	// Open sets these fields, and they do not change afterwards.
	env             *partition.Env
	wal             *writer.Log
	checkpointer    *partition.Checkpointer
	report          *recovery.Report
	recoverySeconds float64

	outbox           outbox.Outbox
	liveAtCheckpoint atomic.Int64 // the live bytes of the WAL after the last checkpoint
	checkpointCount  atomic.Uint64
}

// WAL returns the WAL, or nil before Open has succeeded.
func (s *Storage) WAL() *writer.Log { return s.wal }

// Outbox returns the outbox of the WAL's callbacks.
func (s *Storage) Outbox() *outbox.Outbox { return &s.outbox }

// Checkpointer returns the checkpointer, or nil before Open has succeeded.
func (s *Storage) Checkpointer() *partition.Checkpointer { return s.checkpointer }

// LogEnv returns what the partition logs share, or nil before Open.
func (s *Storage) LogEnv() *partition.Env { return s.env }

// Report returns what the recovery at startup has found.
func (s *Storage) Report() *recovery.Report { return s.report }

// RecoverySeconds returns how long the recovery at startup took.
func (s *Storage) RecoverySeconds() float64 { return s.recoverySeconds }

// CheckpointCount returns how many checkpoints this process has taken.
func (s *Storage) CheckpointCount() uint64 { return s.checkpointCount.Load() }

// ResetGrowth makes the current size of the WAL the one from which the next checkpoint becomes due.
func (s *Storage) ResetGrowth() { s.liveAtCheckpoint.Store(s.wal.LiveBytes()) }

// WaitForWALSpace waits while the WAL is at its size limit, until a checkpoint frees space. A draining node does not
// wait.
func (s *Storage) WaitForWALSpace() error {
	if !s.wal.Full() {
		return nil
	}
	ctx, cancel := context.WithTimeout(s.life.Draining(), walSpaceTimeout)
	defer cancel()
	err := s.wal.WaitUntilNotFull(ctx)
	switch {
	case err == nil:
		return nil
	case s.life.Draining().Err() != nil:
		return Errorf(kerr.RequestTimedOut, "the node is stopping, and the WAL has reached chronik.journal.max.bytes")
	}
	return Errorf(kerr.RequestTimedOut,
		"the WAL has reached chronik.journal.max.bytes and no checkpoint has freed space: %v", err)
}

// RunCheckpoints takes checkpoints until the node closes. One is due when the WAL has grown by
// chronik.checkpoint.bytes, when it is at its size limit or lacks a spare, or after chronik.checkpoint.interval.ms if
// anything was written or compacted.
func (s *Storage) RunCheckpoints() {
	lastTime, lastLSN := time.Now(), s.wal.Synced()
	// A corrupt segment is freed at once, even on an idle node, or `wal verify` would report it after the next crash.
	isCorrupt := func(f recovery.WALFinding) bool { return f.Verdict == finding.Corrupt }
	if slices.ContainsFunc(s.report.Findings, isCorrupt) && s.report.IsRecoverable() {
		lastLSN = 0
		lastTime = time.Time{}
	}
	lastPeerLSNs := s.env.PeerPositions.SumLSNs()
	var spaceChecked time.Time
	var retryAt time.Time // zero unless the last checkpoint failed for lack of disk space or file descriptors
	for {
		select {
		case <-s.life.Quit():
			return
		case <-tick.After(CheckpointPollInterval):
		}
		if now := time.Now(); now.Sub(spaceChecked) >= lowSpaceInterval {
			spaceChecked = now
			s.CheckDiskSpace()
		}
		if s.env.BulkWriter.NeedsCheckpoint() && retryAt.IsZero() {
			_ = s.checkpointer.AllowBulkWrites() // if this fails, a whole checkpoint is due below
		}
		cfg := s.meta.Config()
		// Bulk writes bypass the WAL, so they are added to its growth.
		growth := s.wal.LiveBytes() - s.liveAtCheckpoint.Load() + s.env.BulkWriter.BytesSinceCheckpoint()
		interval := time.Duration(cfg.CheckpointIntervalMs()) * time.Millisecond
		if s.space.IsLocalFull() || s.checkpointer.HasPendingDeletes() {
			// Deleted files are removed only after a checkpoint, so do not make them wait for the whole interval.
			interval = min(interval, lowSpaceInterval)
		}
		// An idle node may be the only one that knows of another node's writes, and only a checkpoint outlasts a crash.
		peerLSNs := s.env.PeerPositions.SumLSNs()
		hasWork := s.wal.Synced() != lastLSN || peerLSNs != lastPeerLSNs || s.checkpointer.KeepsFilesForArchive() ||
			s.checkpointer.HasUnstoredCompaction()
		expired := time.Since(lastTime) >= interval && hasWork
		due := growth >= cfg.CheckpointBytes() || expired || s.wal.Full() || s.env.BulkWriter.NeedsCheckpoint() ||
			!retryAt.IsZero() || (s.wal.WantsRecycling() && growth > 0 && time.Since(lastTime) >= recyclingInterval)
		if !due || time.Now().Before(retryAt) {
			continue
		}
		err := s.checkpoint(s.paceCheckpoint())
		// A lack of space is not fatal: the previous checkpoint and the WAL still cover every record. Any other error
		// stops the node.
		if errors.Is(err, partition.ErrNoSpace) {
			if retryAt.IsZero() {
				s.Logger.Warn("checkpoint failed; the previous one stays valid, and the WAL grows until one succeeds",
					"error", err)
			}
			retryAt = time.Now().Add(lowSpaceInterval)
			continue
		}
		if err != nil {
			s.life.Fail(err)
			return
		}
		// A checkpoint can end before the WAL does, such as when a partition has not yet learned that its last frames
		// are durable. Those frames need another checkpoint, even if nothing more is written.
		lastLSN = s.checkpointer.Last().LSN
		lastTime, retryAt = time.Now(), time.Time{}
		lastPeerLSNs = peerLSNs
	}
}

// CheckDiskSpace measures the free space, which other processes change too. When a full disk has space again, the
// reconciler retries the partitions that it could not create.
func (s *Storage) CheckDiskSpace() {
	wasFull := s.space.IsLocalFull()
	s.space.Check()
	if wasFull && !s.space.IsLocalFull() && s.rounds.TakeRetry() {
		s.meta.WakeReconciler()
	}
}

// Checkpoint takes one checkpoint at full speed.
func (s *Storage) Checkpoint() error { return s.checkpoint(partition.FullSpeed) }

func (s *Storage) checkpoint(pause partition.Pacer) error {
	if err := s.checkpointer.RunPaced(pause); err != nil {
		return err
	}
	s.ResetGrowth()
	s.checkpointCount.Add(1)
	return nil
}

// StopWriters stops the tail flusher and the bulk writer, if they were started.
func (s *Storage) StopWriters() {
	if s.env != nil && s.env.Pool != nil {
		s.env.Pool.Close()
		s.env.BulkWriter.Close()
	}
}
