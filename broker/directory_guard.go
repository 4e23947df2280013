package broker

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"chronik.dev/chronik/broker/cluster/consensus"
	"chronik.dev/chronik/broker/cluster/controller"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/cluster/peerpb"
)

const (
	probeTimeout     = time.Second
	minProbeInterval = 50 * time.Millisecond // between two rounds
	maxProbeInterval = time.Second
	// leaderPollInterval is how often awaitOtherLeader asks the other nodes.
	leaderPollInterval = 500 * time.Millisecond
	// maxRequestedProbes limits the addresses that other nodes can add to a round of probes.
	maxRequestedProbes = 32
)

// directoryGuard keeps a data directory that was restored from a snapshot, copied, or removed from its cluster from
// harming that cluster.
//
// The directory itself cannot show any of this; only the other nodes know. So a process probes each member once, and
// compares what that member has recorded with what the directory held at startup. Until then it exchanges no Raft
// messages with that member and does not report its own durable position to it. The order of startup is irrelevant: a
// member that comes up an hour later is probed an hour later.
type directoryGuard struct {
	*nodeEnv
	life      *lifecycle
	meta      *metaClient
	storage   *localStorage
	clock     *clockMonitor
	incidents *incidentLog

	cancelProbes context.CancelFunc // nil if runProbes was not started
	probing      sync.WaitGroup
	wake         chan struct{} // holds a value while a member waits to be probed

	rolledBack         atomic.Bool // the data directory was rolled back
	rollbackRegistered atomic.Bool // a registration has reported the rollback
	excludeOnce        sync.Once

	// mu guards the remaining fields. Open sets some of them without it, before the first probe.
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
}

// newDirectoryGuard creates the guard. checkDirectory and startProbes start it.
func newDirectoryGuard(p *sharedParts, clock *clockMonitor) *directoryGuard {
	return &directoryGuard{
		nodeEnv:   p.nodeEnv,
		life:      p.life,
		meta:      p.meta,
		storage:   p.storage,
		incidents: p.incidents,
		clock:     clock,
		wake:      make(chan struct{}, 1),
		compared:  map[[16]byte]bool{},
		verified:  map[uint64]bool{},
		requested: map[string]bool{},
		responded: map[string]bool{},
	}
}

// probeResult is the result of one probe.
type probeResult struct {
	address string
	node    peer.Node
	*peerpb.BeatResponse
	err error
}

// setNewMember records whether this process creates the Raft state. Open calls it before Raft starts.
func (g *directoryGuard) setNewMember(isNew bool) {
	g.newMember = isNew
	if isNew {
		g.suspended = nil // the suspension concerned the previous member
	}
}

// startProbes runs the first round of probes, lets handler serve the other members, and runs further rounds until
// stopProbes.
func (g *directoryGuard) startProbes(ctx context.Context, handler peer.Handler) error {
	if !g.isClustered() {
		if g.peerServer != nil {
			g.peerServer.SetHandler(g.network, handler) // so that callers learn why they are rejected
		}
		return nil
	}
	// The first round finishes before the handler is installed, so that a copied or foreign directory stops before it
	// serves another node.
	g.liftSuspensionAfterRecovery()
	if g.suspension() == nil {
		if err := g.probeRound(ctx, true); err != nil {
			return err
		}
	}
	// A suspended member responds to probes too: other suspended members need its log end to decide whether to resume.
	g.peerServer.SetHandler(g.network, handler)
	if g.suspension() != nil {
		if err := g.awaitRejoinOrResume(ctx); err != nil {
			return err
		}
	}
	ctx, g.cancelProbes = context.WithCancel(g.life.Draining())
	g.probing.Go(func() { g.runProbes(ctx) })
	return nil
}

func (g *directoryGuard) stopProbes() {
	if g.cancelProbes != nil {
		g.cancelProbes()
		g.probing.Wait()
	}
}

// runProbes runs rounds of probes, and stops the node as soon as one shows that it must not continue.
func (g *directoryGuard) runProbes(ctx context.Context) {
	// The rounds are frequent during startup, which waits for a verified leader, and slow down once the node is ready.
	for wait := time.Duration(0); ; wait = min(wait+minProbeInterval/5, maxProbeInterval) {
		if g.life.isReady() {
			wait = maxProbeInterval
		}
		select {
		case <-ctx.Done():
			return
		case <-g.wake:
		case <-time.After(wait):
		}
		// This pause limits the rate of probes, because each message from an unverified member wakes the loop.
		time.Sleep(minProbeInterval)
		err := g.probeRound(ctx, false)
		// A suspended member rejoins or resumes only during startup, so a suspension that is detected later restarts
		// the node.
		if cause := g.suspension(); err == nil && cause != nil {
			err = fmt.Errorf("%w: %w", cause, ErrRestart)
		}
		if err != nil {
			g.life.fail(err)
			g.life.endWaits()
			return
		}
	}
}

