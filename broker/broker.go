package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"sync"
	"time"

	"chronik.dev/chronik/broker/archive/archiver"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/condition"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/coordinator"
	"chronik.dev/chronik/broker/lag"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/recovery"
	"chronik.dev/chronik/internal/vfs"
)

// Options configure a node. DataDir, Config, FS, Logger and Version are required.
type Options struct {
	DataDir string
	Config  *config.Config
	FS      vfs.FS
	Logger  *slog.Logger
	Version string // of the binary
	// Peer is the server for other nodes, and PeerAddress is where they reach it. A node without one runs alone.
	Peer        *peer.Server
	PeerAddress string
	// OpenFiles limits the file descriptors of partition files. The default is three sixteenths of the limit of the
	// process, which is most of the quarter that connections never get.
	OpenFiles int
	// Progress receives frequent progress reports during recovery. It may be nil.
	Progress func(recovery.Progress)
	// Waiting is told what the startup waits for from other nodes, with a next step, and gets "" when that wait is
	// over. It may be nil.
	Waiting func(reason string)
	// Now is the wall clock. The default is time.Now.
	Now func() time.Time
	// Conditions returns the conditions that only the process around the broker can detect, such as an expired
	// certificate. It may be nil.
	Conditions func() []condition.Condition
	// Explain adds the next step to an error with which the node stops itself, before that is recorded. It may be nil.
	Explain func(error) error
	// Restore makes a new cluster the restore of an archive. It may be nil, and is ignored in an existing cluster.
	Restore *RestoreOptions
	Archive ArchiveOptions
}

// Broker is one running node. The package comment describes its parts.
type Broker struct {
	// The exported methods of these parts are methods of Broker.
	*nodeEnv
	*lifecycle
	*metaClient
	*membership
	*txnRouter
	*Admin

	incidents    *incidentLog
	logs         *logTable
	rounds       *reconcileRounds
	space        *diskSpace
	storage      *localStorage
	clock        *clockMonitor
	guard        *directoryGuard
	registrar    *registrar
	lease        *leaseManager
	heartbeats   *heartbeater
	replication  *replication
	watermarks   *watermarkFile
	leaders      *leaderLogs
	coordinators *coordinators
	reconciler   *reconciler
	cleaner      *logCleaner
	offline      *offlineLogs
	resyncer     *resyncer
	monitor      *logMonitor
	restorer     *restorer
	archiver     *archiver.Archiver // nil if the node has no archive

	lagMeter lag.Meter

	processConditions func() []condition.Condition // see Options.Conditions
	explain           func(error) error            // see Options.Explain
	exitCause         error                        // see SetExitCause

	started    time.Time
	joined     bool           // this process has joined a cluster as a new member; set by Open
	background sync.WaitGroup // the goroutines of startBackground
	closeOnce  sync.Once
	closeErr   error
}

