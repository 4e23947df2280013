package consensus

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"chronik.dev/chronik/broker/cluster/raftlog"
	"chronik.dev/chronik/broker/metadata"
)

const (
	maxProposal           = 4 << 20 // maximum size of a command in bytes
	snapshotAfterSegments = 8       // a log with this many segments at startup triggers a snapshot
	electionTicks         = 10      // the election timeout
)

// Node is a running member of the controller quorum.
type Node struct {
	opts    Options
	logger  *slog.Logger
	storage *raftlog.Storage
	report  *raftlog.Report // nil if Start created the state

	proposals     chan *proposal
	messages      chan *raftpb.Message
	readRequests  chan *readRequest
	calls         chan func() // functions to run on the event loop
	reports       reportQueue
	stop          chan struct{}
	stopOnce      sync.Once
	done          chan struct{} // closed when the event loop has exited
	failed        chan struct{}
	caughtUp      chan struct{} // closed when Start may return
	failure       atomic.Pointer[error]
	status        atomic.Pointer[Status]
	leaderChanged atomic.Pointer[chan struct{}] // closed and replaced when the leader or term changes
	// start of the worker's current batch in Unix nanoseconds, or 0 if it is idle
	busySince atomic.Int64

	loopState
	worker  worker
	machine applyState
}

// Start opens or creates the state in Dir, restores the state machine from the newest snapshot, and starts the event
// loop. It returns once every entry that this member has ever applied is applied again. A single-member quorum has by
// then elected itself and applied its whole log. Errors include raftlog.ErrMissing, *raftlog.DamageError and ctx's
// error.
func Start(ctx context.Context, o Options) (*Node, error) {
	if o.MemberID == 0 {
		return nil, errors.New(
			"start controller quorum: the Raft member ID is 0; the data directory's identity is not set")
	}
	// The select below may choose either case if the node catches up at once.
	if err := ctx.Err(); err != nil {
		return nil, fmt.Errorf("start controller quorum: %w", err)
	}
	o.setDefaults()
	n := &Node{
		opts: o, logger: o.Logger,
		proposals: make(chan *proposal), messages: make(chan *raftpb.Message, 256),
		readRequests: make(chan *readRequest), calls: make(chan func()),
		stop: make(chan struct{}), done: make(chan struct{}), failed: make(chan struct{}),
		caughtUp: make(chan struct{}),
	}
	n.reports.wake = make(chan struct{}, 1)
	n.leaderChanged.Store(new(make(chan struct{})))
	n.worker = worker{wake: make(chan struct{}, 1), finished: make(chan taskResult), quit: make(chan struct{})}
	if err := n.openStorage(); err != nil {
		return nil, err
	}
	if err := n.restoreState(); err != nil {
		return nil, errors.Join(err, n.storage.Close())
	}
	go n.run()
	select {
	case <-n.caughtUp:
		return n, nil
	case <-n.failed:
		// Wait for the event loop to exit, so that the caller does not get the error while the log is still in use.
		<-n.done
		return nil, n.Err()
	case <-ctx.Done():
		return nil, errors.Join(fmt.Errorf("start controller quorum: %w", ctx.Err()), n.Stop())
	}
}

// setDefaults fills in the options that are not set.
func (o *Options) setDefaults() {
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.NodeOfMember == nil {
		o.NodeOfMember = func(uint64) (int32, bool) { return -1, false }
	}
	if o.SnapshotEntries == 0 {
		o.SnapshotEntries = 10_000
	}
	if o.SnapshotBytes == 0 {
		o.SnapshotBytes = 4 << 20
	}
	if o.Tick == 0 {
		o.Tick = 100 * time.Millisecond
	}
	o.Log.FS, o.Log.Dir, o.Log.DirID, o.Log.Logger = o.FS, o.Dir, o.DirID, o.Logger
}

