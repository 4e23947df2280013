package broker

import (
	"context"
	"fmt"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/archiver"
	"chronik.dev/chronik/broker/archive/restore"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/archive/tiering"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/advice"
)

// ArchiveOptions let a test replace the surroundings of the archiver. The zero value uses the node's settings.
type ArchiveOptions struct {
	Store  store.Store // in place of chronik.archive.url
	Timing archiver.Timing
}

// openArchiveStore returns the store of the node's archive, or nil if it has none. It makes no request.
func openArchiveStore(o Options) (store.Store, error) {
	if o.Archive.Store != nil || o.Config.ArchiveURL() == "" {
		return o.Archive.Store, nil
	}
	s, err := store.OpenEventually(o.Config.ArchiveURL(), store.Options{KeyFile: o.Config.ArchiveKeyFile(), FS: o.FS})
	if err != nil {
		return nil, fmt.Errorf("chronik.archive.url: %w", err)
	}
	return s, nil
}

func (b *Broker) newArchiver(s store.Store, timing archiver.Timing) *archiver.Archiver {
	return archiver.New(archiver.Options{
		NodeID: b.env.NodeID, Store: s, Logger: b.env.Logger, Timing: timing, Now: b.clock.Now, Config: b.Config,
		Image: b.Image, Logs: b.logs.OpenLogs, Replica: b.logs.OpenLog, Incident: b.incidents.Report,
		IsDiskLow: b.space.IsLow, MayDelete: b.deletions.MayDelete, Commit: b.commitForArchive,
		Checks: restore.Checks, MirrorConditions: b.mirror.Conditions, Removals: b.replication.Marks,
		HadHistory: b.replication.Marks.HadHistory, PlanReads: &b.planReads, DescribeMove: b.describeMove,
		OnLacking: b.recordLacking, Voters: b.listVoters, MayHaveForked: b.mayHaveForked,
		Controller: func() int32 {
			if !b.life.IsRegistered() {
				return -1 // the partitions of this node have no leader epochs yet
			}
			return b.Controller()
		},
		Call: func(ctx context.Context, node int32, request []byte) ([]byte, error) {
			if b.env.Network == nil {
				return nil, peer.ErrUnknownNode
			}
			return b.env.Network.Archive(ctx, node, request)
		},
		Leader: func(t *metadata.Topic, index int32) *partition.Log {
			if !b.life.IsRegistered() {
				return nil
			}
			l, _ := b.leaders.Lookup(t, index) // the points say which partitions have no leader
			return b.leaders.Unwrap(l)
		},
	})
}

func (b *Broker) commitForArchive(ctx context.Context, command proto.Message) error {
	ctx, cancel := context.WithTimeout(ctx, node.ReconcileTimeout)
	defer cancel()
	_, err := b.meta.Commit(ctx, command)
	return err
}

// withArchive connects the logs to the archiver, if the node has one.
func (b *Broker) withArchive(env *partition.Env) *partition.Env {
	if b.archiver != nil {
		env.Gate, env.ArchiveLimits = b.archiver.Gate(), b.archiver.Limits
	}
	return env
}

// runArchiver archives until the node fails or closes.
func (b *Broker) runArchiver() {
	if b.archiver != nil {
		var watch sync.WaitGroup
		defer watch.Wait()
		watch.Go(b.watchArchiveHome)
		b.archiver.Run(b.life.Alive())
	}
}

// FlushArchive archives everything that was committed before the call, for a clean shutdown. It waits a few seconds at
// most, and logs a failure.
func (b *Broker) FlushArchive() {
	if b.archiver == nil || b.Err() != nil || !b.life.IsRegistered() || b.lease.HasLostQuorum() {
		return
	}
	if err := b.archiver.Flush(b.life.Alive()); err != nil {
		b.env.Logger.Warn("the archive may lack the newest changes until the cluster uploads them", "error", err)
	}
}

// ArchiveStatus returns the state of the archive. ok is false if this node has none. It waits for nothing.
func (b *Broker) ArchiveStatus() (s archiver.Status, ok bool) {
	if b.archiver == nil {
		return s, false
	}
	return b.archiver.Status(), true
}

// mayHaveForked implements archiver.Options.MayHaveForked. An unfinished recovery has already decided that.
func (b *Broker) mayHaveForked(state *metadata.Archive) bool {
	if work := b.ReadFollowUp(); work != nil && work.ArchiveManifest > 0 {
		return work.DropsBranch
	}
	return state.MayHaveForked()
}

