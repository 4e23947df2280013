// Package coordinator implements the group coordinator (Coordinator), the transaction coordinator (TxnCoordinator) and
// the share coordinator (ShareCoordinator). They keep their state in __consumer_offsets, __transaction_state and
// __share_group_state. The protocol rules are in the packages group, txn and share, which
// have no clock, goroutines or I/O.
//
// A group or transactional ID belongs to the partition of its internal topic that its name hashes to, with Kafka's
// hash. The state of one partition is a shard. Each shard has an event queue, which is processed in order by a
// goroutine that exists only while the queue is not empty. The state of a shard therefore needs no lock, and the WAL's
// committer, which reports completed appends, never waits for a group.
//
// An offset commit is acknowledged when its record is durable, and OffsetFetch returns only such offsets. Members
// receive assignments only after their generation is durable, so members and generation survive a restart. A shard that
// is still loading responds with COORDINATOR_LOAD_IN_PROGRESS, and a partition that this node does not lead with
// NOT_COORDINATOR.
//
// Call New, and then Load for each partition of __consumer_offsets that this node leads. There is one method for each
// Kafka API, which takes kmsg requests of every version. Each callback is called exactly once, usually on the shard's
// goroutine, and must not block.
package coordinator

import (
	"errors"
	"log/slog"
	"time"
	"unicode/utf16"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/budget"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/coordinator/group"
	"chronik.dev/chronik/broker/coordinator/share"
	"chronik.dev/chronik/internal/loglimit"
)

// Store is a coordinator's view of its internal topic.
type Store interface {
	// Append writes one record batch and takes ownership of it. The store sets the base offset and the leader epoch in
	// the batch. Batches are written in call order. done is called exactly once, in the same order, with the base
	// offset when the batch is durable, or with an error. It does not block.
	//
	// epoch is the leader epoch that was passed to Load. If a newer epoch has started, the error is ErrFenced. For a
	// transactional batch, verifiedAt is the log end offset at which the transaction coordinator confirmed that the
	// partition is in the transaction. For other batches it is -1.
	//
	// ordered reports that the batch is in this node's WAL and has no other replica. Anything that the node writes to
	// the WAL later can then survive a crash only together with this batch.
	Append(partition, epoch int32, batch []byte, verifiedAt int64, done func(base int64, err error)) (ordered bool)
	// Read returns about maxBytes of complete batches, starting at offset. It returns at least one if any exists.
	Read(partition int32, offset int64, maxBytes int) ([]byte, error)
	// Bounds returns the log start offset, the high watermark, up to which Read returns batches, and the log end
	// offset.
	Bounds(partition int32) (start, committed, end int64, err error)
	// PartitionCount returns the number of partitions of the topic. ok is false if the topic does not exist yet.
	PartitionCount() (partitions int32, ok bool)
}

// ErrFenced means that the node no longer leads the partition in the epoch in which the coordinator loaded it. Another
// coordinator may have changed the state since then.
var ErrFenced = errors.New("a newer leader epoch has begun")

// ErrUnconfirmed means that a batch is in the log but was not replicated in time. It may still be committed.
var ErrUnconfirmed = errors.New("the batch is in the log and may still be committed")

