package integration

import (
	"testing"
	"time"

	"chronik.dev/chronik/broker/cluster/controller"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// restartAfterRollback lets a follower register a rollback, and restarts it.
func (m *testCluster) restartAfterRollback() (follower, leader int32) {
	m.AwaitVoters(3)
	follower, leader = m.follower()
	m.changeMetadata(leader, "t")
	m.Produce("t")
	m.Nodes[follower].Guard().MarkRollbackByArchive("the archive has later records")
	m.Await("the registration of the rollback", m.Nodes[follower].Guard().IsRollbackRegistered)
	time.Sleep(3 * time.Second)
	m.StartOn(map[int32]*vfstest.Mem{follower: m.PowerOff(follower)})
	return follower, leader
}

// The witness learns a new Raft index from a response of the node, which stops before its next heartbeat.
func TestStopBeforeResetOfObsoleteWitness(t *testing.T) {
	simulate(t, testStopBeforeResetOfObsoleteWitness)
}

func testStopBeforeResetOfObsoleteWitness(t *testing.T) {
	m := newCluster(t, 1, 2, 3)
	id, leader := m.restartAfterRollback()
	n, witness := m.Nodes[id], m.Nodes[leader]
	time.Sleep(3300 * time.Millisecond) // between two heartbeats
	obsolete := controller.DurablePosition{LSN: 1 << 40, RaftIndex: 1}
	witness.Heartbeats().Positions().Reset(n.Identity().DirectoryID, obsolete)
	witness.Heartbeats().SendHeartbeats()
	m.StartOn(map[int32]*vfstest.Mem{id: m.PowerOff(id)})
	if m.Nodes[id].Guard().IsRolledBack() {
		t.Error("the node reports the registered rollback again")
	}
}

func TestRevertIsNoticedAfterEarlierRollback(t *testing.T) {
	simulate(t, testRevertIsNoticedAfterEarlierRollback)
}

func testRevertIsNoticedAfterEarlierRollback(t *testing.T) {
	m := newCluster(t, 1, 2, 3)
	id, leader := m.restartAfterRollback()
	n, positions := m.Nodes[id], m.Nodes[leader].Heartbeats().Positions()
	positions.Reset(n.Identity().DirectoryID, controller.DurablePosition{LSN: 1 << 40, RaftIndex: 1})
	time.Sleep(10 * time.Second)
	if n.Guard().IsRolledBack() {
		t.Fatal("the node reports the registered rollback again")
	}
	positions.Observe(n.Identity().DirectoryID, controller.DurablePosition{LSN: 1 << 40})
	m.Await("the revert to be noticed", n.Guard().IsRolledBack)
}
