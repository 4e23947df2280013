package broker

import (
	"context"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/ident"
)

// reconciler makes the partitions of this node match the metadata, whichever node proposed a change. It has its own
// goroutine, which Raft only wakes, because opening and dropping partitions waits for the disk and elections must not.
// Each round uses the newest image, so it may cover several commands.
type reconciler struct {
	*nodeEnv
	life         *lifecycle
	meta         *metaClient
	rounds       *reconcileRounds
	logs         *logTable
	storage      *localStorage
	replication  *replication
	coordinators *coordinators
	incidents    *incidentLog
	offline      *offlineLogs

	// Only the goroutine of run uses the remaining fields.

	// unassigned holds the replicas on disk that the first metadata after a join assigns to other nodes. The node has
	// that metadata from one leader and nothing to check it against, so it quarantines them instead of deleting them.
	unassigned map[*partition.Log]bool
	// markerNodes are the other nodes that datadir.MemberFile lists, if markerCurrent is set.
	markerNodes   []int32
	markerCurrent bool
}

// newReconciler creates the reconciler of a node.
func newReconciler(
	p *sharedParts, repl *replication, coords *coordinators, offline *offlineLogs,
) *reconciler {
	return &reconciler{
		nodeEnv:      p.nodeEnv,
		life:         p.life,
		meta:         p.meta,
		rounds:       p.rounds,
		logs:         p.logs,
		storage:      p.storage,
		incidents:    p.incidents,
		replication:  repl,
		coordinators: coords,
		offline:      offline,
	}
}

// run reconciles until the node closes. joined means that this process has joined the cluster as a new member.
func (r *reconciler) run(joined bool) {
	previous, registered := r.meta.Image(), false
	for {
		select {
		case <-r.life.Quit():
			return
		case <-r.meta.changes():
		}
		image := r.meta.Image()
		r.updatePeerAddresses(image)
		if !registered {
			// The first round waits for this process's registration. Every command that an earlier process had applied
			// comes before it, so only from then on does the metadata explain all partitions on disk.
			if self := image.Brokers[r.nodeID]; self == nil || self.Incarnation != r.process {
				continue
			}
			registered = true
			if joined {
				r.recordUnassigned(image)
			}
		}
		r.updateMemberMarker(image)
		failed := r.reconcile(previous, image)
		previous = image
		// The round is published even if some topics failed, so that a waiting request gets its error instead of a
		// timeout.
		r.rounds.publish(image.Index, failed)
	}
}

// recordUnassigned fills r.unassigned.
func (r *reconciler) recordUnassigned(image *metadata.Image) {
	r.unassigned = map[*partition.Log]bool{}
	for id, l := range r.logs.openLogsByID() {
		if r.isReassignedAway(image, id) {
			r.unassigned[l] = true
		}
	}
}

// updateMemberMarker writes or removes datadir.MemberFile if the set of other nodes has changed. By that file the
// offline tools recognize a member's directory even after its raft/ and wal/ are lost. A failure is retried with the
// next image.
func (r *reconciler) updateMemberMarker(image *metadata.Image) {
	others := slices.DeleteFunc(slices.Sorted(maps.Keys(image.Brokers)), func(id int32) bool { return id == r.nodeID })
	if r.markerCurrent && slices.Equal(others, r.markerNodes) {
		return
	}
	var err error
	switch {
	case len(others) > 0:
		err = r.dir.SetMarker(datadir.MemberFile, datadir.Member{OtherNodes: others})
	case !r.isClustered(): // with chronik.peers, other nodes are expected
		err = r.dir.ClearMarker(datadir.MemberFile)
	}
	r.markerCurrent, r.markerNodes = err == nil, others
	if err != nil {
		r.logger.Warn("cannot record in the data directory whether it belongs to a cluster", "error", err)
	}
}

// reconcile is one round. It drops deleted partitions, renames hidden and revealed ones, opens new ones, begins new
// leader epochs, applies configuration and loads the coordinators. It is idempotent, and returns the errors of the
// topics that it could not open.
func (r *reconciler) reconcile(previous, image *metadata.Image) (failed map[[16]byte]error) {
	// The configuration is applied first, because the steps below derive the settings of the logs from it.
	r.meta.applyDynamicConfig(image)
	r.coordinators.followTopics(previous, image)
	// Drops come first, because a topic that was recreated needs the directory names of its predecessor.
	dropped := r.dropRemoved(image)
	r.quarantineUnexplained(image)
	failed = r.renameReplicas(image)
	for _, t := range image.TopicsByID {
		if err := r.openTopic(t); err != nil {
			r.logger.Warn("cannot open the partitions of a topic; retrying", "topic", t.Name, "error", err)
			failed[t.ID] = err
			r.rounds.requestRetry()
		}
	}
	// The roles follow the opening of the logs, and the coordinators follow the roles, because they load only
	// partitions that this node serves as the leader.
	r.updateReplicaRoles(image)
	r.coordinators.updateLeadership(image)
	r.logLeaderlessPartitions(previous, image)
	r.reportDrops(dropped)
	return failed
}

