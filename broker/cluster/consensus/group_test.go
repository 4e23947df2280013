package consensus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/cluster/raftlog"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// group is a quorum of three members in one process. It runs in a synctest bubble, so time is virtual.
type group struct {
	t               *testing.T
	disks           map[uint64]*vfstest.Mem
	nodes           map[uint64]*Node
	links           chan func() // delivers messages in order
	cut             map[uint64]bool
	mu              sync.Mutex           // guards disks, violations, lastHeartbeat and maxHeartbeatGap
	violations      []string             // what a member applied or acknowledged before it was durable
	lastHeartbeat   map[uint64]time.Time // by recipient
	maxHeartbeatGap time.Duration

	newMachine          func() StateMachine // creates the state machine of a starting member; default durabilityChecker
	snapshotEntries     uint64              // entries between snapshots; default 20
	skipDurabilityCheck bool                // skips checkDurable, which copies the disk for every message
}

// durabilityChecker is a state machine that checks on every Apply that the entry would survive a power loss.
type durabilityChecker struct {
	*metadata.State
	group  *group
	member uint64
}

// ApplyNext implements StateMachine.
func (w *durabilityChecker) ApplyNext(index uint64, entries [][]byte) []metadata.Result {
	disk := w.group.disk(w.member)
	if ok, err := vfs.Exists(disk, testDir+"/hardstate.0"); err != nil || !ok {
		return w.State.ApplyNext(index, entries[:1]) // still bootstrapping
	}
	left := disk.CrashMode(rand.New(rand.NewPCG(1, 2)), vfstest.None)
	report, err := raftlog.Inspect(raftlog.Options{FS: left, Dir: testDir, DirID: [16]byte{9}})
	if err != nil || report.Damage != nil || report.Last < index {
		w.group.mu.Lock()
		defer w.group.mu.Unlock()
		w.group.violations = append(w.group.violations, fmt.Sprintf("%d on member %x", index, w.member))
	}
	return w.State.ApplyNext(index, entries[:1])
}

// Send implements Transport. It encodes each message as a real transport would, and queues it for delivery.
func (g *group) Send(messages []*raftpb.Message) {
	for _, m := range messages {
		g.checkDurable(m)
		if m.GetType() == raftpb.MsgHeartbeat {
			g.mu.Lock()
			if last := g.lastHeartbeat[m.GetTo()]; !last.IsZero() {
				g.maxHeartbeatGap = max(g.maxHeartbeatGap, time.Since(last))
			}
			g.lastHeartbeat[m.GetTo()] = time.Now()
			g.mu.Unlock()
		}
		b, err := proto.Marshal(m)
		if err != nil {
			g.t.Error(err)
			return
		}
		g.links <- func() {
			copied := &raftpb.Message{}
			if err := proto.Unmarshal(b, copied); err != nil {
				g.t.Error(err)
				return
			}
			from, n := g.nodes[copied.GetFrom()], g.nodes[copied.GetTo()]
			arrives := n != nil && !g.cut[copied.GetTo()] && !g.cut[copied.GetFrom()]
			if arrives {
				n.Step(copied)
			}
			if copied.GetType() == raftpb.MsgSnap && from != nil {
				go from.ReportSnapshot(copied.GetTo(), arrives)
			}
		}
	}
}

func (g *group) disk(id uint64) *vfstest.Mem {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.disks[id]
}

// powerCut restarts a member on the disk that a power loss would leave.
func (g *group) powerCut(id uint64) {
	g.t.Helper()
	left := g.disks[id].CrashMode(rand.New(rand.NewPCG(id, 2)), vfstest.None)
	g.stop(id)
	g.mu.Lock()
	g.disks[id] = left
	g.mu.Unlock()
	g.start(id, false)
}

