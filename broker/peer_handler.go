package broker

import (
	"context"

	"go.etcd.io/raft/v3/raftpb"

	"chronik.dev/chronik/broker/archive/archiver"
	"chronik.dev/chronik/broker/cluster/guard"
	"chronik.dev/chronik/broker/cluster/membership"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/cluster/peerpb"
	"chronik.dev/chronik/broker/cluster/serving"
	"chronik.dev/chronik/broker/coordinator/txnrouter"
	"chronik.dev/chronik/broker/mirror"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/recovering"
	"chronik.dev/chronik/broker/sharing"
)

// peerHandler implements peer.Handler: it dispatches the requests of other nodes to the parts of this one. It serves
// requests as soon as Raft has started, before the partitions are recovered.
type peerHandler struct {
	life        *node.Lifecycle
	meta        *node.MetaClient
	deletions   *node.DeletionGate
	guard       *guard.Directory
	membership  *membership.Manager
	heartbeats  *membership.Heartbeater
	replication *serving.Replication
	txns        *txnrouter.Router
	shares      *sharing.Manager
	backlogs    func(*peerpb.BacklogsRequest) *peerpb.BacklogsResponse
	archiver    *archiver.Archiver // may be nil
	mirror      *mirror.Mirror
	recovery    *recovering.Participant
}

func (h *peerHandler) Step(from peer.Node, m *raftpb.Message) {
	if h.guard.MayExchange(from.Member, from.Address) && h.guard.AllowsElectionMessage(m) {
		h.meta.Raft().Step(m)
	}
}

func (h *peerHandler) Propose(
	ctx context.Context, _ peer.Node, r *peerpb.ProposeRequest,
) (*peerpb.ProposeResponse, error) {
	// The command may be a registration, after which its node begins to delete.
	// Only the active controller commits the hold here. Two nodes that forwarded it to each other would both wait.
	if status := h.meta.Raft().Status(); status.Leader == status.MemberID {
		if err := h.deletions.CommitHold(ctx); err != nil {
			return nil, err
		}
	}
	return h.meta.HandleForwardedProposal(ctx, r)
}

func (h *peerHandler) Join(ctx context.Context, from peer.Node, _ *peerpb.JoinRequest) (*peerpb.JoinResponse, error) {
	return h.membership.HandleJoin(ctx, from)
}

// Beat handles a heartbeat. The exported methods have the names of the gRPC calls.
func (h *peerHandler) Beat(ctx context.Context, from peer.Node, r *peerpb.BeatRequest) (*peerpb.BeatResponse, error) {
	return h.heartbeats.HandleHeartbeat(ctx, from, r)
}

func (h *peerHandler) ServeReplicas(from peer.Node, s peer.Stream) error {
	if !h.life.IsReady() {
		return nil // this node is starting; the other one opens the stream again
	}
	return h.replication.Manager().Serve(from.ID, s)
}

// Enlist handles AddPartitionsToTxn between nodes.
func (h *peerHandler) Enlist(
	ctx context.Context, _ peer.Node, r *peerpb.EnlistRequest,
) (*peerpb.EnlistResponse, error) {
	return h.txns.HandleAddPartitions(ctx, r)
}

// Mark handles WriteTxnMarkers between nodes.
func (h *peerHandler) Mark(ctx context.Context, _ peer.Node, r *peerpb.MarkRequest) (*peerpb.MarkResponse, error) {
	return h.txns.HandleWriteMarkers(ctx, r)
}

// Backlogs measures consumer lag for a group coordinator. The empty response of a starting node means unknown.
func (h *peerHandler) Backlogs(r *peerpb.BacklogsRequest) *peerpb.BacklogsResponse {
	if !h.life.IsReady() {
		return &peerpb.BacklogsResponse{}
	}
	return h.backlogs(r)
}

// Leaders responds to a node whose metadata is stale.
func (h *peerHandler) Leaders() *peerpb.LeadersResponse {
	return membership.DescribeLeaders(h.meta.Image())
}

// Share handles a request to this node's share coordinator.
func (h *peerHandler) Share(ctx context.Context, r *peerpb.ShareRequest) (*peerpb.ShareResponse, error) {
	return h.shares.HandleCall(ctx, r)
}

// Archive handles a call of another node's archiver.
func (h *peerHandler) Archive(ctx context.Context, request []byte) ([]byte, error) {
	return h.archiver.Handle(ctx, request)
}

// Mirror handles a call of another node's mirror.
func (h *peerHandler) Mirror(ctx context.Context, request []byte) ([]byte, error) {
	return h.mirror.Handle(ctx, request)
}

// GroupOffsets takes part in an unclean election that another node prepares.
func (h *peerHandler) GroupOffsets(
	ctx context.Context, r *peerpb.GroupOffsetsRequest,
) (*peerpb.GroupOffsetsResponse, error) {
	return h.recovery.HandleGroupOffsets(ctx, r)
}
