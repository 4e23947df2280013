package integration

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"

	. "chronik.dev/chronik/broker"
	"chronik.dev/chronik/broker/brokertest"

	"go.etcd.io/raft/v3/raftpb"

	"chronik.dev/chronik/broker/cluster/controller"
	"chronik.dev/chronik/broker/cluster/guard"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/cluster/peerpb"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// logText collects what nodes log.
type logText struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logText) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *logText) count(text string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), text)
}

// captureLog collects the logs of the nodes that start from now on.
func (m *testCluster) captureLog() *logText {
	l := &logText{}
	for _, n := range m.Nodes {
		n.Options.Logger = slog.New(slog.NewTextHandler(l, nil))
	}
	return l
}

// startFails starts a node that must be rejected with an error that contains text, and returns its disk.
func (m *testCluster) startFails(id int32, disk *vfstest.Mem, text string) *vfstest.Mem {
	m.t.Helper()
	err := m.StartLater(m.t.Context(), id, disk)()
	if refusal := (*node.PermanentError)(nil); !errors.As(err, &refusal) || !strings.Contains(err.Error(), text) {
		m.t.Fatalf("node %d started with error %v, want a refusal with %q", id, err, text)
	}
	return m.PowerOff(id)
}

// changeMetadata creates a topic and waits until all running nodes have it.
func (m *testCluster) changeMetadata(via int32, topic string) {
	m.t.Helper()
	spec := []TopicSpec{{Name: topic, Partitions: 1, ReplicationFactor: int16(len(m.Running()))}}
	if r := m.Nodes[via].CreateTopics(m.t.Context(), spec, false)[0]; r.Err != nil {
		m.t.Fatal(r.Err)
	}
	for _, n := range m.Running() {
		m.Await("the topic everywhere", func() bool { return n.Image().Topics[topic] != nil })
	}
}

// checkpointPositions makes every node store the current durable positions of the others.
func (m *testCluster) checkpointPositions() {
	m.t.Helper()
	for _, n := range m.Running() {
		reached := n.Heartbeats().DurablePosition()
		for _, other := range m.Running() {
			m.Await("the others to know the durable position", func() bool {
				n.Heartbeats().SendHeartbeats()
				return other == n ||
					!other.Heartbeats().Positions().Observe(n.Identity().DirectoryID, controller.DurablePosition{}).
						IsBehind(
							reached)
			})
		}
	}
	for _, n := range m.Running() {
		if err := n.Storage().Checkpoint(); err != nil {
			m.t.Fatal(err)
		}
	}
}

// follower returns a node that does not lead the Raft quorum, and the one that does.
func (m *testCluster) follower() (follower, leader int32) {
	m.Await("a leader", func() bool { leader = m.Nodes[1].Controller(); return leader > 0 })
	return leader%3 + 1, leader
}

// A node that is restored to just before its last acknowledgement rejoins, although only the Raft leader knows of that
// acknowledgement. Its next restart is an ordinary one.
func TestRestoredNodeRejoins(t *testing.T) { simulate(t, testRestoredNodeRejoins) }

func testRestoredNodeRejoins(t *testing.T) {
	m := newCluster(t, 1, 2, 3)
	m.AwaitVoters(3)
	id, leader := m.follower()
	was, old := m.Nodes[id].Identity(), m.Nodes[id].Snapshot()
	m.changeMetadata(leader, "t")
	m.Produce("t")
	m.PowerOff(id)
	for _, n := range m.Running() {
		n.Heartbeats().Positions().Reset(was.DirectoryID, controller.DurablePosition{LSN: 1 << 40})
	}
	m.StartOn(map[int32]*vfstest.Mem{id: old})
	// The restored replica is in the ISR before it has caught up. It only may not lead until then.
	m.Await("the restored replica to catch up", func() bool {
		logs := m.Nodes[id].Logs().OpenLogs()
		return len(logs) > 0 && logs[0].HighWatermark() > 0
	})
	m.AwaitInSync("t")
	m.awaitAllVoters()
	now := m.Nodes[id].Identity()
	if now.MemberID == was.MemberID {
		t.Error("the restored node votes under its old member ID")
	}
	m.Await("the reset of the former durable position", func() bool {
		m.Nodes[id].Heartbeats().SendHeartbeats()
		for _, n := range m.Running() {
			if n.Heartbeats().Positions().Observe(was.DirectoryID, controller.DurablePosition{}).LSN == 1<<40 {
				return false
			}
		}
		return true
	})
	m.StartOn(map[int32]*vfstest.Mem{id: m.PowerOff(id)})
	if n := m.Nodes[id]; n.Identity() != now || n.Guard().IsRolledBack() {
		t.Error("an ordinary restart was taken for another rollback")
	}
}

