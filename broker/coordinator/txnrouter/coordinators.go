package txnrouter

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/budget"
	"chronik.dev/chronik/broker/cluster/guard"
	"chronik.dev/chronik/broker/cluster/membership"
	"chronik.dev/chronik/broker/cluster/serving"
	"chronik.dev/chronik/broker/coordinator"
	"chronik.dev/chronik/broker/coordinator/group"
	"chronik.dev/chronik/broker/coordinator/share"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/ident"
)

// internalWriteTimeout limits how long a write of a coordinator, or a transaction marker, waits for the ISR. It
// corresponds to Kafka's offsets.commit.timeout.ms.
const internalWriteTimeout = 5 * time.Second

// Coordinators runs the group, transaction and share coordinators on the partitions of the internal topics that
// this node leads.
type Coordinators struct {
	*node.Env
	meta      *node.MetaClient
	deletions *node.DeletionGate
	leaders   *serving.LeaderLogs
	lease     *membership.Lease
	registrar *membership.Registrar
	clock     *guard.Clock
	budgets   *budget.Set

	// Start sets these fields, and they do not change afterwards.
	groups       *coordinator.Coordinator
	transactions *coordinator.TxnCoordinator
	shares       *coordinator.ShareCoordinator

	topicHashes topicHashes
}

// NewCoordinators creates the part without coordinators, which Start adds.
func NewCoordinators(
	p *node.Parts, leaders *serving.LeaderLogs, lease *membership.Lease, reg *membership.Registrar, clock *guard.Clock,
) *Coordinators {
	return &Coordinators{
		Env:       p.Env,
		meta:      p.Meta,
		deletions: p.Deletions,
		leaders:   leaders,
		lease:     lease,
		registrar: reg,
		clock:     clock,
		budgets:   p.Budgets,
	}
}

// Start creates the coordinators. They have no partitions until UpdateLeadership loads them. link and callShares
// are the fields of coordinator.Options.
func (c *Coordinators) Start(
	txns *Router, link coordinator.Link, callShares func([]share.Request) ([]share.State, []group.Code),
) {
	meta := c.meta
	c.groups = coordinator.New(coordinator.Options{
		Store: c.newStore(metadata.OffsetsTopic), Config: meta.Config, Logger: c.Logger,
		IsLeader: c.LeaderCheck(metadata.OffsetsTopic),
		Now:      c.clock.Now, MayExpire: c.deletions.MayExpire,
		IsTakenOver: func() bool { return meta.Image().TakeoverMS != 0 || meta.Image().Link != nil },
		Link:        link,
		Budgets:     c.budgets,
		TopicByName: func(name string) (id [16]byte, partitions int32, ok bool) {
			if t := meta.Image().Topics[name]; t != nil {
				return t.ID, int32(len(t.Partitions)), true
			}
			return id, 0, false
		},
		TopicName: func(id [16]byte) (string, bool) {
			if t := meta.Image().VisibleTopic(id); t != nil {
				return t.Name, true
			}
			return "", false
		},
		UndeleteMs: func() int64 { return meta.UndeleteMs("", nil) },
		InTrash: func(id [16]byte) bool {
			image := meta.Image()
			t := image.TopicsByID[id]
			return (t != nil && t.Hidden != nil) || image.AwaitsCopy(id)
		},
		KeepsOffsets: c.deletions.KeepsOffsets, ExpiryTime: c.deletions.ExpiryTime,
		RecordRetention: c.deletions.RecordRetention,
		TopicsVersion:   func() int64 { return int64(meta.Image().Index) },
		TopicNames:      func() []string { return slices.Collect(maps.Keys(meta.Image().Topics)) },
		CallShares:      callShares,
		TopicHash:       func(name string) int64 { return c.topicHashes.get(c.meta.Image(), name) },
		GroupOverrides:  func(groupID string) map[string]string { return meta.Image().GroupConfigs[groupID] },
	})
	c.transactions = coordinator.NewTxnCoordinator(coordinator.TxnOptions{
		Store: c.newStore(metadata.TransactionTopic), Config: meta.Config, Logger: c.Logger,
		IsLeader: c.LeaderCheck(metadata.TransactionTopic), Now: c.clock.Now, MayExpire: c.deletions.MayExpire,
		NewProducerID: txns.NextProducerID, WriteMarkers: txns.RouteMarkers, IsOrdered: txns.hasOnlyReplica,
		Budgets: c.budgets,
	})
	c.shares = coordinator.NewShareCoordinator(coordinator.ShareOptions{
		Store: c.newStore(metadata.ShareStateTopic), Config: meta.Config, Logger: c.Logger,
		IsLeader: c.LeaderCheck(metadata.ShareStateTopic), Now: c.clock.Now,
		Exists: func(id ident.TopicPartition) bool {
			image := meta.Image()
			t := image.TopicsByID[id.TopicID]
			return (t != nil && id.Partition >= 0 && int(id.Partition) < len(t.Partitions)) ||
				image.AwaitsCopy(id.TopicID)
		},
	})
}

