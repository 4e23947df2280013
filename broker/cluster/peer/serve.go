package peer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"
	"unicode"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/cluster/peerpb"
)

// Handler handles the requests of other nodes. from is the identity that the other side gave in its handshake. Methods
// are called concurrently, but Step is called in the order in which a member sent its messages.
type Handler interface {
	MembershipHandler
	TxnHandler
	Step(from Node, m *raftpb.Message)       // must not block
	ServeReplicas(from Node, s Stream) error // the stream is closed when this returns
	// Backlogs reports what follows committed offsets in partitions that this node leads.
	Backlogs(r *peerpb.BacklogsRequest) *peerpb.BacklogsResponse
}

// ArchiveHandler is implemented by a Handler that takes part in archiving.
type ArchiveHandler interface {
	Archive(ctx context.Context, request []byte) (response []byte, err error)
}

// MirrorHandler is implemented by a Handler that takes part in a mirror.
type MirrorHandler interface {
	Mirror(ctx context.Context, request []byte) (response []byte, err error)
}

// ElectionHandler is implemented by a Handler that takes part in unclean elections.
type ElectionHandler interface {
	GroupOffsets(ctx context.Context, r *peerpb.GroupOffsetsRequest) (*peerpb.GroupOffsetsResponse, error)
}

// MembershipHandler handles the RPCs of the controller quorum: proposals, joins, heartbeats and leaders.
type MembershipHandler interface {
	Propose(ctx context.Context, from Node, r *peerpb.ProposeRequest) (*peerpb.ProposeResponse, error)
	Join(ctx context.Context, from Node, r *peerpb.JoinRequest) (*peerpb.JoinResponse, error)
	Beat(ctx context.Context, from Node, r *peerpb.BeatRequest) (*peerpb.BeatResponse, error)
	// Leaders lists the leaders of all partitions.
	Leaders() *peerpb.LeadersResponse
}

// TxnHandler handles the RPCs of producer transactions.
type TxnHandler interface {
	// Enlist adds partitions to a transaction, or verifies that they are part of it, like Kafka's AddPartitionsToTxn.
	Enlist(ctx context.Context, from Node, r *peerpb.EnlistRequest) (*peerpb.EnlistResponse, error)
	// Mark writes transaction markers, like Kafka's WriteTxnMarkers.
	Mark(ctx context.Context, from Node, r *peerpb.MarkRequest) (*peerpb.MarkResponse, error)
}

// boundHandler is a Handler together with the Network that learns addresses from incoming handshakes.
type boundHandler struct {
	Handler
	network *Network
}

// SetHandler starts accepting peer handshakes, which are rejected with "starting" until then. n learns the addresses of
// the nodes that connect.
func (s *Server) SetHandler(n *Network, h Handler) { s.handler.Store(&boundHandler{h, n}) }

// connRouter inspects the first bytes of every connection. A connection that starts with the peer handshake is taken
// away from gRPC and served separately. connRouter poses as gRPC's transport credentials, so that it runs under gRPC's
// handshake deadline.
type connRouter struct {
	credentials.TransportCredentials
	s *Server
}

// Clone implements credentials.TransportCredentials.
func (r connRouter) Clone() credentials.TransportCredentials { return r }

// ServerHandshake implements credentials.TransportCredentials.
func (r connRouter) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	secured := c // replaced by the TLS connection, if there is one
	first, err := firstBytes(c)
	// With TLS, the bytes that tell a peer handshake from plain gRPC are the first ones inside the encrypted stream.
	if err == nil && strings.HasPrefix(first, tlsHandshake) {
		if secured, err = r.s.acceptTLS(c, first); err == nil {
			first, err = firstBytes(secured)
		}
	}
	if err != nil {
		return nil, nil, err
	}
	if first != magic {
		return r.passToGRPC(secured, first)
	}
	from, purpose, err := r.s.acceptHello(secured)
	if err != nil {
		return nil, nil, err // acceptHello has sent the reason to the other side
	}
	if !r.s.open.promoteToMember(untracked(c)) {
		return nil, nil, errors.New("too many connections from other nodes")
	}
	r.s.streams.Go(func() { r.s.serveMemberConn(secured, from, purpose) })
	// This error tells gRPC to leave the connection open and to stop using it.
	return nil, nil, credentials.ErrConnDispatched
}

// passToGRPC returns a connection without a peer handshake to gRPC.
func (r connRouter) passToGRPC(c net.Conn, first string) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := r.TransportCredentials.ServerHandshake(&prefixedConn{Conn: c, first: []byte(first)})
	if err == nil && r.s.violatesTLSRequirement(c) {
		info = plaintextAuthInfo{info}
		// Leave the client enough time to make a call and receive the reason.
		time.AfterFunc(connectTimeout, func() { _ = c.Close() })
	}
	return conn, info, err
}

