package reconciler

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/cluster/guard"
	"chronik.dev/chronik/broker/cluster/resync"
	"chronik.dev/chronik/broker/cluster/serving"
	"chronik.dev/chronik/broker/coordinator/txnrouter"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/ident"
)

// Reconciler makes the partitions of this node match the metadata, whichever node proposed a change. It has its own
// goroutine, which Raft only wakes, because opening and dropping partitions waits for the disk and elections must not.
// Each round uses the newest image, so it may cover several commands.
type Reconciler struct {
	*node.Env
	life         *node.Lifecycle
	Meta         *node.MetaClient
	rounds       *node.ReconcileRounds
	logs         *node.LogTable
	storage      *node.Storage
	replication  *serving.Replication
	coordinators *txnrouter.Coordinators
	incidents    *node.IncidentLog
	offline      *resync.OfflineLogs
	guard        *guard.Directory

	// Only the goroutine of run uses the remaining fields.

	// unassigned holds the replicas on disk that the first metadata after a join assigns to other nodes. The node has
	// that metadata from one leader and nothing to check it against, so it quarantines them instead of deleting them.
	unassigned map[*partition.Log]bool
	// markerNodes are the other nodes that datadir.MemberFile lists, if markerCurrent is set.
	markerNodes   map[int32]string
	markerEpoch   uint32
	markerCurrent bool
	// directCreations counts the replicas whose files the reconciler has created itself since burstBegan.
	directCreations int
	burstBegan      time.Time
}

// New creates the reconciler of a node.
func New(
	p *node.Parts, repl *serving.Replication, coords *txnrouter.Coordinators, offline *resync.OfflineLogs,
	dirGuard *guard.Directory,
) *Reconciler {
	return &Reconciler{
		Env:          p.Env,
		life:         p.Life,
		Meta:         p.Meta,
		rounds:       p.Rounds,
		logs:         p.Logs,
		storage:      p.Storage,
		incidents:    p.Incidents,
		replication:  repl,
		coordinators: coords,
		offline:      offline,
		guard:        dirGuard,
	}
}

// Run reconciles until the node closes. joined means that this process has joined the cluster as a new member.
func (r *Reconciler) Run(joined bool) {
	var syncer sync.WaitGroup
	defer syncer.Wait()
	indexWritten := make(chan struct{}, 1)
	defer close(indexWritten)
	syncer.Go(func() { r.syncAppliedIndex(indexWritten) })
	previous, registered := r.Meta.Image(), false
	for {
		select {
		case <-r.life.Quit():
			return
		case <-r.Meta.Changes():
		}
		image := r.Meta.Image()
		r.UpdatePeerAddresses(image)
		if !registered {
			// The first round waits for this process's registration. Every command that an earlier process had applied
			// comes before it, so only from then on does the metadata explain all partitions on disk.
			if self := image.Brokers[r.NodeID]; self == nil || self.Incarnation != r.Process {
				continue
			}
			registered = true
			r.guard.RecordStart()
			if joined {
				r.recordUnassigned(image)
			}
		}
		r.updateMemberMarker(image)
		// A failed write, as on a full disk, leaves a lower index or none, which is still valid.
		_ = r.Dir.WriteAppliedIndex(image.LastCommand)
		if len(image.Brokers) > 1 && len(indexWritten) == 0 {
			indexWritten <- struct{}{}
		}
		failed := r.reconcile(previous, image)
		previous = image
		// The round is published even if some topics failed, so that a waiting request gets its error instead of a
		// timeout.
		r.rounds.Publish(image.Index, failed)
	}
}

// recordUnassigned fills r.unassigned.
func (r *Reconciler) recordUnassigned(image *metadata.Image) {
	r.unassigned = map[*partition.Log]bool{}
	for id, l := range r.logs.OpenLogsByID() {
		if r.isReassignedAway(image, id) {
			r.unassigned[l] = true
		}
	}
}

