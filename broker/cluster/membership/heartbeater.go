package membership

import (
	"context"
	"errors"
	"sync"
	"time"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/cluster/controller"
	"chronik.dev/chronik/broker/cluster/guard"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/cluster/peerpb"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/internal/tick"
)

const (
	heartbeatInterval = time.Second
	heartbeatTimeout  = time.Second // limits one round of heartbeats
)

// Heartbeater exchanges heartbeats with all other nodes. They carry the durable position of the sender, whether its
// disk is full, its speed, its unserved partitions, the clock of the receiver, and a comparison of the metadata.
//
// A disk that is restored from a snapshot is consistent, but has lost votes and acknowledged records. Only the other
// nodes can tell. So every node keeps the durable positions of the others in its checkpoints, and guard.Directory
// compares them with the data directory after a restart.
type Heartbeater struct {
	*node.Env
	life      *node.Lifecycle
	meta      *node.MetaClient
	deletions *node.DeletionGate
	storage   *node.Storage
	space     *node.DiskSpace
	unserved  *node.UnservedPartitions
	clock     *guard.Clock
	guard     *guard.Directory
	registrar *Registrar
	lease     *Lease

	positions controller.PositionTracker // the highest durable position of each other data directory
	responses sync.Map                   // the time.Time of each node's last response, by node ID; removed by a failure
	contacts  sync.Map                   // the same, but kept after a failure
	stops     peerStops
}

// NewHeartbeater creates the part that sends and receives heartbeats.
func NewHeartbeater(
	p *node.Parts, clock *guard.Clock, reg *Registrar, members *Manager,
) *Heartbeater {
	return &Heartbeater{
		Env:       p.Env,
		life:      p.Life,
		meta:      p.Meta,
		deletions: p.Deletions,
		storage:   p.Storage,
		space:     p.Space,
		unserved:  p.Unserved,
		clock:     clock,
		guard:     members.guard,
		registrar: reg,
		lease:     members.lease,
	}
}

// Positions returns the highest durable positions that the other nodes have reported.
func (h *Heartbeater) Positions() *controller.PositionTracker { return &h.positions }

// StopConditions returns a condition for each registered node that has stopped itself, unless it has diverged.
func (h *Heartbeater) StopConditions() []condition.Condition {
	return h.stops.conditions(h.meta.Image())
}

// IsResponsive reports whether a node is this one, or has recently responded to its latest heartbeat.
func (h *Heartbeater) IsResponsive(node int32) bool {
	last, responded := h.responses.Load(node)
	return node == h.NodeID || (responded && time.Since(last.(time.Time)) < 3*heartbeatInterval)
}

// LastContact returns when another node has last responded to a heartbeat of this process, or the zero time.
func (h *Heartbeater) LastContact(node int32) time.Time {
	if last, responded := h.contacts.Load(node); responded {
		return last.(time.Time)
	}
	return time.Time{}
}

// LoadPositions reads the positions of the other nodes from the last checkpoint.
func (h *Heartbeater) LoadPositions() {
	if !h.IsClustered() {
		return
	}
	if c, _, err := logstate.LoadCheckpoint(h.FS, h.Dir.Path(), h.Dir.Identity().DirectoryID); err == nil {
		_ = h.positions.Decode(c.PeerPositions) // recovery reports a damaged checkpoint
	}
}

// DurablePosition returns how far the fsynced logs of this node reach. It uses the applied Raft index, because the end
// of the Raft log can be truncated.
func (h *Heartbeater) DurablePosition() controller.DurablePosition {
	return controller.DurablePosition{LSN: uint64(h.storage.WAL().Synced()), RaftIndex: h.meta.Raft().Status().Applied}
}

// reportedPosition returns the position for other nodes, which is zero while the guard withholds it.
func (h *Heartbeater) reportedPosition() controller.DurablePosition {
	if position := h.DurablePosition(); h.guard.MayReport(position) {
		return position
	}
	return controller.DurablePosition{}
}

// Run sends heartbeats until the node closes.
func (h *Heartbeater) Run() {
	if !h.IsClustered() {
		return
	}
	// A crash has taken the positions since the last checkpoint. The responses bring new ones, so this node is a
	// witness again even if it stops within its first second.
	h.SendHeartbeats()
	var wait quorumWait
	for due := tick.After(heartbeatInterval); ; {
		select {
		case <-h.life.Quit():
			return
		case <-due:
			// A round that waits for a silent node must not make the other nodes miss the next one.
			due = tick.After(heartbeatInterval)
			h.space.Check()
			h.lease.resignIfDiskUnusable(h.life.Draining())
			h.SendHeartbeats()
			h.logQuorumWait(&wait)
			h.registrar.registerRollback()
		}
	}
}

