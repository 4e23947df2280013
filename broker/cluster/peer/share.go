package peer

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"chronik.dev/chronik/broker/cluster/peerpb"
)

// ShareHandler is implemented by a Handler that has a share coordinator.
type ShareHandler interface {
	Share(ctx context.Context, r *peerpb.ShareRequest) (*peerpb.ShareResponse, error)
}

// Share sends a request to the share coordinator of a node.
func (n *Network) Share(ctx context.Context, nodeID int32, r *peerpb.ShareRequest) (*peerpb.ShareResponse, error) {
	return callNode(ctx, n, "call the share coordinator on", nodeID, peerpb.MembersClient.Share, r)
}

// Share implements peerpb.MembersServer.
func (m membersService) Share(ctx context.Context, r *peerpb.ShareRequest) (*peerpb.ShareResponse, error) {
	h, _, err := m.requireMember(ctx)
	if err != nil {
		return nil, err
	}
	coordinator, ok := h.Handler.(ShareHandler)
	if !ok {
		return nil, status.Error(codes.Unimplemented, "this node has no share coordinator")
	}
	return coordinator.Share(ctx, r)
}