// isRecoveringArchive reports whether an unfinished recovery is going to take the archive over.
func (b *Broker) isRecoveringArchive() bool {
	work := b.ReadFollowUp()
	return work != nil && work.ArchiveManifest > 0
}

// archiveConditions returns the problems of the archive. Until a recovery has continued the backup, it stops at the
// manifests that the recovered metadata does not know, and the operator has nothing to decide.
func (b *Broker) archiveConditions() []condition.Condition {
	all := b.archiver.Conditions()
	for i, c := range all {
		if c.Kind != condition.ArchiveStopped {
			continue
		}
		if b.isRecoveringArchive() {
			all[i].Next = advice.Text("wait: the recovery continues the backup; if this persists: " + c.Next.String())
		}
	}
	return all
}

// missingArchiveConditions reports a node that has lost its chronik.archive.url, as it does when a configuration is
// rolled back. An operator who means to end the backup says so with chronik.archive.enable.
func (b *Broker) missingArchiveConditions() []condition.Condition {
	if b.Image().Archive.Head == "" || !b.Config().Topic(nil).Archive {
		return nil
	}
	next := advice.Command("config set", "cluster", "chronik.archive.enable=false").
		Because("set chronik.archive.url on every node; to do without a backup, run")
	if len(b.Image().Archive.Histories) > 0 {
		next = advice.Manual("set chronik.archive.url as on the other nodes, and restart the node")
	}
	return []condition.Condition{{
		Kind: condition.ArchiveStopped, Level: condition.Critical, Node: b.env.NodeID, Count: 1,
		Text: fmt.Sprintf("no backup is written: the cluster has an archive, but node %d has no chronik.archive.url",
			b.env.NodeID),
		Next: next,
	}}
}

func (b *Broker) noArchiveError() error {
	return node.Errorf(kerr.InvalidRequest, "node %d has no archive: set chronik.archive.url on every node",
		b.env.NodeID)
}

// checkArchive implements the operation check-archive.
func (b *Broker) checkArchive(ctx context.Context, _ struct{}, apply bool) (r operation.CheckArchiveResult, err error) {
	if b.archiver == nil {
		return r, b.noArchiveError()
	}
	if apply {
		if err := b.archiver.Check(ctx); err != nil {
			return r, node.Errorf(kerr.InvalidRequest, "%v; run %s", err, condition.ArchiveStatusStep)
		}
	}
	return operation.CheckArchiveResult{URL: b.env.Static.ArchiveURL()}, nil
}

// takeOverArchive implements the operation take-over.
func (b *Broker) takeOverArchive(
	ctx context.Context, arguments operation.TakeOverArguments, apply bool,
) (operation.TakeOverResult, error) {
	if b.archiver == nil {
		return operation.TakeOverResult{}, b.noArchiveError()
	}
	r, err := b.archiver.TakeOver(ctx, apply, max(arguments.AcceptLoss, 0))
	if err != nil {
		return operation.TakeOverResult{}, node.Errorf(kerr.InvalidRequest, "%v", err)
	}
	result := operation.TakeOverResult{
		URL: b.env.Static.ArchiveURL(), Needed: r.GetNeeded(), Stopped: r.GetStopped(), Manifest: r.GetManifest(),
		ClusterID: r.GetClusterId(), AgeMS: r.GetAgeMs(), KeepsLogs: r.GetKeepsLogs(),
	}
	for _, newer := range r.GetNewer() {
		loss := tiering.DescribeRange(b.Image(), newer.Key.ID(), archive.Range{First: newer.First, End: newer.End})
		loss.Topic = newer.Topic
		result.Newer.Ranges = append(result.Newer.Ranges, loss)
		result.LastPoint = r.LastPoint
	}
	for _, lost := range r.GetLostHistory() {
		loss := tiering.DescribeRange(b.Image(), lost.Key.ID(), archive.Range{First: lost.Start, End: lost.End})
		loss.IsUnclaimed = lost.Excluded
		result.LostHistory.Ranges = append(result.LostHistory.Ranges, loss)
	}
	return result, nil
}

// countPlanReads implements operation.PlanProgress.
func (b *Broker) countPlanReads(context.Context, struct{}, bool) (operation.PlanReads, error) {
	return operation.PlanReads{Count: b.planReads.Load()}, nil
}