// updateMemberMarker writes or removes datadir.MemberFile if its content has changed. By that file the
// offline tools recognize a member's directory even after its raft/ and wal/ are lost. A failure is retried with the
// next image.
func (r *Reconciler) updateMemberMarker(image *metadata.Image) {
	others, epoch := r.OtherNodes(image), r.Meta.RecoveryEpoch()
	if r.markerCurrent && maps.Equal(others, r.markerNodes) && epoch == r.markerEpoch {
		return
	}
	var err error
	switch {
	case len(others) > 0, epoch > 0 && r.IsClustered():
		err = r.WriteMemberMarker(others, epoch)
	case !r.IsClustered(): // with chronik.peers, other nodes are expected
		err = r.Dir.ClearMarker(datadir.MemberFile)
	}
	r.markerCurrent, r.markerNodes = err == nil, others
	r.markerEpoch = epoch
	if err != nil {
		r.Logger.Warn("cannot record in the data directory whether it belongs to a cluster", "error", err)
	}
}

// reconcile is one round. It drops deleted partitions, renames hidden and revealed ones, opens new ones, begins new
// leader epochs, applies configuration and loads the coordinators. It is idempotent, and returns the errors of the
// topics that it could not open.
func (r *Reconciler) reconcile(previous, image *metadata.Image) (failed map[[16]byte]error) {
	// The configuration is applied first, because the steps below derive the settings of the logs from it.
	r.Meta.ApplyDynamicConfig(image)
	s := r.selectScope(previous, image)
	failed = map[[16]byte]error{}
	var dropped [][16]byte
	if s.hasRemovals || len(s.hidden) > 0 {
		r.coordinators.FollowTopics(previous, image, s.departureCandidates(previous))
	}
	// Drops and renames come first, because a topic that was recreated needs the directory names of its predecessor.
	if s.hasRemovals {
		dropped = r.dropRemoved(image)
		r.quarantineUnexplained(image)
	}
	if s.isFull || len(s.hidden) > 0 {
		failed = r.renameReplicas(image, s)
	}
	for _, t := range s.topics {
		if err := r.openTopic(t); err != nil {
			r.Logger.Warn("cannot open the partitions of a topic; retrying", "topic", t.Name, "error", err)
			failed[t.ID] = err
			r.rounds.RequestRetry()
		}
	}
	// The roles follow the opening of the logs, and the coordinators follow the roles, because they load only
	// partitions that this node serves as the leader.
	r.updateReplicaRoles(image, s)
	r.coordinators.UpdateLeadership(image)
	r.LogLeaderlessPartitions(previous, s.topics)
	r.reportDrops(dropped)
	return failed
}

// reportDrops tells the controller that this node has dropped its replicas of deleted topics. A drop is reported only
// after it is durable, because the metadata removes a deletion once every node has reported it. The reports come last
// in a round because they wait for the quorum. They must not wait for the reconciler, which would be this
// round.
func (r *Reconciler) reportDrops(topicIDs [][16]byte) {
	var reports []proto.Message
	for _, id := range topicIDs {
		reports = append(reports, &metapb.TopicDropped{NodeId: r.NodeID, Id: id[:]})
	}
	ctx, cancel := context.WithTimeout(r.life.Draining(), node.ReconcileTimeout)
	defer cancel()
	for _, outcome := range r.Meta.CommitAll(ctx, reports) {
		if outcome.Err != nil {
			r.Logger.Warn("cannot report that a deleted topic was dropped; retrying", "error", outcome.Err)
			r.rounds.RequestRetry()
			return
		}
	}
}