// openStorage opens the Raft state, or creates it if Bootstrap or Join is set.
func (n *Node) openStorage() (err error) {
	if !n.opts.Bootstrap && !n.opts.Join {
		n.storage, n.report, err = raftlog.Open(n.opts.Log)
		return err
	}
	if n.opts.Bootstrap && n.opts.Join {
		return errors.New("start controller quorum: a member cannot both bootstrap and join")
	}
	if n.opts.Bootstrap {
		// The initial snapshot is stored at BootstrapIndex, so the state machine must have reached that index.
		if res := n.opts.StateMachine.ApplyNext(raftlog.BootstrapIndex, [][]byte{nil})[0]; res.Err != nil {
			return fmt.Errorf("bootstrap controller quorum: %w", res.Err)
		}
	}
	data, err := n.opts.StateMachine.Snapshot()
	if err != nil {
		return fmt.Errorf("create the initial snapshot of the controller quorum: %w", err)
	}
	if n.opts.Join {
		n.storage, err = raftlog.Join(n.opts.Log, data)
	} else {
		n.storage, err = raftlog.Create(n.opts.Log, raftlog.Bootstrap{
			ConfState: &raftpb.ConfState{Voters: []uint64{n.opts.MemberID}}, Data: data,
		})
	}
	return err
}

// restoreState restores the state machine from the newest snapshot and creates the raft node.
func (n *Node) restoreState() error {
	snap, err := n.storage.Snapshot()
	if err != nil {
		return err
	}
	if err := n.opts.StateMachine.Restore(snap.GetData()); err != nil {
		return fmt.Errorf("start controller quorum: snapshot at index %d: %w", snap.GetMetadata().GetIndex(), err)
	}
	hard, conf, err := n.storage.InitialState()
	if err != nil {
		return err
	}
	index := snap.GetMetadata().GetIndex()
	// The state machine restarts at the snapshot, and raft delivers the later committed entries again. Start waits for
	// the stored commit index, so that the node never acts on older metadata than before the restart.
	n.loopState = loopState{
		applied: index, snapshotIndex: index, conf: conf, awaitingApply: map[uint64]*proposal{},
		startupIndex: hard.GetCommit(), singleMember: n.isOnlyMember(conf), active: activeMembers{},
	}
	n.machine = applyState{
		applied: index, snapshotIndex: index, conf: conf,
		snapshotDue: n.report != nil && n.report.Segments >= snapshotAfterSegments,
	}
	if !n.singleMember && n.opts.Transport == nil {
		return fmt.Errorf("start controller quorum: its voters are %x and this is member %x, which %w; "+
			"do identity and raft/ belong to the same data directory, and is chronik.peer.listener set?",
			conf.GetVoters(), n.opts.MemberID, ErrNoTransport)
	}
	n.rawNode, err = raft.NewRawNode(&raft.Config{
		ID:                        n.opts.MemberID,
		ElectionTick:              electionTicks,
		HeartbeatTick:             1,
		Storage:                   raftStorage{n.storage, n},
		Applied:                   n.applied,
		AsyncStorageWrites:        true,
		PreVote:                   true,
		CheckQuorum:               true,
		StepDownOnRemoval:         true,
		DisableProposalForwarding: true,
		ReadOnlyOption:            raft.ReadOnlySafe,
		MaxSizePerMsg:             1 << 20,
		MaxInflightMsgs:           256,
		MaxInflightBytes:          16 << 20,
		MaxUncommittedEntriesSize: 64 << 20,
		MaxCommittedSizePerReady:  4 << 20,
		Logger:                    raftLogger{n},
	})
	if err != nil {
		return fmt.Errorf("start controller quorum: %w", err)
	}
	return nil
}

// Report describes the state that Start opened. It returns nil if Start created the state.
func (n *Node) Report() *raftlog.Report { return n.report }

// Status returns the state of the quorum as of the last Ready. It never blocks.
func (n *Node) Status() Status { return *n.status.Load() }

// BusyDuration returns how long the worker has been busy with its current tasks, or 0 if it is idle. A member whose
// disk hangs or is full applies nothing, so its metadata becomes stale.
func (n *Node) BusyDuration() time.Duration {
	if since := n.busySince.Load(); since != 0 {
		return time.Since(time.Unix(0, since))
	}
	return 0
}

// AppliedEntries returns the last count entries up to an index that this member has applied, or fewer if the log no
// longer has them all. It does not wait for the event loop. The caller must not modify the result.
func (n *Node) AppliedEntries(upTo uint64, count int) []*raftpb.Entry {
	end := min(upTo, n.Status().Applied) + 1
	first, _ := n.storage.FirstIndex()
	// This fails if the range is empty, or if a snapshot has just replaced it.
	entries, _ := n.storage.Entries(max(first, end-min(end, uint64(count))), end, math.MaxUint64)
	return entries
}

