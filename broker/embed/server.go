package embed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"time"

	"chronik.dev/chronik/broker"
	"chronik.dev/chronik/broker/admin"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/protocol"
	"chronik.dev/chronik/broker/security/audit"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/host"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/waitlock"
)

// Timeouts of a graceful shutdown.
const (
	drainTimeout        = 10 * time.Second
	handoverTimeout     = 5 * time.Second        // for other nodes to take over leadership
	lingerTime          = 500 * time.Millisecond // for clients to learn the new leaders
	recoveryStopTimeout = 2 * time.Second        // for a recovery to end in an orderly way after a signal
)

// server is one run of a node: the broker, its listeners and its admin endpoint.
type server struct {
	cfg       *config.Config
	node      *Node
	host      host.Host
	log       *slog.Logger
	started   time.Time
	process   *processInfo
	events    *admin.Events
	admin     *admin.Server
	adminAddr string
	peer      *peer.Server // nil if there is no peer listener
	peerAddr  string
	broker    *broker.Broker
	audit     *audit.Log // nil if the audit log is disabled
	kafka     *protocol.Server
	addresses addressCheck
	formation formation
	trust     trustCheck
	failures  chan error // receives the result of each accept loop
	// signaled is closed when the process is to end. If it is nil, that is the end of the run's context.
	signaled    <-chan struct{}
	auditMu     waitlock.Mutex // held while the audit log is opened
	acceptLoops int            // accept loops whose result has not been received yet

	kafkaFiles kafkaFiles
}

func newServer(n *Node) *server {
	events := admin.NewEvents(n.Log)
	return &server{
		cfg:      n.Config,
		node:     n,
		host:     n.Host,
		log:      slog.New(events),
		started:  time.Now(),
		process:  newProcessInfo(n.Host.FS, n.Config.DataDir()),
		events:   events,
		failures: make(chan error, 8),
	}
}

// run runs the node until ctx ends or the node fails.
func (s *server) run(ctx context.Context) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	cfg := s.cfg
	for _, w := range cfg.Warnings() {
		s.log.Warn(w)
	}
	if names := cfg.ImageVariables(); len(names) > 0 {
		s.log.Info("using settings from Kafka's environment variables", "variables", strings.Join(names, ","))
	}
	for _, o := range cfg.Overrides() {
		s.log.Info(o)
	}
	empty, isNew := emptyDirectory(s.host.FS, cfg.DataDir()), hasNeverServed(s.host.FS, cfg.DataDir())
	// Check the lock before binding any port. If another node is running on this directory, "address already in use"
	// would hide the real cause.
	if err := checkLock(s.host.FS, cfg.DataDir()); err != nil {
		return err
	}
	// The admin endpoint opens before recovery, so that it can report progress.
	if err := s.listenAdmin(); err != nil {
		return err
	}
	defer func() {
		if err != nil && s.broker != nil && !errors.Is(err, config.ErrDropsSafeguard) {
			s.broker.SetExitCause(err)
		}
		err = errors.Join(err, s.close())
	}()
	defer s.watchCertificates()()
	if err := s.listenPeer(ctx); err != nil {
		return err
	}
	if err := s.openBroker(ctx); err != nil {
		return s.unlessInterrupted(ctx, err)
	}
	s.closeFilesToOthers()
	defer s.watchTrust(ctx)()
	s.logIfNewNode(empty)
	if empty || s.broker.Raft().Bootstrapped {
		s.watchFormation(ctx)
	}
	if what, next := vfs.FileSystemWarning(cfg.DataDir()); what != "" {
		s.log.Warn(what, "directory", cfg.DataDir(), "next", next)
	}
	addresses, err := s.listenKafka(ctx, isNew)
	if err != nil {
		return s.unlessInterrupted(ctx, err)
	}
	s.node.OnReady(Ready{
		NodeID: s.broker.NodeID(), ClusterID: s.broker.ClusterID(), Kafka: addresses, Admin: s.adminAddr,
		Peer: s.peerAddr,
	})
	select {
	case <-ctx.Done():
		s.log.Info("stopping", "cause", context.Cause(ctx))
		return nil
	case <-s.broker.Failed():
		return fmt.Errorf("the node stopped itself: %w", s.broker.Err())
	case err := <-s.failures:
		s.acceptLoops--
		return err
	}
}

// emptyDirectory reports whether a directory is missing or empty.
func emptyDirectory(fsys vfs.FS, dir string) bool {
	entries, err := fsys.ReadDir(dir)
	return errors.Is(err, fs.ErrNotExist) || (err == nil && len(entries) == 0)
}

