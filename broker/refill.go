package broker

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/refill"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/recovery"
	"chronik.dev/chronik/internal/ident"
)

// openArchiveForRepair implements resync.OpenArchive.
func (b *Broker) openArchiveForRepair(ctx context.Context) (*archive.Archive, error) {
	switch {
	case b.archiver != nil:
		return b.archiver.OpenForRepair(ctx)
	case len(b.missingArchiveConditions()) > 0, len(b.Image().Archive.Histories) > 0:
		return nil, fmt.Errorf("node %d has no chronik.archive.url", b.env.NodeID)
	}
	return nil, nil
}

// loadRefillMarks reads which logs wait for a refill.
func (b *Broker) loadRefillMarks() {
	hasSource := b.archiver != nil || !refill.NewSources(nil, b.env.FS, b.env.Dir.Path()).IsEmpty()
	b.replication.Marks.Load(hasSource)
}

// markPossibleLosses makes the logs whose end the startup could not prove wait for a refill.
func (b *Broker) markPossibleLosses() {
	hasLostFrames := slices.ContainsFunc(b.Report().Findings, func(f recovery.WALFinding) bool {
		return f.Verdict == finding.Corrupt || f.Verdict == finding.Ambiguous
	})
	b.replication.Marks.MarkPossibleLosses(b.guard.MayLackRecords(), hasLostFrames)
}

// markRolledBack also covers the partitions that were created after a snapshot, and a rollback that is noticed late.
func (b *Broker) markRolledBack() {
	if b.guard.MayLackRecords() {
		b.replication.Marks.MarkRolledBack()
		b.refiller.Wake()
	}
}

// SkipArchive lets partitions that wait for an unreadable archive continue without it, on whichever node they wait. It
// returns those that were waiting.
func (b *Broker) SkipArchive(ctx context.Context, list []ident.PartitionName) (skipped []ident.PartitionName, _ error) {
	for _, tp := range list {
		t, _, err := findStoredPartition(b.Image(), tp)
		if err != nil || b.replication.Manager() == nil {
			return skipped, err
		}
		id := ident.TopicPartition{TopicID: t.ID, Partition: tp.Partition}
		if wasWaiting, err := b.replication.Manager().SkipArchive(ctx, id); wasWaiting {
			skipped = append(skipped, tp)
		} else if err != nil {
			return skipped, node.Errorf(kerr.RequestTimedOut, "%s: not all replicas could be reached; try again: %v",
				tp, err)
		}
	}
	return skipped, nil
}

// skipArchive implements operation.SkipArchive.
func (b *Broker) skipArchive(
	ctx context.Context, list operation.SkipArchivePartitions, apply bool,
) (skipped operation.SkipArchivePartitions, err error) {
	for _, tp := range list.Partitions {
		if _, _, err := findStoredPartition(b.Image(), tp); err != nil {
			return skipped, err
		}
	}
	if apply {
		unprepared := b.prepareLoss(ctx, list.Partitions)
		for _, tp := range list.Partitions {
			if err := unprepared[tp]; err != nil {
				return skipped, err
			}
		}
		skipped.Partitions, err = b.SkipArchive(ctx, list.Partitions)
	}
	return skipped, err
}
