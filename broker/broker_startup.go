package broker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"chronik.dev/chronik/broker/cluster/consensus"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/cluster/raftlog"
	"chronik.dev/chronik/broker/cluster/replica"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
)

// startNetwork creates the network to other nodes. From then on the peer server tells callers who this node is.
func (b *Broker) startNetwork() {
	if b.peerServer == nil {
		return
	}
	meta := b.metaClient
	b.network = peer.NewNetwork(peer.NetworkOptions{
		Self: meta.localNode, Logger: b.logger, TLS: b.peerServer.TLS,
		RemovalReason: b.membership.removalReason, OnDisconnect: b.lease.handlePeerLost,
		OnOutdated: b.guard.handleOutdated,
		// Reports are ignored until Raft has started. Raft does not need to learn about messages that are dropped
		// during its startup.
		OnUnreachable: func(member uint64) {
			if meta.isRaftStarted() {
				meta.Raft().ReportUnreachable(member)
			}
		},
		OnSnapshotSent: func(member uint64, complete bool) {
			if meta.isRaftStarted() {
				meta.Raft().ReportSnapshot(member, complete)
			}
		},
	})
	b.publishIdentity()
}

// recoverNode recovers the Raft state and then the partitions. A node with an empty directory bootstraps a cluster or
// joins one.
func (b *Broker) recoverNode(ctx context.Context, o Options) error {
	firstStartup := !b.dir.Identity().Bootstrapped
	var cluster *joinTarget // not nil if the node joins as a new member
	if firstStartup {
		// An earlier first startup may have crashed halfway. It never served clients, so what it left is discarded.
		err := b.dir.ResetBootstrap()
		if err == nil {
			b.publishIdentity() // the member ID may be a new one
			cluster, err = b.membership.discoverCluster(ctx)
		}
		if err == nil && cluster == nil {
			err = b.restorer.prepare(ctx)
		}
		if err == nil && cluster == nil && !b.restorer.ContinuesArchive() {
			err = b.checkArchiveUnused(ctx)
		}
		if err == nil && cluster != nil {
			// The cluster ID is stored before the first handshake, which includes it.
			err = b.dir.Join(cluster.id)
		}
		if err != nil {
			return err
		}
	}
	var err error
	// An earlier process discarded the Raft state and did not finish joining as a new member. This one continues the
	// join.
	if b.dir.Identity().Rejoining {
		cluster, err = b.membership.prepareRejoin(ctx, nil)
	}
	if err == nil {
		err = b.startRaft(ctx, firstStartup && cluster == nil, cluster != nil)
	}
	// If an existing member cannot load its Raft state, it discards that state and joins as a new member.
	if !firstStartup && cluster == nil && b.metaClient.Raft() == nil && b.membership.raftStateLost(err) {
		if cluster, err = b.membership.prepareRejoin(ctx, err); err == nil {
			err = b.startRaft(ctx, false, true)
		}
	}
	if err != nil {
		return err
	}
	switch {
	case cluster != nil:
		err = b.membership.join(ctx, *cluster)
		if err == nil && firstStartup {
			err = b.restorer.checkJoinedCluster(ctx, cluster.address)
		}
		if err == nil {
			err = b.dir.FinishRejoin()
		}
		if err != nil {
			return err
		}
		b.joined = true
	case firstStartup:
		if err := b.membership.bootstrap(ctx); err != nil {
			return fmt.Errorf("bootstrap the cluster: %w", err)
		}
		if err := b.restorer.begin(ctx); err != nil {
			return err
		}
	}
	// Recovery opens the logs with the effective configuration, and the reconciler, which normally applies it, is not
	// running yet.
	b.metaClient.applyDynamicConfig(b.Image())
	if err := b.recoverLogs(o, firstStartup); err != nil {
		return err
	}
	b.coordinators.start(b.txnRouter)
	b.startReplication()
	if firstStartup {
		// This comes last: after a crash before this point, the next startup begins from scratch.
		if err := b.dir.MarkBootstrapped(); err != nil {
			return err
		}
		b.publishIdentity()
	}
	return nil
}

