package broker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/cluster/consensus"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/cluster/peerpb"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/coordinator"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
)

const (
	retryPause = 50 * time.Millisecond // between two attempts that wait for a change of the controller quorum
	drainGrace = time.Second           // how long a draining node still waits for a quorum that may have no majority
)

// metaClient is the node's access to the cluster metadata. It reads the current image, proposes commands, and performs
// linearizable reads.
type metaClient struct {
	*nodeEnv
	life     *lifecycle
	rounds   *reconcileRounds
	events   *partitionEvents
	hasLease atomic.Bool // the node has begun to keep a lease, which it does only in a cluster

	state stateMachine
	cfg   atomic.Pointer[config.Config] // see Config

	// setRaft sets raft once, and markRaftStarted closes raftStarted. Code that can run earlier checks isRaftStarted.
	raft        *consensus.Node
	raftStarted chan struct{}
	recovered   recoveredRaft // set by markRaftStarted

	proposing chan struct{} // a semaphore that holds a value while a batch of commands is in flight
	proposer  *metadata.Proposer
}

func newMetaClient(env *nodeEnv, life *lifecycle, rounds *reconcileRounds) *metaClient {
	m := &metaClient{
		nodeEnv: env, life: life, rounds: rounds, state: newStateMachine(), raftStarted: make(chan struct{}),
		proposing: make(chan struct{}, 1), proposer: metadata.NewProposer(env.process),
		events: newPartitionEvents(env),
	}
	m.cfg.Store(env.static)
	return m
}

// stateMachine returns what Raft applies the committed commands to.
func (m *metaClient) stateMachine() consensus.StateMachine { return observedState{m.state, m.events} }

// setRaft connects the client to the Raft node that was started with stateMachine. It is called once.
func (m *metaClient) setRaft(raft *consensus.Node) { m.raft = raft }

// markRaftStarted lets other goroutines use the Raft node, and records the state in which it was found.
func (m *metaClient) markRaftStarted(bootstrapped bool) {
	close(m.raftStarted)
	m.recordRecoveredState(bootstrapped)
}

// Raft returns the Raft node, or nil before setRaft.
func (m *metaClient) Raft() *consensus.Node { return m.raft }

// recoveredIndex returns the last index of the Raft log at startup.
func (m *metaClient) recoveredIndex() uint64 { return m.recovered.LastIndex }

// markLeased records that the node begins to keep a lease. From then on other nodes may commit metadata.
func (m *metaClient) markLeased() { m.hasLease.Store(true) }

// Image returns the metadata as of the last applied command. An image is immutable.
func (m *metaClient) Image() *metadata.Image { return m.state.Image() }

// Config returns the node's effective configuration: the static one, overridden by the dynamic values in the metadata.
func (m *metaClient) Config() *config.Config { return m.cfg.Load() }

// applyDynamicConfig makes the dynamic configuration of an image effective.
func (m *metaClient) applyDynamicConfig(image *metadata.Image) {
	m.cfg.Store(m.static.WithDynamic(image.BrokerConfigs[metadata.DefaultBroker], image.BrokerConfigs[m.nodeID]))
}

// defaultMinISR returns min.insync.replicas for topics that do not override it.
func (m *metaClient) defaultMinISR() uint32 { return uint32(m.Config().Topic(nil).MinInsyncReplicas) }

// topicMinISR returns the effective min.insync.replicas of a topic.
func (m *metaClient) topicMinISR(topic string) int {
	var overrides map[string]string
	if t := m.Image().StoredTopic(topic); t != nil {
		overrides = t.Configs
	}
	return int(m.Config().Topic(overrides).MinInsyncReplicas)
}

// ConsumerProtocolEnabled reports whether groups may use the consumer protocol (KIP-848): the cluster has finalized the
// feature, and the settings of this node allow it.
func (m *metaClient) ConsumerProtocolEnabled() bool {
	return m.Image().Features[metadata.GroupVersion] > 0 && m.Config().GroupConsumerProtocol()
}

// TransactionsEnabled reports whether the cluster has finalized the feature for transactions.
func (m *metaClient) TransactionsEnabled() bool {
	return m.Image().Features[metadata.TransactionVersion] > 0
}

