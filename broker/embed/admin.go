package embed

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"syscall"

	"chronik.dev/chronik/broker/admin"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/security/certs"
	"chronik.dev/chronik/broker/storage/datadir"
)

const adminKey = "chronik.admin.listener"

// listenAdmin starts the admin endpoint, which reports that the node is starting until the broker is attached.
func (s *server) listenAdmin() error {
	s.adminAddr = "off"
	address := s.cfg.AdminListener()
	if address == "" {
		return nil
	}
	o := admin.Options{Version: s.node.Version, Logger: s.log, Process: s.process, Events: s.events}
	if tlsSettings := s.cfg.AdminTLS(); tlsSettings != nil {
		c, err := certs.New(tlsSettings, s.log)
		if err != nil {
			return fmt.Errorf("admin listener: %w", err)
		}
		o.TLS = c.Config()
		s.trackCertificate(config.AdminListener, c)
	}
	if file := s.cfg.AdminTokenFile(); file != "" {
		var err error
		if o.Token, err = admin.ReadToken(file, s.log); err != nil {
			return err
		}
	}
	if !s.cfg.Safeguards().AdminAuth {
		o.Callers = s.describeCallers()
	}
	if s.node.recovery != nil {
		o.Recovery, o.RecoveryKey, o.AuditEarly = s.node.recovery, s.node.recoveryKey, s.auditWhileWaiting
	}
	l, err := s.bindAdmin(address)
	if _, origin, _, _ := s.cfg.Origin(adminKey); origin == config.Default && errors.Is(err, syscall.EADDRINUSE) {
		s.log.Warn("no admin endpoint, so this node has no metrics and no health checks; choose an address with "+
			"--admin-listen", "cause", err)
		// `chronik top` would otherwise take the program at that address for this node.
		return s.cfg.Set(adminKey, "", config.Default, "the default address is in use")
	}
	if err != nil {
		return fmt.Errorf("admin listener: %w; choose another address with --admin-listen (port 0 picks a free port)",
			err)
	}
	s.adminAddr = l.Addr().String()
	// `chronik top` finds the endpoint through DescribeConfigs, so the setting must have the port that was picked.
	if strings.HasSuffix(address, ":0") {
		if err := s.cfg.Set(adminKey, s.adminAddr, config.Flag, "port 0"); err != nil {
			return errors.Join(err, l.Close())
		}
	}
	if o.Callers != nil && !s.cfg.RestrictsClients() {
		s.warnOpenAdmin(l.Addr())
	}
	s.admin = admin.New(o)
	s.goServe(func() error { return s.admin.Serve(l) })
	return nil
}

// describeCallers returns who may use an admin endpoint that requires neither a token nor a certificate.
func (s *server) describeCallers() *admin.Callers {
	hostname, _ := s.host.Hostname() // without it, the other names remain
	c := &admin.Callers{Hosts: []string{"localhost", hostname}}
	for _, e := range slices.Concat(s.cfg.Listeners(), s.cfg.Advertised(s.cfg.Listeners(), hostname)) {
		c.Hosts = append(c.Hosts, e.Host)
	}
	for _, address := range []string{s.cfg.AdminListener(), s.cfg.PeerListener(), s.cfg.AdvertisedPeerListener()} {
		if name, _, err := net.SplitHostPort(address); err == nil {
			c.Hosts = append(c.Hosts, name)
		}
	}
	if s.cfg.RestrictsClients() && !s.host.IsNetworkPrivate {
		c.Key = admin.NewHostKey(s.host.FS, s.node.keyPath(datadir.AdminKeyFile))
		// The peer listener reports a certificate that cannot be loaded.
		if member, _ := peer.LoadConfiguredTLS(s.cfg, slog.New(slog.DiscardHandler)); member != nil {
			c.IsMemberProof = member.IsProof
		}
	}
	return c
}

// bindAdmin returns the socket of the admin endpoint, which stays bound from one run of the broker to the next.
func (s *server) bindAdmin(address string) (net.Listener, error) {
	n := s.node
	if n.adminSocket == nil {
		l, err := s.host.Listen("tcp", address)
		if err != nil || !n.holdsAdmin {
			return l, err
		}
		n.adminSocket = holdSocket(l)
	}
	return n.adminSocket.lend(), nil
}

// warnOpenAdmin warns if an admin endpoint that admits everyone is reachable from other hosts.
func (s *server) warnOpenAdmin(at net.Addr) {
	if isExposed(at) {
		s.log.Warn("the admin endpoint has no authentication: any host that can reach it can read topic, group and "+
			"client names and the node's log", "address", at.String(),
			"next", "set chronik.admin.token.file, and chronik.admin.security.protocol=SSL to encrypt the token in "+
				"transit")
	}
}