// checkDurable verifies that the vote or the entries that a message acknowledges would survive a power loss of its
// sender.
func (g *group) checkDurable(m *raftpb.Message) {
	t := m.GetType()
	if g.skipDurabilityCheck || m.GetReject() || (t != raftpb.MsgVote && t != raftpb.MsgVoteResp &&
		t != raftpb.MsgAppResp) {
		return
	}
	left := g.disk(m.GetFrom()).CrashMode(rand.New(rand.NewPCG(1, 2)), vfstest.None)
	report, err := raftlog.Inspect(raftlog.Options{FS: left, Dir: testDir, DirID: [16]byte{9}})
	switch {
	case err != nil || report.Damage != nil, report.Term < m.GetTerm(), t == raftpb.MsgAppResp &&
		report.Last < m.GetIndex():
	case t == raftpb.MsgVoteResp && report.Term == m.GetTerm() && report.Vote != m.GetTo():
	case t == raftpb.MsgVote && report.Term == m.GetTerm() && report.Vote != m.GetFrom():
	default:
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.violations = append(g.violations, fmt.Sprintf("%v of term %d, index %d from member %x to %x", t, m.GetTerm(),
		m.GetIndex(), m.GetFrom(), m.GetTo()))
}

var members = []uint64{0xa1, 0xb2, 0xc3}

// newGroup bootstraps a single-member quorum, and adds two more members.
func newGroup(t *testing.T) *group {
	g := emptyGroup(t)
	g.bootstrap()
	return g
}

func (g *group) bootstrap() {
	g.t.Helper()
	g.start(members[0], true)
	g.changeMembers(raftpb.ConfChangeAddLearnerNode, members[1:]...)
	for _, id := range members[1:] {
		g.join(id)
	}
	g.waitConverged()
	g.changeMembers(raftpb.ConfChangeAddNode, members[1:]...)
	g.waitConverged()
}

func emptyGroup(t *testing.T) *group {
	g := &group{
		t: t, disks: map[uint64]*vfstest.Mem{}, nodes: map[uint64]*Node{}, cut: map[uint64]bool{},
		lastHeartbeat: map[uint64]time.Time{}, links: make(chan func(), 10_000),
	}
	go func() {
		for fn := range g.links {
			fn()
		}
	}()
	for _, id := range members {
		g.disks[id] = vfstest.NewMem(id)
	}
	return g
}

func (g *group) start(id uint64, bootstrap bool) {
	g.t.Helper()
	g.run(id, testOptions(g.disks[id], bootstrap))
}

func (g *group) join(id uint64) {
	g.t.Helper()
	o := testOptions(g.disks[id], false)
	o.Join = true
	g.run(id, o)
}

// changeMembers proposes a membership change to the first member, which must be the only voter. Several IDs make it a
// joint change.
func (g *group) changeMembers(kind raftpb.ConfChangeType, ids ...uint64) {
	g.t.Helper()
	change := &raftpb.ConfChangeV2{}
	for _, id := range ids {
		change.Changes = append(change.Changes, &raftpb.ConfChangeSingle{Type: kind.Enum(), NodeId: &id})
	}
	if err := g.nodes[members[0]].Reconfigure(g.t.Context(), change); err != nil {
		g.t.Fatal(err)
	}
}

func (g *group) run(id uint64, o Options) {
	g.t.Helper()
	o.MemberID, o.Transport, o.SnapshotEntries = id, g, cmp.Or(g.snapshotEntries, 20)
	if g.newMachine != nil {
		o.StateMachine = g.newMachine()
	} else {
		o.StateMachine = &durabilityChecker{State: metadata.New(), group: g, member: id}
	}
	n := mustStart(g.t, o)
	g.call(func() { g.nodes[id] = n })
}

// call runs fn on the delivery goroutine, so that nodes and cut need no lock.
func (g *group) call(fn func()) {
	done := make(chan bool)
	g.links <- func() { fn(); close(done) }
	<-done
}

func (g *group) stop(id uint64) {
	g.t.Helper()
	n := g.nodes[id]
	g.call(func() { delete(g.nodes, id) })
	mustStop(g.t, n)
}

// leader waits until all running, connected members agree on a leader among them, and returns it.
func (g *group) leader() uint64 {
	g.t.Helper()
	for range 1000 {
		time.Sleep(100 * time.Millisecond)
		leaders := map[uint64]bool{}
		for id, n := range g.nodes {
			if !g.cut[id] {
				leaders[n.Status().Leader] = true
			}
		}
		for id := range leaders {
			if len(leaders) == 1 && g.nodes[id] != nil && !g.cut[id] {
				return id
			}
		}
	}
	g.t.Fatal("no leader in 100 s")
	return 0
}

func (g *group) waitConverged() {
	g.t.Helper()
	time.Sleep(5 * time.Second)
	synctest.Wait()
	hashes := map[string]bool{}
	for _, n := range g.nodes {
		hashes[stateHash(g.t, n)] = true
	}
	if len(hashes) != 1 {
		g.t.Fatalf("states differ: %v", hashes)
	}
}

func (g *group) shutDown() {
	g.t.Helper()
	for id := range g.nodes {
		g.stop(id)
	}
	close(g.links)
	if len(g.violations) > 0 {
		g.t.Errorf("applied or acknowledged before it was durable: %v", g.violations)
	}
}

// TestThreeMembers replicates through a failover. It also detects entries that are applied, and messages that are sent,
// before the save that they depend on.
func TestThreeMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t)
		p := metadata.NewProposer([16]byte{1})
		first := g.leader()
		next := int64(0)
		allocate := func(id uint64) {
			t.Helper()
			if r := mustPropose(t, g.nodes[id],
				encode(t, p, &metapb.AllocateProducerIds{Count: 1})); r.FirstProducerID != next {
				t.Fatalf("allocated %d, want %d", r.FirstProducerID, next)
			}
			next++
		}
		for range 5 {
			allocate(first)
		}
		for id, n := range g.nodes {
			var other *NotLeaderError
			if _, err := n.Propose(t.Context(), encode(t, p, &metapb.AllocateProducerIds{Count: 1})); id != first &&
				(!errors.As(err, &other) || other.Leader != first || other.Pending) {
				t.Fatalf("proposed on follower %x: %v", id, err)
			} else if id == first {
				next++
			}
		}
		g.waitConverged()

		g.stop(first)
		second := g.leader()
		// Propose enough that the first leader must catch up by snapshot.
		for range 60 {
			allocate(second)
		}
		g.start(first, false)
		g.waitConverged()
		if st := g.nodes[first].Status(); st.SnapshotIndex == 0 || st.Applied != g.nodes[second].Status().Applied {
			t.Fatalf("caught up as %+v", st)
		}
		allocate(g.leader())
		g.waitConverged()
		g.shutDown()
	})
}