// A peer that rejoins as a new member remembers what this process has reported to its predecessor. That is no sign of
// a rollback here.
func TestRejoinOfPeerIsNoRollback(t *testing.T) { simulate(t, testRejoinOfPeerIsNoRollback) }

func testRejoinOfPeerIsNoRollback(t *testing.T) {
	m := newCluster(t, 1, 2, 3)
	m.AwaitVoters(3)
	m.StartOn(map[int32]*vfstest.Mem{3: m.PowerOff(3)})
	m.changeMetadata(1, "t")
	m.Produce("t")
	m.checkpointPositions()
	disk, n := m.PowerOff(2), m.Nodes[3]
	if err := vfs.RemoveAll(disk, "data/raft"); err != nil {
		t.Fatal(err)
	}
	m.StartOn(map[int32]*vfstest.Mem{2: disk})
	m.Await("the new member probed", func() bool {
		return n.Guard().IsVerified(m.Nodes[2].Identity().MemberID) || n.Guard().IsRolledBack()
	})
	if n.Guard().IsRolledBack() {
		t.Errorf("the intact node takes itself for rolled back: %v", n.Guard().Suspension())
	}
}

// A restored node that starts first does not form a majority with the one intact node that is up. It names `recover`
// while it waits, and remembers the rollback across a restart.
func TestRestoredNodeDoesNotVote(t *testing.T) { simulate(t, testRestoredNodeDoesNotVote) }

func testRestoredNodeDoesNotVote(t *testing.T) {
	m := newCluster(t, 1, 2, 3)
	m.AwaitVoters(3)
	was, old := m.Nodes[1].Identity(), m.Nodes[1].Snapshot()
	m.changeMetadata(2, "t")
	m.checkpointPositions()
	m.PowerOff(1)
	second, third := m.PowerOff(2), m.PowerOff(3)
	log := m.captureLog()
	first := m.StartLater(t.Context(), 1, old)
	m.Await("node 1 past its first probes", func() bool { return log.count("msg=recovered") > 0 })
	intact := m.StartLater(t.Context(), 2, second)
	m.Await("the advice", func() bool {
		return log.count("this node does not vote") > 0 && log.count("chronik recover") > 0
	})
	var marker datadir.Rollback
	if _, err := datadir.ReadMarker(old, "data", datadir.RolledBackFile, &marker); err != nil || !marker.Raft {
		t.Errorf("marker %+v, error %v", marker, err)
	}
	if log.count("StateLeader") > 0 {
		t.Error("a leader was elected with the vote of the restored node")
	}
	if err := errors.Join(m.StartLater(t.Context(), 3, third)(), intact(), first()); err != nil {
		t.Fatal(err)
	}
	if n := m.Nodes[1]; n.Identity().MemberID == was.MemberID || n.Image().Topics["t"] == nil {
		t.Error("node 1 did not rejoin as a new member with the current metadata")
	}
}

