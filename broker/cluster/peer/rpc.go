package peer

import (
	"context"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"chronik.dev/chronik/broker/cluster/peerpb"
)

// maxMemberMessageBytes is the maximum size in bytes of a request or response between members. A Raft proposal has
// at most 4 MiB.
const maxMemberMessageBytes = 5 << 20

// callWindow is the HTTP/2 window of calls between members. Without a fixed one, gRPC estimates the bandwidth with a
// ping after every request and response, which triples the packets of a heartbeat.
const callWindow = 1 << 20

// Propose forwards a metadata command to the active controller.
func (n *Network) Propose(
	ctx context.Context, member uint64, r *peerpb.ProposeRequest,
) (*peerpb.ProposeResponse, error) {
	c, err := n.membersClient(member)
	if err != nil {
		return nil, fmt.Errorf("propose to %s: %w", DescribeMember(member, n.NodeOfMember), err)
	}
	response, err := c.Propose(ctx, r)
	return response, n.wrapCallError("propose to", member, err)
}

// Beat sends a heartbeat to a member.
func (n *Network) Beat(ctx context.Context, member uint64, r *peerpb.BeatRequest) (*peerpb.BeatResponse, error) {
	c, err := n.membersClient(member)
	if err != nil {
		return nil, fmt.Errorf("heartbeat to %s: %w", DescribeMember(member, n.NodeOfMember), err)
	}
	response, err := c.Beat(ctx, r)
	return response, n.wrapCallError("heartbeat to", member, err)
}

// Enlist asks a transaction coordinator to add partitions to a transaction, or to verify that they are part of it.
func (n *Network) Enlist(ctx context.Context, nodeID int32, r *peerpb.EnlistRequest) (*peerpb.EnlistResponse, error) {
	return callNode(ctx, n, "add partitions to a transaction on", nodeID, peerpb.MembersClient.Enlist, r)
}

// Mark asks a node to write transaction markers to partitions that it leads.
func (n *Network) Mark(ctx context.Context, nodeID int32, r *peerpb.MarkRequest) (*peerpb.MarkResponse, error) {
	return callNode(ctx, n, "write transaction markers on", nodeID, peerpb.MembersClient.Mark, r)
}

// Backlogs asks a node what follows committed offsets in partitions that it leads.
func (n *Network) Backlogs(
	ctx context.Context, nodeID int32, r *peerpb.BacklogsRequest,
) (*peerpb.BacklogsResponse, error) {
	return callNode(ctx, n, "measure consumer lag on", nodeID, peerpb.MembersClient.Backlogs, r)
}

// Leaders asks a node for the leaders of all partitions.
func (n *Network) Leaders(ctx context.Context, nodeID int32) (*peerpb.LeadersResponse, error) {
	return callNode(ctx, n, "list the leaders on", nodeID, peerpb.MembersClient.Leaders, &peerpb.LeadersRequest{})
}

// Archive sends an encoded request of the archiver to a node, and returns the encoded response.
func (n *Network) Archive(ctx context.Context, nodeID int32, request []byte) ([]byte, error) {
	response, err := callNode(ctx, n, "call the archiver of", nodeID, peerpb.MembersClient.Archive,
		&peerpb.ArchiveMessage{Encoded: request})
	return response.GetEncoded(), err
}

// Mirror sends an encoded request of the mirror to a node, and returns the encoded response.
func (n *Network) Mirror(ctx context.Context, nodeID int32, request []byte) ([]byte, error) {
	response, err := callNode(ctx, n, "ask about the mirror on", nodeID, peerpb.MembersClient.Mirror,
		&peerpb.MirrorMessage{Encoded: request})
	return response.GetEncoded(), err
}

// GroupOffsets asks a node for the positions of the groups that it stores, or tells it of those of all groups.
func (n *Network) GroupOffsets(
	ctx context.Context, nodeID int32, r *peerpb.GroupOffsetsRequest,
) (*peerpb.GroupOffsetsResponse, error) {
	return callNode(ctx, n, "exchange the offsets of groups with", nodeID, peerpb.MembersClient.GroupOffsets, r)
}

