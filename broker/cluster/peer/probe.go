package peer

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"chronik.dev/chronik/broker/cluster/peerpb"
)

// Probe sends a heartbeat to the node at address on a new connection, and returns that node with its response. If the
// node rejects the handshake, the error is a *RejectedError.
func (n *Network) Probe(
	ctx context.Context, address string, r *peerpb.BeatRequest,
) (_ Node, _ *peerpb.BeatResponse, err error) {
	c, node, err := n.dial(ctx, address, 0, peerpb.Purpose_CALLS)
	if err != nil {
		return Node{}, nil, err
	}
	defer func() { _ = c.Close() }() // gRPC may have closed it
	conn, err := grpc.NewClient("passthrough:///peer", grpc.WithContextDialer(singleConnDialer(c)),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy(), grpc.WithDisableServiceConfig(),
		grpc.WithDisableRetry(), grpc.WithReadBufferSize(bufferSize), grpc.WithWriteBufferSize(bufferSize),
		grpc.WithMaxHeaderListSize(maxHeaders), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(MaxMessage)))
	if err != nil {
		return Node{}, nil, fmt.Errorf("probe %s: %w", address, err)
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	response, err := peerpb.NewMembersClient(conn).Beat(ctx, r)
	if err != nil {
		return Node{}, nil, fmt.Errorf("probe %s: %w", address, newCallError(err))
	}
	return node, response, nil
}

// Announce performs only the handshake with the node at address, which makes this node one of its Callers. If the node
// rejects the handshake, the error is a *RejectedError.
func (n *Network) Announce(ctx context.Context, address string) (Node, error) {
	c, node, err := n.dial(ctx, address, 0, peerpb.Purpose_CALLS)
	if err == nil {
		_ = c.Close() // only the handshake was sent
	}
	return node, err
}
