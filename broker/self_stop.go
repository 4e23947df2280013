package broker

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"syscall"

	"chronik.dev/chronik/broker/cluster/consensus"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/cluster/peerpb"
	"chronik.dev/chronik/broker/condition"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/vfs"
)

// Whatever makes a node stop itself ends in reportStop. It writes the cause to the incident log, where `doctor` finds
// it, and sends it to the other nodes, which report it to `cluster status` as a condition.

// SetExitCause records that the process is about to close the node because of an error outside the broker, such as a
// failed listener. Unlike a failure of the node, it does not prevent a clean shutdown. Call it before Close.
func (b *Broker) SetExitCause(err error) { b.exitCause = err }

// isStopAtStartup reports whether an error of the startup is recorded as a stop. Damage is not: the tools find it in
// the files, and a directory that awaits a repair must not change.
func isStopAtStartup(err error) bool {
	var permanent *PermanentError
	var restore *RestoreError
	var errno syscall.Errno
	return errors.As(err, &permanent) || errors.As(err, &restore) || errors.Is(err, consensus.ErrDiverged) ||
		errors.Is(err, metadata.ErrUnsupported) || (errors.As(err, &errno) && !errors.Is(errno, fs.ErrNotExist))
}

// reportStop records why the node stops itself, and tells the other nodes. cause may be nil. The node must have sent
// its last heartbeat and probe, because those withdraw the notice.
func (b *Broker) reportStop(ctx context.Context, cause error) {
	if cause == nil || errors.Is(cause, ErrRestart) {
		return
	}
	reason := datadir.ReasonFailed
	if errors.Is(cause, consensus.ErrDiverged) {
		reason = datadir.ReasonDiverged
	}
	if b.explain != nil {
		cause = b.explain(cause)
	}
	next := "chronik doctor " + advice.Quote(b.absoluteDataDir())
	stop := datadir.NewStop(reason, cause, next, b.dir.Identity().MemberID, b.metaClient.recoveryEpoch())
	if err := b.dir.ReportStop(stop); err != nil {
		b.incidents.logWriteFailure(err)
	}
	// An excluded directory does not speak for its node, which may be running on another one.
	if excluded, _ := vfs.Exists(b.fs, b.dir.Path(datadir.ExcludedFile)); excluded || !b.isClustered() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	request := &peerpb.BeatRequest{
		NodeId: b.nodeID, Stop: &peerpb.Stop{Reason: stop.Reason, Message: stop.Message, Next: stop.Next},
	}
	var wg sync.WaitGroup
	for _, address := range b.guard.probeTargets(true) {
		// A node that misses the notice advises a restart, after which the notice is sent again.
		wg.Go(func() { _, _, _ = b.network.Probe(ctx, address, request) })
	}
	wg.Wait()
}

// checkDiverged rejects a startup after the node has found that the cluster's leader lacks committed metadata. A later
// process might not find that again: a snapshot from that leader would replace the metadata without a comparison.
func (g *directoryGuard) checkDiverged() error {
	stop := g.dir.OpenStop()
	if !stop.IsDivergenceOf(g.dir.Identity().MemberID, g.meta.recoveryEpoch()) {
		return nil
	}
	return &recordedDivergence{stop.Message}
}

// recordedDivergence is consensus.ErrDiverged with the message of an earlier process.
type recordedDivergence struct{ message string }

func (e *recordedDivergence) Error() string { return e.message }
func (e *recordedDivergence) Unwrap() error { return consensus.ErrDiverged }

// adviseOnDivergence adds the next step to consensus.ErrDiverged.
func (e *nodeEnv) adviseOnDivergence(err error) error {
	return fmt.Errorf("%w; keep this data directory, which may be the only one with some acknowledged records, and "+
		"run: chronik doctor %s", err, advice.Quote(e.absoluteDataDir()))
}

// peerStops holds the notices of the other nodes that have stopped themselves. The zero value is empty.
type peerStops struct {
	mu     sync.Mutex
	byNode map[int32]*peerpb.Stop
}

// observe stores the notice in a heartbeat. A heartbeat without one shows that the node runs again.
func (s *peerStops) observe(image *metadata.Image, from peer.Node, stop *peerpb.Stop) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if stop == nil || image.Brokers[from.ID] == nil {
		delete(s.byNode, from.ID)
		return
	}
	if s.byNode == nil {
		s.byNode = map[int32]*peerpb.Stop{}
	}
	s.byNode[from.ID] = stop
}

// conditions returns a condition for each stopped node that is still registered.
func (s *peerStops) conditions(image *metadata.Image) (all []condition.Condition) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for node, stop := range s.byNode {
		if image.Brokers[node] == nil {
			continue
		}
		c := condition.Condition{
			Kind: condition.NodeStopped, Level: condition.Critical, Node: condition.ClusterWide, Count: 1,
			Stopped: []int32{node}, Text: fmt.Sprintf("node %d has stopped itself: %s", node, stop.GetMessage()),
			Next: fmt.Sprintf("on node %d: %s", node, stop.GetNext()),
		}
		if stop.GetReason() == datadir.ReasonDiverged {
			c.Kind = condition.NodeDiverged
		}
		all = append(all, c)
	}
	return all
}