// A cluster whose volumes are restored from snapshots of three moments starts with the newest metadata.
func TestStaggeredSnapshots(t *testing.T) {
	t.Parallel()
	for name, order := range map[string][]int32{"oldest first": {1, 2, 3}, "newest first": {3, 2, 1}} {
		simulateCase(t, name, func(t *testing.T) {
			m := newCluster(t, 1, 2, 3)
			m.AwaitVoters(3)
			snapshots := map[int32]*vfstest.Mem{}
			for i, topic := range []string{"a", "b", "c"} {
				m.changeMetadata(1, topic)
				m.Produce("a")
				m.checkpointPositions()
				snapshots[int32(i+1)] = m.Nodes[int32(i+1)].Snapshot()
			}
			for id := range snapshots {
				m.PowerOff(id)
			}
			log := m.captureLog()
			start := func(id int32) (wait func() error) { return m.StartLater(t.Context(), id, snapshots[id]) }
			one, two := start(order[0]), start(order[1])
			m.Await("the older node waiting", func() bool { return log.count("does not vote") > 0 })
			if err := errors.Join(start(order[2])(), one(), two()); err != nil {
				t.Fatal(err)
			}
			for _, n := range m.Running() {
				id := n.NodeID()
				if n.Image().Topics["c"] == nil {
					t.Errorf("node %d lacks the topic that only the newest snapshot has", id)
				}
				if n.Image().DeletionHold == "" {
					t.Errorf("node %d deletes by settings that may be outdated", id)
				}
			}
			if at := m.Produce("a"); at != 3 {
				t.Errorf("the next offset is %d, want 3", at)
			}
		})
	}
}

// All nodes stop during an election, of which node 2 alone keeps the term: node 3 has missed it, and node 1 is restored
// to before its vote. Nodes 1 and 3 must not repeat that election, even before a Raft message of node 2 arrives.
func TestTermWithoutEntryIsNotUsedAgain(t *testing.T) {
	simulate(t, testTermWithoutEntryIsNotUsedAgain)
}

func testTermWithoutEntryIsNotUsedAgain(t *testing.T) {
	m := newCluster(t, 1, 2, 3)
	m.AwaitVoters(3)
	voter := m.Nodes[1].Identity().MemberID
	disks := map[int32]*vfstest.Mem{1: m.PowerOff(1), 3: m.PowerOff(3)}
	raft := m.Nodes[2].Meta().Raft()
	term := raft.Status().Term + 1
	raft.AdoptTerm(voter, term)
	m.Await("the new term", func() bool { return raft.Status().Term == term })
	disks[2] = m.PowerOff(2)
	for try := range 10 { // which node campaigns first is a race
		log := m.captureLog()
		m.StartOn(map[int32]*vfstest.Mem{1: disks[1].Kill(), 2: disks[2].Kill(), 3: disks[3].Kill()})
		if log.count(fmt.Sprintf(" term=%d\n", term)) > 0 || m.Nodes[1].Meta().Raft().Status().Term <= term {
			t.Fatalf("start %d has an election in term %d", try, term)
		}
		for id := range disks {
			m.PowerOff(id)
		}
	}
}

// A rollback that only Raft notices, as under a leader of the previous version, also ends in a rejoin.
func TestRollbackNoticedByRaft(t *testing.T) { simulate(t, testRollbackNoticedByRaft) }

func testRollbackNoticedByRaft(t *testing.T) {
	m := newCluster(t, 1, 2, 3)
	m.AwaitVoters(3)
	id, leader := m.follower()
	n, was := m.Nodes[id], m.Nodes[id].Identity().MemberID
	from := m.Nodes[leader].Identity().MemberID
	n.Meta().Raft().Step(&raftpb.Message{
		Type: raftpb.MsgHeartbeat.Enum(), From: &from, To: &was, Commit: new(uint64(1 << 40)),
	})
	<-n.Failed()
	if !errors.Is(n.Err(), node.ErrRestart) {
		t.Fatalf("the node stopped with %v", n.Err())
	}
	m.StartOn(map[int32]*vfstest.Mem{id: m.PowerOff(id)})
	if m.Nodes[id].Identity().MemberID == was {
		t.Error("the node votes under its old member ID")
	}
}

// A directory without raft/ never bootstraps a cluster, even if all its peers are empty.
func TestLostRaftNeverBootstraps(t *testing.T) { simulate(t, testLostRaftNeverBootstraps) }

