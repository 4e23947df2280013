package broker

import (
	"context"
	"fmt"
	"time"

	"chronik.dev/chronik/broker/cluster/consensus"
	"chronik.dev/chronik/broker/cluster/membership"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/cluster/raftlog"
	"chronik.dev/chronik/broker/cluster/replica"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/ident"
)

// startNetwork creates the network to other nodes. From then on the peer server tells callers who this node is.
func (b *Broker) startNetwork() {
	if b.env.PeerServer == nil {
		return
	}
	meta := b.meta
	b.env.Network = peer.NewNetwork(peer.NetworkOptions{
		Self: meta.LocalNode, Logger: b.env.Logger, TLS: b.env.PeerServer.TLS, Dial: b.env.Dial,
		RemovalReason: b.membership.RemovalReason, OnDisconnect: b.lease.HandlePeerLost,
		OnOutdated: b.guard.HandleOutdated,
		OnSeparate: b.guard.HandleSeparate,
		// Reports are ignored until Raft has started. Raft does not need to learn about messages that are dropped
		// during its startup.
		OnUnreachable: func(member uint64) {
			if meta.IsRaftStarted() {
				meta.Raft().ReportUnreachable(member)
			}
		},
		OnSnapshotSent: func(member uint64, complete bool) {
			if meta.IsRaftStarted() {
				meta.Raft().ReportSnapshot(member, complete)
			}
		},
	})
	b.env.PeerServer.SetSummarizer(func() *peer.ClusterSummary {
		summary := *b.guard.Summarize()
		summary.MayBeOutdated = b.home.Move.MayBeOutdated()
		return &summary
	})
	b.env.PublishIdentity()
}

// recoverNode recovers the Raft state and then the partitions. A node with an empty directory bootstraps a cluster or
// joins one.
func (b *Broker) recoverNode(ctx context.Context, o Options) error {
	firstStartup := !b.env.Dir.Identity().Bootstrapped
	var cluster *membership.JoinTarget // not nil if the node joins as a new member
	if firstStartup {
		// An earlier first startup may have crashed halfway. It never served clients, so what it left is discarded.
		err := b.env.Dir.ResetBootstrap()
		if err == nil {
			b.env.PublishIdentity() // the member ID may be a new one
			cluster, err = b.membership.DiscoverCluster(ctx)
		}
		if err == nil && cluster == nil {
			err = b.restorer.Prepare(ctx)
		}
		if err == nil && cluster == nil && !b.restorer.ContinuesArchive() {
			err = b.checkArchiveUnused(ctx)
		}
		if err == nil && cluster != nil {
			// The cluster ID is stored before the first handshake, which includes it.
			err = b.env.Dir.Join(cluster.ID)
		}
		if err != nil {
			return err
		}
	}
	var err error
	// An earlier process discarded the Raft state and did not finish joining as a new member. This one continues the
	// join.
	if b.env.Dir.Identity().Rejoining {
		cluster, err = b.membership.PrepareRejoin(ctx, nil)
	}
	if err == nil {
		err = b.startRaft(ctx, firstStartup && cluster == nil, cluster != nil)
	}
	// If an existing member cannot load its Raft state, it discards that state and joins as a new member.
	if !firstStartup && cluster == nil && b.meta.Raft() == nil && b.membership.RaftStateLost(err) {
		if cluster, err = b.membership.PrepareRejoin(ctx, err); err == nil {
			err = b.startRaft(ctx, false, true)
		}
	}
	if err != nil {
		return err
	}
	switch {
	case cluster != nil:
		err = b.membership.Join(ctx, *cluster)
		if err == nil && firstStartup {
			err = b.restorer.CheckJoinedCluster(ctx, cluster.Address)
		}
		if err == nil {
			err = b.env.Dir.FinishRejoin()
		}
		if err != nil {
			return err
		}
		b.joined = true
	case firstStartup:
		if err := b.membership.Bootstrap(ctx, b.restorer.IsPrepared()); err != nil {
			return fmt.Errorf("bootstrap the cluster: %w", err)
		}
		if err := b.restorer.Begin(ctx); err != nil {
			return err
		}
	}
	// Recovery opens the logs with the effective configuration, and the reconciler, which normally applies it, is not
	// running yet.
	b.meta.ApplyDynamicConfig(b.Image())
	if err := b.recoverLogs(o, firstStartup); err != nil {
		return err
	}
	b.coordinators.Start(b.txns, b.mirror, b.shares.CallAll)
	b.startReplication()
	if firstStartup {
		// This comes last: after a crash before this point, the next startup begins from scratch.
		if err := b.env.Dir.MarkBootstrapped(); err != nil {
			return err
		}
		b.env.PublishIdentity()
	}
	return nil
}