// Credential returns the SCRAM credential of a user, or nil if there is none.
func (m *metaClient) Credential(key metadata.CredentialKey) *metadata.Credential {
	return m.Image().Credentials[key]
}

// FindCoordinator returns the partition of an internal topic that a group ID or transactional ID belongs to, and the
// node that leads it. Both are -1 if the topic does not exist, and the leader is -1 while there is none.
func (m *metaClient) FindCoordinator(topic, key string) (partition, leader int32) {
	t := m.Image().Topics[topic]
	if t == nil {
		return -1, -1
	}
	index := coordinator.PartitionFor(key, int32(len(t.Partitions)))
	return index, t.Partitions[index].Leader
}

// isRaftStarted reports whether the result of Raft may be used.
func (m *metaClient) isRaftStarted() bool {
	select {
	case <-m.raftStarted:
		return true
	default:
		return false
	}
}

// localNode describes this node for the handshake with another node.
func (m *metaClient) localNode() peer.Node {
	id := m.dir.Identity()
	node := peer.Node{
		ID: id.NodeID, Member: id.MemberID, Directory: id.DirectoryID, ClusterID: id.ClusterID,
		Address: m.peerAddress, Version: m.version,
	}
	// A node without metadata does not know the recovery epoch, which is different from knowing that it is zero.
	if image := m.Image(); image.ClusterID != "" {
		node.Recovery.Known = true
		if r := image.Recovery; r != nil {
			node.Recovery.Epoch, node.Recovery.ID = r.Epoch, r.ID
		}
	}
	if m.isRaftStarted() {
		node.Applied = m.raft.Status().Applied
	}
	return node
}

// recoveryEpoch returns how many times `chronik recover` has been applied to the metadata.
func (m *metaClient) recoveryEpoch() uint32 {
	if r := m.Image().Recovery; r != nil {
		return r.Epoch
	}
	return 0
}

// wakeReconciler requests a round of the reconciler although the metadata has not changed.
func (m *metaClient) wakeReconciler() { m.state.notify() }

// changes returns a channel that holds a value while the reconciler has work.
func (m *metaClient) changes() <-chan struct{} { return m.state.changed }

// indexToReconcile returns the index of the last entry that has woken the reconciler.
func (m *metaClient) indexToReconcile() uint64 { return m.state.toReconcile.load() }

// awaitApplied waits until this node has applied the Raft entry at index.
func (m *metaClient) awaitApplied(ctx context.Context, index uint64) error {
	return m.state.awaitIndex(ctx, index)
}

// retryReconcile requests a round of the reconciler, waits for it, and returns its errors.
func (m *metaClient) retryReconcile(ctx context.Context) error {
	// The current round is read before the wakeup. Otherwise the requested round could finish first, and the wait would
	// be for one that never comes.
	previous := m.rounds.latest()
	m.wakeReconciler()
	if err := m.rounds.awaitNext(ctx, previous); err != nil {
		return err
	}
	return m.rounds.latest().err()
}

// commitAndReconcile commits a command and waits until the partitions of this node match the result. The reconciler
// itself must use commit.
func (m *metaClient) commitAndReconcile(ctx context.Context, command proto.Message) (metadata.Result, error) {
	outcome := m.commitAllAndReconcile(ctx, []proto.Message{command})[0]
	return outcome.result, outcome.err
}

// commitAllAndReconcile is commitAndReconcile for commands that do not depend on each other; see commitAll.
func (m *metaClient) commitAllAndReconcile(ctx context.Context, commands []proto.Message) []commandOutcome {
	outcomes := m.commitAll(ctx, commands)
	for i := range outcomes {
		if outcomes[i].err != nil {
			continue
		}
		var topicID []byte // set if the command creates or reveals partitions
		switch c := commands[i].(type) {
		case *metapb.CreateTopic:
			topicID = c.Id
		case *metapb.RevealTopic:
			topicID = c.Id
		case *metapb.CreatePartitions:
			topicID = c.Id
		}
		outcomes[i].err = m.rounds.awaitIndex(ctx, outcomes[i].result.Index, topicID)
	}
	return outcomes
}

