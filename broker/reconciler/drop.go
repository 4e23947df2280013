package reconciler

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/ident"
)

// isReassignedAway reports whether a partition exists, but has no replica on this node.
func (r *Reconciler) isReassignedAway(image *metadata.Image, id ident.TopicPartition) bool {
	_, p := node.PartitionByID(image, id)
	return p != nil && !slices.Contains(p.Replicas, r.NodeID)
}

// maxDropReports limits the drops that one round reports, because each report waits for the quorum. The reports change
// the metadata, which starts the next round.
const maxDropReports = 32

// removals is what one round knows about the replicas that this node must drop.
type removals struct {
	image   *metadata.Image
	deleted map[[16]byte]*metadata.DeletedTopic // image.Deleted, and deletions that it no longer lists
}

// findRemovals adds to the deletions of an image those that this node has applied, but was never asked to report.
// applied is the result of appliedDeletions.upTo.
func (r *Reconciler) findRemovals(image *metadata.Image, applied map[[16]byte]*metadata.DeletedTopic) removals {
	deleted := maps.Clone(image.Deleted)
	for id, d := range applied {
		// If this node has reported the drop and still has the files, they come from a backup. And a node that has
		// just joined has the history before its registration from one leader. In both cases the files are quarantined.
		self := image.Brokers[r.NodeID]
		beforeJoin := r.unassigned != nil && (self == nil || d.Index < uint64(self.Epoch))
		if !slices.Contains(d.Waiting, r.NodeID) && !beforeJoin && image.TopicsByID[id] == nil {
			deleted[id] = d
		}
	}
	return removals{image, deleted}
}

// isRemoved reports whether a replica was deleted with its topic, or reassigned to another node.
func (r *Reconciler) isRemoved(known removals, id ident.TopicPartition) bool {
	return known.deleted[id.TopicID] != nil || r.isReassignedAway(known.image, id)
}

// dropIndex returns the Raft index at which the replicas of a topic count as dropped.
func (known removals) dropIndex(topicID [16]byte) uint64 {
	if d := known.deleted[topicID]; d != nil {
		return d.Index
	}
	return known.image.Index
}

// dropRemoved drops the replicas that were deleted or reassigned. It returns the IDs of the deleted topics whose drop
// this node must report now. The Dropped frames are fsynced when it returns.
func (r *Reconciler) dropRemoved(image *metadata.Image) (toReport [][16]byte) {
	applied := r.Meta.DeletionsUpTo(image)
	known := r.findRemovals(image, applied)
	failed := r.dropOffline(known)
	for id, l := range r.logs.SelectOpen(func(id ident.TopicPartition, _ *partition.Log) bool {
		return r.isRemoved(known, id)
	}) {
		if r.unassigned[l] && known.deleted[id.TopicID] == nil {
			continue // quarantineUnexplained keeps its records
		}
		dir, err := l.Drop(known.dropIndex(id.TopicID))
		if err != nil {
			r.retryDropLater(l.Name(), err)
			failed[id.TopicID] = true
			continue
		}
		r.logs.RemoveOpen(id)
		// The directory stays until the next checkpoint, because the current one still lists the partition and recovery
		// would start from it.
		r.storage.Checkpointer().DeleteAfterCheckpoint(dir)
	}
	for topicID := range applied {
		if !failed[topicID] {
			r.Meta.DiscardDeletion(topicID)
		}
	}
	for topicID, d := range image.Deleted {
		// A topic is reported only when all its replicas here are dropped. Until then the metadata must keep the
		// deletion, so that a later round retries.
		if !failed[topicID] && slices.Contains(d.Waiting, r.NodeID) && !mayMissDeletion(image, d) &&
			len(toReport) < maxDropReports {
			toReport = append(toReport, topicID)
		}
	}
	return toReport
}

// mayMissDeletion reports whether a node is down that the deletion does not wait for. That node may still have a
// replica that was reassigned away from it. The replicas delay their reports until it is back or unregistered, so that
// the deletion is in any snapshot from which it catches up.
func mayMissDeletion(image *metadata.Image, d *metadata.DeletedTopic) bool {
	for id, b := range image.Brokers {
		if b.Fenced && !slices.Contains(d.Waiting, id) {
			return true
		}
	}
	return false
}

