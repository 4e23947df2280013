package coordinator

import (
	"log/slog"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/coordinator/group"
	"chronik.dev/chronik/broker/coordinator/share"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/internal/ident"
)

// ShareOptions configures a ShareCoordinator. All fields are required except IsLeader.
type ShareOptions struct {
	Store    Store // __share_group_state
	Config   func() *config.Config
	IsLeader func(partition, epoch int32) bool // see Options
	// Exists reports whether a partition exists. One in the trash does, so that its states survive an undelete.
	Exists func(ident.TopicPartition) bool
	Now    func() time.Time
	Logger *slog.Logger
}

// ShareCoordinator stores the states of share partitions in __share_group_state. All methods are safe for concurrent
// use.
//
// Every request other than Describe writes the whole resulting state, and responds when that record is durable. The
// state in memory may be ahead of the log after a failed write. That needs no rollback, because the next record of the
// share partition replaces the missing one. Describe does not report a state of which no record is durable, because its
// caller decides by that whether to create the state.
type ShareCoordinator struct {
	opts ShareOptions
	shardSet[*shareShard]
}

// NewShareCoordinator returns a coordinator with no partitions loaded.
func NewShareCoordinator(o ShareOptions) *ShareCoordinator {
	c := &ShareCoordinator{opts: o}
	c.shardSet = newShardSet(o.Store, o.IsLeader, func(partition, epoch int32) *shareShard {
		loop := newEventLoop(o.Store, metadata.ShareStateTopic, partition, epoch, o.Config, o.Logger)
		return &shareShard{eventLoop: loop, c: c, unstored: map[share.Key]bool{}}
	})
	return c
}

// shareShard holds the states of one partition of __share_group_state.
type shareShard struct {
	*eventLoop
	c *ShareCoordinator

	// These are used only on the event loop.
	states   share.States
	unstored map[share.Key]bool // the new states of which no record is known to be durable
}

// Handle runs a request, and passes the resulting state to done.
func (c *ShareCoordinator) Handle(r share.Request, done func(share.State, group.Code)) {
	reject := func(code group.Code) { done(share.State{}, code) }
	s, code := c.shardFor(r.Key.CoordinatorKey())
	if code != group.None {
		reject(code)
		return
	}
	s.run(func() {
		current := s.states[r.Key]
		switch {
		case r.Operation != share.Delete && !c.opts.Exists(r.Key.TopicPartition):
			reject(unknownTopicOrPartition)
		case r.Operation != share.Describe:
			next, err := share.Apply(current, r, c.opts.Now().UnixMilli())
			s.store(r.Key, next, err, done)
		case current == nil || s.unstored[r.Key]:
			done(share.State{Start: share.Unset}, group.None)
		default:
			done(*current, group.None)
		}
	}, reject)
}

// store ends a request with the result of share.Apply.
func (s *shareShard) store(key share.Key, next *share.State, err *kerr.Error, done func(share.State, group.Code)) {
	if err != nil {
		done(share.State{}, group.Code(err.Code))
		return
	}
	r, result := record{key: key.Encode()}, share.State{}
	isNew := next != nil && (s.states[key] == nil || s.unstored[key])
	if isNew {
		s.unstored[key] = true
	}
	if next == nil {
		delete(s.states, key)
		delete(s.unstored, key)
	} else {
		s.states[key], r.value, result = next, next.Encode(), *next
	}
	s.append(s.c.opts.Now().UnixMilli(), []record{r}, noTxn, func(_ int64, code group.Code) {
		if isNew && code == group.None {
			delete(s.unstored, key)
		}
		done(result, code)
	})
}

// DropDeleted deletes the states of partitions that no longer exist. It does not wait for the tombstones.
func (c *ShareCoordinator) DropDeleted() {
	for _, s := range c.allShards() {
		s.run(s.dropDeleted, func(group.Code) {})
	}
}

func (s *shareShard) dropDeleted() {
	for key := range s.states {
		if !s.c.opts.Exists(key.TopicPartition) {
			s.store(key, nil, nil, func(share.State, group.Code) {})
		}
	}
}

// load reads the partition and activates the shard. previous is the shard that this one replaces, or nil.
func (s *shareShard) load(previous *shareShard) {
	defer close(s.loadDone)
	if previous != nil {
		previous.stop()
	}
	states := share.States{}
	err := s.readBatches(func(h batch.Header, raw []byte) error {
		if h.IsControl() {
			return nil
		}
		return batch.Records(raw, maxDecompressedBytes, func(r batch.Record) error {
			if err := states.Apply(r.Key, r.Value); err != nil {
				s.logger.Warn("a record of __share_group_state was skipped", "partition", s.partition, "offset",
					r.Offset, "error", err)
			}
			return nil
		})
	})
	s.finishLoading(err, func() {
		s.states = states
		s.dropDeleted()
	})
}

// stop rejects new requests. Those in progress get the results of their appends.
func (s *shareShard) stop() { s.eventLoop.stop(func() {}) }
