package coordinator

import (
	"testing"
	"testing/synctest"

	"chronik.dev/chronik/broker/coordinator/group"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// TestNewEpoch: a commit from an older leader epoch that is still in flight during a reload is acknowledged and loaded.
// A commit that arrives after the epoch change is rejected.
func TestNewEpoch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(newMemoryStore())
		n.load(t)
		p := PartitionFor("g", n.store.count)
		n.store.held = true
		flying := make(chan *kmsg.OffsetCommitResponse, 1)
		n.OffsetCommit(Client{}, commitRequest("g", "t", 0, 5), func(r *kmsg.OffsetCommitResponse) { flying <- r })
		synctest.Wait()

		n.store.mu.Lock()
		n.store.epoch = 1
		n.store.mu.Unlock()
		if code := n.commit("g", "t", 0, 6); code != group.NotCoordinator {
			t.Errorf("a commit in an older epoch: %d", code)
		}
		n.Load(p, 1)
		synctest.Wait()
		if got := n.fetch("g", "t", 0); got != -2 {
			t.Errorf("offset %d before the groups are loaded", got)
		}
		n.store.release()
		if r := <-flying; r.Topics[0].Partitions[0].ErrorCode != 0 {
			t.Errorf("the commit in flight: %+v", r)
		}
		n.load(t)
		if got := n.fetch("g", "t", 0); got != 5 {
			t.Errorf("offset %d, acknowledged was 5", got)
		}
		n.Load(p, 0) // an older epoch changes nothing
		if code := n.commit("g", "t", 0, 8); code != group.None {
			t.Errorf("in the new epoch: %d", code)
		}
		n.Close()
	})
}

// TestUnconfirmedAppendReloads: after an append that timed out but stays in the log, the coordinator serves what the
// log says, as its successor would.
func TestUnconfirmedAppendReloads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(newMemoryStore())
		defer n.Close()
		n.load(t)
		n.store.late = true
		if code := n.commit("g", "t", 0, 5); code != group.NotAvailable {
			t.Errorf("a commit that timed out: error code %d", code)
		}
		synctest.Wait()
		if got := n.fetch("g", "t", 0); got != 5 {
			t.Errorf("the offset is %d, and the log has 5", got)
		}
	})
}

// TestNoWriteFollowsUnconfirmedAppend lets a second member join while the write of the first one times out. The group
// is rolled back to no members, so a write of the second join would give the same partitions to both.
func TestNoWriteFollowsUnconfirmedAppend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(newMemoryStore())
		defer n.Close()
		n.load(t)
		n.store.late = true
		n.store.held = true
		for _, member := range []string{"first", "second"} {
			join := kmsg.NewPtrConsumerGroupHeartbeatRequest()
			join.Group = "g"
			join.MemberID = member
			join.RebalanceTimeoutMillis = 1000
			join.SubscribedTopicNames = []string{"t"}
			join.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
			n.ConsumerGroupHeartbeat(Client{}, join, func(r *kmsg.ConsumerGroupHeartbeatResponse) {
				if group.Code(r.ErrorCode) != group.NotAvailable {
					t.Errorf("the join of %s has the error code %d, want %d", member, r.ErrorCode, group.NotAvailable)
				}
			})
			synctest.Wait()
		}
		n.store.release()
		synctest.Wait()
		described := call(n.ConsumerGroupDescribe, &kmsg.ConsumerGroupDescribeRequest{Groups: []string{"g"}})
		if members := described.Groups[0].Members; len(members) != 1 {
			t.Errorf("the reloaded group has the members %+v, want only the first", members)
		}
	})
}