func (r *Reconciler) retryDropLater(name string, err error) {
	r.Logger.Warn("cannot drop a deleted partition; retrying", "partition", name, "error", err)
	r.rounds.RequestRetry()
}

// dropOffline drops the offline replicas that were deleted or reassigned, which frees their disk space and their
// directory names. It returns the IDs of the topics for which a drop failed.
func (r *Reconciler) dropOffline(known removals) (failed map[[16]byte]bool) {
	failed = map[[16]byte]bool{}
	checkpointer := r.storage.Checkpointer()
	for id := range r.logs.OfflineEntries() {
		switch {
		case r.isRemoved(known, id):
			var dir string
			var err error
			// The entry is read again, because the drops before this one may have taken long.
			if entry, _ := r.logs.OfflineEntry(id); entry.Log != nil {
				dir, err = entry.Log.Drop(known.dropIndex(id.TopicID))
			} else {
				dir, err = checkpointer.DropOffline(id.TopicID, id.Partition, known.dropIndex(id.TopicID))
			}
			if err != nil {
				r.retryDropLater(fmt.Sprintf("%x-%d", id.TopicID, id.Partition), err)
				failed[id.TopicID] = true
				continue
			}
			// ForgetOffline comes first, so that the checkpoint after which the directory is removed does not list it.
			checkpointer.ForgetOffline(id.TopicID, id.Partition)
			checkpointer.DeleteAfterCheckpoint(dir)
		case known.image.TopicsByID[id.TopicID] != nil:
			// The replica is still assigned to this node, and stays offline until it is resynced or repaired.
			continue
		default:
			// The metadata does not explain this replica. Its directory stays, and the next startup quarantines it.
			checkpointer.ForgetOffline(id.TopicID, id.Partition)
		}
		r.logs.RemoveOffline(id)
	}
	return failed
}

// quarantineUnexplained quarantines the replicas whose topic the metadata lists neither as existing nor as deleted, and
// those in r.unassigned. A deletion stays in the metadata until every replica has reported its drop. So such a replica
// comes from an old backup, or was discarded by the cluster while this node was away, and its records may be needed.
func (r *Reconciler) quarantineUnexplained(image *metadata.Image) {
	unexplained := func(id ident.TopicPartition, l *partition.Log) bool {
		unknown := image.TopicsByID[id.TopicID] == nil && image.Deleted[id.TopicID] == nil
		return unknown || (r.unassigned[l] && r.isReassignedAway(image, id))
	}
	for id, l := range r.logs.SelectOpen(unexplained) {
		if err := r.quarantineLog(l, image); err != nil {
			r.Logger.Warn("cannot quarantine a partition that the metadata does not explain; retrying",
				"partition", l.Name(), "error", err)
			r.rounds.RequestRetry()
			continue
		}
		r.logs.RemoveOpen(id)
	}
}

// quarantineLog moves a partition to quarantine/, in an order that preserves its records if the node crashes.
func (r *Reconciler) quarantineLog(l *partition.Log, image *metadata.Image) error {
	id := l.Identity()
	// First the partition files receive the records that only the WAL has, and a checkpoint makes them durable.
	if err := errors.Join(l.Close(), r.storage.Checkpoint()); err != nil {
		return err
	}
	reason := fmt.Sprintf("the metadata up to index %d has neither topic %s of id %x nor a deletion of it",
		image.Index, id.Topic, id.ID)
	if image.TopicsByID[id.ID] != nil {
		reason = "the node has joined its cluster again, and the metadata assigns this partition to other nodes"
	}
	movedTo, err := r.Dir.Quarantine(filepath.Join(datadir.TopicsDir, logstate.DirName(id.Topic, id.Partition)),
		reason)
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // a missing directory was moved by an earlier attempt
		return err
	}
	if err == nil {
		r.incidents.Report(partition.Incident{
			Class: "partition-moved", Partition: l.Name(),
			Message: fmt.Sprintf("%s was moved to %s: %s", l.Name(), movedTo, reason),
			Next:    advice.Command("wal dump").Switch("--records").Arg(r.Dir.Path(movedTo)).Line(),
		})
	}
	// The WAL records the drop last, because after that a startup would delete a directory that is still in topics/.
	_, err = l.Drop(image.Index)
	return err
}