// callNode makes one RPC to the node with the given node ID.
func callNode[R, A any](
	ctx context.Context, n *Network, what string, id int32,
	call func(peerpb.MembersClient, context.Context, R, ...grpc.CallOption) (*A, error), r R,
) (*A, error) {
	node, err := n.nodeByID(id)
	if err != nil {
		return nil, err
	}
	c, err := n.membersClient(node.Member)
	if err != nil {
		return nil, fmt.Errorf("%s node %d: %w", what, id, err)
	}
	response, err := call(c, ctx, r)
	if err != nil {
		return nil, fmt.Errorf("%s node %d: %w", what, id, newCallError(err))
	}
	return response, nil
}

// Join asks the node at address to add a node to its cluster.
func (n *Network) Join(ctx context.Context, address string, r *peerpb.JoinRequest) (*peerpb.JoinResponse, error) {
	return callAt(ctx, n, "join", address, peerpb.MembersClient.Join, r)
}

// callAt makes one RPC on a new connection.
func callAt[R, A any](
	ctx context.Context, n *Network, what, address string,
	call func(peerpb.MembersClient, context.Context, R, ...grpc.CallOption) (*A, error), r R,
) (*A, error) {
	conn, err := n.newGRPCClient(func() (string, uint64) { return address, 0 })
	if err != nil {
		return nil, fmt.Errorf("%s at %s: %w", what, address, err)
	}
	defer func() { _ = conn.Close() }() // the call has completed
	response, err := call(peerpb.NewMembersClient(conn), ctx, r)
	if err != nil {
		return nil, fmt.Errorf("%s at %s: %w", what, address, newCallError(err))
	}
	return response, nil
}

// wrapCallError adds the operation and the member to an RPC error. It returns nil if err is nil.
func (n *Network) wrapCallError(what string, member uint64, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s %s: %w", what, DescribeMember(member, n.NodeOfMember), newCallError(err))
}

// membersClient returns the gRPC client for a member, and creates it on first use.
func (n *Network) membersClient(member uint64) (peerpb.MembersClient, error) {
	l := n.findLink(member)
	if l == nil {
		return nil, ErrUnknownNode
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.calls == nil {
		conn, err := n.newGRPCClient(func() (string, uint64) {
			node, _ := l.currentNode()
			return node.Address, node.Member
		})
		if err != nil {
			return nil, err
		}
		l.calls = conn
	}
	return peerpb.NewMembersClient(l.calls), nil
}

// newGRPCClient returns a gRPC client that performs the peer handshake on every connection. It calls where before each
// attempt, so it follows a member whose address changes.
func (n *Network) newGRPCClient(where func() (address string, member uint64)) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///peer",
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			address, member := where()
			c, _, err := n.dial(ctx, address, member, peerpb.Purpose_CALLS)
			return c, err
		}),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: redialDelay / 2, Multiplier: 1.5, MaxDelay: 2 * redialDelay},
			MinConnectTimeout: connectTimeout,
		}),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy(), grpc.WithDisableServiceConfig(),
		grpc.WithDisableRetry(), grpc.WithStaticStreamWindowSize(callWindow), grpc.WithStaticConnWindowSize(callWindow),
		grpc.WithReadBufferSize(bufferSize), grpc.WithWriteBufferSize(bufferSize),
		grpc.WithMaxHeaderListSize(maxHeaders), grpc.WithIdleTimeout(time.Hour),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMemberMessageBytes),
			grpc.MaxCallSendMsgSize(maxMemberMessageBytes)))
}

// callError is a gRPC error with a shorter message. status.FromError still finds its status.
type callError struct{ s *status.Status }

func newCallError(err error) error { return &callError{status.Convert(err)} }

// Error returns the code and the message, without gRPC's usual prefix.
func (e *callError) Error() string {
	return fmt.Sprintf("%s: %.500s", e.s.Code(), stripUnprintable(e.s.Message()))
}

// GRPCStatus returns the status, for status.Code and status.FromError.
func (e *callError) GRPCStatus() *status.Status { return e.s }

// Unwrap maps gRPC's deadline and cancellation codes to the errors of package context.
func (e *callError) Unwrap() error {
	switch e.s.Code() {
	case codes.DeadlineExceeded:
		return context.DeadlineExceeded
	case codes.Canceled:
		return context.Canceled
	}
	return nil
}
