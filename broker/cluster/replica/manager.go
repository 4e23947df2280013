package replica

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/storage/inventory"
	"chronik.dev/chronik/broker/storage/iosched"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/outbox"
	"chronik.dev/chronik/internal/tick"
)

// ErrClosed is returned after the Manager was closed.
var ErrClosed = errors.New("replication has stopped on this node")

// WAL is the part of the node's WAL that replication uses. *writer.Log implements it.
type WAL interface {
	// The appends between Hold and Release share one fsync.
	Hold()
	Release()
	// IsPreparing reports whether the WAL of a new disk is busy with prewriting, for a few seconds.
	IsPreparing() bool
}

// Options connects a Manager to its node.
type Options struct {
	NodeID int32
	// Open opens a stream to another node, whose Manager receives the other end in Serve.
	Open func(ctx context.Context, nodeID int32) (Stream, error)
	// AlterPartitions proposes ISR changes to the controller, after filling in MinIsr. An error in the Result means
	// that the command was rejected. After any other error its outcome is unknown.
	AlterPartitions func(ctx context.Context, c *metapb.AlterPartitions) (metadata.Result, error)
	// ElectLeaders does the same for elections.
	ElectLeaders func(ctx context.Context, c *metapb.ElectLeaders) (metadata.Result, error)
	MaxLag       func() time.Duration   // replica.lag.time.max.ms
	MinISR       func(topic string) int // min.insync.replicas of a topic; 0 if it is not set
	IsDiskFull   func(node int32) bool  // reports whether a node's disk is full; may be nil
	Logger       *slog.Logger
	WAL          WAL                // may be nil
	Scheduler    *iosched.Scheduler // admits the reads for catch-ups; may be nil

	Offline    OfflineLogs              // nil if no replica is ever offline
	Refiller   Refiller                 // may be nil
	Undecided  UndecidedEnds            // may be nil
	Witnesses  Witnesses                // may be nil
	OnVerified func()                   // called when more logs pass IsVerified; may be nil
	Incident   func(partition.Incident) // may be nil
	// OnPossibleLoss is called before the incident of a leader that lacks records which a returning replica has, and
	// which may have been acknowledged. It may be nil.
	OnPossibleLoss func(message string)
	// StartupImage is the metadata with which the node has started. It may be nil.
	StartupImage *metadata.Image
	// StoppedCleanly returns Survey.StoppedCleanly for a log that ends at an offset. It must not block, and may be nil.
	StoppedCleanly func(id ident.TopicPartition, end int64) bool
	// Promise returns Survey.Promise, and the nodes whose replicas that plan has counted. It may be nil.
	Promise        func(ident.TopicPartition) (promise *inventory.Promise, survivors []int32)
	OnLossAccepted func(Blocked) // called when an operator overrides a blocked replica; may be nil
	// Committed returns the highest offset that a log which was just opened is known to have committed. If it is nil,
	// that is the log's high watermark.
	Committed func(*partition.Log) int64
	// SaveTruncated saves the records that a follower is about to truncate. The truncation waits until it has
	// succeeded.
	SaveTruncated func(log *partition.Log, t Truncation) error
	// Outbox sends the responses that the reports of followers complete. It may be nil.
	Outbox *outbox.Outbox
}

// Manager replicates all partitions that have a replica on this node and on at least one other. Create one with
// NewManager.
type Manager struct {
	opts      Options
	startTime time.Time
	ctx       context.Context
	stop      context.CancelFunc
	tasks     sync.WaitGroup

	applying     sync.Mutex              // serializes Apply and ApplyPart; taken before mu
	firstEpoch   int64                   // the first broker epoch of this process; guarded by applying
	unreplicated map[*partition.Log]bool // logs that were the only replica at the last Apply; guarded by applying
	compareDue   chan struct{}
	obstacles    blockedReplicas
	expected     expectedReplicas
	throttle     throttle
	active       activeLogs
	sentBytes    atomic.Int64 // of records, to all followers

	mu            sync.RWMutex
	logs          map[ident.TopicPartition]*replicatedLog
	image         *metadata.Image
	brokerEpoch   int64
	links         map[int32]*leaderLink
	followerConns map[*conn]struct{}
	altering      bool // an AlterPartitions command is in flight
	closed        bool
}

// leaderLink is this node's connection to one leader that it follows.
type leaderLink struct {
	stop context.CancelFunc
	conn *conn // nil while there is no stream; guarded by Manager.mu
}