// logIfNewNode logs that the node started from an empty directory. That explains missing topics when, for example, the
// data disk was not mounted.
func (s *server) logIfNewNode(empty bool) {
	what := "joined the cluster as a new node"
	if s.broker.Raft().Bootstrapped {
		what = "bootstrapped a new cluster"
	} else if !empty {
		return
	}
	dir, err := filepath.Abs(s.cfg.DataDir())
	if err != nil {
		dir = s.cfg.DataDir()
	}
	s.log.Info(what, "cause", "the data directory was empty", "directory", dir, "cluster", s.broker.ClusterID())
}

// isInterrupted reports whether err means only that a signal arrived before the node was ready.
func isInterrupted(ctx context.Context, err error) bool {
	return ctx.Err() != nil && errors.Is(err, context.Canceled)
}

// unlessInterrupted returns a startup error, or nil if a signal caused it.
func (s *server) unlessInterrupted(ctx context.Context, err error) error {
	if !isInterrupted(ctx, err) {
		return err
	}
	s.log.Info("stopping before the node was ready", "cause", context.Cause(ctx), "interrupted", err)
	return nil
}

// checkLock returns vfs.ErrLocked if another process is using the directory. It releases the lock again; broker.Open
// takes it for the lifetime of the node.
func checkLock(fsys vfs.FS, dir string) error {
	exists, err := vfs.Exists(fsys, dir)
	if err != nil || !exists {
		return err
	}
	lock, err := datadir.Lock(fsys, dir)
	if errors.Is(err, vfs.ErrLocked) {
		return fmt.Errorf("data directory %s: %w; stop the node that uses it, or choose another --data-dir", dir, err)
	}
	if err != nil {
		return err
	}
	return lock.Close()
}

// openBroker recovers the data directory and opens the audit log. During recovery it keeps reporting its
// progress. After ctx has ended, it may return while the recovery still runs, and the process must then exit.
func (s *server) openBroker(ctx context.Context) error {
	hostname, _ := s.host.Hostname() // an unknown one is not compared
	options := broker.Options{
		Hostname:    hostname,
		DataDir:     s.cfg.DataDir(),
		Config:      s.cfg,
		FS:          s.host.FS,
		Dial:        s.host.Dial,
		Now:         s.host.Now,
		Memory:      s.host.Memory(),
		Logger:      s.log,
		Version:     s.node.Version,
		Progress:    s.process.setProgress,
		Waiting:     s.reportWait,
		Peer:        s.peer,
		PeerAddress: s.peerAddress(),
		Conditions:  s.conditions,
		Unjoined:    s.formation.unjoined,
		Explain:     func(err error) error { return withHint(err, s.cfg.DataDir()) },
		StopSignal:  s.signaled,
		Restore:     s.node.Restore,
	}
	var opened *broker.Broker
	done := make(chan error, 1)
	go func() {
		var err error
		opened, err = broker.Open(ctx, options)
		done <- err
	}()
	defer s.attendWait(ctx, nil)()
	// A halt waits for the end of the recovery, because the process lives on and a repair follows.
	signaled := cmp.Or(s.signaled, ctx.Done())
	var deadline <-chan time.Time
	for {
		select {
		case err := <-done:
			if err != nil {
				return err
			}
			s.broker = opened
			s.node.control.change(func() { s.node.control.broker = opened })
			return s.openAudit()
		case <-signaled:
			signaled = nil
			deadline = time.After(recoveryStopTimeout)
		case <-deadline:
			// Recovery survives a crash at any point, so the process need not wait for a long stage or a slow disk.
			return fmt.Errorf("recovery has not finished, and the next startup repeats it: %w", ctx.Err())
		}
	}
}

// reportWait tells the health checks what the startup waits for.
func (s *server) reportWait(what, next string) {
	s.node.control.setWait(what, next)
	if s.admin != nil {
		s.admin.SetStartupWait(what, next)
	}
}