// raftStorage is the raft.Storage that the node gives to raft.
type raftStorage struct {
	*raftlog.Storage
	n *Node
}

// Snapshot returns the newest snapshot, to be sent to a lagging member. It withholds a snapshot that predates the
// current configuration, because a new member ignores a snapshot that does not list it.
func (rs raftStorage) Snapshot() (*raftpb.Snapshot, error) {
	s, err := rs.Storage.Snapshot()
	if err == nil && s.GetMetadata().GetIndex() < rs.n.confIndex {
		return nil, raft.ErrSnapshotTemporarilyUnavailable
	}
	return s, err
}

// runOnLoop runs fn on the event loop and waits for it to return.
func (n *Node) runOnLoop(ctx context.Context, fn func()) error {
	done := make(chan struct{})
	select {
	case n.calls <- func() { fn(); close(done) }:
		// The channel is unbuffered, so the loop is already running fn. Returning early would let fn write to the
		// caller's variables afterwards.
		<-done
		return nil
	case <-n.done:
		return n.stopReason()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Step delivers a message from another member. It never blocks: if the node cannot keep up, the message is dropped,
// which Raft tolerates.
func (n *Node) Step(m *raftpb.Message) {
	select {
	case n.messages <- m:
	default:
	}
}

// AdoptTerm makes this member a follower in the term of another one, if that is higher than its own. Its next campaign
// is then in a later term.
func (n *Node) AdoptTerm(member, term uint64) {
	// A rejected pre-vote is how Raft itself tells a member of a higher term. It has no other effect on a follower.
	if self := n.Status(); term > self.Term {
		n.Step(&raftpb.Message{
			Type: raftpb.MsgPreVoteResp.Enum(), From: &member, To: &self.MemberID, Term: &term, Reject: new(true),
		})
	}
}

// Stop stops the node and closes the log. It may be called more than once.
func (n *Node) Stop() error {
	n.stopOnce.Do(func() { close(n.stop) })
	<-n.done
	return n.Err()
}

// Failed returns a channel that is closed if the node stops because of an error. Err returns that error.
func (n *Node) Failed() <-chan struct{} { return n.failed }

// Err returns the error that stopped the node or that occurred while closing the log, or nil.
func (n *Node) Err() error {
	if p := n.failure.Load(); p != nil {
		return *p
	}
	return nil
}

// stopReason returns the error for requests that arrive after the event loop has exited.
func (n *Node) stopReason() error {
	if err := n.Err(); err != nil {
		return fmt.Errorf("the controller quorum failed on this node: %w", err)
	}
	return ErrStopped
}

// fail records the first fatal error and closes the Failed channel.
func (n *Node) fail(err error) {
	if n.failure.CompareAndSwap(nil, &err) {
		n.logger.Error("controller quorum failed; the node must stop", "error", err)
		close(n.failed)
	}
}

// run is the event loop's goroutine. It starts the worker, and closes the log once both have finished.
func (n *Node) run() {
	defer close(n.done)
	defer func() {
		// Raft panics when one of its invariants is violated.
		if p := recover(); p != nil {
			n.fail(fmt.Errorf("raft stopped: %v\n%s", p, debug.Stack()))
		}
	}()
	n.worker.running.Go(n.runWorker)
	n.runLoop()
	// The worker may be in the middle of a write, so it must exit before the log is closed.
	close(n.worker.quit)
	n.worker.running.Wait()
	if err := n.storage.Close(); err != nil && n.Err() == nil {
		n.failure.Store(&err)
	}
}

// propose passes a proposal to the event loop and waits for its result.
func (n *Node) propose(p *proposal) (metadata.Result, error) {
	ctx := p.ctx
	select {
	case n.proposals <- p:
	case <-n.done:
		return metadata.Result{}, n.stopReason()
	case <-ctx.Done():
		return metadata.Result{}, ctx.Err()
	}
	select {
	case a := <-p.done:
		return a.result, a.err
	case <-ctx.Done():
		return metadata.Result{}, ctx.Err()
	case <-n.done:
		// The loop may have delivered a result just before it exited. Prefer that result.
		select {
		case a := <-p.done:
			return a.result, a.err
		default:
			return metadata.Result{}, n.stopReason()
		}
	}
}
