package serve

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"strings"

	"chronik.dev/chronik/broker/archive/restorer"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/embed"
	"chronik.dev/chronik/broker/embed/preflight"
	"chronik.dev/chronik/cmd/chronik/cli/exitcode"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/host"
	"chronik.dev/chronik/internal/systemd"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/repair/cluster/clusterplan"
)

// runProcess runs a node until it receives a signal or fails. reload reads the configuration again.
func runProcess(
	ctx context.Context, a *output.App, cfg *config.Config, restore *restorer.Options, announcesAsKafka bool,
	reload func() (*config.Config, error),
) error {
	ctx, stop := a.Host.NotifyStop(ctx)
	defer stop()
	// Other nodes are dialed again and again, with a timeout that a slow name server would always exceed.
	machine := a.Host
	machine.Dial = a.Host.DialWithLookupCache()
	stderr := newLogOutput(a.Err, cfg)
	defer stderr.await(exitWait)
	reloads := &reloader{fs: machine.FS, read: reload, output: stderr}
	reloads.use(cfg)
	defer reloads.watch(machine, stop)()
	status := &statusReporter{notify: systemd.Notify, log: slog.New(stderr.newHandler(cfg))}
	n := newNode(machine, stderr, cfg, status)
	if systemd.IsListening() {
		defer status.start(ctx)()
	}
	cfg, err := n.AwaitEndOfMaintenance(ctx, reload)
	if cfg == nil || err != nil {
		return err
	}
	reloads.use(cfg)
	n = newNode(machine, stderr, cfg, status)
	n.Restore = restore
	vfs.SetLogger(slog.New(n.Log))
	if limit := configureGC(); limit > 0 {
		slog.New(n.Log).Info("using the container's memory limit", "bytes", limit)
	}
	if announcesAsKafka {
		announceAsKafka(n, a.Out)
	}
	if err := prepareDataDir(ctx, n); err != nil || ctx.Err() != nil {
		return err
	}
	status.setProgress("") // a takeover has ended
	err = n.Run(ctx)
	if explained := explainRestore(err); explained != nil {
		return explained
	}
	// The service is not restarted after the exit code for a missing file.
	if mayComeLate(err) && systemd.IsService() {
		return exit.Errorf(exit.Failed, "%w", err)
	}
	return err
}

// mayComeLate reports whether a node has not started because a secret or a linked disk is not there yet.
func mayComeLate(err error) bool {
	_, isOfSettings := errors.AsType[preflight.Obstacle](err)
	return errors.Is(err, fs.ErrNotExist) && (isOfSettings || errors.Is(err, vfs.ErrDanglingLink))
}

// announceAsKafka makes a node that is ready also print the phrases that tools await in the log of Apache Kafka.
func announceAsKafka(n *embed.Node, w io.Writer) {
	onReady := n.OnReady
	n.OnReady = func(r embed.Ready) {
		onReady(r)
		fmt.Fprintf(w, "chronik is ready; for tools that await Apache Kafka: Transitioning from RECOVERY to RUNNING; "+
			"Kafka Server started; [KafkaServer id=%d] started (kafka.server.KafkaServer)\n", r.NodeID)
	}
}

// newNode returns a node that reports its state to stderr and to systemd.
func newNode(machine host.Host, stderr *logOutput, cfg *config.Config, status *statusReporter) *embed.Node {
	log := stderr.newHandler(cfg)
	n := &embed.Node{
		Config:  cfg,
		Host:    machine,
		Log:     log,
		Version: output.BuildInfo().Version,
		OnReady: func(r embed.Ready) {
			// Scripts wait for this line, so it does not depend on the level and the format of the log.
			fmt.Fprintf(stderr.plain(), "ready: kafka %s, admin %s, peer %s, node %d, cluster %s, data %s\n",
				strings.Join(r.Kafka, " "), r.Admin, r.Peer, r.NodeID, r.ClusterID, cfg.DataDir())
			status.setReady()
		},
		NewRecovery: func(c *embed.Control) embed.Recovery {
			return clusterplan.NewAgent(clusterplan.AgentOptions{
				FS: machine.FS, Config: cfg, Process: c, Logger: slog.New(log), Tool: output.BuildInfo().Version,
				ExitCode: exitcode.Of, Callers: c.Callers(),
				Broker: func() clusterplan.Broker {
					if b := c.Broker(); b != nil {
						return b
					}
					return nil
				},
			})
		},
		IsRecoverable: isRecoverable,
		OnProgress:    status.setProgress,
	}
	status.follow(n.Describe)
	return n
}