// SendHeartbeats sends one heartbeat to every verified member, and evaluates the responses.
func (h *Heartbeater) SendHeartbeats() {
	ctx, cancel := context.WithTimeout(h.life.Draining(), heartbeatTimeout)
	defer cancel()
	position, comparison := h.reportedPosition(), h.guard.BeginComparison()
	request := &peerpb.BeatRequest{
		NodeId: h.NodeID, SyncedLsn: position.LSN, RaftIndex: position.RaftIndex,
		DiskFull: h.space.IsFull(h.NodeID), ResetExtent: h.guard.IsRollbackRegistered(),
		LeaseMs: uint32(h.Static.Lease().Milliseconds()), Comparison: comparison.Request,
		Unserved: encodeUnserved(h.unserved.Local()), Speed: h.lease.speeds.latest.Load(),
		RollbackIndex: h.guard.RollbackIndex(),
	}
	var wg sync.WaitGroup
	for _, other := range h.meta.Image().Brokers {
		// An unverified member must not learn this process's position before it was probed. Its record of the earlier
		// process is the evidence of a rollback.
		if other.NodeID == h.NodeID || !h.guard.IsVerified(other.Member) {
			continue
		}
		wg.Go(func() {
			sent := time.Now()
			response, err := h.Network.Beat(ctx, other.Member, request)
			if err != nil {
				h.responses.Delete(other.NodeID)
				h.lease.speeds.roundTrips.Delete(other.NodeID)
				return // the next round retries
			}
			h.positions.ForgetBefore(other.Directory, response.GetRollbackIndex())
			h.positions.Observe(other.Directory,
				controller.DurablePosition{LSN: response.GetSyncedLsn(), RaftIndex: response.GetRaftIndex()})
			h.responses.Store(other.NodeID, time.Now())
			h.contacts.Store(other.NodeID, time.Now())
			h.lease.speeds.roundTrips.Store(other.NodeID, time.Since(sent))
			h.clock.ObservePeer(other.NodeID, sent, response)
			h.guard.CheckLiveRollback(other.NodeID, response)
			h.guard.EndComparison(comparison, other.NodeID, other.Member, response)
		})
	}
	wg.Wait()
}

// HandleHeartbeat responds to a heartbeat, a probe or a lease request of another node.
func (h *Heartbeater) HandleHeartbeat(
	ctx context.Context, from peer.Node, r *peerpb.BeatRequest,
) (*peerpb.BeatResponse, error) {
	if h.lease.controller == nil {
		return nil, errors.New(h.SingleNodeReason())
	}
	// The sender's Raft messages follow the response, and may bring the metadata that the hold is about.
	if reason := r.GetDeletionHold(); reason != "" {
		if err := h.deletions.Hold(reason); err != nil {
			return nil, err
		}
	}
	if stop := r.GetStop(); stop.GetReason() == datadir.ReasonDiverged {
		h.guard.HandleDivergedStop(from, stop.GetMessage())
	} else {
		h.stops.observe(h.meta.Image(), from, stop)
	}
	h.space.SetPeerFull(from.ID, r.GetDiskFull())
	h.lease.speeds.reports.Store(from.ID, r.GetSpeed())
	if list := r.GetUnserved(); list != nil {
		h.unserved.SetPeer(from.ID, decodeUnserved(list))
	}
	highest := h.recordPosition(ctx, from, r)
	status := h.meta.Raft().Status()
	response := &peerpb.BeatResponse{
		Leader: status.Leader, Term: status.Term, HighestLsn: highest.LSN, HighestRaftIndex: highest.RaftIndex,
		LastTerm: status.LastTerm, LastIndex: status.LastIndex, Voters: node.AllVoters(status.ConfState),
	}
	if from.ID != h.NodeID { // a node also probes its own address
		response.Comparison = h.guard.AnswerComparison(r.GetComparison())
	}
	response.TimeMs, response.ClockJumped = h.clock.Reading()
	if h.guard.Suspension() != nil {
		// The metadata of a suspended member is out of date, so it makes no claim about the sender.
		response.Suspended, response.Leader = true, 0
		return response, nil
	}
	// As in SendHeartbeats, only a verified member may learn this process's position.
	if h.life.IsReady() && h.guard.IsVerified(from.Member) {
		own := h.reportedPosition()
		response.SyncedLsn = own.LSN
		response.RaftIndex = own.RaftIndex
		response.RollbackIndex = h.guard.RollbackIndex()
	}
	known := h.meta.Image().Brokers[from.ID]
	if known != nil && !known.Fenced && known.Directory == from.Directory && known.Peer != from.Address {
		response.RunningAt = known.Peer // the sender may be a copy of the node at that address
	}
	if !node.IsQuorumMember(status.ConfState, from.Member) {
		// The applied index lets the sender tell a removal from metadata that is merely older than its own.
		response.RemovedBy = status.Applied
	}
	h.lease.controller.SetLeaseDuration(from.ID, time.Duration(r.GetLeaseMs())*time.Millisecond)
	if r.GetBrokerEpoch() == 0 { // the sender requests no lease
		return response, nil
	}
	lease, err := h.lease.controller.HandleHeartbeat(ctx, from.ID, r.GetBrokerEpoch())
	response.LeaseMs = uint32(lease.Milliseconds())
	response.DeposedAt = h.lease.controller.DeposedAt(from.ID)
	return response, err
}

// recordPosition stores the durable position that another node reports, and returns the highest that this node is known
// to have had.
func (h *Heartbeater) recordPosition(
	ctx context.Context, from peer.Node, r *peerpb.BeatRequest,
) controller.DurablePosition {
	reported := controller.DurablePosition{LSN: r.GetSyncedLsn(), RaftIndex: r.GetRaftIndex()}
	// The sender has registered a rollback, so its old positions no longer apply. If they were kept, it would detect
	// the same rollback at every startup.
	if r.GetResetExtent() {
		h.positions.Reset(from.Directory, reported)
	}
	h.positions.ForgetBefore(from.Directory, r.GetRollbackIndex())
	highest := h.positions.Observe(from.Directory, reported)
	if reported != (controller.DurablePosition{}) || r.GetBrokerEpoch() != 0 {
		return highest
	}
	// This is a probe. A leader also knows what the member has acknowledged since its last report. Entries that are not
	// committed do not count, because another leader may have truncated them.
	commit := h.meta.Raft().Status().Commit
	members, _ := h.meta.Raft().Members(ctx) // fails if this node is stopping or the call was canceled
	for _, m := range members {
		if m.ID == from.Member {
			highest.RaftIndex = max(highest.RaftIndex, min(m.Match, commit))
		}
	}
	return highest
}