// openTopic creates and configures this node's replicas of a topic. It begins the leader epochs of unreplicated
// partitions; the replica manager does that for the others.
func (r *Reconciler) openTopic(t *metadata.Topic) error {
	topicCfg, jitterMs := node.LogConfigOf(r.Meta.Config(), t), r.Meta.Config().Topic(t.Configs).SegmentJitterMs
	for i, p := range t.Partitions {
		index := int32(i)
		cfg := node.WithSegmentJitter(topicCfg, jitterMs, t.ID, index)
		cfg.Replicated = len(p.Replicas) > 1 && t.Feed == nil
		cfg.BulkWrites = r.Meta.Config().BypassesWAL(len(p.Replicas) > 1)
		// A takeover raises every partition to FedBelow. One with a lower epoch was added later, and was never fed.
		if p.LeaderEpoch < t.FedBelow && !cfg.Fed {
			cfg.FedBelow = 0
		}
		id := ident.TopicPartition{TopicID: t.ID, Partition: index}
		entry := r.logs.Entry(id)
		// An offline replica still has its files. Creating the partition again would put an empty log in its place.
		if entry.State == node.LogOffline || !slices.Contains(p.Replicas, r.NodeID) {
			continue
		}
		l := entry.Log
		if l == nil {
			var err error
			identity := logstate.Identity{Topic: t.Name, ID: t.ID, Partition: index, RaftIndex: p.Index}
			if l, err = r.createLog(identity, cfg); err != nil {
				return node.Errorf(kerr.KafkaStorageError, "%v", err)
			}
			r.logs.AddOpen(id, l)
		} else if l.Config() != cfg {
			l.SetConfig(cfg)
		}
		if !cfg.Replicated && t.Feed == nil && p.Leader == r.NodeID && l.LeaderEpoch() < p.LeaderEpoch {
			l.BeginEpoch(p.LeaderEpoch)
		}
	}
	return nil
}

// maxDirectCreations is the number of replicas in each second whose files the reconciler creates itself.
const maxDirectCreations = 8

// createLog creates a replica. The first ones of a burst get their files at once, so that a request learns of a disk
// that rejects them. The others do not wait for the file system, which would take most of the time.
func (r *Reconciler) createLog(id logstate.Identity, cfg logstate.Config) (*partition.Log, error) {
	isAmple, err := r.storage.CheckRoomForLog()
	if err != nil {
		return nil, err
	}
	if time.Since(r.burstBegan) > time.Second {
		r.burstBegan, r.directCreations = time.Now(), 0
	}
	if r.directCreations >= maxDirectCreations && isAmple {
		return partition.CreateDeferred(r.storage.LogEnv(), id, cfg)
	}
	l, err := partition.Create(r.storage.LogEnv(), id, cfg)
	if err == nil {
		r.directCreations++
	}
	return l, err
}

// updateReplicaRoles has the replica manager make the replicated partitions leaders or followers.
func (r *Reconciler) updateReplicaRoles(image *metadata.Image, s scope) {
	if r.replication.Manager() == nil {
		return
	}
	// Only Apply makes the manager forget the logs that were dropped.
	if !s.hasRemovals {
		r.replication.Manager().ApplyPart(image, r.logs.OpenLogsOf(s.topics))
		return
	}
	var brokerEpoch int64
	if self := image.Brokers[r.NodeID]; self != nil {
		brokerEpoch = self.Epoch
	}
	r.replication.Manager().Apply(image, r.logs.OpenLogsByID(), brokerEpoch)
}

// maxLeaderlessLogged limits how many partitions LogLeaderlessPartitions names in one round.
const maxLeaderlessLogged = 20

// LogLeaderlessPartitions logs the partitions of topics that have lost their leader, and those that have one again.
// Only the active controller does so, because all nodes with a replica may be down.
func (r *Reconciler) LogLeaderlessPartitions(previous *metadata.Image, topics []*metadata.Topic) {
	if status := r.Meta.Raft().Status(); status.Leader != status.MemberID {
		return
	}
	changes := 0
	for _, t := range topics {
		old := previous.TopicsByID[t.ID]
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
			name := logstate.DirName(t.Name, int32(index))
			if hadLeader {
				r.Logger.Warn("a partition has no leader and serves nothing",
					"partition", name, "waits_for", p.ISR, "next", node.StatusCommand)
			} else {
				r.Logger.Info("a partition has a leader again", "partition", name, "leader", p.Leader)
			}
		}
	}
	if changes > maxLeaderlessLogged {
		r.Logger.Warn("more partitions have lost or regained their leader",
			"count", changes-maxLeaderlessLogged, "next", node.StatusCommand)
	}
}