// listenKafka binds the Kafka listeners, registers the broker with their addresses, and starts serving. It returns the
// bound addresses.
func (s *server) listenKafka(ctx context.Context, isNew bool) ([]string, error) {
	configured := s.cfg.Listeners()
	sockets := make([]net.Listener, 0, len(configured))
	closeAll := func(err error) ([]string, error) {
		for _, l := range sockets {
			err = errors.Join(err, l.Close())
		}
		return nil, err
	}
	bound := make([]config.Endpoint, 0, len(configured))
	options := protocol.Options{Logger: s.log, Audit: s.audit, Neighbours: s.findNeighbourhood()}
	if s.admin != nil {
		options.Timeline = s.admin.Timeline
	}
	server := protocol.New(s.broker, options)
	var addresses []string
	for _, e := range configured {
		l, err := s.host.Listen("tcp", e.Address())
		if err != nil {
			return closeAll(
				fmt.Errorf("listener %s: %w; choose another address with --listen (port 0 picks a free port)", e, err))
		}
		sockets = append(sockets, l)
		if a, ok := l.Addr().(*net.TCPAddr); ok {
			e.Port = a.Port
		}
		bound = append(bound, e)
		addresses = append(addresses, e.Address())
		if err := server.LoadListenerSecurity(e.Name); err != nil {
			return closeAll(err)
		}
		s.warnExposed(e, l.Addr())
	}
	hostname, err := s.host.Hostname()
	if err != nil {
		hostname = "localhost"
	}
	var endpoints []metadata.Endpoint
	advertised := s.cfg.Advertised(bound, hostname)
	for _, e := range advertised {
		endpoints = append(endpoints, metadata.Endpoint{Name: e.Name, Host: e.Host, Port: uint16(e.Port)})
	}
	if s.cfg.AdminTLS() != nil && len(advertised) > 0 {
		hostname = advertised[0].Host // the certificate need not have the name of the machine
	}
	// The broker serves and deletes nothing before its registration. Settings with an unusable address are not
	// recorded, because a printed start would repeat them.
	if err := s.admit(ctx, isNew); err != nil {
		return closeAll(err)
	}
	endWait := s.attendWait(ctx, sockets)
	err = s.broker.SetListeners(ctx, append(endpoints, s.adminEndpoint(hostname)...))
	endWait()
	if err != nil {
		return closeAll(err)
	}
	if s.broker.Image().Restore != nil {
		s.reportWait("the restore of the archive", "follow its progress in the node's log")
	}
	if err := s.awaitRestore(ctx, sockets); err != nil {
		return closeAll(err)
	}
	s.node.control.setWait("", "")
	warnAccess(s.cfg, s.broker.Image(), s.log.Warn)
	warnExposedSecrets(s.cfg, s.log.Warn)
	s.kafka = server
	for i, l := range sockets {
		s.goServe(func() error { return s.kafka.ServeNamed(bound[i].Name, l) })
	}
	s.checkAdvertised(ctx, bound, advertised)
	if s.admin != nil {
		s.admin.Attach(newAdminSource(s, addresses))
	}
	return addresses, nil
}

// goServe runs an accept loop in a goroutine and sends its result to s.failures.
func (s *server) goServe(serve func() error) {
	s.acceptLoops++
	go func() { s.failures <- serve() }()
}

// lingerForClients keeps the node serving briefly while it has clients, so that they learn the new leaders from its
// responses. A closed connection carries no such information, and some clients then wait for seconds before they try
// another node.
func lingerForClients(ctx context.Context, connections func() int) {
	for end := time.Now().Add(lingerTime); time.Now().Before(end) && ctx.Err() == nil && connections() > 0; {
		time.Sleep(lingerTime / 20)
	}
}

// close shuts down in an order that cannot lose acknowledged records: client connections first, then the broker, and
// the admin endpoint last.
func (s *server) close() error {
	var errs []error
	if s.broker != nil {
		s.node.OnProgress("stopping")
		defer s.node.OnProgress("")
	}
	s.node.control.change(func() { s.node.control.broker = nil })
	defer s.node.control.setWait("", "")
	// If all nodes stop at once, this is the last moment at which the cluster can still commit a manifest. A single
	// node does it in Broker.Close, after its last client has left.
	if s.broker != nil && len(s.broker.Image().Brokers) > 1 {
		s.broker.FlushArchive()
	}
	ctx, cancel := context.WithTimeout(context.Background(), drainTimeout)
	defer cancel()
	s.addresses.stop()
	// Hand over leadership while the Kafka and peer listeners are still open.
	if s.broker != nil {
		handoverCtx, cancelHandover := context.WithTimeout(ctx, handoverTimeout)
		if s.broker.ControlledShutdown(handoverCtx) && s.kafka != nil {
			lingerForClients(ctx, func() int { return s.kafka.Stats().Connections })
		}
		cancelHandover()
		s.broker.Drain()
	}
	if s.kafka != nil {
		if err := s.kafka.Shutdown(ctx); err != nil {
			s.log.Warn("closed client connections forcibly", "error", err)
		}
	}
	s.closePeer()
	// The sampler reads from the broker, so it must stop before the broker closes.
	if s.admin != nil {
		s.admin.StopSampling()
	}
	if s.broker != nil {
		errs = append(errs, s.broker.Close(context.Background())) // no timeout: a clean shutdown must finish
	}
	if s.admin != nil {
		if err := s.admin.Shutdown(ctx); err != nil {
			s.log.Warn("closed admin connections forcibly", "error", err)
		}
	}
	s.audit.Close()
	for ; s.acceptLoops > 0; s.acceptLoops-- {
		if err := <-s.failures; err != nil && !errors.Is(err, protocol.ErrServerClosed) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