// NewManager starts a Manager. It does nothing until Apply.
func NewManager(o Options) *Manager {
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.IsDiskFull == nil {
		o.IsDiskFull = func(int32) bool { return false }
	}
	if o.Committed == nil {
		o.Committed = (*partition.Log).HighWatermark
	}
	if o.StoppedCleanly == nil {
		o.StoppedCleanly = func(ident.TopicPartition, int64) bool { return false }
	}
	if o.OnVerified == nil {
		o.OnVerified = func() {}
	}
	if o.OnPossibleLoss == nil {
		o.OnPossibleLoss = func(string) {}
	}
	if o.Incident == nil {
		o.Incident = func(partition.Incident) {}
	}
	m := &Manager{
		opts: o, startTime: time.Now(), logs: map[ident.TopicPartition]*replicatedLog{}, links: map[int32]*leaderLink{},
		followerConns: map[*conn]struct{}{}, active: activeLogs{logs: map[*replicatedLog]struct{}{}},
	}
	m.ctx, m.stop = context.WithCancel(context.Background())
	m.compareDue = make(chan struct{}, 1)
	m.tasks.Add(2)
	go m.runTicker()
	go m.runComparisons()
	return m
}

// Close closes every stream and waits for the Manager's goroutines. It leaves the logs open.
func (m *Manager) Close() {
	// Setting closed under mu keeps trackFollowerConn and connectToLeaders from starting new tasks.
	m.mu.Lock()
	m.closed = true
	for c := range m.followerConns {
		_ = c.stream.Close()
	}
	m.mu.Unlock()
	// The wait must not hold mu, because the exiting goroutines take it.
	m.stop()
	m.tasks.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range m.logs {
		p.log.SetObserver(nil)
	}
}

func (m *Manager) now() time.Duration { return time.Since(m.startTime) }

func (m *Manager) findLog(id ident.TopicPartition) *replicatedLog {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.logs[id]
}

func (m *Manager) allLogs() []*replicatedLog {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return slices.Collect(maps.Values(m.logs))
}

// Assignment returns a partition's state in the newest applied metadata, with the default MinISR. This node need not be
// a replica of the partition.
func (m *Manager) Assignment(id ident.TopicPartition) (a Assignment, ok bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if m.image == nil {
		return a, false
	}
	t := m.image.TopicsByID[id.TopicID]
	if t == nil || id.Partition < 0 || int(id.Partition) >= len(t.Partitions) {
		return a, false
	}
	return assignmentOf(&t.Partitions[id.Partition], 0), true
}

func assignmentOf(p *metadata.Partition, minISR int) Assignment {
	return Assignment{
		Leader: p.Leader, LeaderEpoch: p.LeaderEpoch, PartitionEpoch: p.PartitionEpoch, Replicas: p.Replicas,
		ISR: p.ISR, MinISR: metadata.RequiredISR(minISR, p.Established()), UncleanEpoch: p.UncleanEpoch,
	}
}

// trackFollowerConn registers a follower's stream, or removes it if begins is false. It returns false if the Manager is
// closed.
func (m *Manager) trackFollowerConn(c *conn, begins bool) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !begins {
		delete(m.followerConns, c)
		m.tasks.Done()
	} else if !m.closed {
		m.followerConns[c] = struct{}{}
		m.tasks.Add(1)
	}
	return !m.closed
}

// isLiveInEpoch reports whether a node is registered under brokerEpoch and is not fenced.
func (m *Manager) isLiveInEpoch(node int32, brokerEpoch int64) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	b := m.image.Brokers[node]
	return b != nil && !b.Fenced && b.Epoch == brokerEpoch
}

// runTicker runs the periodic work of the partitions that are not idle, and proposes the resulting ISR changes.
func (m *Manager) runTicker() {
	defer m.tasks.Done()
	var states nodeStates
	for {
		lag := m.opts.MaxLag()
		select {
		case <-m.ctx.Done():
			return
		case <-tick.After(min(max(lag/8, 10*time.Millisecond), 200*time.Millisecond)):
		}
		m.mu.RLock()
		// While a command is in flight, the partitions still tick, but propose nothing.
		propose := !m.altering && m.image != nil
		m.mu.RUnlock()
		proposals := map[*replicatedLog]*Proposal{}
		// The state of a node changes the ISR of idle partitions too.
		if current := m.findNodeStates(); !current.equal(states) {
			states = current
			for _, p := range m.allLogs() {
				p.activate()
			}
		}
		followers := Followers{
			MaxLag: m.maxLagFunc(lag, states.unusable), IsEligible: m.isLiveInEpoch, Demoted: states.demoted,
		}
		for _, p := range m.active.list() {
			p.changed.Store(false)
			if m.findLog(p.id) != p {
				// The log was removed, or Apply has yet to publish it and will then activate it.
				p.deactivate()
			} else if change := p.tick(followers, propose); change != nil {
				proposals[p] = change
			}
		}
		if len(proposals) > 0 {
			m.proposeISRChanges(proposals)
		}
	}
}

// nodeStates lists, in ascending order, the nodes that should leave the ISRs although they do not lag.
type nodeStates struct {
	unusable []int32 // they are fenced or have a full disk, so they could not store the next records
	demoted  []int32
}

func (s nodeStates) equal(other nodeStates) bool {
	return slices.Equal(s.unusable, other.unusable) && slices.Equal(s.demoted, other.demoted)
}