// reportDrops tells the controller that this node has dropped its replicas of deleted topics. A drop is reported only
// after it is durable, because the metadata removes a deletion once every node has reported it. The reports come last
// in a round because they wait for the quorum. They must not wait for the reconciler, which would be this
// round.
func (r *reconciler) reportDrops(topicIDs [][16]byte) {
	var reports []proto.Message
	for _, id := range topicIDs {
		reports = append(reports, &metapb.TopicDropped{NodeId: r.nodeID, Id: id[:]})
	}
	ctx, cancel := context.WithTimeout(r.life.Draining(), reconcileTimeout)
	defer cancel()
	for _, outcome := range r.meta.commitAll(ctx, reports) {
		if outcome.err != nil {
			r.logger.Warn("cannot report that a deleted topic was dropped; retrying", "error", outcome.err)
			r.rounds.requestRetry()
			return
		}
	}
}

// openTopic creates and configures this node's replicas of a topic. It begins the leader epochs of unreplicated
// partitions; the replica manager does that for the others.
func (r *reconciler) openTopic(t *metadata.Topic) error {
	topicCfg, jitterMs := logConfigOf(r.meta.Config(), t), r.meta.Config().Topic(t.Configs).SegmentJitterMs
	for i, p := range t.Partitions {
		index := int32(i)
		cfg := withSegmentJitter(topicCfg, jitterMs, t.ID, index)
		cfg.Replicated = len(p.Replicas) > 1 && !cfg.Fed
		cfg.BulkWrites = r.meta.Config().BypassesWAL(len(p.Replicas) > 1)
		id := ident.TopicPartition{TopicID: t.ID, Partition: index}
		entry := r.logs.entry(id)
		// An offline replica still has its files. Creating the partition again would put an empty log in its place.
		if entry.state == logOffline || !slices.Contains(p.Replicas, r.nodeID) {
			continue
		}
		l := entry.log
		if l == nil {
			var err error
			identity := logstate.Identity{Topic: t.Name, ID: t.ID, Partition: index, RaftIndex: p.Index}
			if l, err = partition.Create(r.storage.LogEnv(), identity, cfg); err != nil {
				return errorf(kerr.KafkaStorageError, "%v", err)
			}
			r.logs.addOpen(id, l)
		} else if l.Config() != cfg {
			l.SetConfig(cfg)
		}
		if !cfg.Replicated && !cfg.Fed && p.Leader == r.nodeID && l.LeaderEpoch() < p.LeaderEpoch {
			l.BeginEpoch(p.LeaderEpoch)
		}
	}
	return nil
}

// updateReplicaRoles has the replica manager make the replicated partitions leaders or followers.
func (r *reconciler) updateReplicaRoles(image *metadata.Image) {
	if r.replication.Manager() == nil {
		return
	}
	var brokerEpoch int64
	if self := image.Brokers[r.nodeID]; self != nil {
		brokerEpoch = self.Epoch
	}
	r.replication.Manager().Apply(image, r.logs.openLogsByID(), brokerEpoch)
}

// maxLeaderlessLogged limits how many partitions logLeaderlessPartitions names in one round.
const maxLeaderlessLogged = 20

// logLeaderlessPartitions logs the partitions that have lost their leader, and those that have one again. Only the
// active controller does so, because all nodes with a replica may be down.
func (r *reconciler) logLeaderlessPartitions(previous, image *metadata.Image) {
	if status := r.meta.Raft().Status(); status.Leader != status.MemberID {
		return
	}
	changes := 0
	for id, t := range image.TopicsByID {
		old := previous.TopicsByID[id]
		if old == t || t.Hidden != nil || t.Feed != nil {
			continue // images share the topics that have not changed
		}
		for index := range t.Partitions {
			p := &t.Partitions[index]
			hadLeader := old == nil || index >= len(old.Partitions) || old.Partitions[index].Leader >= 0
			if hasLeader := p.Leader >= 0; hasLeader == hadLeader {
				continue
			}
			changes++
			if changes > maxLeaderlessLogged {
				continue
			}
			if name := logstate.DirName(t.Name, int32(index)); hadLeader {
				r.logger.Warn("a partition has no leader and serves nothing",
					"partition", name, "waits_for", p.ISR, "next", statusCommand)
			} else {
				r.logger.Info("a partition has a leader again", "partition", name, "leader", p.Leader)
			}
		}
	}
	if changes > maxLeaderlessLogged {
		r.logger.Warn("more partitions have lost or regained their leader",
			"count", changes-maxLeaderlessLogged, "next", statusCommand)
	}
}