// probeRound probes the addresses that are due. An error means that the node must stop.
func (g *directoryGuard) probeRound(ctx context.Context, first bool) error {
	// A member without a leader probes all addresses. It may have been removed, or all nodes may have moved, in which
	// case the handshake gives the others its new address.
	results := g.probeAll(ctx, g.probeTargets(g.meta.Raft().Status().Leader == 0))
	if err := errors.Join(g.checkCopy(ctx, results), g.checkForeignCluster(results, first)); err != nil {
		return err
	}
	return g.checkRemoved(results)
}

// probeTargets lists the addresses of all other nodes, or only those at which something is left to verify.
func (g *directoryGuard) probeTargets(all bool) []string {
	g.mu.Lock()
	defer g.mu.Unlock()
	targets := g.requested
	g.requested = map[string]bool{}
	for _, address := range g.static.Peers() {
		if all || !g.responded[address] {
			targets[address] = true
		}
	}
	for _, r := range g.meta.Image().Brokers {
		if r.NodeID != g.nodeID && r.Peer != "" && (all || !g.verified[r.Member]) {
			targets[r.Peer] = true
		}
	}
	return slices.Sorted(maps.Keys(targets))
}

// probeAll probes addresses concurrently. Each response takes effect when it arrives. The results do not include this
// node's own response.
func (g *directoryGuard) probeAll(ctx context.Context, addresses []string) []probeResult {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	results := make([]probeResult, len(addresses))
	var wg sync.WaitGroup
	for i, address := range addresses {
		wg.Go(func() {
			r, sent := probeResult{address: address}, time.Now()
			r.node, r.BeatResponse, r.err = g.network.Probe(ctx, address, &peerpb.BeatRequest{NodeId: g.nodeID})
			if r.err == nil {
				g.clock.observePeer(r.node.ID, sent, r.BeatResponse)
				g.verifyResponse(r)
			}
			results[i] = r
		})
	}
	wg.Wait()
	return slices.DeleteFunc(results, func(r probeResult) bool { return r.err == nil && r.node.ID == g.nodeID })
}

// verifyResponse compares the first response from a data directory with what this directory held at startup.
func (g *directoryGuard) verifyResponse(r probeResult) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if r.node.ID == g.nodeID {
		g.responded[r.address] = true
		return
	}
	// Only the first response counts, because later ones include what this process has reported. The key is the
	// directory ID, because a node keeps those reports when it rejoins as a new member.
	if !g.compared[r.node.Directory] {
		g.compared[r.node.Directory] = true
		g.peerRecorded.LSN = max(g.peerRecorded.LSN, r.GetHighestLsn())
		g.peerRecorded.RaftIndex = max(g.peerRecorded.RaftIndex, r.GetHighestRaftIndex())
		g.checkWALRollbackLocked()
		// The other node knows of entries that this Raft log no longer has. The member may have lost a vote too, and
		// could vote twice in one term.
		if !g.newMember && g.raftIndex < r.GetHighestRaftIndex() {
			g.suspendLocked(raftRollbackError(g.raftIndex, r.node.ID, r.GetHighestRaftIndex()))
		}
	}
	if !g.verified[r.node.Member] {
		// A member that contradicts this node's view of the quorum stays unverified. checkRemoved decides whether
		// enough members agree with it.
		if g.suspended != nil || (!g.newMember && (g.reportsRemoval(r) || g.followsOtherLeader(r))) {
			return
		}
		g.verified[r.node.Member] = true
	}
	// An address whose node is not in the quorum yet stays due, so later rounds probe it again.
	g.responded[r.address] = isQuorumMember(g.meta.Raft().Status().ConfState, r.node.Member)
}

// isVerified reports whether a member was probed and had no objection.
func (g *directoryGuard) isVerified(member uint64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.verified[member]
}

// mayExchange reports whether Raft messages may pass to or from a member. If the member has yet to be probed, it
// schedules a probe of address, which may be empty. It never waits for the network.
func (g *directoryGuard) mayExchange(member uint64, address string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.suspended != nil {
		return false
	}
	if g.newMember || g.verified[member] {
		return true
	}
	// The caller drops the message, which is safe because Raft retransmits. The probe runs in another goroutine.
	if address != "" && len(g.requested) < maxRequestedProbes {
		g.requested[address] = true
		select {
		case g.wake <- struct{}{}:
		default:
		}
	}
	return false
}

// raftTransport sends Raft messages to verified members, and drops the others.
type raftTransport struct{ guard *directoryGuard }

// transport returns the transport for Raft.
func (g *directoryGuard) transport() consensus.Transport { return raftTransport{g} }

func (t raftTransport) Send(messages []*raftpb.Message) {
	g := t.guard
	for i, m := range messages {
		if g.mayExchange(m.GetTo(), "") {
			g.network.Send(messages[i : i+1])
		} else if m.GetType() == raftpb.MsgSnap && g.meta.isRaftStarted() {
			// Raft sends a follower nothing more until it learns the outcome of a snapshot.
			g.meta.Raft().ReportSnapshot(m.GetTo(), false)
		}
	}
}