func (m *Manager) findNodeStates() nodeStates {
	m.mu.RLock()
	image := m.image
	m.mu.RUnlock()
	if image == nil {
		return nodeStates{}
	}
	isUsable := func(node int32) bool { return !image.Brokers[node].Fenced && !m.opts.IsDiskFull(node) }
	return nodeStates{
		unusable: slices.DeleteFunc(slices.Sorted(maps.Keys(image.Brokers)), isUsable), demoted: image.DemotedNodes(),
	}
}

// disconnectedMaxLag is how long a follower without a stream may lag. A node that has failed is fenced sooner. This
// limit covers a node that only this leader cannot reach, which must not block writes for all of
// replica.lag.time.max.ms.
const disconnectedMaxLag = 3 * time.Second

// maxLagFunc returns a function that gives each follower's allowed lag. An unusable follower leaves the ISR even if it
// has caught up.
func (m *Manager) maxLagFunc(lag time.Duration, unusable []int32) func(node int32) time.Duration {
	connected := map[int32]bool{}
	m.mu.RLock()
	for c := range m.followerConns {
		connected[c.node] = true
	}
	m.mu.RUnlock()
	return func(node int32) time.Duration {
		switch {
		case slices.Contains(unusable, node):
			// A negative limit makes isLagging true even for a follower whose lag is zero.
			return -1
		case connected[node]:
			return lag
		}
		return min(lag, disconnectedMaxLag)
	}
}

// alterTimeout limits the wait for the outcome of a proposal.
const alterTimeout = 5 * time.Second

// proposeISRChanges proposes ISR changes in one command, and handles the outcome in the background.
func (m *Manager) proposeISRChanges(proposals map[*replicatedLog]*Proposal) {
	m.mu.Lock()
	m.altering = true
	command := &metapb.AlterPartitions{NodeId: m.opts.NodeID, BrokerEpoch: m.brokerEpoch}
	m.mu.Unlock()
	parts := make([]*replicatedLog, 0, len(proposals))
	for p, change := range proposals {
		a := &metapb.Alteration{
			TopicId: p.id.TopicID[:], Partition: uint32(p.id.Partition), LeaderEpoch: uint32(change.LeaderEpoch),
			PartitionEpoch: uint32(change.PartitionEpoch),
		}
		for _, n := range change.ISR {
			a.Isr = append(a.Isr, &metapb.Member{NodeId: n.Node, BrokerEpoch: n.BrokerEpoch})
		}
		parts, command.Partitions = append(parts, p), append(command.Partitions, a)
	}
	m.tasks.Add(1)
	go func() {
		defer m.tasks.Done()
		ctx, cancel := context.WithTimeout(m.ctx, alterTimeout)
		result, err := m.opts.AlterPartitions(ctx, command)
		cancel()
		for i, p := range parts {
			p.mu.Lock()
			// An accepted proposal needs no handling here: it stays pending until Apply sees the new partition epoch.
			switch {
			case result.Err != nil, err == nil && slices.Contains(result.Rejected, uint32(i)):
				p.replica.ProposalRejected(proposals[p])
			case err != nil:
				// The command may still be committed, for example after a timeout, so it must not be treated as
				// rejected.
				p.replica.ProposalOutcomeUnknown(proposals[p])
			}
			p.mu.Unlock()
			// A rejection may have let the high watermark advance.
			p.Synced()
		}
		if err != nil && m.ctx.Err() == nil {
			m.opts.Logger.Warn("could not change the ISR; retrying", "partitions", len(parts), "error", err)
		}
		m.mu.Lock()
		m.altering = false
		m.mu.Unlock()
	}()
}

// CheckWritable returns nil if an append with acks=all may start, and otherwise ErrNotLeader or ErrNotEnoughReplicas.
// It always returns nil for a partition with a single replica.
func (m *Manager) CheckWritable(id ident.TopicPartition) error {
	return m.withCore(id, func(c *Core) error { return c.CheckWritable(m.opts.IsDiskFull) })
}

// CheckWatermarkCurrent returns nil if this node leads the partition and its high watermark covers everything that
// earlier leaders committed. Otherwise it returns ErrNotLeader or ErrOffsetNotAvailable. It always returns nil for a
// partition with a single replica.
func (m *Manager) CheckWatermarkCurrent(id ident.TopicPartition) error {
	return m.withCore(id, (*Core).CheckWatermarkCurrent)
}

func (m *Manager) withCore(id ident.TopicPartition, fn func(*Core) error) error {
	p := m.findLog(id)
	if p == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return fn(p.replica.Core)
}

// State returns the replication state of a partition. ok is false if the partition has a single replica, or none on
// this node.
func (m *Manager) State(id ident.TopicPartition) (s State, ok bool) {
	p := m.findLog(id)
	if p == nil {
		return State{}, false
	}
	return p.state(), true
}