// TestCutOffLeader isolates a leader with a proposal in flight. It must step down and report an unknown outcome. The
// same bytes, proposed to the new leader, must take effect once.
func TestCutOffLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t)
		first := g.leader()
		g.call(func() { g.cut[first] = true })
		data := encode(t, metadata.NewProposer([16]byte{1}), &metapb.AllocateProducerIds{Count: 5})
		var lost *NotLeaderError
		if _, err := g.nodes[first].Propose(t.Context(), data); !errors.As(err, &lost) || !lost.Pending {
			t.Fatalf("propose on a leader that is cut off: %v", err)
		}
		second := g.leader()
		mustPropose(t, g.nodes[second], data)
		g.call(func() { g.cut[first] = false })
		g.waitConverged()
		if r, err := g.nodes[g.leader()].Propose(t.Context(), data); err != nil || !r.Duplicate ||
			r.FirstProducerID != 0 {
			t.Fatalf("repeated: %+v, %v", r, err)
		}
		g.waitConverged()
		g.shutDown()
	})
}

// TestProposalsWaitForALeader proposes while there is no majority. The proposal must wait until its deadline or until a
// leader is elected.
func TestProposalsWaitForALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t)
		p := metadata.NewProposer([16]byte{1})
		g.leader()
		survivor := g.nodes[members[0]]
		g.stop(members[1])
		g.stop(members[2])
		time.Sleep(10 * time.Second) // it has stepped down
		short, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		if _, err := survivor.Propose(short, encode(t, p, &metapb.AllocateProducerIds{Count: 7})); !errors.Is(err,
			context.DeadlineExceeded) {
			t.Fatalf("propose without a quorum: %v", err)
		}
		result := make(chan error, 1)
		data := encode(t, p, &metapb.AllocateProducerIds{Count: 1})
		go func() {
			_, err := survivor.Propose(t.Context(), data)
			result <- err
		}()
		time.Sleep(time.Second)
		g.start(members[1], false)
		g.start(members[2], false)
		leader := g.leader()
		var other *NotLeaderError
		if err := <-result; err != nil && (!errors.As(err, &other) || other.Leader == members[0]) {
			t.Fatalf("a waiting proposal: %v", err)
		}
		mustPropose(t, g.nodes[leader], data)
		g.waitConverged()
		if got := g.nodes[leader].opts.StateMachine.(*durabilityChecker).Image().NextProducerID; got != 1 {
			t.Fatalf("next producer id %d: either the abandoned proposal took effect, or the other one did not "+
				"exactly once", got)
		}
		g.shutDown()
	})
}

// TestTermsNeverGoBack cuts the power of each member in turn, and checks that it keeps its term, vote and log.
func TestTermsNeverGoBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t)
		for range 3 {
			g.leader()
			for _, id := range members {
				was := g.nodes[id].Status()
				g.powerCut(id)
				if st := g.nodes[id].Status(); st.Term < was.Term ||
					(st.Term == was.Term && was.Vote != 0 && st.Vote != was.Vote) || st.LastIndex < was.LastIndex {
					t.Fatalf("member %x was %s, is %s", id, formatStatus(was), formatStatus(st))
				}
				g.leader()
			}
		}
		g.waitConverged()
		g.shutDown()
	})
}

func formatStatus(s Status) string {
	return fmt.Sprintf("term %d, vote %x, commit %d, log to %d", s.Term, s.Vote, s.Commit, s.LastIndex)
}

// memberOtherThan returns the first member that is not the given one.
func memberOtherThan(id uint64) uint64 {
	if members[0] == id {
		return members[1]
	}
	return members[0]
}
