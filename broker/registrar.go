package broker

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/storage/partition"
)

const (
	// epochRetryInterval is the pause before another attempt to raise the leader epochs.
	epochRetryInterval = time.Second
	// reregisterTimeout limits one attempt of reregister.
	reregisterTimeout = 10 * time.Second
)

// registrar registers this node as a broker. A registration with a new incarnation ID raises the leader epoch of every
// partition that the node leads, and removes the node from the ISRs of the replicas that it reports as damaged. So a
// running node registers again when it needs either effect.
type registrar struct {
	*nodeEnv
	life  *lifecycle
	meta  *metaClient
	logs  *logTable
	space *diskSpace
	guard *directoryGuard

	incarnation atomic.Pointer[[16]byte] // of the latest registration; nil before the first
	epochCheck  chan struct{}            // holds a value while a partition may need a higher leader epoch
}

// newRegistrar creates the registrar of a node that has not registered yet.
func newRegistrar(p *sharedParts, dirGuard *directoryGuard) *registrar {
	return &registrar{
		nodeEnv:    p.nodeEnv,
		life:       p.life,
		meta:       p.meta,
		logs:       p.logs,
		space:      p.space,
		guard:      dirGuard,
		epochCheck: make(chan struct{}, 1),
	}
}

// awaitController waits until Raft has a leader. That leader has been probed, so the registration that follows reports
// a rollback that it knows of.
func (r *registrar) awaitController(ctx context.Context) error {
	raft := r.meta.Raft()
	defer r.endWait()
	for r.isClustered() {
		changed := raft.LeaderChanged() // before the check, so that no change is missed
		if raft.Status().Leader != 0 {
			break
		}
		r.reportWait("an active controller", r.reachabilityStep()+", and "+startMajorityStep)
		select {
		case <-changed:
		case <-raft.Failed():
			return raft.Err()
		case <-r.life.Draining().Done():
			return r.life.Draining().Err()
		case <-r.life.Failed():
			return r.life.Err()
		case <-ctx.Done():
			return fmt.Errorf("register broker %d: the cluster has no leader: %w", r.nodeID, ctx.Err())
		}
	}
	return nil
}

// register registers this node under an incarnation ID, and waits until its partitions match the result.
func (r *registrar) register(ctx context.Context, incarnation [16]byte, endpoints []metadata.Endpoint) error {
	// Only a new incarnation takes the node out of the ISRs of the replicas that it reports.
	previous := r.incarnation.Swap(&incarnation)
	// The flag is read before the command is built. A rollback that is detected later may be missing from the command,
	// and must not be marked as registered.
	reportsRollback := r.guard.isRolledBack() && (previous == nil || *previous != incarnation)
	// If the metadata format rises meanwhile, the node registers again, with the fields that the newer format adds.
	for format := uint32(0); format != r.meta.Image().Format; {
		format = r.meta.Image().Format
		_, err := r.meta.commitAndReconcile(ctx, r.registerCommand(incarnation, endpoints, format))
		if err != nil && r.meta.Image().Format == format {
			return fmt.Errorf("register broker %d: %w", r.nodeID, errors.Join(err, ctx.Err()))
		}
		// The last broker of a rolling upgrade raises the format.
		if common := min(r.meta.Image().CommonFormat(), metapb.ReplicaFormat); common > r.meta.Image().Format {
			if _, err := r.meta.commitAndReconcile(ctx, &metapb.RaiseFormat{Format: common}); err != nil {
				return fmt.Errorf("raise the metadata format to %d: %w", common, err)
			}
		}
	}
	// The metadata now records each possible loss, so the logs no longer have to store it.
	for _, l := range r.logs.openLogs() {
		l.ClearPossibleLoss()
	}
	if reportsRollback {
		r.guard.markRollbackRegistered()
	}
	return nil
}

// registerCommand returns the command that registers this node, in the given metadata format.
func (r *registrar) registerCommand(
	incarnation [16]byte, endpoints []metadata.Endpoint, format uint32,
) *metapb.RegisterBroker {
	command := &metapb.RegisterBroker{
		NodeId: r.nodeID, Incarnation: incarnation[:], Damaged: r.damagedRanges(), Rack: r.static.Rack(),
		Format: metapb.Format,
	}
	for _, e := range endpoints {
		command.Listeners = append(command.Listeners, &metapb.Endpoint{
			Name: e.Name, Host: e.Host, Port: uint32(e.Port),
		})
	}
	if format >= metapb.ReplicaFormat {
		id := r.dir.Identity()
		command.Directory, command.Member = id.DirectoryID[:], id.MemberID
		command.Peer, command.MinIsr = r.peerAddress, r.meta.defaultMinISR()
	}
	return command
}

