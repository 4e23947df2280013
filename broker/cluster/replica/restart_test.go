package replica

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/partition"
)

// commit appends records, one per batch, and waits until each is committed.
func (c *cluster) commit(records int) {
	c.t.Helper()
	for i := range records {
		c.mustComplete(c.leader().append(false, fmt.Sprint("value ", i)))
	}
}

// rollBack stops all nodes, and truncates the logs of the given ones to offset.
func (c *cluster) rollBack(offset int64, nodes ...*node) {
	c.t.Helper()
	for _, n := range c.nodes {
		n.m().Close()
	}
	for _, n := range nodes {
		if err := n.log.Truncate(offset); err != nil {
			c.t.Fatal(err)
		}
	}
}

func (c *cluster) waitBlocked(n *node, obstacle Obstacle) {
	c.t.Helper()
	c.waitFor(fmt.Sprintf("node %d to report %s", n.id, obstacle), func() bool {
		all := n.m().Blocked()
		return len(all) == 1 && all[0].Obstacle == obstacle
	})
}

// TestStaleReplicaDoesNotLead checks that the longest log wins, whichever replicas restart with an older log and
// whichever starts first.
func TestStaleReplicaDoesNotLead(t *testing.T) {
	for _, stale := range [][]int{{0}, {1}, {0, 1}, {0, 2}} {
		for first := range 3 {
			runCluster(t, 2, func(c *cluster) {
				c.commit(10)
				var nodes []*node
				for _, i := range stale {
					nodes = append(nodes, c.nodes[i])
				}
				c.rollBack(3, nodes...)
				for i := range 3 {
					c.nodes[(first+i)%3].start()
				}
				c.commit(1)
				c.checkIdentical(c.nodes...)
				if end := c.nodes[0].log.LogEnd(); end != 11 {
					t.Errorf("replicas %v are stale and %d starts first: %d of 11 records are left", stale, first, end)
				}
			})
		}
	}
}

// withoutThirdNode starts two replicas with an older log while the only intact one is down, and waits for a leader.
func (c *cluster) withoutThirdNode() {
	c.commit(10)
	c.checkIdentical(c.nodes...)
	c.rollBack(3, c.nodes[0], c.nodes[1])
	c.fence(c.nodes[2])
	c.nodes[0].start()
	c.nodes[1].start()
	c.waitBlocked(c.nodes[0], AbsentReplica)
	c.leader()
}

// TestLateReplicaTakesOver checks that the intact replica's records are recovered whenever it returns, as long as
// nothing new was written.
func TestLateReplicaTakesOver(t *testing.T) {
	runCluster(t, 2, func(c *cluster) {
		c.withoutThirdNode()
		c.nodes[2].start()
		c.waitFor("the records on node 1", func() bool { return c.nodes[0].log.HighWatermark() == 10 })
		c.checkIdentical(c.nodes...)
	})
}

// TestFollowerKeepsCommittedRecords checks that a diverged follower truncates committed records only once an operator
// accepts the loss, and that it saves them first.
func TestFollowerKeepsCommittedRecords(t *testing.T) {
	runCluster(t, 2, func(c *cluster) {
		c.withoutThirdNode()
		if accepted, err := c.nodes[1].m().AcceptLoss(c.t.Context(), tID); accepted || err != nil {
			t.Fatalf("a loss was accepted before any replica was blocked: %v, %v", accepted, err)
		}
		c.commit(2)
		late := c.nodes[2]
		late.start()
		c.waitBlocked(late, Diverged)
		c.commit(1)
		if end := late.log.LogEnd(); end != 10 || late.savedTruncation.Load() != nil {
			t.Fatalf("the follower's log ends at offset %d, want 10", end)
		}
		if accepted, err := c.nodes[1].m().AcceptLoss(c.t.Context(), tID); !accepted || err != nil {
			t.Fatalf("the loss was not accepted: %v, %v", accepted, err)
		}
		c.checkIdentical(c.nodes...)
		if kept := late.savedTruncation.Load(); kept == nil || kept.From != 3 || kept.To != 10 || !kept.Committed {
			t.Errorf("kept %+v, want the committed offsets 3 to 9", kept)
		}
		if blocked := late.m().Blocked(); len(blocked) > 0 {
			t.Errorf("still blocked: %+v", blocked)
		}
	})
}

