package guard

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/cluster/consensus"
	"chronik.dev/chronik/broker/cluster/controller"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/cluster/peerpb"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/startup"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/tick"
)

const (
	// ProbeTimeout limits one round of probes.
	ProbeTimeout     = time.Second
	minProbeInterval = 50 * time.Millisecond // between two rounds
	maxProbeInterval = time.Second
	// leaderPollInterval is how often AwaitOtherLeader asks the other nodes.
	leaderPollInterval = 500 * time.Millisecond
	// maxRequestedProbes limits the addresses that other nodes can add to a round of probes.
	maxRequestedProbes = 32
)

// Directory keeps a data directory that was restored from a snapshot, copied, or removed from its cluster from
// harming that cluster.
//
// The directory itself cannot show any of this; only the other nodes know. So a process probes each member once, and
// compares what that member has recorded with what the directory held at startup. Until then it exchanges no Raft
// messages with that member and does not report its own durable position to it. The order of startup is irrelevant: a
// member that comes up an hour later is probed an hour later. See also PeerWaitTimeout.
type Directory struct {
	*node.Env
	life      *node.Lifecycle
	meta      *node.MetaClient
	deletions *node.DeletionGate
	storage   *node.Storage
	clock     *Clock
	incidents *node.IncidentLog

	cancelProbes context.CancelFunc // nil if runProbes was not started
	marker       datadir.Member     // as of StartProbes
	probing      sync.WaitGroup
	wake         chan struct{} // holds a value while a member waits to be probed

	rolledBack         atomic.Bool // the data directory was rolled back
	onlyRaft           atomic.Bool // see datadir.Rollback
	rollbackRegistered atomic.Bool // a registration has reported the rollback
	hasStalePeers      atomic.Bool // see arePeersStale
	summaries          summaryCache
	starts             startHistory
	excludeOnce        sync.Once

	// mu guards the remaining fields. broker.Open sets some of them without it, before the first probe.
	mu sync.Mutex
	// this process created the Raft state, which therefore cannot be out of date
	newMember bool
	raftIndex uint64 // the last index of the Raft log at startup
	walLSN    uint64 // the last LSN of the WAL at startup
	walOpen   bool   // walLSN is known
	// the highest durable position that another node has recorded for this directory
	peerRecorded controller.DurablePosition
	compared     map[[16]byte]bool // the directory IDs of the nodes that have contributed to peerRecorded
	verified     map[uint64]bool   // the members that were probed and had no objection
	requested    map[string]bool   // the addresses of unverified members that have sent a message
	responded    map[string]bool   // the addresses at which this node or a verified member has responded
	suspended    error             // why this member exchanges no Raft messages at all; normally nil
	suspendedIn  uint32            // the recovery epoch in which an earlier process was suspended
	bestLog      raftLogEnd        // see tryResume; normally zero
	peerWait     peerWait
	differing    map[uint64]difference // the members whose metadata differed in the latest conclusive comparison
	alarms       map[uint64]alarm      // by member; includes those that no longer apply
	separate     []int32               // the nodes that another recovery has continued with
	peerLogs     map[uint64]peerLog    // of the verified members, while this node starts

	secondClusters []condition.Condition // see checkForeignClusters
}

// NewDirectory creates the guard. Check and StartProbes start it.
func NewDirectory(p *node.Parts, clock *Clock) *Directory {
	return &Directory{
		Env:       p.Env,
		life:      p.Life,
		meta:      p.Meta,
		deletions: p.Deletions,
		storage:   p.Storage,
		incidents: p.Incidents,
		clock:     clock,
		wake:      make(chan struct{}, 1),
		compared:  map[[16]byte]bool{},
		verified:  map[uint64]bool{},
		requested: map[string]bool{},
		responded: map[string]bool{},
		differing: map[uint64]difference{},
		peerLogs:  map[uint64]peerLog{},
		alarms:    map[uint64]alarm{},
	}
}

// ProbeResult is the result of one probe.
type ProbeResult struct {
	Address string
	Node    peer.Node
	*peerpb.BeatResponse
	Err error
}

// SetNewMember records whether this process creates the Raft state. broker.Open calls it before Raft starts.
func (g *Directory) SetNewMember(isNew bool) {
	g.newMember = isNew
	if isNew {
		g.suspended = nil // the suspension concerned the previous member
	}
}

// StartProbes runs the first round of probes, lets handler serve the other members, and runs further rounds until
// StopProbes.
func (g *Directory) StartProbes(ctx context.Context, handler peer.Handler) error {
	if !g.IsClustered() {
		if g.PeerServer != nil {
			g.PeerServer.SetHandler(g.Network, handler) // so that callers learn why they are rejected
		}
		return nil
	}
	// The first round finishes before the handler is installed, so that a copied or foreign directory stops before it
	// serves another node.
	g.liftSuspensionAfterRecovery()
	g.beginPeerWait()
	g.marker = g.ReadMemberMarker()
	if g.Suspension() == nil {
		if err := g.probeRound(ctx, true); err != nil {
			return err
		}
	}
	// A suspended member responds to probes too: other suspended members need its log end to decide whether to resume.
	g.PeerServer.SetHandler(g.Network, handler)
	if startup.Decide(startup.Evidence{HasLaterRaftState: g.Suspension() != nil}).Result == startup.Wait {
		if err := g.awaitRejoinOrResume(ctx); err != nil {
			return err
		}
	}
	ctx, g.cancelProbes = context.WithCancel(g.life.Draining())
	g.probing.Go(func() { g.runProbes(ctx) })
	g.probing.Go(func() { g.runAnnouncements(ctx) })
	return nil
}