// serveMemberConn serves a connection after its peer handshake.
func (s *Server) serveMemberConn(c net.Conn, from Node, purpose peerpb.Purpose) {
	if purpose == peerpb.Purpose_CALLS {
		s.callConns.handOff(&memberConn{Conn: c, from: from})
		return
	}
	defer func() { _ = c.Close() }()
	if purpose == peerpb.Purpose_OPERATOR {
		s.serveOperator(newFramedConn(c))
		return
	}
	h := s.handler.Load()
	if err := h.serveStream(from, purpose, newFramedConn(c)); err != nil && !isPeerClosed(err) &&
		!errors.Is(err, net.ErrClosed) {
		h.network.opts.Logger.Warn("a connection from another node ended", "node", from.ID,
			"member", FormatMember(from.Member), "for", purpose.String(), "error", err)
	}
}

// serveStream serves a connection that carries frames.
func (h *boundHandler) serveStream(from Node, purpose peerpb.Purpose, s Stream) error {
	switch purpose {
	case peerpb.Purpose_MESSAGES:
		for {
			b, err := s.Recv()
			if err != nil {
				return err
			}
			m := &raftpb.Message{}
			if err := proto.Unmarshal(b, m); err != nil {
				return fmt.Errorf("raft message: %w", err)
			}
			if err := h.deliverRaftMessage(from, m); err != nil {
				return err
			}
		}
	case peerpb.Purpose_SNAPSHOT:
		m, err := receiveSnapshot(s)
		if err == nil {
			err = h.deliverRaftMessage(from, m)
		}
		// The sender waits for a receipt before it reports the outcome to raft, so one is sent after an error too.
		receipt := &peerpb.SnapshotReceipt{}
		if err != nil {
			receipt.Refusal = err.Error()
		}
		b, failed := proto.Marshal(receipt)
		return errors.Join(err, failed, s.Send(b))
	case peerpb.Purpose_REPLICAS:
		return h.ServeReplicas(from, s)
	}
	return fmt.Errorf("the handshake names purpose %d, which this version does not support", purpose)
}

// deliverRaftMessage passes a message to the Handler, if its sender matches the handshake and is still a member, and if
// it is addressed to this node.
func (h *boundHandler) deliverRaftMessage(from Node, m *raftpb.Message) error {
	if self := h.network.opts.Self().Member; m.GetFrom() != from.Member || m.GetTo() != self {
		return fmt.Errorf("a raft message from member %x to %x came from %s to member %x", m.GetFrom(), m.GetTo(),
			from, self)
	}
	// The member may have been removed since the handshake, so this is checked for every message.
	if gone := h.network.opts.RemovalReason(from); gone != "" {
		return errors.New(gone)
	}
	h.Step(from, m)
	return nil
}

// prefixedConn is a connection whose first bytes were already read.
type prefixedConn struct {
	net.Conn
	first []byte
}

// Read returns the bytes that were already read, and then continues with the connection.
func (c *prefixedConn) Read(p []byte) (int, error) {
	if len(c.first) == 0 {
		return c.Conn.Read(p)
	}
	n := copy(p, c.first)
	c.first = c.first[n:]
	return n, nil
}

// memberConn is an RPC connection from a node that has completed the peer handshake.
type memberConn struct {
	net.Conn
	from Node
}

// memberAddr carries the caller's identity through gRPC to the RPC handlers, as part of its address.
type memberAddr struct {
	net.Addr
	from Node
}

// RemoteAddr returns the address together with the caller's identity.
func (c *memberConn) RemoteAddr() net.Addr { return memberAddr{c.Conn.RemoteAddr(), c.from} }

// membersService implements peerpb.MembersServer by calling the Handler.
type membersService struct {
	peerpb.UnimplementedMembersServer
	s *Server
}

// identifyCaller returns the Handler and the identity of the calling node.
func (m membersService) identifyCaller(ctx context.Context) (*boundHandler, memberAddr, error) {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return nil, memberAddr{}, status.Error(codes.Internal, "a call without a connection")
	}
	a, ok := p.Addr.(memberAddr)
	if !ok {
		return nil, memberAddr{}, status.Error(codes.Internal,
			"a call from a node that has not completed the handshake")
	}
	return m.s.handler.Load(), a, nil
}

