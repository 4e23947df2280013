package broker

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/cluster/controller"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/cluster/peerpb"
	"chronik.dev/chronik/broker/metadata"
)

// diskStallLimit is how long one write may take before the node relinquishes its lease. A write normally takes
// milliseconds.
const diskStallLimit = 3 * time.Second

// leaseManager runs both sides of the broker leases. Its keeper renews the lease of this node. Its controller grants
// leases and fences brokers while this node is the active controller. A single node has neither.
type leaseManager struct {
	*nodeEnv
	life      *lifecycle
	meta      *metaClient
	storage   *localStorage
	space     *diskSpace
	registrar *registrar

	controller *controller.Controller                 // set by Open
	keeper     atomic.Pointer[controller.LeaseKeeper] // nil until the node has registered
}

// newLeaseManager creates a manager without a controller and without a lease.
func newLeaseManager(p *sharedParts, reg *registrar) *leaseManager {
	return &leaseManager{
		nodeEnv:   p.nodeEnv,
		life:      p.life,
		meta:      p.meta,
		storage:   p.storage,
		space:     p.space,
		registrar: reg,
	}
}

// startController creates the controller. Raft must be running.
func (l *leaseManager) startController() {
	if !l.isClustered() {
		return
	}
	raft := l.meta.Raft()
	// The controller has its own proposer, so its commands do not queue after those of the broker.
	proposer := metadata.NewProposer(newIncarnation())
	l.controller = controller.New(controller.Options{
		IsLeader: func() (uint64, bool) {
			status := raft.Status()
			return status.Term, status.Leader == status.MemberID
		},
		ConfirmLeadership: func(ctx context.Context) error {
			_, err := raft.ReadIndex(ctx)
			return err
		},
		Image: l.meta.Image,
		Propose: func(ctx context.Context, command proto.Message) (metadata.Result, error) {
			data, err := proposer.Encode(time.Now().UnixMilli(), command)
			if err != nil {
				return metadata.Result{}, err
			}
			result, err := raft.Propose(ctx, data)
			if err == nil {
				err = result.Err
			}
			return result, err
		},
		MinISR:        l.meta.defaultMinISR,
		AutoRebalance: func() bool { return l.meta.Config().AutoLeaderRebalance() },
		IsDiskFull:    l.space.isFull,
		Logger:        l.logger,
	})
}

func (l *leaseManager) stopController() {
	if l.controller != nil {
		l.controller.Close()
	}
}

// startKeeper begins to renew the lease. The node must have registered.
func (l *leaseManager) startKeeper() {
	if l.controller == nil {
		return
	}
	l.meta.markLeased()
	l.keeper.Store(controller.NewLeaseKeeper(controller.LeaseKeeperOptions{
		NodeID: l.nodeID, Directory: l.dir.Identity().DirectoryID, Image: l.meta.Image, Heartbeat: l.requestLease,
		Logger: l.logger,
		Register: func(ctx context.Context) error {
			// A node whose disk has stalled stays fenced. Registering would make it eligible for leaderships that it
			// cannot serve.
			if err := l.checkDiskStall(); err != nil {
				return err
			}
			return l.registrar.renewRegistration(ctx)
		},
	}))
}

func (l *leaseManager) stopKeeper() {
	if k := l.keeper.Load(); k != nil {
		k.Close()
	}
}

// holdsLease reports whether this node may lead replicated partitions, because no other node can have replaced it.
func (l *leaseManager) holdsLease() bool {
	k := l.keeper.Load()
	return k == nil || k.HoldsLease()
}

// hasLostQuorum reports whether this node is cut off from a majority of the controller quorum, so that its metadata may
// be out of date. Only a majority can renew a lease. An election takes less time than a lease lasts, so it does not
// count. A learner never campaigns and keeps naming a lost leader, so a lease that stays expired is enough.
func (l *leaseManager) hasLostQuorum() bool {
	k := l.keeper.Load()
	if k == nil || k.HoldsLease() || l.life.isLeaving() {
		return false
	}
	return l.meta.Raft().Status().Leader == 0 || k.ExpiredFor() > controller.LeaseDuration
}

// checkDiskStall returns an error if a write to the WAL or the Raft log has stalled. The node then requests no lease,
// because it can neither acknowledge records nor apply new metadata.
func (l *leaseManager) checkDiskStall() error {
	if busy := max(l.storage.WAL().BusyFor(), l.meta.Raft().BusyDuration()); busy > diskStallLimit {
		return fmt.Errorf("the disk of %s has stalled, or has no space for metadata: nothing was written for %v",
			l.dir.Path(), busy.Round(time.Second))
	}
	return nil
}

// requestLease sends a heartbeat to the active controller, and returns the duration of the lease that it grants.
func (l *leaseManager) requestLease(ctx context.Context, brokerEpoch int64) (time.Duration, error) {
	if err := l.checkDiskStall(); err != nil {
		return 0, err
	}
	status := l.meta.Raft().Status()
	if status.Leader == status.MemberID {
		return l.controller.HandleHeartbeat(ctx, l.nodeID, brokerEpoch)
	}
	if status.Leader == 0 {
		return 0, errors.New("the controller quorum has no leader")
	}
	response, err := l.network.Beat(ctx, status.Leader, &peerpb.BeatRequest{
		NodeId: l.nodeID, BrokerEpoch: brokerEpoch, DiskFull: l.space.isFull(l.nodeID),
	})
	return time.Duration(response.GetLeaseMs()) * time.Millisecond, err
}

// handlePeerLost speeds up the failover when the process of another node appears to have exited.
func (l *leaseManager) handlePeerLost(node peer.Node) {
	if !l.meta.isRaftStarted() {
		return
	}
	// If the lost node was the Raft leader, this member need not wait for the election timeout before it votes for
	// another.
	l.meta.Raft().ReportProcessExit(node.Member)
	if l.controller != nil {
		l.controller.ReportDisconnect(node.ID)
	}
	if k := l.keeper.Load(); k != nil {
		k.HeartbeatSoon()
	}
}