// StopProbes ends the probes, if they were started, and waits for them.
func (g *Directory) StopProbes() {
	if g.cancelProbes != nil {
		g.cancelProbes()
		g.probing.Wait()
	}
}

// runProbes runs rounds of probes, and stops the node as soon as one shows that it must not continue.
func (g *Directory) runProbes(ctx context.Context) {
	// The rounds are frequent during startup, which waits for a verified leader, and slow down once the node is ready.
	for wait := minProbeInterval; ; wait = min(wait+minProbeInterval/5, maxProbeInterval) {
		if g.life.IsReady() {
			wait = tick.Until(maxProbeInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-g.wake:
			// This pause limits the rate of probes, because each message from an unverified member wakes the loop.
			time.Sleep(minProbeInterval)
		case <-time.After(wait):
		}
		err := g.probeRound(ctx, false)
		// A suspended member rejoins or resumes only during startup, so a suspension that is detected later restarts
		// the node.
		if cause := g.Suspension(); err == nil && cause != nil {
			err = fmt.Errorf("%w: %w", cause, node.ErrRestart)
		}
		if err != nil {
			g.life.Fail(err)
			g.life.EndWaits()
			return
		}
	}
}

// probeRound probes the addresses that are due. An error means that the node must stop.
func (g *Directory) probeRound(ctx context.Context, first bool) error {
	// A member without a leader probes all addresses. It may have been removed, or all nodes may have moved, in which
	// case the handshake gives the others its new address.
	self := g.meta.Raft().Status()
	// A learner never campaigns, so it keeps its last leader. A new leader removes it if it has not registered yet,
	// and the learner may or may not apply that entry.
	voters := node.AllVoters(self.ConfState) // empty while this member has no metadata
	mayExpire := !g.life.IsRegistered() && len(voters) > 0 && !slices.Contains(voters, self.MemberID)
	timeout := ProbeTimeout // the other nodes cannot probe this one until its first round has ended
	if !first {
		timeout = g.laterProbeTimeout()
	}
	results := g.probeWithin(ctx, timeout, g.ProbeTargets(self.Leader == 0 || mayExpire))
	g.storeStarts()
	if err := g.checkCopy(ctx, results); err != nil {
		return err
	}
	if first { // the announcements repeat this check
		if err := g.checkForeignClusters(ctx, results, true); err != nil {
			return err
		}
	}
	// This precedes the check for a removal, which would discard a branch that the other nodes lack.
	if err := g.checkAgreement(); err != nil {
		return err
	}
	return g.CheckRemoved(results)
}

// ProbeTargets lists the addresses of all other nodes, or only those at which something is left to verify.
func (g *Directory) ProbeTargets(all bool) []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	targets := g.requested
	g.requested = map[string]bool{}
	for _, address := range g.Static.Peers() {
		if all || !g.responded[address] {
			targets[address] = true
		}
	}
	lacksAddress := false
	for _, r := range g.meta.Image().Brokers {
		_, differs := g.differing[r.Member]
		if r.NodeID != g.NodeID && r.Peer != "" && (all || differs || !g.verified[r.Member]) {
			targets[r.Peer] = true
		}
		lacksAddress = lacksAddress || (r.NodeID != g.NodeID && r.Peer == "")
	}
	// A survivor of a recovery may start after this node is ready, and can register only once the leader reaches it.
	if lacksAddress || (all && !g.life.IsReady()) {
		for _, address := range g.listUnregisteredAddresses() {
			targets[address] = true
		}
	}
	return slices.Sorted(maps.Keys(targets))
}

// listUnregisteredAddresses returns addresses of the cluster that the metadata may lack. Restored metadata does not
// know the nodes that have joined since, and metadata that a recovery has rebuilt knows no address.
func (g *Directory) listUnregisteredAddresses() (addresses []string) {
	for _, caller := range g.listRecentCallers() {
		if caller.ClusterID == g.ClusterID() {
			addresses = append(addresses, caller.Address)
		}
	}
	for _, id := range g.marker.OtherNodes {
		r, address := g.meta.Image().Brokers[id], g.marker.Addresses[id]
		if address != "" && (r == nil || r.Peer == "") {
			addresses = append(addresses, address)
		}
	}
	return addresses
}

// ProbeAll probes addresses concurrently. Each response takes effect when it arrives. The results do not include this
// node's own response.
func (g *Directory) ProbeAll(ctx context.Context, addresses []string) []ProbeResult {
	return g.probeWithin(ctx, ProbeTimeout, addresses)
}