// Options configures a Coordinator. Fields are required unless they document a meaning for nil.
type Options struct {
	Store  Store
	Config func() *config.Config // returns the current configuration
	// TopicByName and TopicName look up a topic by name and by ID.
	TopicByName func(name string) (id [16]byte, partitions int32, ok bool)
	TopicName   func(id [16]byte) (name string, ok bool)
	// TopicsVersion increases with every change to the topics, and TopicNames lists them. TopicHash returns
	// group.TopicHash of a topic, or 0 if the topic does not exist.
	TopicsVersion func() int64
	TopicNames    func() []string
	TopicHash     func(name string) int64
	// IsLeader reports whether the node still leads a partition in the epoch passed to Load. nil means always.
	IsLeader func(partition, epoch int32) bool
	// GroupOverrides returns the configuration overrides of one group. nil means that there are none.
	GroupOverrides func(group string) map[string]string
	Now            func() time.Time // nil means time.Now
	Logger         *slog.Logger     // nil discards the log

	// CallShares sends requests to the share coordinators, on any node, and waits for their results. Only share groups
	// need it.
	CallShares func([]share.Request) ([]share.State, []group.Code)

	// MayExpire reports whether offsets may expire now. nil means always.
	MayExpire func() bool
	// ExpiryTime returns the time by which offsets that are kept for a period have expired. nil means nowMs.
	ExpiryTime func(nowMs, periodMs int64) int64
	// RecordRetention returns for how many milliseconds a topic keeps its records: -1 if they do not expire, and 0 if
	// the topic does not exist. It may be nil.
	RecordRetention func(topic string) int64

	// UndeleteMs returns how long offsets are saved before they are deleted or reset. nil means that they are not.
	UndeleteMs func() int64
	// InTrash reports whether a topic can appear with its ID, because it is in the trash, is being restored, or a
	// mirror copies it again. nil means that there is no trash.
	InTrash func(id [16]byte) bool
	// KeepsOffsets reports whether the offsets of a topic must not expire, because it is mirrored or has just been
	// undeleted or restored. nil means never.
	KeepsOffsets func(topic string, nowMs int64) bool
	// IsTakenOver reports whether the cluster continues another by a restore, an import or a mirror. nil means no.
	IsTakenOver func() bool
	// Link decides about the offsets that another cluster may own. nil means that there are none.
	Link Link
	// Budgets gets the budget of groups. nil means no limit.
	Budgets *budget.Set
}

// Client identifies the sender of a request, for member IDs and group descriptions.
type Client struct {
	ID   string // the client ID of the request header
	Host string // in Kafka's format: "/127.0.0.1"
	// Owner is charged for the groups that the request creates.
	Owner budget.Client

	// CanDescribe limits the topics that the client's regular expressions can match. nil allows all topics.
	CanDescribe func(topic string) bool
}

// Coordinator is the group coordinator of a node. All methods are safe for concurrent use.
type Coordinator struct {
	opts       Options
	rebalances *rebalanceLog
	limited    *slog.Logger
	budget     stateBudget
	shardSet[*groupShard]
}

// New returns a coordinator with no partitions loaded.
func New(o Options) *Coordinator {
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Link == nil {
		o.Link = noLink{}
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	c := &Coordinator{opts: o, rebalances: newRebalanceLog(o.Logger), limited: loglimit.New(o.Logger, 10)}
	c.shardSet = newShardSet(o.Store, o.IsLeader, func(partition, epoch int32) *groupShard {
		return newGroupShard(c, partition, epoch)
	})
	c.budget.register(o.Budgets, condition.Groups, groupMemoryShare, c.ledShare)
	return c
}

// PartitionFor returns the partition, among count, that a group or transactional ID belongs to. Like Kafka, it uses
// Java's String.hashCode. Kafka takes the absolute value of a negative hash, so it may choose another partition. The
// stored groups depend on this function, so it cannot change.
func PartitionFor(name string, count int32) int32 {
	var hash int32
	for _, unit := range utf16.Encode([]rune(name)) {
		hash = 31*hash + int32(unit)
	}
	return (hash & 0x7fffffff) % count
}

// runOnGroup queues fn on the shard of a group, or calls reject if that shard is not active. Exactly one of the two is
// called.
func (c *Coordinator) runOnGroup(name string, fn func(*groupShard), reject func(group.Code)) {
	s, code := c.shardFor(name)
	if code != group.None {
		reject(code)
		return
	}
	s.runForGroup(name, fn, reject)
}

// unknownGroupCode returns the error for a member whose group does not exist. After a takeover the member may belong to
// a group of the source cluster. GROUP_ID_NOT_FOUND would be fatal to it, whereas UNKNOWN_MEMBER_ID makes it rejoin.
func (c *Coordinator) unknownGroupCode() group.Code {
	if c.opts.IsTakenOver != nil && c.opts.IsTakenOver() {
		return group.UnknownMemberID
	}
	return group.GroupIDNotFound
}

// now returns the Unix time in milliseconds.
func (c *Coordinator) now() int64 { return c.opts.Now().UnixMilli() }