// Open locks the data directory and recovers it, or initializes it if it is missing or empty. Errors name the place and
// the next step. The error for a directory that another process holds wraps datadir.ErrLocked.
func Open(ctx context.Context, o Options) (*Broker, error) {
	started := time.Now()
	if o.OpenFiles == 0 {
		o.OpenFiles = 4096 // for a process without a limit
		if n := vfs.MaxDescriptors(); n > 0 {
			o.OpenFiles = n / 16 * 3
		}
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	archiveStore, err := openArchiveStore(o)
	if err != nil {
		return nil, err
	}
	dir, err := datadir.Open(o.FS, o.DataDir, datadir.Options{NodeID: o.Config.NodeID()})
	if err != nil {
		return nil, err
	}
	b := newBroker(o, dir, archiveStore, started)
	// Other nodes probe this one before its partitions are recovered, so what it knows of them is loaded first.
	b.heartbeats.loadPositions()
	b.guard.loadRollbackMarker()
	b.startNetwork()
	if err := b.recoverNode(ctx, o); err != nil {
		// A background check may have failed the node during recovery. That failure is the cause, and err only its
		// effect.
		if failure := b.findFailure(); failure != nil {
			err = fmt.Errorf("the node stopped itself: %w", failure)
		} else if isStopAtStartup(err) && ctx.Err() == nil {
			b.exitCause = err
		}
		return nil, errors.Join(err, b.releaseResources(ctx))
	}
	b.startBackground()
	return b, nil
}

// newBroker creates the parts of a node and connects them. It starts nothing. archiveStore may be nil.
func newBroker(o Options, dir *datadir.Dir, archiveStore store.Store, started time.Time) *Broker {
	p := newSharedParts(&nodeEnv{
		nodeID: dir.Identity().NodeID, logger: o.Logger, fs: o.FS, dir: dir, static: o.Config, version: o.Version,
		process: newIncarnation(), peerServer: o.Peer, peerAddress: o.PeerAddress, onWait: o.Waiting,
	})
	b := &Broker{
		nodeEnv: p.nodeEnv, lifecycle: p.life, metaClient: p.meta, incidents: p.incidents, logs: p.logs,
		rounds: p.rounds, space: p.space, storage: p.storage,
		processConditions: o.Conditions, explain: o.Explain, started: started,
	}
	b.clock = newClockMonitor(p, o.Now)
	b.guard = newDirectoryGuard(p, b.clock)
	b.registrar = newRegistrar(p, b.guard)
	b.lease = newLeaseManager(p, b.registrar)
	b.membership = newMembership(p, b.guard, b.lease)
	b.heartbeats = newHeartbeater(p, b.clock, b.registrar, b.membership)
	b.replication = newReplication(p)
	b.watermarks = newWatermarkFile(p)
	b.leaders = newLeaderLogs(p, b.lease, b.replication)
	b.coordinators = newCoordinators(p, b.leaders, b.lease, b.registrar, b.clock)
	b.txnRouter = newTxnRouter(p, b.coordinators)
	b.offline = newOfflineLogs(p)
	b.resyncer = newResyncer(p, b.registrar, b.replication, b.offline)
	b.reconciler = newReconciler(p, b.replication, b.coordinators, b.offline)
	b.cleaner = newLogCleaner(p, b.clock, b.txnRouter)
	b.monitor = newLogMonitor(p, b.leaders, b.clock, b.txnRouter)
	if archiveStore != nil {
		b.archiver = b.newArchiver(archiveStore, o.Archive.Timing)
	}
	b.restorer = newRestorer(p, o.Restore, o.Archive.Store, b.archiver)
	b.Admin = &Admin{nodeEnv: p.nodeEnv, meta: p.meta, replication: b.replication, trash: newTrash(p, b.archiver)}
	return b
}

// SetListeners registers this process as the broker, with the addresses that clients are to use, and makes the node
// ready. The leader epoch of every partition that it leads rises, and the coordinators begin to load. Call it once.
func (b *Broker) SetListeners(ctx context.Context, endpoints []metadata.Endpoint) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// The wait for the registration ends as soon as the node fails or closes.
	defer context.AfterFunc(b.lifecycle.Alive(), cancel)()
	err := b.registrar.awaitController(ctx)
	if err == nil {
		err = b.registrar.register(ctx, b.process, endpoints)
	}
	if err != nil {
		if failure := b.findFailure(); failure != nil {
			return fmt.Errorf("the node stopped itself: %w", failure)
		}
		return err
	}
	// The listeners are stored before the keeper starts, because the keeper uses them to register a fenced node again.
	b.lifecycle.markRegistered(endpoints)
	b.lease.startKeeper()
	if b.joined {
		b.membership.awaitPromotion(ctx)
	}
	if err := b.dir.ReportResumed(); err != nil {
		b.incidents.logWriteFailure(err)
	}
	b.lifecycle.markReady()
	// A recovered log may need a higher leader epoch than the registration has given it.
	b.registrar.requestEpochCheck()
	return nil
}

// findFailure returns why the node has failed, or nil. A failure of Raft counts even if watchForFailure has not seen it
// yet. It may wrap ErrRestart, which the caller must see.
func (b *Broker) findFailure() error {
	if b.metaClient.Raft() != nil {
		if failure := b.guard.raftFailure(); failure != nil {
			b.lifecycle.fail(failure)
		}
	}
	return b.Err()
}

// startBackground starts the goroutines that run until Close.
func (b *Broker) startBackground() {
	for _, run := range []func(){
		func() { b.reconciler.run(b.joined) },
		b.storage.runCheckpoints,
		b.cleaner.runRetention,
		b.cleaner.runCompaction,
		b.registrar.runEpochUpdates,
		b.watchForFailure,
		b.membership.run,
		b.heartbeats.run,
		b.resyncer.run,
		b.resyncer.runScrubber,
		b.watermarks.run,
		b.monitor.run,
		b.restorer.run,
		b.runArchiver,
		b.trash.run,
		b.txnRouter.runFedTransactionAborts,
	} {
		b.background.Go(run)
	}
}