func (g *Directory) probeWithin(ctx context.Context, timeout time.Duration, addresses []string) []ProbeResult {
	comparison := g.beginProbeComparison()
	request := &peerpb.BeatRequest{
		NodeId: g.NodeID, DeletionHold: g.deletions.PendingHold(), Comparison: comparison.Request,
		RollbackIndex: g.RollbackIndex(),
	}
	results := callAll(ctx, timeout, addresses, func(ctx context.Context, r *ProbeResult) {
		sent := time.Now()
		r.Node, r.BeatResponse, r.Err = g.Network.Probe(ctx, r.Address, request)
		if r.Err == nil {
			g.clock.ObservePeer(r.Node.ID, sent, r.BeatResponse)
			// The metadata is compared first, because Raft messages pass as soon as the member is verified.
			g.EndComparison(comparison, r.Node.ID, r.Node.Member, r.BeatResponse)
			g.adoptPeerTerm(*r)
			g.VerifyResponse(*r)
		}
		g.observeProbe(*r) // after the comparison, which may suspend this member
	})
	return slices.DeleteFunc(results, func(r ProbeResult) bool { return r.Err == nil && r.Node.ID == g.NodeID })
}

// callAll lets call complete a result for each address, concurrently and within a timeout.
func callAll(
	ctx context.Context, timeout time.Duration, addresses []string, call func(context.Context, *ProbeResult),
) []ProbeResult {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	results := make([]ProbeResult, len(addresses))
	var calls sync.WaitGroup
	for i, address := range addresses {
		results[i].Address = address
		calls.Go(func() { call(ctx, &results[i]) })
	}
	calls.Wait()
	return results
}

// VerifyResponse compares the first response from a data directory with what this directory held at startup.
func (g *Directory) VerifyResponse(r ProbeResult) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if r.Node.ID == g.NodeID {
		g.responded[r.Address] = true
		return
	}
	// Only the first response counts, because later ones include what this process has reported. The key is the
	// directory ID, because a node keeps those reports when it rejoins as a new member.
	if !g.compared[r.Node.Directory] {
		g.compared[r.Node.Directory] = true
		g.compareWithNextStartLocked(r)
		g.peerRecorded.LSN = max(g.peerRecorded.LSN, r.GetHighestLsn())
		g.peerRecorded.RaftIndex = max(g.peerRecorded.RaftIndex, r.GetHighestRaftIndex())
		g.checkWALRollbackLocked()
		// The other node knows of entries that this Raft log no longer has. The member may have lost a vote too, and
		// could vote twice in one term.
		if !g.newMember && g.raftIndex < r.GetHighestRaftIndex() {
			g.suspendLocked(raftRollbackError(g.raftIndex, r.Node.ID, r.GetHighestRaftIndex()))
		}
	}
	// If a rollback could not be recorded, the member must keep the position that reveals it.
	if g.life.Err() != nil {
		return
	}
	if !g.verified[r.Node.Member] {
		// A member that contradicts this node's view of the quorum stays unverified. CheckRemoved decides whether
		// enough members agree with it.
		if g.suspended != nil || (!g.newMember && (g.reportsRemoval(r) || g.followsOtherLeader(r))) {
			return
		}
		g.verified[r.Node.Member] = true
	}
	g.recordPeerLogLocked(r)
	// An address whose node is not in the quorum yet stays due, so later rounds probe it again.
	g.responded[r.Address] = node.IsQuorumMember(g.meta.Raft().Status().ConfState, r.Node.Member)
}

// IsVerified reports whether a member was probed and had no objection.
func (g *Directory) IsVerified(member uint64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.verified[member]
}

// MayExchange reports whether Raft messages may pass to or from a member. If the member has yet to be probed, it
// schedules a probe of address, which may be empty. It never waits for the network.
func (g *Directory) MayExchange(member uint64, address string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if _, differs := g.differing[member]; differs || g.suspended != nil {
		return false
	}
	if g.newMember {
		return true
	}
	if g.verified[member] {
		return g.remainingWaitLocked() == 0
	}
	// The caller drops the message, which is safe because Raft retransmits. The probe runs in another goroutine.
	if address != "" && len(g.requested) < maxRequestedProbes {
		g.requested[address] = true
		g.wakeProbes()
	}
	return false
}

// wakeProbes starts the next round of probes early. It never blocks.
func (g *Directory) wakeProbes() {
	tick.Wake(g.wake)
}

// raftTransport sends Raft messages to verified members, and drops the others.
type raftTransport struct{ guard *Directory }

// Transport returns the transport for Raft.
func (g *Directory) Transport() consensus.Transport { return raftTransport{g} }

func (t raftTransport) Send(messages []*raftpb.Message) {
	g := t.guard
	for i, m := range messages {
		if g.MayExchange(m.GetTo(), "") {
			g.Network.Send(messages[i : i+1])
		} else if m.GetType() == raftpb.MsgSnap && g.meta.IsRaftStarted() {
			// Raft sends a follower nothing more until it learns the outcome of a snapshot.
			g.meta.Raft().ReportSnapshot(m.GetTo(), false)
		}
	}
}
