// Package controller detects failed nodes and fences them, using leases.
//
// Every node sends heartbeats to the active controller, which is the leader of the controller quorum. A granted
// heartbeat lets the node serve for its own chronik.lease.ms, counted from when it was sent. The active controller
// fences a node whose lease has expired, so that other replicas take over. A node that is cut off by a network
// partition has therefore stopped serving before it is replaced, and no synchronized clocks are needed. A reset
// connection suggests that a process has exited: that node is fenced after DisconnectGrace, unless it sends another
// heartbeat.
//
// A lease is granted only after a majority has confirmed, since the heartbeat arrived, that this node is still the
// active controller. It is never granted to a node that is being fenced. A new active controller does not know its
// predecessor's leases, so it assumes a full lease for every node. So does a controller whose process was paused.
// Fencing needs the same confirmation, because all nodes seem silent to a controller that is itself cut off.
//
// A node that responds but is much slower than the others is demoted instead; see metadata.Demotion. The evidence
// comes with the heartbeats, and slowness.go has the rules.
//
// Every node runs a Controller, which acts only on the active controller, and a LeaseKeeper, which renews the node's
// own lease. PositionTracker detects data directories that were rolled back, and Clock decides whether the wall clock
// can be trusted for deletion.
package controller

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/internal/tick"
)

const (
	// minUnannouncedLease covers the default of chronik.lease.ms, so that a node may lower its own setting.
	minUnannouncedLease = 2 * time.Second
	// DisconnectGrace is how long a node has to send a heartbeat after its connection was lost.
	DisconnectGrace = 300 * time.Millisecond

	checkInterval     = 100 * time.Millisecond // time between two checks of all leases
	fastCheckInterval = 20 * time.Millisecond  // the same while a node is disconnected
	pauseThreshold    = 500 * time.Millisecond // a longer gap between checks means that this process was paused
	disconnectExpiry  = 5 * time.Second        // a standby controller discards a disconnect after this long
	proposalTimeout   = time.Second            // time allowed for a command to be committed
)

// Options connects a Controller to its node. All fields except Logger are required.
type Options struct {
	NodeID int32
	Lease  time.Duration // chronik.lease.ms of this node
	// IsLeader reports whether this node is the active controller, and returns the Raft term.
	IsLeader func() (term uint64, leads bool)
	// ConfirmLeadership returns once a majority has confirmed the current leader, and Image includes everything that
	// was committed before the call.
	ConfirmLeadership func(context.Context) error
	Image             func() *metadata.Image
	// Propose commits a command under this node's leadership. It must not forward the command, because another active
	// controller has its own, newer view of which nodes are alive.
	Propose       func(context.Context, proto.Message) (metadata.Result, error)
	MinISR        func() uint32 // min.insync.replicas of topics that do not set it
	AutoRebalance func() bool   // auto.leader.rebalance.enable
	// IsDiskFull reports whether a node's disk is full. Such a node should lead no partition.
	IsDiskFull func(node int32) bool
	Speeds     *SpeedReports
	MayDemote  func() bool // chronik.demotion.enable
	// Resign makes another node the active controller if there is a suitable one, and reports whether it has.
	Resign func() bool
	Logger *slog.Logger
}

// Controller grants and expires leases while its node is the active controller. Create one with New.
type Controller struct {
	opts    Options
	running sync.WaitGroup

	mu        sync.Mutex
	closed    bool
	timer     *time.Timer
	lastCheck time.Time // when findExpired last ran
	term      uint64    // the term in which this node is the active controller, or 0
	leases    map[int32]*lease
	undemoted []Undemoted
	deposedAt map[int32]uint64 // see DeposedAt

	// These are used only by runCheck, without mu.
	balancer balancer
	demoter  demoter
}

// lease is the state of one registered, unfenced node.
type lease struct {
	epoch          int64         // broker epoch
	duration       time.Duration // as the node has announced it, or 0
	lastHeartbeat  time.Time     // time of the last heartbeat, or when the controller started waiting for one
	disconnectedAt time.Time     // when its connection was lost; reset to zero by a heartbeat
	fencing        bool          // the controller has decided to fence the node, and grants it no more leases
}

// isUnheardLocked reports whether the controller has had no sign of life from a node in its broker epoch. Its own node
// is running, although it sends itself no heartbeat before it has registered.
func (c *Controller) isUnheardLocked(node int32) bool {
	return c.leases[node].duration == 0 && node != c.opts.NodeID
}

