package embed

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"time"

	"chronik.dev/chronik/broker"
	"chronik.dev/chronik/broker/admin"
	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/broker/api/stats"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/security/audit"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/host"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
)

// RecoveryEndpoints is the part of a Recovery that commands and other nodes reach.
type RecoveryEndpoints interface {
	admin.Recovery
	// Token returns a random ID of the process.
	Token() string
	// Handle answers the request of another node's Recovery.
	Handle(ctx context.Context, request []byte) []byte
}

// Recovery takes part in `chronik recover`. It outlives the broker, and may ask for its end; see Control.
type Recovery interface {
	RecoveryEndpoints
	// IsClaimed reports whether the node must call Hold before it starts.
	IsClaimed() bool
	// Hold uses the data directory while the broker is closed, and returns when the node may start or ctx ends.
	// stopCause is why the node cannot start, or nil. report is told what the node waits for.
	Hold(ctx context.Context, stopCause error, report func(reason string))
	// Run does the work that an applied plan has left to the running node, until ctx ends.
	Run(ctx context.Context)
	// CountUnshared counts the records of a node that a recovery has left out, which its cluster lacks.
	CountUnshared(ctx context.Context) *datadir.Unshared
}

// errHalted is the cause with which a recovery ends a run of the node.
var errHalted = errors.New("a recovery needs the data directory")

// Control lets a Recovery see and interrupt the node. Its methods are safe for concurrent use.
type Control struct {
	dial    host.DialFunc
	callers peer.Callers

	mu          sync.Mutex // guards the fields below
	halt        context.CancelCauseFunc
	broker      *broker.Broker // nil unless it is open
	wait        adminv1.StartupWait
	waitSince   time.Time // zero unless the startup waits
	peerTLS     *peer.TLS
	peerAddress string
}

// Callers returns the nodes that have called this one. They outlast a restart within the process.
func (c *Control) Callers() *peer.Callers { return &c.callers }

func (c *Control) change(apply func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	apply()
}

// setWait records what the startup waits for, or that it waits for nothing.
func (c *Control) setWait(what, next string) {
	c.change(func() {
		c.wait = adminv1.StartupWait{For: what, Next: next}
		if what == "" {
			c.waitSince = time.Time{}
		} else if c.waitSince.IsZero() {
			c.waitSince = time.Now()
		}
	})
}

// Broker returns the broker, or nil unless it is open.
func (c *Control) Broker() (b *broker.Broker) {
	c.change(func() { b = c.broker })
	return b
}

// Interrupt makes the node close its broker, or end its startup.
func (c *Control) Interrupt() {
	c.change(func() {
		if c.halt != nil {
			c.halt(errHalted)
		}
	})
}

// CallPeer sends a request to the Recovery of another node.
func (c *Control) CallPeer(ctx context.Context, address string, request []byte) ([]byte, error) {
	var tls *peer.TLS
	c.change(func() { tls = c.peerTLS })
	return peer.CallOperator(ctx, c.dial, address, tls, request)
}

// Describe returns the state of the node.
func (c *Control) Describe() stats.Process {
	var b *broker.Broker
	var wait string
	c.change(func() { b, wait = c.broker, c.wait.For })
	p := stats.Process{State: stats.StateStarting}
	if b != nil {
		p = b.DescribeProcess()
	}
	if wait != "" && p.State != stats.StateServing {
		p.State, p.Reason = stats.StateWaiting, wait
	}
	c.change(func() { p.PeerAddress = c.peerAddress })
	return p
}

// ElectUnclean makes unclean elections. Its caller sees their results in the state of the node.
func (c *Control) ElectUnclean(ctx context.Context, partitions []ident.PartitionName) {
	if b := c.Broker(); b != nil {
		b.ElectAsPromised(ctx, partitions)
	}
}

// waitsAfter reports whether the node stays reachable after an error, instead of exiting.
func (n *Node) waitsAfter(err error) bool {
	if err == nil || n.recovery == nil || !n.Config.WaitsForRecovery() || !n.IsRecoverable(err) ||
		errors.Is(err, datadir.ErrForeign) {
		return false
	}
	// A copy of a running node must not answer in the place of its original.
	var marker datadir.Exclusion
	isExcluded, _ := datadir.ReadMarker(n.Host.FS, n.Config.DataDir(), datadir.ExcludedFile, &marker)
	return !isExcluded || marker.RecoveryEpoch > 0
}

// addUnsharedRecords completes the error with which a node exits, if a recovery has left the node out. Only this
// process can reach the other nodes; the command that sets its files aside cannot.
func (n *Node) addUnsharedRecords(ctx context.Context, err error) error {
	if err == nil || n.recovery == nil || !datadir.IsLeftOut(n.Host.FS, n.Config.DataDir()) {
		return err
	}
	return fmt.Errorf("%w; %s", err, n.recovery.CountUnshared(ctx).Describe())
}

// recoverStep is the next step for a node that waits for a recovery.
const recoverStep = "on this host, run: chronik recover"

// hold keeps the node reachable without a broker, for as long as a recovery needs that or stopCause prevents a startup.
func (s *server) hold(ctx context.Context, stopCause error) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if err := s.listenAdmin(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	if err := s.listenPeer(ctx); err != nil {
		return err
	}
	if stopCause != nil {
		s.log.Error("the node cannot start, and waits for a recovery", "error", stopCause, "next", recoverStep)
	}
	defer s.attendWait(ctx, nil)()
	logged := ""
	s.node.recovery.Hold(ctx, stopCause, func(reason string) {
		s.reportWait("a recovery: "+reason, recoverStep)
		if reason != logged && stopCause == nil {
			s.log.Warn("waiting for a recovery", "cause", reason, "next", recoverStep)
		}
		logged = reason
	})
	return nil
}

// auditWhileWaiting writes one event to the audit log of a node whose broker is not open.
func (s *server) auditWhileWaiting(e audit.Event) {
	s.auditMu.Lock()
	defer s.auditMu.Unlock()
	path, isDefault := s.auditPath()
	// A new file in the data directory would make the repair plans that are staged there stale.
	if exists, _ := vfs.Exists(s.host.FS, path); isDefault && !exists && s.node.recovery.IsClaimed() {
		return
	}
	l, err := audit.Open(s.host.FS, path, s.cfg.AuditMaxBytes(), s.cfg.NodeID(), s.log)
	if err != nil {
		s.log.Warn("the recovery is missing from the audit log", "error", err)
		return
	}
	l.Write(e)
	l.Close()
}

// newRecoveryKey returns the credential for the admin endpoint.
func (n *Node) newRecoveryKey() *admin.RecoveryKey {
	return admin.NewRecoveryKey(n.Host.FS, n.keyPath(datadir.RecoveryKeyFile))
}

// keyPath returns the path of a file in the data directory, for a command that has another working directory.
func (n *Node) keyPath(name string) string {
	path := filepath.Join(n.Config.DataDir(), name)
	if absolute, err := filepath.Abs(path); err == nil {
		return absolute
	}
	return path
}
