package embed

import (
	"context"
	"errors"
	"fmt"
	"net"
	"syscall"
	"time"

	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/embed/preflight"
)

const (
	peerKey          = "chronik.peer.listener"
	identifyTimeout  = time.Second // for asking the process that occupies the peer address to identify itself
	peerDrainTimeout = time.Second // for in-flight peer RPCs at shutdown; each takes microseconds
)

// listenPeer opens the listener for other nodes, which responds "starting" until the broker is open. An explicitly
// configured address must be free. The default address may be in use, so that two single nodes can run on one host; the
// second then has no peer listener.
func (s *server) listenPeer(ctx context.Context) error {
	s.peerAddr = "off"
	address := s.cfg.PeerListener()
	if address == "" {
		return nil
	}
	tls, err := s.peerTLS()
	if preflight.MayDoWithoutPeerListener(s.cfg, err) {
		s.log.Warn("no peer listener, so other nodes cannot reach this one", "cause", err)
		return nil
	}
	if err != nil {
		return err
	}
	_, origin, _, _ := s.cfg.Origin(peerKey)
	l, err := s.bindPeer(ctx, address, origin != config.Default, tls)
	if l == nil {
		return err
	}
	s.peerAddr = l.Addr().String()
	if tls == nil {
		s.warnOpenPeer(l.Addr())
	} else {
		s.trackCertificate(adminv1.PeerListener, tls)
	}
	s.peer = peer.New()
	s.peer.TLS = tls
	s.peer.Logger = s.log
	s.peer.Callers = s.node.control.Callers()
	advertised := s.peerAddress()
	s.node.control.change(func() {
		s.node.control.peerTLS = tls
		s.node.control.peerAddress = advertised
	})
	// Any local user can reach the peer port of a single node, which has no other node to trust.
	if s.node.recovery != nil && len(s.cfg.Peers()) > 0 {
		s.peer.Operator = s.node.recovery.Handle
	}
	s.goServe(func() error { return s.peer.Serve(l) })
	return nil
}

// peerTLS loads the TLS settings for connections between nodes. It returns nil if there are none.
func (s *server) peerTLS() (*peer.TLS, error) {
	tls, err := peer.LoadConfiguredTLS(s.cfg, s.log)
	if tls != nil && tls.Optional {
		s.log.Warn("the peer listener also accepts nodes without TLS", "next",
			"remove chronik.peer.tls.required once every node has a certificate")
	}
	return tls, err
}

// warnOpenPeer warns if a peer listener without TLS is reachable from other hosts.
func (s *server) warnOpenPeer(at net.Addr) {
	if isExposed(at) {
		s.log.Warn("the peer listener has no encryption or authentication: any host that can reach it can read and "+
			"change all data", "address", at.String(),
			"next", "set chronik.peer.tls.cert, chronik.peer.tls.key and chronik.peer.tls.ca on every node (mTLS), "+
				"or restrict the port to a private network")
	}
}

// bindPeer binds the peer address. If that fails and the address was not configured explicitly, it logs a warning and
// returns nil, nil.
func (s *server) bindPeer(ctx context.Context, address string, explicit bool, tls *peer.TLS) (net.Listener, error) {
	l, err := s.host.Listen("tcp", address)
	if err == nil {
		return l, nil
	}
	if errors.Is(err, syscall.EADDRINUSE) {
		err = fmt.Errorf("%w by %s", err, s.identifyListener(ctx, address, tls))
	}
	if explicit {
		return nil, fmt.Errorf(
			"peer listener: %w; choose another address with --peer-listen (port 0 picks a free port)", err)
	}
	s.log.Warn("no peer listener, so other nodes cannot reach this one; choose an address with --peer-listen", "cause",
		err)
	return nil, nil
}

// identifyListener describes the process that listens on address, to complete "address already in use by".
func (s *server) identifyListener(ctx context.Context, address string, tls *peer.TLS) string {
	ctx, cancel := context.WithTimeout(ctx, identifyTimeout)
	defer cancel()
	id, err := peer.Identify(ctx, s.host.Dial, address, tls)
	if err != nil {
		return fmt.Sprintf("another program (%v)", err)
	}
	return "chronik " + id.String()
}

// peerAddress returns the address that other nodes use to reach the peer listener.
func (s *server) peerAddress() string {
	if address := s.cfg.AdvertisedPeerListener(); address != "" || s.peer == nil {
		return address
	}
	host, port, err := net.SplitHostPort(s.peerAddr)
	if ip := net.ParseIP(host); err != nil || ip == nil || !ip.IsUnspecified() {
		return s.peerAddr
	}
	if host, err = s.host.Hostname(); err != nil {
		return s.peerAddr
	}
	return net.JoinHostPort(host, port)
}

// closePeer shuts down the peer listener.
func (s *server) closePeer() {
	if s.peer == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), peerDrainTimeout)
	defer cancel()
	if err := s.peer.Shutdown(ctx); err != nil {
		s.log.Warn("closed peer connections forcibly", "error", err)
	}
}