// New starts a Controller. The caller must Close it.
func New(o Options) *Controller {
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	c := &Controller{opts: o, leases: map[int32]*lease{}, deposedAt: map[int32]uint64{}}
	// The lock keeps the first check from replacing c.timer before it is assigned here.
	c.mu.Lock()
	defer c.mu.Unlock()
	c.scheduleCheckLocked(checkInterval)
	return c
}

// Close stops the Controller and waits for a running check to finish.
func (c *Controller) Close() {
	c.mu.Lock()
	c.closed = true
	// A timer that was stopped never runs its function, so its count is released here.
	if c.timer.Stop() {
		c.running.Done()
	}
	c.mu.Unlock()
	c.running.Wait()
}

// scheduleCheckLocked schedules the next runCheck. No check may be scheduled already.
func (c *Controller) scheduleCheckLocked(after time.Duration) {
	if !c.closed {
		c.running.Add(1)
		c.timer = time.AfterFunc(after, func() { defer c.running.Done(); c.runCheck() })
	}
}

// HandleHeartbeat records a heartbeat from a node, and returns how long the node may serve, counted from when it sent
// the heartbeat. It returns 0 if this node is not the active controller, or if brokerEpoch is not the node's current,
// unfenced registration.
func (c *Controller) HandleHeartbeat(ctx context.Context, node int32, brokerEpoch int64) (time.Duration, error) {
	term, leads := c.opts.IsLeader()
	c.mu.Lock()
	c.syncLeasesLocked(c.opts.Image())
	// The heartbeat is recorded before leadership is confirmed, so that the node's lease does not expire here during
	// that round trip. Once fencing has been decided, a heartbeat no longer reverses it.
	if l := c.leases[node]; l != nil && l.epoch == brokerEpoch && !l.fencing {
		l.lastHeartbeat, l.disconnectedAt = time.Now(), time.Time{}
	}
	c.mu.Unlock()
	if !leads {
		return 0, nil
	}
	// This node may have been deposed without knowing it, and its successor may already have fenced the sender. So
	// confirm leadership first, and check everything again afterwards.
	if err := c.opts.ConfirmLeadership(ctx); err != nil {
		return 0, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.syncLeasesLocked(c.opts.Image())
	l := c.leases[node]
	currentTerm, leads := c.opts.IsLeader()
	if !leads || currentTerm != term || l == nil || l.epoch != brokerEpoch || l.fencing {
		return 0, nil
	}
	return l.duration, nil
}

// SetLeaseDuration records the chronik.lease.ms that a node has announced. Call it before HandleHeartbeat, and on every
// node, so that the next active controller knows how long the leases of its predecessor last.
func (c *Controller) SetLeaseDuration(node int32, d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.syncLeasesLocked(c.opts.Image())
	// The setting changes only with a restart, which begins a new lease. Until then, the longest value is the safe one.
	if l := c.leases[node]; l != nil {
		l.duration = max(l.duration, d)
	}
}

// ReportDisconnect records that the connection to a node was reset or refused. Call it on every node: if the active
// controller itself has failed, its successor acts on the report.
func (c *Controller) ReportDisconnect(node int32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.syncLeasesLocked(c.opts.Image())
	l := c.leases[node]
	// Repeated reports must not extend the grace period.
	if l == nil || !l.disconnectedAt.IsZero() {
		return
	}
	l.disconnectedAt = time.Now()
	// If the timer cannot be stopped, a check is running, and that check schedules the next one.
	if !c.closed && c.timer.Stop() {
		c.running.Done()
		c.scheduleCheckLocked(fastCheckInterval)
	}
}

// syncLeasesLocked updates the leases to match the registrations. A node that has newly registered or was unfenced
// starts with a full lease.
func (c *Controller) syncLeasesLocked(image *metadata.Image) {
	for id := range c.leases {
		if b := image.Brokers[id]; b == nil || b.Fenced {
			delete(c.leases, id)
		}
	}
	for id, b := range image.Brokers {
		if l := c.leases[id]; !b.Fenced && (l == nil || l.epoch != b.Epoch) {
			c.leases[id] = &lease{epoch: b.Epoch, lastHeartbeat: time.Now()}
		}
	}
}

// runCheck fences expired nodes, moves partition leadership where needed, and schedules the next check.
func (c *Controller) runCheck() {
	image := c.opts.Image()
	expired, term := c.findExpired(image)
	leads := term != 0
	// The proposals wait for Raft, so they are made without mu, which heartbeats need.
	for _, e := range expired {
		if !c.fenceBroker(term, e.node, e.epoch) {
			break // the next check keeps the order
		}
	}
	// After fencing, image is out of date, and could name a fenced node as a new leader.
	if leads && len(expired) == 0 && c.updateDemotions(image) {
		image = c.opts.Image()
		c.moveLeadersOffUnfitNodes(image)
		c.rebalanceLeaders(image)
	} else if !leads {
		c.demoter = demoter{}
		c.setUndemoted(nil)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	after := checkInterval
	for _, l := range c.leases {
		if !l.disconnectedAt.IsZero() {
			after = fastCheckInterval
		}
	}
	c.scheduleCheckLocked(tick.Until(after))
}

// registration is a node in one broker epoch.
type registration struct {
	node  int32
	epoch int64
}

// findExpired returns the nodes to fence, and first those of which it has never heard. It also returns the term in
// which this node is the active controller, or 0.
func (c *Controller) findExpired(image *metadata.Image) (expired []registration, term uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.syncLeasesLocked(image)
	now := time.Now()
	term, leads := c.opts.IsLeader()
	if !leads {
		term = 0
	}
	for _, l := range c.leases {
		if term != c.term {
			// A decision to fence belongs to the term in which it was made.
			l.fencing = false
		}
		// A new active controller does not know which leases its predecessor granted, and a paused one has missed
		// heartbeats. Both give every node a full lease.
		if term != c.term || now.Sub(c.lastCheck) > pauseThreshold {
			l.lastHeartbeat = now
		}
	}
	c.term, c.lastCheck = term, now
	var unheard []registration
	// A node that has announced nothing yet presumably has this node's setting, or the default.
	unannounced := max(minUnannouncedLease, c.opts.Lease)
	hasUnheardNode := false
	for id := range c.leases {
		hasUnheardNode = hasUnheardNode || c.isUnheardLocked(id)
	}
	for id, l := range c.leases {
		duration := cmp.Or(l.duration, unannounced)
		if hasUnheardNode && !c.isUnheardLocked(id) {
			// After a restart of the cluster, a node that is down must leave the ISR before one that is still starting.
			// Otherwise the partitions would wait for it as their only witness.
			duration = max(duration, minUnannouncedLease+2*checkInterval)
		}
		disconnected, leaseExpired := !l.disconnectedAt.IsZero(), now.Sub(l.lastHeartbeat) > duration
		switch {
		case !leads && disconnected && now.Sub(l.disconnectedAt) > disconnectExpiry:
			// A standby controller may never get the heartbeat that would clear the report. If it kept the report, it
			// could fence a healthy node as soon as it became active.
			l.disconnectedAt = time.Time{}
		case leads && (l.fencing || leaseExpired ||
			(disconnected && now.Sub(l.disconnectedAt) >= DisconnectGrace)):
			// The flag is set before the command is proposed, so that no lease is granted while the command is in
			// flight.
			l.fencing = true
			if c.isUnheardLocked(id) {
				unheard = append(unheard, registration{id, l.epoch})
			} else {
				expired = append(expired, registration{id, l.epoch})
			}
		}
	}
	return append(unheard, expired...), term
}

// fenceBroker carries out the decision of that term to fence a node. It returns false if the command is not committed
// in time. The next check then proposes it again.
func (c *Controller) fenceBroker(term uint64, node int32, epoch int64) bool {
	ctx, cancel := context.WithTimeout(context.Background(), proposalTimeout)
	defer cancel()
	// Raft appends a command without a quorum too, and may commit it when the network returns. A controller that was
	// cut off would then fence a healthy node.
	err := c.confirmTerm(ctx, term)
	if err == nil {
		// The broker epoch keeps a delayed command from fencing a later registration of the node.
		_, err = c.opts.Propose(ctx, &metapb.FenceBroker{NodeId: node, BrokerEpoch: epoch, MinIsr: c.opts.MinISR()})
	}
	if err != nil {
		c.opts.Logger.Warn("could not fence an unresponsive node; retrying", "node", node, "error", err)
		return false
	}
	c.opts.Logger.Warn("fenced an unresponsive node; its partitions fail over to other replicas", "node", node)
	return true
}

// confirmTerm returns an error unless a majority confirms that this node is still the active controller of that term.
func (c *Controller) confirmTerm(ctx context.Context, term uint64) error {
	if err := c.opts.ConfirmLeadership(ctx); err != nil {
		return fmt.Errorf("no majority has confirmed this node as the active controller: %w", err)
	}
	if current, leads := c.opts.IsLeader(); !leads || current != term {
		return fmt.Errorf("this node is no longer the active controller of term %d", term)
	}
	return nil
}
