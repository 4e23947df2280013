package integration

import (
	"testing"
	"time"

	"chronik.dev/chronik/broker/cluster/controller"
	"chronik.dev/chronik/broker/cluster/guard"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/cluster/peerpb"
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

// obsoleteResponse is that of a late witness, whose position precedes every registration.
func obsoleteResponse(lsn uint64) guard.ProbeResult {
	return guard.ProbeResult{
		Node: peer.Node{ID: 9, Member: 9}, BeatResponse: &peerpb.BeatResponse{HighestLsn: lsn, HighestRaftIndex: 1},
	}
}

// A late witness of an earlier, registered rollback must not hide a later revert of the running machine.
func TestRevertIsNoticedAfterObsoleteWitness(t *testing.T) {
	t.Parallel()
	for name, hasWitness := range map[string]bool{"without a late witness": false, "with a late witness": true} {
		simulateCase(t, name, func(t *testing.T) {
			m := newCluster(t, 1, 2, 3)
			id, leader := m.restartAfterRollback()
			n, observer := m.Nodes[id], m.Nodes[leader]
			if hasWitness {
				n.Guard().VerifyResponse(obsoleteResponse(1))
			}
			time.Sleep(time.Minute)
			if n.Guard().IsRolledBack() {
				t.Fatal("the node reports a rollback before the revert")
			}
			ahead := controller.DurablePosition{LSN: 1 << 40}
			observer.Heartbeats().Positions().Observe(n.Identity().DirectoryID, ahead)
			time.Sleep(10 * time.Second)
			if !n.Guard().IsRolledBack() {
				t.Error("a peer remembers an LSN after the end of the WAL, and the node reports no rollback")
			}
		})
	}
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
	n.Guard().VerifyResponse(obsoleteResponse(obsolete.LSN))
	witness.Heartbeats().SendHeartbeats()
	m.StartOn(map[int32]*vfstest.Mem{id: m.PowerOff(id)})
	if m.Nodes[id].Guard().IsRolledBack() {
		t.Error("the node reports the registered rollback again")
	}
}
