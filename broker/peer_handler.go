package broker

import (
	"context"

	"go.etcd.io/raft/v3/raftpb"

	"chronik.dev/chronik/broker/archive/archiver"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/cluster/peerpb"
)

// peerHandler implements peer.Handler: it dispatches the requests of other nodes to the parts of this one. It serves
// requests as soon as Raft has started, before the partitions are recovered.
type peerHandler struct {
	life        *lifecycle
	meta        *metaClient
	guard       *directoryGuard
	membership  *membership
	heartbeats  *heartbeater
	replication *replication
	txns        *txnRouter
	backlogs    func(*peerpb.BacklogsRequest) *peerpb.BacklogsResponse
	archiver    *archiver.Archiver // may be nil
}

func (h *peerHandler) Step(from peer.Node, m *raftpb.Message) {
	if h.guard.mayExchange(from.Member, from.Address) && h.guard.allowsElectionMessage(m) {
		h.meta.Raft().Step(m)
	}
}

func (h *peerHandler) Propose(ctx context.Context, _ peer.Node, command []byte) (*peerpb.ProposeResponse, error) {
	return h.meta.handleForwardedProposal(ctx, command)
}

func (h *peerHandler) Join(ctx context.Context, from peer.Node, _ *peerpb.JoinRequest) (*peerpb.JoinResponse, error) {
	return h.membership.handleJoin(ctx, from)
}

// Beat handles a heartbeat. The exported methods have the names of the gRPC calls.
func (h *peerHandler) Beat(ctx context.Context, from peer.Node, r *peerpb.BeatRequest) (*peerpb.BeatResponse, error) {
	return h.heartbeats.handleHeartbeat(ctx, from, r)
}

func (h *peerHandler) ServeReplicas(from peer.Node, s peer.Stream) error {
	if !h.life.isReady() {
		return nil // this node is starting; the other one opens the stream again
	}
	return h.replication.Manager().Serve(from.ID, s)
}

// Enlist handles AddPartitionsToTxn between nodes.
func (h *peerHandler) Enlist(
	ctx context.Context, _ peer.Node, r *peerpb.EnlistRequest,
) (*peerpb.EnlistResponse, error) {
	return h.txns.handleAddPartitions(ctx, r)
}

// Mark handles WriteTxnMarkers between nodes.
func (h *peerHandler) Mark(ctx context.Context, _ peer.Node, r *peerpb.MarkRequest) (*peerpb.MarkResponse, error) {
	return h.txns.handleWriteMarkers(ctx, r)
}

// Backlogs measures consumer lag for a group coordinator. The empty response of a starting node means unknown.
func (h *peerHandler) Backlogs(r *peerpb.BacklogsRequest) *peerpb.BacklogsResponse {
	if !h.life.isReady() {
		return &peerpb.BacklogsResponse{}
	}
	return h.backlogs(r)
}

// Archive handles a call of another node's archiver.
func (h *peerHandler) Archive(ctx context.Context, request []byte) ([]byte, error) {
	return h.archiver.Handle(ctx, request)
}
