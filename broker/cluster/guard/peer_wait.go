package guard

import (
	"errors"
	"net"
	"time"
)

// PeerWaitTimeout is how long after its first probe a member waits for the nodes that neither respond nor are down.
//
// A single node may be all that can reveal a rollback, so the silence of one is no consent. The wait is limited,
// because a machine without power is silent too, and the other nodes may need this member's vote.
const PeerWaitTimeout = 5 * time.Second

// peerWait is the state of that wait. Directory.mu guards it.
type peerWait struct {
	deadline time.Time       // zero once the wait is over
	settled  map[string]bool // the addresses at which a node has responded, or at which none is running
}

// observeProbe records whether a probe has settled its address.
func (g *Directory) observeProbe(r ProbeResult) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.peerWait.deadline.IsZero() {
		return
	}
	failure, isNetwork := errors.AsType[*net.OpError](r.Err)
	isDown := isNetwork && failure.Op == "dial" && !failure.Timeout()
	g.peerWait.settled[r.Address] = r.Err == nil || isDown
}

// remainingWaitLocked returns how much longer this member waits for a peer, or 0 if it waits for none.
func (g *Directory) remainingWaitLocked() time.Duration {
	if g.peerWait.deadline.IsZero() {
		return 0
	}
	if left := time.Until(g.peerWait.deadline); left > 0 && g.hasUncomparedPeerLocked() {
		return left
	}
	g.peerWait = peerWait{}
	return 0
}

// hasUncomparedPeerLocked reports whether a registered node may be running, and has not been compared with this
// directory.
func (g *Directory) hasUncomparedPeerLocked() bool {
	for _, r := range g.meta.Image().Brokers {
		if r.NodeID != g.NodeID && r.Peer != "" && !g.compared[r.Directory] && !g.peerWait.settled[r.Peer] {
			return true
		}
	}
	return false
}

// beginPeerWait begins the wait, unless this process has created the Raft state.
func (g *Directory) beginPeerWait() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.newMember {
		g.peerWait = peerWait{deadline: time.Now().Add(PeerWaitTimeout), settled: map[string]bool{}}
	}
}

// laterProbeTimeout limits a round of probes after the first. A slow peer gets the rest of the wait.
func (g *Directory) laterProbeTimeout() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	return max(ProbeTimeout, g.remainingWaitLocked())
}