// commit commits a command through Raft and returns when this node has applied it. It works on any node: the active
// controller proposes the command, and every other node forwards it there.
func (m *metaClient) commit(ctx context.Context, command proto.Message) (metadata.Result, error) {
	outcome := m.commitAll(ctx, []proto.Message{command})[0]
	return outcome.result, outcome.err
}

// commandOutcome is the result of one command of commitAll.
type commandOutcome struct {
	result metadata.Result
	err    error
}

// firstError returns the error of the first command that failed, or nil.
func firstError(outcomes []commandOutcome) error {
	for _, outcome := range outcomes {
		if outcome.err != nil {
			return outcome.err
		}
	}
	return nil
}

// commitAll commits commands that do not depend on each other, in any order. They are proposed in batches, so that the
// commands of a batch share Raft's fsyncs and round trips. Other commands of this node can run between two batches.
func (m *metaClient) commitAll(ctx context.Context, commands []proto.Message) []commandOutcome {
	outcomes := make([]commandOutcome, 0, len(commands))
	for batch := range slices.Chunk(commands, metadata.DedupWindow) {
		outcomes = append(outcomes, m.commitBatch(ctx, batch)...)
	}
	return outcomes
}

// commitBatch commits at most metadata.DedupWindow commands concurrently.
func (m *metaClient) commitBatch(ctx context.Context, commands []proto.Message) []commandOutcome {
	outcomes := make([]commandOutcome, len(commands))
	// Only one batch is in flight. The state machine keeps only DedupWindow results per proposer, so it would mistake a
	// command that more have overtaken for a late retry.
	select {
	case m.proposing <- struct{}{}:
		defer func() { <-m.proposing }()
	case <-ctx.Done():
		for i := range outcomes {
			outcomes[i].err = errorf(kerr.RequestTimedOut,
				"earlier metadata commands were not committed in time: %v", ctx.Err())
		}
		return outcomes
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// Once the node drains, the commands have drainGrace left, so that a quorum without a majority cannot delay the
	// shutdown.
	defer context.AfterFunc(m.life.Draining(), func() { time.AfterFunc(drainGrace, cancel) })()
	var proposals sync.WaitGroup
	for i, command := range commands {
		proposals.Go(func() { outcomes[i].result, outcomes[i].err = m.propose(ctx, command) })
	}
	proposals.Wait()
	return outcomes
}

// propose encodes and commits one command of a batch.
func (m *metaClient) propose(ctx context.Context, command proto.Message) (metadata.Result, error) {
	data, err := m.encode(time.Now().UnixMilli(), command)
	if err != nil {
		return metadata.Result{}, fmt.Errorf("encode metadata command: %w", err)
	}
	result, err := m.proposeWithRetry(ctx, data)
	if err != nil {
		if ctx.Err() != nil {
			return metadata.Result{}, errorf(kerr.RequestTimedOut,
				"the metadata command was not committed in time: %v", err)
		}
		return metadata.Result{}, errorf(kerr.NotController, "the metadata command was not committed: %v", err)
	}
	if result.Err != nil {
		return result, commandError(result.Err)
	}
	return result, nil
}

// encode returns the Raft entry of a command that this process proposes at the given time.
func (m *metaClient) encode(nowMs int64, command proto.Message) ([]byte, error) {
	return m.proposer.Encode(nowMs, command)
}

// proposeWithRetry sends an encoded command to the active controller until this node has applied it or ctx ends.
// Retries are safe: they send the same bytes, and the state machine responds to a duplicate with the first result.
func (m *metaClient) proposeWithRetry(ctx context.Context, data []byte) (metadata.Result, error) {
	for {
		result, err := m.raft.Propose(ctx, data)
		var notLeader *consensus.NotLeaderError
		if !errors.As(err, &notLeader) {
			return result, err
		}
		// A leader of 0 means that none is known, so there is only the pause. A failed forward is retried too, because
		// the leader may have changed.
		if notLeader.Leader != 0 && m.network != nil {
			if result, err = m.forwardProposal(ctx, notLeader.Leader, data); err == nil {
				return result, nil
			}
		}
		if ctxErr := pauseBeforeRetry(ctx); ctxErr != nil {
			return metadata.Result{}, fmt.Errorf("%w; last error: %w", ctxErr, err)
		}
	}
}

// pauseBeforeRetry waits for retryPause, or until ctx ends.
func pauseBeforeRetry(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(retryPause):
		return nil
	}
}