// startRaft starts the Raft node: as the only member of a new quorum, as a member that is about to join, or from the
// state on disk. It then checks the data directory against the other nodes.
func (b *Broker) startRaft(ctx context.Context, bootstrap, join bool) error {
	id, meta := b.dir.Identity(), b.metaClient
	o := consensus.Options{
		FS: b.fs, Dir: b.dir.Path(datadir.RaftDir), DirID: id.DirectoryID, MemberID: id.MemberID,
		Bootstrap: bootstrap, Join: join, StateMachine: meta.stateMachine(),
		Logger: b.logger, NodeOfMember: meta.NodeOfMember,
		Log: raftlog.Options{Evidence: b.incidents.saveTornRaftTail, Buffered: !b.static.WALDirectIO()},
	}
	b.guard.setNewMember(bootstrap || join)
	if b.network != nil {
		o.Transport = b.guard.transport()
	}
	// directoryGuard probes each member to check that this data directory is not a copy or a restored snapshot. The
	// transport drops Raft messages to members that the guard has not checked yet, so Raft can start now.
	node, err := consensus.Start(ctx, o)
	if errors.Is(err, raftlog.ErrMissing) {
		err = fmt.Errorf("%w; restore it, or run chronik repair plan --dir %s", err, advice.Quote(b.dir.Path()))
	}
	if err != nil {
		return fmt.Errorf("controller quorum: %w", err)
	}
	meta.setRaft(node)
	// The callbacks of the network use the controller as soon as Raft counts as started, so it is created before.
	b.lease.startController()
	meta.markRaftStarted(bootstrap)
	// Other nodes remember the highest Raft index that this node had. The guard compares that with the last index at
	// startup, to detect a disk restored from a snapshot. Entries appended later would hide the difference.
	b.guard.setRaftIndex(meta.recoveredIndex())
	if err := b.guard.checkDirectory(ctx); err != nil {
		return err
	}
	b.updatePeerAddresses(b.Image())
	return b.guard.startProbes(ctx, &peerHandler{
		life: b.lifecycle, meta: meta, guard: b.guard, membership: b.membership, heartbeats: b.heartbeats,
		replication: b.replication, txns: b.txnRouter, backlogs: b.measureBacklogs, archiver: b.archiver,
	})
}

// recoverLogs recovers the WAL and the partition logs, and fills the log table.
func (b *Broker) recoverLogs(o Options, firstStartup bool) error {
	result, err := b.storage.open(b.withArchive(&partition.Env{
		FS: vfs.NewDescriptorPool(b.fs, o.OpenFiles), Pool: partition.NewPool(b.static.TailMemoryBytes()),
		Now:    func() int64 { return b.clock.now().UnixMilli() },
		Logger: b.logger, Incident: b.incidents.report, OnDamage: b.logs.markDamaged,
		PeerPositions: b.heartbeats.Positions(),
	}), firstStartup, o.Progress)
	if err != nil {
		return err
	}
	b.clock.restore(result.LastTime)
	// The probes may have finished before the WAL was open, so their results are compared with its end now.
	b.guard.checkRecoveredWAL()
	b.storage.resetGrowth()
	if !firstStartup {
		r := b.storage.Report()
		b.logger.Info("recovered", "seconds", fmt.Sprintf("%.3f", r.Seconds), "frames", r.Frames, "bytes", r.Bytes,
			"findings", len(r.Findings), "stopped", len(result.Offline))
	}
	for _, l := range result.Partitions {
		b.logs.addOpen(replicaID(l), l)
	}
	if err := b.guard.checkSingleVoterRollback(result.Partitions); err != nil {
		return err
	}
	for _, s := range result.Offline {
		b.logs.addOffline(ident.TopicPartition{TopicID: s.ID, Partition: s.Partition}, b.storage.offlineReason(s))
	}
	b.storage.logOfflinePartitions(result.Offline)
	return nil
}

// startReplication creates the replica manager, unless the node runs without a network.
func (b *Broker) startReplication() {
	if b.network == nil {
		return
	}
	meta := b.metaClient
	b.replication.start(replica.Options{
		Open: func(ctx context.Context, node int32) (replica.Stream, error) {
			return b.network.OpenReplicaStream(ctx, node)
		},
		AlterPartitions: func(ctx context.Context, c *metapb.AlterPartitions) (metadata.Result, error) {
			c.MinIsr = meta.defaultMinISR()
			return meta.commit(ctx, c)
		},
		ElectLeaders: func(ctx context.Context, c *metapb.ElectLeaders) (metadata.Result, error) {
			c.MinIsr = meta.defaultMinISR()
			return meta.commit(ctx, c)
		},
		// Called when newly elected leaders have compared their logs with the other replicas and may serve clients.
		OnVerified: func() {
			meta.wakeReconciler()           // the reconciler loads the coordinators of those partitions
			b.registrar.requestEpochCheck() // a log may have seen higher leader epochs than restored metadata has
		},
		Incident: func(i partition.Incident) {
			i.Next = statusCommand
			b.incidents.report(i)
		},
		Committed: b.watermarks.load(),
		Offline:   b.offline,
		MaxLag: func() time.Duration {
			return time.Duration(b.Config().ReplicaLagTimeMaxMs()) * time.Millisecond
		},
		MinISR:     meta.topicMinISR,
		IsDiskFull: b.space.isFull,
	})
}