// Close closes the coordinators.
func (c *Coordinators) Close() {
	c.transactions.Close()
	c.groups.Close()
	c.shares.Close()
}

// Groups returns the group coordinator, or nil before Start.
func (c *Coordinators) Groups() *coordinator.Coordinator { return c.groups }

// Transactions returns the transaction coordinator, or nil before Start.
func (c *Coordinators) Transactions() *coordinator.TxnCoordinator { return c.transactions }

// Shares returns the share coordinator, or nil before Start.
func (c *Coordinators) Shares() *coordinator.ShareCoordinator { return c.shares }

// FollowTopics tells the group coordinator which topics were deleted, hidden, revealed or purged between two images.
// candidates has the IDs of at least those topics.
func (c *Coordinators) FollowTopics(previous, image *metadata.Image, candidates iter.Seq[[16]byte]) {
	var deleted []string
	hidden, trashChanged := map[string][16]byte{}, false
	for id := range candidates {
		switch old, t := previous.TopicsByID[id], image.TopicsByID[id]; {
		case t != nil && t.Name == old.Name:
		case old.Hidden != nil:
			trashChanged = true
		case t == nil && !image.AwaitsCopy(id):
			deleted = append(deleted, old.Name)
		default:
			hidden[old.Name], trashChanged = id, true
		}
	}
	if link := cmp.Or(previous.Link, previous.FormerLink); link != nil {
		for id := range link.Departed {
			trashChanged = trashChanged || (previous.AwaitsCopy(id) && !image.AwaitsCopy(id))
		}
	}
	if len(deleted) > 0 {
		c.groups.TopicsDeleted(deleted)
	}
	if len(deleted) > 0 || trashChanged {
		c.shares.DropDeleted()
	}
	if trashChanged {
		c.groups.TrashChanged(hidden)
	}
}

// partitionLoader is a coordinator, which loads and unloads the partitions of its internal topic.
type partitionLoader interface {
	Load(partition, epoch int32)
	Unload(partition int32)
}

// UpdateLeadership loads the partitions of the internal topics that this node leads, each in its current leader epoch,
// and unloads the others.
func (c *Coordinators) UpdateLeadership(image *metadata.Image) {
	for topic, loader := range map[string]partitionLoader{
		metadata.OffsetsTopic: c.groups, metadata.TransactionTopic: c.transactions, metadata.ShareStateTopic: c.shares,
	} {
		t := image.Topics[topic]
		if t == nil || !t.Internal {
			continue
		}
		for index, p := range t.Partitions {
			l, err := c.leaders.LookupIgnoringLease(t, int32(index))
			switch {
			case err == nil:
				loader.Load(int32(index), l.Epoch)
			case node.AsError(err).Code == kerr.NotLeaderForPartition.Code: // this includes a log that is not open yet
				loader.Unload(int32(index))
			default: // the partition is offline; the load fails, and the coordinator reports that to clients
				loader.Load(int32(index), p.LeaderEpoch)
			}
		}
	}
}

// LeaderCheck returns a function that reports whether this node still leads a partition of a topic in an epoch.
func (c *Coordinators) LeaderCheck(topic string) func(index, epoch int32) bool {
	return func(index, epoch int32) bool {
		p := node.PartitionByName(c.meta.Image(), topic, index)
		if p == nil || p.Leader != c.NodeID {
			return false
		}
		// No other node can take over an unreplicated partition. For a replicated one, only the lease proves that the
		// controller has not elected another leader that this node's metadata does not show yet.
		return len(p.Replicas) == 1 || (p.LeaderEpoch == epoch && c.lease.HoldsLease())
	}
}

// coordinatorStore implements coordinator.Store on an internal topic.
type coordinatorStore struct {
	topic     string
	meta      *node.MetaClient
	leaders   *serving.LeaderLogs
	registrar *membership.Registrar
}