// forwardProposal has another member propose a command, and waits until this node has applied it.
func (m *metaClient) forwardProposal(ctx context.Context, leader uint64, data []byte) (metadata.Result, error) {
	response, err := m.network.Propose(ctx, leader, data)
	if err != nil {
		return metadata.Result{}, fmt.Errorf("forward to the active controller: %w", err)
	}
	// A response without an outcome means that the member is no longer the leader.
	if len(response.GetOutcome()) == 0 {
		return metadata.Result{}, &consensus.NotLeaderError{Leader: response.GetLeader()}
	}
	index, err := metadata.ResultIndex(response.GetOutcome())
	if err != nil {
		return metadata.Result{}, err
	}
	// The caller must see its own change in this node's image, and the result is decoded against that image.
	if err := m.state.awaitIndex(ctx, index); err != nil {
		return metadata.Result{}, err
	}
	return m.Image().DecodeResult(response.GetOutcome())
}

// handleForwardedProposal serves forwardProposal of another node.
func (m *metaClient) handleForwardedProposal(ctx context.Context, command []byte) (*peerpb.ProposeResponse, error) {
	result, err := m.raft.Propose(ctx, command)
	var notLeader *consensus.NotLeaderError
	if errors.As(err, &notLeader) {
		return &peerpb.ProposeResponse{Leader: notLeader.Leader}, nil
	}
	if err != nil {
		return nil, err
	}
	outcome, err := result.Encode()
	return &peerpb.ProposeResponse{Outcome: outcome}, err
}

// ConfirmLeadership returns when this node has applied all metadata that was committed before the call. A partition
// that the node leads afterwards had no other leader at the time of the call. Without this check, a node that is cut
// off from the others considers itself the leader until its lease expires.
func (m *metaClient) ConfirmLeadership(ctx context.Context) error {
	if err := m.readBarrier(ctx); err != nil {
		return errorf(kerr.NotLeaderForPartition, "cannot confirm that this node is still the leader: %v", err)
	}
	return nil
}

// AwaitCurrentMetadata returns when this node has applied all metadata that was committed before the call. Call it
// before rejecting a request because of the metadata. Otherwise, for example, a topic that was deleted through another
// node could still block its name.
func (m *metaClient) AwaitCurrentMetadata(ctx context.Context) error {
	if err := m.readBarrier(ctx); err != nil {
		return errorf(kerr.RequestTimedOut, "cannot confirm in time that the metadata of this node is current: %v", err)
	}
	return nil
}

// SyncMetadata returns when this node has applied all metadata that was committed before the call, and has opened the
// replicas that this metadata assigns to it.
func (m *metaClient) SyncMetadata(ctx context.Context) error {
	if m.isSingleNode() {
		return nil // a request that created a partition here got its response only after the log was open
	}
	if err := m.ConfirmLeadership(ctx); err != nil {
		return err
	}
	return m.awaitReconciled(ctx)
}

// awaitReconciled waits until the reconciler has covered the current image. It must not wait for the image's own index,
// because no round follows a head of the archive.
func (m *metaClient) awaitReconciled(ctx context.Context) error {
	return m.rounds.awaitIndex(ctx, m.indexToReconcile(), nil)
}

// readBarrier waits until this node has applied everything that was committed before the call (Raft's ReadIndex).
func (m *metaClient) readBarrier(ctx context.Context) error {
	if m.isSingleNode() {
		return nil
	}
	_, err := m.raft.ReadIndex(ctx)
	return err
}

// isSingleNode reports whether no other node can commit metadata.
func (m *metaClient) isSingleNode() bool {
	return len(m.raft.Status().ConfState.GetVoters()) == 1 && !m.hasLease.Load()
}