func testLostRaftNeverBootstraps(t *testing.T) {
	m := newCluster(t, 1, 2)
	disk := m.PowerOff(1)
	m.PowerOff(2)
	if err := vfs.RemoveAll(disk, "data/raft"); err != nil {
		t.Fatal(err)
	}
	log := m.captureLog()
	m.StartLater(t.Context(), 2, vfstest.NewMem(2))
	m.StartLater(t.Context(), 1, disk)
	m.Await("both nodes waiting", func() bool { return log.count("not in the cluster yet") > 0 })
	if log.count("StateLeader") > 0 {
		t.Error("a node bootstrapped a cluster")
	}
}

// A rollback of the WAL is registered also if it shows after the node has registered.
func TestRollbackNoticedLate(t *testing.T) {
	t.Parallel()
	for name, reveal := range map[string]func(n, observer *brokertest.Node){
		"by a peer that starts later": func(n, _ *brokertest.Node) {
			n.Guard().VerifyResponse(guard.ProbeResult{
				Node: peer.Node{ID: 9, Member: 9}, BeatResponse: &peerpb.BeatResponse{HighestLsn: 1 << 40},
			})
		},
		"after a revert of the running machine": func(n, observer *brokertest.Node) {
			ahead := controller.DurablePosition{LSN: 1 << 40}
			observer.Heartbeats().Positions().Observe(n.Identity().DirectoryID, ahead)
		},
	} {
		simulateCase(t, name, func(t *testing.T) {
			m := newCluster(t, 1, 2, 3)
			m.AwaitVoters(3)
			id, leader := m.follower()
			n, observer := m.Nodes[id], m.Nodes[leader]
			m.Await("the observer probed", func() bool { return n.Guard().IsVerified(observer.Identity().MemberID) })
			epoch := n.Image().Brokers[id].Epoch
			reveal(n, observer)
			m.Await("a new registration", func() bool { return observer.Image().Brokers[id].Epoch > epoch })
			if !n.Guard().IsRolledBack() || n.Err() != nil {
				t.Errorf("rolled back: %v, error: %v", n.Guard().IsRolledBack(), n.Err())
			}
		})
	}
}

// Nodes that have lost raft/ and find each other first still join through the others.
func TestRejoinAsksEveryPeer(t *testing.T) { simulate(t, testRejoinAsksEveryPeer) }

func testRejoinAsksEveryPeer(t *testing.T) {
	m := newCluster(t, 1, 2, 3, 4, 5)
	m.awaitAllVoters()
	disks := map[int32]*vfstest.Mem{}
	for id := int32(1); id <= 5; id++ {
		disks[id] = m.PowerOff(id)
	}
	log := m.captureLog()
	var waits []func() error
	for _, id := range []int32{1, 2} {
		if err := vfs.RemoveAll(disks[id], "data/raft"); err != nil {
			t.Fatal(err)
		}
		waits = append(waits, m.StartLater(t.Context(), id, disks[id]))
		delete(disks, id)
	}
	m.Await("both joining", func() bool { return log.count("joins its cluster again") == 2 })
	m.StartOn(disks)
	if err := errors.Join(waits[0](), waits[1]()); err != nil {
		t.Fatal(err)
	}
}

func TestRollbackHoldsOnlyReplicas(t *testing.T) { simulate(t, testRollbackHoldsOnlyReplicas) }

func testRollbackHoldsOnlyReplicas(t *testing.T) {
	m := newCluster(t, 1, 2, 3)
	m.AwaitVoters(3)
	id, leader := m.follower()
	m.Nodes[id].CreateTopicOn("only", [][]int32{{id}})
	old := m.Nodes[id].Snapshot()
	m.Nodes[id].CreateTopicOn("later", [][]int32{{id}})
	m.changeMetadata(leader, "t")
	m.Produce("t")
	m.PowerOff(id)
	m.StartOn(map[int32]*vfstest.Mem{id: old})
	m.Await("both partitions to wait for an operator", func() bool {
		service := m.Nodes[id].DescribeProcess().Service
		return service != nil && len(service.Stalled) == 2
	})
	for _, topic := range []string{"only", "later"} {
		if _, err := m.Nodes[id].Log(topic, 0); err == nil {
			t.Errorf("%s serves, and would use its lost offsets again", topic)
		}
	}
}