// damagedRanges lists the replicas that may have lost records, or are corrupt. The controller removes this broker from
// their ISRs.
func (r *registrar) damagedRanges() []*metapb.DamagedRange {
	var ranges []*metapb.DamagedRange
	for _, l := range r.logs.openLogs() {
		// A rollback does not tell which partitions have lost records, so every replicated one is reported.
		if loss, id := l.PossibleLoss(), l.Identity(); loss.Exists ||
			(r.guard.isRolledBack() && l.Config().Replicated) {
			ranges = append(ranges,
				&metapb.DamagedRange{TopicId: id.ID[:], Partition: uint32(id.Partition), ProvenEnd: loss.From})
		}
	}
	for _, id := range r.logs.corruptReplicas() {
		ranges = append(ranges, &metapb.DamagedRange{
			TopicId: id.TopicID[:], Partition: uint32(id.Partition), Corrupt: true,
		})
	}
	return ranges
}

// renewRegistration repeats the latest registration, after the controller has fenced this node.
func (r *registrar) renewRegistration(ctx context.Context) error {
	return r.register(ctx, *r.incarnation.Load(), r.life.Listeners())
}

// reregister registers the node as a new incarnation, and reports whether that succeeded.
func (r *registrar) reregister() bool {
	ctx, cancel := context.WithTimeout(r.life.Draining(), reregisterTimeout)
	defer cancel()
	if err := r.register(ctx, newIncarnation(), r.life.Listeners()); err != nil {
		r.logger.Warn("leader epochs are not raised yet", "error", err)
		return false
	}
	return true
}

// registerRollback registers again if a rollback of the WAL was detected after the node had registered.
func (r *registrar) registerRollback() {
	if !r.life.isServing() || !r.guard.isRolledBack() || r.guard.isRollbackRegistered() {
		return
	}
	ctx, cancel := context.WithTimeout(r.life.Draining(), joinTimeout)
	defer cancel()
	if err := r.register(ctx, newIncarnation(), r.life.Listeners()); err != nil {
		r.logger.Warn("the rollback of the data directory is not registered yet; retrying", "error", err)
	}
}

// observeAppend receives the result of every append.
//
// After an append has failed for lack of disk space, the log reuses its offsets. It does so in a new leader epoch of
// its own choice, so that one (epoch, offset) never has two contents. Clients compare the epochs in records with those
// in the metadata (KIP-320), so the metadata has to catch up.
func (r *registrar) observeAppend(err error) {
	if err != nil && errors.Is(err, partition.ErrNoSpace) {
		r.requestEpochCheck()
	}
}

// requestEpochCheck wakes runEpochUpdates. It never blocks.
func (r *registrar) requestEpochCheck() {
	select {
	case r.epochCheck <- struct{}{}:
	default:
	}
}

// runEpochUpdates raises the leader epochs in the metadata to those that the logs need, until the node closes.
func (r *registrar) runEpochUpdates() {
	for {
		select {
		case <-r.life.Quit():
			return
		case <-r.epochCheck:
		}
		for r.needsHigherEpoch() {
			// Each registration writes to the Raft log, so none is attempted while the disk is still full.
			r.space.check()
			if !r.space.isLocalFull() && r.reregister() {
				continue // each registration raises the epochs by one, so several may be needed
			}
			if !r.life.sleep(epochRetryInterval) {
				return
			}
		}
	}
}

// needsHigherEpoch reports whether a partition that this node leads needs a higher leader epoch than the metadata has.
func (r *registrar) needsHigherEpoch() bool {
	image := r.meta.Image()
	for _, l := range r.logs.openLogs() {
		_, p := partitionByID(image, replicaID(l))
		if p != nil && p.Leader == r.nodeID && p.LeaderEpoch < l.RequiredEpoch() && l.Err() == nil {
			return true
		}
	}
	return false
}