func (c *Coordinators) newStore(topic string) *coordinatorStore {
	return &coordinatorStore{topic: topic, meta: c.meta, leaders: c.leaders, registrar: c.registrar}
}

// leaderLog returns the log of a partition that this node leads. It ignores the lease, so that a brief expiry does not
// unload the coordinator. The coordinator checks the lease for each request, with LeaderCheck.
func (s *coordinatorStore) leaderLog(index int32) (serving.LeaderLog, error) {
	t := s.meta.Image().Topics[s.topic]
	if t == nil {
		return serving.LeaderLog{}, node.Errorf(kerr.UnknownTopicOrPartition, "topic %q does not exist", s.topic)
	}
	return s.leaders.LookupIgnoringLease(t, index)
}

// Append writes a batch in the leader epoch in which the coordinator loaded the partition, and calls done when the
// whole ISR has fsynced it. If a newer epoch has begun, the append fails, and the leader of that epoch reloads the
// partition.
func (s *coordinatorStore) Append(
	index, epoch int32, batch []byte, txnVerifiedAt int64, done func(int64, error),
) (ordered bool) {
	l, err := s.leaderLog(index)
	if err == nil {
		err = s.leaders.AdmitInternalWrite(l)
	}
	if err != nil {
		done(-1, wrapFenced(err))
		return false
	}
	respond := func(a partition.Appended, err error) { done(a.Base, wrapFenced(wrapUnconfirmed(err))) }
	if l.Replicated {
		respond = serving.WithReplicationTimeout(s.leaders, internalWriteTimeout, partition.Appended{}, respond)
	}
	var failed atomic.Bool
	info := partition.AppendInfo{
		LeaderEpoch: epoch, Internal: true, InTxn: txnVerifiedAt >= 0, TxnVerifiedAt: txnVerifiedAt,
	}
	l.Append(batch, info, func(a partition.Appended, err error) {
		failed.Store(err != nil)
		s.registrar.ObserveAppend(err)
		if errors.Is(err, partition.ErrFencedLeaderEpoch) {
			s.meta.WakeReconciler() // it reloads the partition in the new epoch
		}
		respond(a, err)
	})
	// Only an unreplicated batch is committed in the order of this node's WAL. A replicated one also depends on its
	// followers.
	return !l.Replicated && !failed.Load()
}

// wrapUnconfirmed adds coordinator.ErrUnconfirmed to the errors after which the batch stays in the log.
func wrapUnconfirmed(err error) error {
	if err == nil {
		return nil
	}
	code := node.AsError(err).Code
	if code == kerr.RequestTimedOut.Code || code == kerr.NotEnoughReplicasAfterAppend.Code {
		return fmt.Errorf("%w: %w", coordinator.ErrUnconfirmed, err)
	}
	return err
}

// wrapFenced adds coordinator.ErrFenced to the errors that mean that the coordinator's leader epoch has ended.
func wrapFenced(err error) error {
	if err != nil && node.AsError(err).Code == kerr.NotLeaderForPartition.Code {
		return fmt.Errorf("%w: %w", coordinator.ErrFenced, err)
	}
	return err
}

// Read returns complete batches from an offset on, or nil at the high watermark.
func (s *coordinatorStore) Read(index int32, offset int64, maxBytes int) ([]byte, error) {
	l, err := s.leaderLog(index)
	if err != nil {
		return nil, wrapFenced(err)
	}
	// Records past the high watermark may still be truncated, so the coordinator must not load them.
	return l.Read(partition.ReadRequest{Offset: offset, UpTo: l.HighWatermark(), MaxBytes: maxBytes, AtLeastOne: true})
}

// Bounds returns the log start offset, the high watermark and the log end offset.
func (s *coordinatorStore) Bounds(index int32) (start, committed, end int64, err error) {
	l, err := s.leaderLog(index)
	if err != nil {
		return 0, 0, 0, wrapFenced(err)
	}
	end = l.LogEnd()
	return l.LocalStart(), l.HighWatermark(), end, nil
}

// PartitionCount returns the partition count, and whether the topic exists.
func (s *coordinatorStore) PartitionCount() (partitions int32, ok bool) {
	t, exists := s.meta.Image().Topics[s.topic]
	if !exists {
		return 0, false
	}
	return int32(len(t.Partitions)), true
}
