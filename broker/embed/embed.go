// Package embed assembles a whole node: the broker, its listeners, the admin endpoint and the audit log. It owns the
// order of startup and shutdown, and reaches disks and networks only through a host.Host. A configured address is never
// replaced by another one.
package embed

import (
	"context"
	"errors"
	"log/slog"
	"sync"

	"chronik.dev/chronik/broker/admin"
	"chronik.dev/chronik/broker/api/stats"
	"chronik.dev/chronik/broker/archive/restorer"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/embed/preflight"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/internal/host"
)

// Node describes a node. All fields are required, unless their comment says otherwise.
type Node struct {
	Config  *config.Config
	Host    host.Host
	Log     slog.Handler
	Version string // of the binary
	// Restore makes a new cluster the restore of an archive. It may be nil.
	Restore *restorer.Options
	// OnReady is called when the node starts to serve clients, and again after each time that it has restarted itself.
	OnReady func(Ready)
	// OnProgress says what Describe does not: how far a restore is, or that the broker is being closed.
	// An empty status ends that.
	OnProgress func(status string)
	// NewRecovery returns the part that takes part in `chronik recover`. It may be nil.
	NewRecovery func(*Control) Recovery
	// IsRecoverable reports whether an error is one after which chronik.recovery.wait keeps the node running. It is
	// required with NewRecovery.
	IsRecoverable func(error) bool

	// These outlive a run of the broker.
	control     Control
	recovery    Recovery
	recoveryKey *admin.RecoveryKey
	holdsAdmin  bool        // Run is in progress, and closes adminSocket
	adminSocket *heldSocket // nil until the first run has bound it
}

// Ready describes a node that serves clients.
type Ready struct {
	NodeID    int32
	ClusterID string
	Kafka     []string // the bound addresses
	Admin     string   // the bound address, or "off"
	Peer      string   // the bound address, or "off"
}

// Describe returns the state of the node. It is safe for concurrent use.
func (n *Node) Describe() stats.Process { return n.control.Describe() }

// Run runs the node until it fails, or until ctx ends and the node has shut down. The end of ctx is no error, during
// startup as well as later. If a recovery is blocked at that moment, it may still be running when Run returns.
func (n *Node) Run(ctx context.Context) error {
	if err := checkLock(n.Host.FS, n.Config.DataDir()); err != nil {
		return withHint(err, n.Config.DataDir())
	}
	var checked preflight.Report
	checked.CheckFiles(n.Host.FS, n.Config)
	checked.CheckSafeguards(n.Host.FS, n.Config, n.Config.DataDir())
	if len(checked.Obstacles) > 0 {
		return withHint(checked.Obstacles[0], n.Config.DataDir())
	}
	n.holdsAdmin = true
	defer func() {
		if n.adminSocket != nil {
			_ = n.adminSocket.Close() // its server has ended
		}
		n.holdsAdmin, n.adminSocket = false, nil
	}()
	if n.NewRecovery != nil {
		n.control.dial = n.Host.Dial
		n.recovery, n.recoveryKey = n.NewRecovery(&n.control), n.newRecoveryKey()
		defer n.recoveryKey.Discard()
		recoveryCtx, cancel := context.WithCancel(ctx)
		var following sync.WaitGroup
		following.Go(func() { n.recovery.Run(recoveryCtx) })
		defer following.Wait()
		defer cancel()
	}
	var stopCause error
	for {
		if n.recovery != nil && (stopCause != nil || n.recovery.IsClaimed()) {
			if err := newServer(n).hold(ctx, stopCause); err != nil || ctx.Err() != nil {
				return err
			}
		}
		isHalted, err := n.runOnce(ctx)
		if _, isRestore := errors.AsType[*restorer.Error](err); isRestore && !errors.Is(err, node.ErrRestart) {
			return err // its cause may be the archive's disk, to which the hints do not apply
		}
		isRestart := isHalted || errors.Is(err, node.ErrRestart)
		stopCause = nil
		if !isRestart {
			stopCause = withHint(err, n.Config.DataDir())
		}
		switch {
		case !isRestart && (ctx.Err() != nil || !n.waitsAfter(err)):
			return n.addUnsharedRecords(ctx, stopCause)
		case ctx.Err() != nil:
			return nil // the next startup rejoins, or continues the recovery
		case isRestart && err != nil:
			slog.New(n.Log).Warn("restarting", "cause", err)
		}
	}
}

// runOnce runs the broker until ctx ends, it fails, or a recovery halts it.
func (n *Node) runOnce(ctx context.Context) (isHalted bool, err error) {
	runCtx, halt := context.WithCancelCause(ctx)
	defer halt(nil)
	n.control.change(func() { n.control.halt = halt })
	s := newServer(n)
	s.signaled = ctx.Done()
	err = s.run(runCtx)
	return errors.Is(context.Cause(runCtx), errHalted), err
}
