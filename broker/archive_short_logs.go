package broker

import (
	"context"
	"fmt"
	"slices"
	"time"

	"chronik.dev/chronik/broker/archive/archiver"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/refill"
	"chronik.dev/chronik/broker/startup"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/internal/ident"
)

// If the logs go back in time without raft/, the metadata knows the newest manifest. If that happens to a whole ISR, no
// node remembers the end of its log. A node therefore compares its logs with the archive's catalog before it registers.
// What that comparison misses becomes a possible loss as soon as a leader reads the catalog for its uploads.

// findShortLog looks for a member of an ISR on this node that the archive continues. If the catalog cannot be read, it
// finds nothing.
func (b *Broker) findShortLog(ctx context.Context) archiveFinding {
	// A replaced disk has not gone back in time. Its registration takes it out of every ISR.
	self := b.Image().Brokers[b.env.NodeID]
	isReplaced := self == nil || self.Directory != b.env.Dir.Identity().DirectoryID
	// In a rolling restart, the node has usually left every ISR.
	isCompared := !isReplaced && !b.guard.MayLackRecords() && len(b.listISRMemberships(b.Image())) > 0
	if !isCompared || b.archiveQuery.listing.Load().newest == "" {
		return archiveFinding{}
	}
	evidence, err := b.compareWithCatalog(ctx)
	if err != nil {
		b.env.Logger.Warn("the node starts without comparing its logs with the archive", "error", err)
	}
	if evidence == "" {
		return archiveFinding{}
	}
	return archiveFinding{startup.HasLaterLogs, evidence}
}

// listISRMemberships returns the partitions whose ISR has this node.
func (b *Broker) listISRMemberships(image *metadata.Image) (all []ident.TopicPartition) {
	for _, t := range image.TopicsByID {
		for index := range int32(len(t.Partitions)) {
			if slices.Contains(t.Partitions[index].ISR, b.env.NodeID) {
				all = append(all, ident.TopicPartition{TopicID: t.ID, Partition: index})
			}
		}
	}
	return all
}

// compareWithCatalog describes a short log, or returns "".
func (b *Broker) compareWithCatalog(ctx context.Context) (evidence string, _ error) {
	a, err := b.archiver.OpenForRepair(ctx)
	if a == nil {
		return "", err
	}
	// The metadata is read after the catalog. A node that is still in an ISR then has every record of that catalog.
	if err := b.awaitCurrentMetadata(ctx); err != nil {
		return "", err
	}
	image := b.Image()
	if image.Archive.IsAbandoned {
		return "", nil // the archive has records that the cluster has discarded on purpose
	}
	sources := refill.NewSources(a, b.env.FS, b.env.Dir.Path())
	for _, id := range b.listISRMemberships(image) {
		t, p := node.PartitionByID(image, id)
		st, isCompared := b.describeReplica(id, p)
		if !isCompared || a.HasContinuedEmpty(id) {
			continue
		}
		archivedEnd, err := sources.FindArchivedEnd(ctx, image, t, id.Partition, st)
		if err != nil {
			return "", err
		}
		if archivedEnd > 0 {
			name := logstate.DirName(t.Name, id.Partition)
			return fmt.Sprintf("%s ends at offset %d, and the archive at %d", name, st.End, archivedEnd), nil
		}
	}
	return "", nil
}

// describeReplica returns the offsets and epochs of a log. isCompared is false if damage, a repair or an unclean
// election may explain a short log. Such a log is refilled before it serves.
func (b *Broker) describeReplica(id ident.TopicPartition, p *metadata.Partition) (st logstate.State, isCompared bool) {
	entry, marks := b.logs.Entry(id), b.replication.Marks
	switch {
	case entry.State == node.LogOffline:
		return st, false
	case entry.Log == nil:
		// The reconciler is going to create an empty log.
		return st, !marks.NeedsRefillAfter(id, -1, p.UncleanEpoch) && !b.Image().Archive.HasHistory(id)
	}
	st.LogStart = entry.Log.LocalStart()
	st.Epochs, st.End = entry.Log.Epochs()
	return st, !marks.NeedsRefill(entry.Log, p.UncleanEpoch)
}

// recordLacking records a possible loss for the backed-up offsets that this node's leaders lack without a consent.
func (b *Broker) recordLacking(all []archiver.Lacking) {
	image, marks := b.Image(), b.replication.Marks
	if image.Archive.IsAbandoned || b.archiveQuery.hasPlan.Load() {
		return
	}
	defer marks.Store()
	for _, l := range all {
		t, p := node.PartitionByID(image, l.ID)
		if p == nil {
			continue
		}
		// A mirror or a restore makes a log end as its source does.
		isCopy := t.Mirror.IsFed() || t.Feed != nil || l.LastEpoch < t.FedBelow
		if isCopy || l.LastEpoch < p.UncleanEpoch || marks.ExplainsLoss(l.ID, l.End, l.LastEpoch) {
			continue
		}
		marks.Undecided.AddLoss(l.ID, datadir.UndecidedEnd{
			Name: logstate.DirName(t.Name, l.ID.Partition), Time: time.Now().UTC(), From: l.First, IsRetired: true,
		})
	}
}