// directoryCheckInterval is how often the node checks that its data directory still exists.
const directoryCheckInterval = time.Second

// watchForFailure fails the node when the WAL or Raft has failed, or when the data directory was removed, moved or
// unmounted. In that case the open files would still accept records, which no restart could find.
func (b *Broker) watchForFailure() {
	ticker := time.NewTicker(directoryCheckInterval)
	defer ticker.Stop()
	for {
		select {
		case <-b.storage.WAL().Failed():
			b.lifecycle.fail(b.storage.WAL().Err())
		case <-b.metaClient.Raft().Failed():
			b.lifecycle.fail(b.guard.raftFailure())
		case <-b.lifecycle.Quit():
		case <-ticker.C:
			b.clock.checkTrusted() // keeps the result of Clock current
			walDir := b.dir.Path(datadir.WALDir)
			// Only a missing directory is fatal. Any other error of Stat does not prove that the path is gone.
			if _, err := b.fs.Stat(walDir); !errors.Is(err, fs.ErrNotExist) {
				continue
			}
			b.lifecycle.fail(permanentErrorf("%s is gone: the data directory was removed, moved or unmounted while "+
				"the node was running; records acknowledged since then are not at that path: restore the directory "+
				"and restart the node", walDir))
		}
		return
	}
}

// Close shuts the node down cleanly. It closes the coordinators and the partition logs, which write Kafka's files of a
// clean shutdown, takes a last checkpoint, and releases Raft, the WAL and the directory lock. The caller closes the
// listeners first. ctx limits only the notice that a failed node sends to the others.
func (b *Broker) Close(ctx context.Context) error {
	b.closeOnce.Do(func() { b.closeErr = b.close(ctx) })
	return b.closeErr
}

func (b *Broker) close(ctx context.Context) error {
	// Draining cancels the waits of the background goroutines, so that Wait does not depend on other nodes.
	b.Drain()
	// A member of a larger cluster has flushed before its controlled shutdown, while it could still reach the others.
	if b.archiver != nil && len(b.Image().Brokers) == 1 {
		b.FlushArchive()
	}
	b.lifecycle.beginClose()
	b.background.Wait()
	b.lease.stopKeeper()
	// The coordinators and replication append to the logs, so they stop before the logs are closed.
	b.coordinators.close()
	if b.replication.Manager() != nil {
		b.replication.Manager().Close()
	}
	if b.Err() != nil {
		// After a failure the state in memory may not match the disk, so no checkpoint is written.
		if err := b.releaseResources(ctx); err != nil {
			b.logger.Warn("error while closing the failed node", "error", err) // usually the failure itself
		}
		return nil
	}
	var errs []error
	for _, l := range b.logs.openLogs() {
		errs = append(errs, l.Close())
	}
	// The last checkpoint follows the closing of the logs, so that it covers their final state.
	errs = append(errs, b.storage.checkpoint())
	return errors.Join(append(errs, b.releaseResources(ctx))...)
}

// releaseResources closes whatever has been opened, without the writes of a clean shutdown. It also serves a failed
// Open. If the node is stopping itself, it reports why.
func (b *Broker) releaseResources(ctx context.Context) error {
	var errs []error
	// The probes and the controller use the network and Raft, so they stop first.
	b.guard.stopProbes()
	b.reportStop(ctx, cmp.Or(b.Err(), b.exitCause))
	b.storage.stopWriters()
	b.lease.stopController()
	if b.network != nil {
		b.network.Close()
	}
	if raft := b.metaClient.Raft(); raft != nil {
		errs = append(errs, raft.Stop())
	}
	if b.storage.WAL() != nil {
		errs = append(errs, b.storage.WAL().Close())
	}
	// The directory lock is released last, so that no other process opens files that this one may still write.
	return errors.Join(append(errs, b.dir.Close())...)
}

// Groups returns the group coordinator.
func (b *Broker) Groups() *coordinator.Coordinator { return b.coordinators.Groups() }

// Transactions returns the transaction coordinator.
func (b *Broker) Transactions() *coordinator.TxnCoordinator { return b.coordinators.Transactions() }