// requireMember is like identifyCaller, but rejects a node that was removed from the cluster. Such a node may only call
// Join and Beat.
func (m membersService) requireMember(ctx context.Context) (*boundHandler, Node, error) {
	h, a, err := m.identifyCaller(ctx)
	if err != nil {
		return nil, Node{}, err
	}
	if gone := h.network.opts.RemovalReason(a.from); gone != "" {
		m.s.logRejection(a, errors.New(gone))
		return nil, Node{}, status.Error(codes.PermissionDenied, gone)
	}
	return h, a.from, nil
}

// Propose implements peerpb.MembersServer.
func (m membersService) Propose(ctx context.Context, r *peerpb.ProposeRequest) (*peerpb.ProposeResponse, error) {
	h, from, err := m.requireMember(ctx)
	if err != nil {
		return nil, err
	}
	return h.Propose(ctx, from, r)
}

// Join implements peerpb.MembersServer.
func (m membersService) Join(ctx context.Context, r *peerpb.JoinRequest) (*peerpb.JoinResponse, error) {
	h, a, err := m.identifyCaller(ctx)
	if err != nil {
		return nil, err
	}
	return h.Join(ctx, a.from, r)
}

// Beat implements peerpb.MembersServer.
func (m membersService) Beat(ctx context.Context, r *peerpb.BeatRequest) (*peerpb.BeatResponse, error) {
	h, a, err := m.identifyCaller(ctx)
	if err != nil {
		return nil, err
	}
	return h.Beat(ctx, a.from, r)
}

// Enlist implements peerpb.MembersServer.
func (m membersService) Enlist(ctx context.Context, r *peerpb.EnlistRequest) (*peerpb.EnlistResponse, error) {
	h, from, err := m.requireMember(ctx)
	if err != nil {
		return nil, err
	}
	return h.Enlist(ctx, from, r)
}

// Mark implements peerpb.MembersServer.
func (m membersService) Mark(ctx context.Context, r *peerpb.MarkRequest) (*peerpb.MarkResponse, error) {
	h, from, err := m.requireMember(ctx)
	if err != nil {
		return nil, err
	}
	return h.Mark(ctx, from, r)
}

// Backlogs implements peerpb.MembersServer.
func (m membersService) Backlogs(ctx context.Context, r *peerpb.BacklogsRequest) (*peerpb.BacklogsResponse, error) {
	h, _, err := m.requireMember(ctx)
	if err != nil {
		return nil, err
	}
	return h.Backlogs(r), nil
}

// Leaders implements peerpb.MembersServer.
func (m membersService) Leaders(ctx context.Context, _ *peerpb.LeadersRequest) (*peerpb.LeadersResponse, error) {
	h, _, err := m.requireMember(ctx)
	if err != nil {
		return nil, err
	}
	return h.Leaders(), nil
}

// Mirror implements peerpb.MembersServer.
func (m membersService) Mirror(ctx context.Context, r *peerpb.MirrorMessage) (*peerpb.MirrorMessage, error) {
	h, _, err := m.requireMember(ctx)
	if err != nil {
		return nil, err
	}
	mirror, ok := h.Handler.(MirrorHandler)
	if !ok {
		return nil, status.Error(codes.Unimplemented, "this node has no mirror")
	}
	response, err := mirror.Mirror(ctx, r.GetEncoded())
	return &peerpb.MirrorMessage{Encoded: response}, err
}

// GroupOffsets implements peerpb.MembersServer.
func (m membersService) GroupOffsets(
	ctx context.Context, r *peerpb.GroupOffsetsRequest,
) (*peerpb.GroupOffsetsResponse, error) {
	h, _, err := m.requireMember(ctx)
	if err != nil {
		return nil, err
	}
	elections, ok := h.Handler.(ElectionHandler)
	if !ok {
		return nil, status.Error(codes.Unimplemented, "this node has no groups")
	}
	return elections.GroupOffsets(ctx, r)
}

// Archive implements peerpb.MembersServer.
func (m membersService) Archive(ctx context.Context, r *peerpb.ArchiveMessage) (*peerpb.ArchiveMessage, error) {
	h, _, err := m.requireMember(ctx)
	if err != nil {
		return nil, err
	}
	archiver, ok := h.Handler.(ArchiveHandler)
	if !ok {
		return nil, status.Error(codes.Unimplemented, "this node has no archiver")
	}
	response, err := archiver.Archive(ctx, r.GetEncoded())
	return &peerpb.ArchiveMessage{Encoded: response}, err
}

// stripUnprintable makes a string from another node safe to write to a terminal or a log.
func stripUnprintable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return -1
	}, text)
}
