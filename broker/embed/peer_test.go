package embed

import (
	"bytes"
	"errors"
	"log/slog"
	"net"
	"strings"
	"syscall"
	"testing"

	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/test/sim/world"
)

// TestPeerAddressInUse checks that an occupied peer address is an error if it was configured and a warning if it is the
// default. Both name the node that occupies it.
func TestPeerAddressInUse(t *testing.T) {
	t.Parallel()
	world.Run(t, 1, func(w *world.World) {
		t := w.T
		l, err := w.Host().Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		other := peer.New()
		other.SetIdentity(peer.Identity{NodeID: 7, ClusterID: "the-other-cluster", MemberID: 1})
		done := make(chan error, 1)
		go func() { done <- other.Serve(l) }()
		defer func() {
			if err := other.Shutdown(t.Context()); err != nil {
				t.Error(err)
			}
			if err := <-done; err != nil {
				t.Error(err)
			}
		}()
		const who = "address already in use by chronik node 7 of cluster the-other-cluster"
		var log bytes.Buffer
		s := &server{cfg: config.New(), host: w.Host(), log: slog.New(slog.NewTextHandler(&log, nil))}
		if got, err := s.bindPeer(t.Context(), l.Addr().String(), true, nil); got != nil || err == nil ||
			!strings.Contains(err.Error(), who) {
			t.Errorf("chosen: %v, %v", got, err)
		}
		if log.Len() != 0 {
			t.Errorf("chosen: logged %s", log.String())
		}
		if got, err := s.bindPeer(t.Context(), l.Addr().String(), false, nil); got != nil || err != nil ||
			!strings.Contains(log.String(), who) {
			t.Errorf("default: %v, %v, logged %s", got, err, log.String())
		}
		if err := s.cfg.Set(peerKey, l.Addr().String(), config.Env, "test"); err != nil {
			t.Fatal(err)
		}
		if err := s.listenPeer(t.Context()); err == nil || s.peer != nil {
			t.Errorf("set in the environment: %v", err)
		}
		if err := s.cfg.Set(peerKey, "", config.Flag, "test"); err != nil {
			t.Fatal(err)
		}
		if err := s.listenPeer(t.Context()); err != nil || s.peer != nil || s.peerAddr != "off" {
			t.Errorf("turned off: %v, %s", err, s.peerAddr)
		}
	})
}

// TestOpenPeerPort checks that an exposed peer listener without TLS causes a warning that names the TLS settings.
func TestOpenPeerPort(t *testing.T) {
	for host, warned := range map[string]bool{
		"127.0.0.1": false, "::1": false, "0.0.0.0": true, "::": true, "192.0.2.1": true,
	} {
		var log bytes.Buffer
		s := &server{log: slog.New(slog.NewTextHandler(&log, nil))}
		s.warnOpenPeer(&net.TCPAddr{IP: net.ParseIP(host), Port: 9192})
		if got := strings.Contains(log.String(),
			"set chronik.peer.tls.cert, chronik.peer.tls.key and chronik.peer.tls.ca"); got != warned {
			t.Errorf("%s: warned %v, logged %q", host, got, log.String())
		}
	}
}

func TestOnlyDefaultAdminAddressYields(t *testing.T) {
	t.Parallel()
	world.Run(t, 1, func(w *world.World) {
		machine := w.Host()
		machine.Listen = func(string, string) (net.Listener, error) { return nil, syscall.EADDRINUSE }
		s := &server{cfg: config.New(), host: machine, log: slog.New(slog.DiscardHandler), node: &Node{}}
		address := s.cfg.AdminListener()
		if err := s.listenAdmin(); err != nil || s.adminAddr != "off" || s.cfg.AdminListener() != "" {
			w.Errorf("the default address gave %v and %q, want no error and no endpoint", err, s.cfg.AdminListener())
		}
		w.Must(s.cfg.Set(adminKey, address, config.Flag, "test"))
		if err := s.listenAdmin(); !errors.Is(err, syscall.EADDRINUSE) {
			w.Errorf("a configured address gave %v, want the error that it is in use", err)
		}
	})
}