// TestLogStartInsideBatch checks that a follower catches up with a leader whose first batch is partly deleted.
func TestLogStartInsideBatch(t *testing.T) {
	runCluster(t, 2, func(c *cluster) {
		c.commit(2)
		late := c.nodes[2]
		c.isolate(late.id, true)
		c.fence(late)
		c.commit(1)
		l := c.leader()
		c.mustComplete(l.append(false, "a", "b", "c", "d"))
		deleted := make(chan error, 1)
		l.log.DeleteRecords(5, func(_ int64, err error) { deleted <- err })
		c.mustComplete(deleted)
		c.isolate(late.id, false)
		late.register()
		c.waitFor("all replicas in the ISR", func() bool { return len(c.partition().ISR) == 3 })
		c.checkIdentical(c.nodes...)
	})
}

// TestFailingFollower checks that a follower that cannot catch up reports the cause until it has caught up.
func TestFailingFollower(t *testing.T) {
	runCluster(t, 2, func(c *cluster) {
		late := c.nodes[2]
		c.commit(1)
		c.isolate(late.id, true)
		c.fence(late)
		late.disk.SetLimit(1)
		c.mustComplete(c.leader().append(false, strings.Repeat("large", 100_000)))
		c.isolate(late.id, false)
		late.register()
		c.waitBlocked(late, Failing)
		late.disk.SetLimit(0)
		c.checkIdentical(c.nodes...)
		if blocked := late.m().Blocked(); len(blocked) > 0 {
			t.Errorf("still blocked: %+v", blocked)
		}
	})
}

// TestLateReplicaTakesOverFromSuccessor is TestLateReplicaTakesOver after a failover. The new leader does not know that
// its log was never compared with the late replica.
func TestLateReplicaTakesOverFromSuccessor(t *testing.T) {
	runCluster(t, 2, func(c *cluster) {
		c.withoutThirdNode()
		c.waitFor("node 2 to be verified", func() bool {
			s, _ := c.nodes[1].m().localSummary(tID)
			return s.State == Current
		})
		c.command(c.nodes[0], &metapb.ElectLeaders{Partitions: []*metapb.Election{{TopicId: topicID[:], NodeId: 2}}})
		c.leader()
		c.nodes[2].start()
		c.waitFor("the records on node 1", func() bool { return c.nodes[0].log.HighWatermark() == 10 })
	})
}

// TestReplicaRepairedFromLeaderRejoins checks that a replica does not count as diverged if it was absent when the
// leader started serving, and then copied the leader's new records in a repair.
func TestReplicaRepairedFromLeaderRejoins(t *testing.T) {
	runCluster(t, 2, func(c *cluster) {
		c.commit(3)
		c.checkIdentical(c.nodes...)
		c.rollBack(3)
		late := c.nodes[2]
		c.fence(late)
		c.nodes[0].start()
		c.nodes[1].start()
		c.commit(2)
		leader := c.leader()
		if _, err := leader.m().readLocalPiece(late.id, tID, 3); !errors.Is(err, errNotCompared) {
			t.Fatalf("reading from the leader before the comparison: %v, want %v", err, errNotCompared)
		}

		// An offline replica responds to the leader's query, but does not follow before it is repaired.
		epochs, end := late.log.Epochs()
		offline := Summary{Node: late.id, Epochs: epochs, End: end, HighWatermark: end, State: Offline, Corrupt: true}
		epoch := c.partition().LeaderEpoch
		leader.m().findLog(tID).applySurvey(epoch, leader.m().Survey(tID, epoch, []Summary{offline}), NoReport)
		piece, err := leader.m().readLocalPiece(late.id, tID, 3)
		if err != nil {
			t.Fatal(err)
		}
		epoch, copied := c.partition().LeaderEpoch, make(chan error, 1)
		excerpt := partition.Excerpt{Batches: piece.Batches, Epochs: []logstate.EpochEntry{{Epoch: epoch, Start: 3}}}
		late.log.Follow(epoch)
		late.log.AppendReplicated(excerpt, epoch, func(_ int64, err error) { copied <- err })
		c.mustComplete(copied)

		late.start()
		c.waitFor("node 3 in the ISR", func() bool { return len(c.partition().ISR) == 3 })
		if kept := late.savedTruncation.Load(); kept != nil {
			t.Errorf("the replica truncated %+v", kept)
		}
	})
}