// startRaft starts the Raft node: as the only member of a new quorum, as a member that is about to join, or from the
// state on disk. It then checks the data directory against the other nodes.
func (b *Broker) startRaft(ctx context.Context, bootstrap, join bool) error {
	id, meta := b.env.Dir.Identity(), b.meta
	o := consensus.Options{
		FS: b.env.FS, Dir: b.env.Dir.Path(datadir.RaftDir), DirID: id.DirectoryID, MemberID: id.MemberID,
		Bootstrap: bootstrap, Join: join, StateMachine: meta.StateMachine(),
		Logger: b.env.Logger, NodeOfMember: meta.NodeOfMember, BeforeInstall: b.guard.KeepReplacedMetadata,
		Log: raftlog.Options{Evidence: b.incidents.SaveTornRaftTail, Buffered: !b.env.Static.WALDirectIO()},
	}
	b.guard.SetNewMember(bootstrap || join)
	if b.env.Network != nil {
		o.Transport = b.guard.Transport()
	}
	// guard.Directory probes each member to check that this data directory is not a copy or a restored snapshot. The
	// transport drops Raft messages to members that the guard has not checked yet, so Raft can start now.
	node, err := consensus.Start(ctx, o)
	if err != nil {
		return fmt.Errorf("controller quorum: %w", err)
	}
	meta.SetRaft(node)
	// The callbacks of the network use the controller as soon as Raft counts as started, so it is created before.
	b.lease.StartController()
	meta.MarkRaftStarted(bootstrap)
	// Other nodes remember the highest Raft index that this node had. The guard compares that with the last index at
	// startup, to detect a disk restored from a snapshot. Entries appended later would hide the difference.
	b.guard.SetRaftIndex(meta.RecoveredIndex())
	b.startupImage = b.Image()
	if err := b.guard.Check(ctx); err != nil {
		return err
	}
	b.env.UpdatePeerAddresses(b.Image())
	return b.guard.StartProbes(ctx, &peerHandler{
		life: b.life, meta: meta, guard: b.guard, membership: b.membership, heartbeats: b.heartbeats,
		replication: b.replication, txns: b.txns, backlogs: b.measureBacklogs, archiver: b.archiver,
		mirror: b.mirror, shares: b.shares, deletions: b.deletions, recovery: b.Participant,
	})
}

// recoverLogs recovers the WAL and the partition logs, and fills the log table.
func (b *Broker) recoverLogs(o Options, firstStartup bool) error {
	result, err := b.storage.Open(b.withArchive(&partition.Env{
		FS: b.files, Pool: partition.NewPool(b.env.Static.TailMemoryBytes()),
		Now:    func() int64 { return b.clock.Now().UnixMilli() },
		Logger: b.env.Logger, Incident: b.incidents.Report, OnDamage: b.refiller.MarkDamaged,
		PeerPositions: b.heartbeats.Positions(), Activity: b.logs.Activity(),
		CanWriteBack:     b.env.Dir.Keeper().CanWriteBack,
		BeforeCheckpoint: func() { b.cleaner.ExpireProducers() },
	}), firstStartup, o.Progress)
	if err != nil {
		return err
	}
	result.Checkpointer.ResumeProgress(b.env.Dir)
	b.clock.Restore(result.LastTime)
	// The probes may have finished before the WAL was open, so their results are compared with its end now.
	b.guard.CheckRecoveredWAL()
	b.storage.ResetGrowth()
	if !firstStartup {
		r := b.storage.Report()
		b.env.Logger.Info("recovered", "seconds", fmt.Sprintf("%.3f", r.Seconds), "frames", r.Frames, "bytes", r.Bytes,
			"findings", len(r.Findings), "stopped", len(result.Offline))
		b.storage.LogUndecidedLosses()
	}
	for _, l := range result.Partitions {
		b.logs.AddOpen(node.ReplicaID(l), l)
	}
	if err := b.guard.CheckSingleVoterRollback(result.Partitions); err != nil {
		return err
	}
	for _, s := range result.Offline {
		b.logs.AddOffline(ident.TopicPartition{TopicID: s.ID, Partition: s.Partition}, b.storage.OfflineReason(s))
	}
	b.storage.LogOfflinePartitions(result.Offline)
	b.replication.Marks.MarkUndecidedEnds(len(b.storage.Report().UndecidedLosses()) > 0)
	// The archive would otherwise end the wait of logs that have gone back in time, although it may lack their end.
	if b.storage.Report().IsRolledBack && b.replication.Marks.HasSource() {
		b.replication.Marks.MarkRolledBack()
	}
	b.cleanStop.Load()
	return nil
}

// startReplication creates the replica manager. A node without a network needs it only for the obstacles of refills.
func (b *Broker) startReplication() {
	if b.env.Network == nil && !b.replication.Marks.IsInUse() {
		return
	}
	meta := b.meta
	b.replication.Start(replica.Options{
		Scheduler: b.storage.LogEnv().Scheduler,
		Open: func(ctx context.Context, node int32) (replica.Stream, error) {
			if b.env.Network == nil {
				return nil, peer.ErrUnknownNode
			}
			return b.env.Network.OpenReplicaStream(ctx, node)
		},
		AlterPartitions: func(ctx context.Context, c *metapb.AlterPartitions) (metadata.Result, error) {
			c.MinIsr = meta.DefaultMinISR()
			return meta.Commit(ctx, c)
		},
		ElectLeaders: func(ctx context.Context, c *metapb.ElectLeaders) (metadata.Result, error) {
			c.MinIsr = meta.DefaultMinISR()
			return meta.Commit(ctx, c)
		},
		// Called when newly elected leaders have compared their logs with the other replicas and may serve clients.
		OnVerified: func() {
			meta.WakeReconciler()           // the reconciler loads the coordinators of those partitions
			b.registrar.RequestEpochCheck() // a log may have seen higher leader epochs than restored metadata has
		},
		Incident: func(i partition.Incident) {
			i.Next = node.StatusCommand
			b.incidents.Report(i)
		},
		OnPossibleLoss: b.holdAfterPossibleLoss,
		StoppedCleanly: b.cleanStop.Covers,
		StartupImage:   b.startupImage,
		WAL:            b.storage.WAL(),
		Outbox:         b.storage.Outbox(),
		Committed:      b.watermarks.Load(),
		Offline:        b.offline,
		Refiller:       b.refiller,
		Promise:        b.leaders.FindPromise,
		MaxLag: func() time.Duration {
			return time.Duration(b.Config().ReplicaLagTimeMaxMs()) * time.Millisecond
		},
		MinISR:     meta.TopicMinISR,
		IsDiskFull: b.space.IsFull,
	})
}
