package coordinator

import (
	"testing"
	"testing/synctest"

	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/coordinator/group"
	"chronik.dev/chronik/broker/storage/batch"
)

// TestMarkedWhileLoading: a marker that is written after the loader has read the log end offset is still applied.
func TestMarkedWhileLoading(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(newMemoryStore())
		n.load(t)
		req := &kmsg.TxnOffsetCommitRequest{Version: 5, TransactionalID: "x", Group: "g", ProducerID: 7, Generation: -1,
			Topics: []kmsg.TxnOffsetCommitRequestTopic{
				{Topic: "t", Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: 42, LeaderEpoch: -1}}}}}
		committed := make(chan *kmsg.TxnOffsetCommitResponse, 1)
		n.TxnOffsetCommit(Client{}, req, 0, func(r *kmsg.TxnOffsetCommitResponse) { committed <- r })
		if r := <-committed; r.Topics[0].Partitions[0].ErrorCode != 0 {
			t.Fatalf("commit: %+v", r)
		}
		if got := n.fetch("g", "t", 0); got != -1 {
			t.Errorf("before the marker: %d", got)
		}
		n.Close()
		n.store.blocked = make(chan struct{})
		n = startNode(n.store)
		defer n.Close()
		synctest.Wait()
		n.ApplyMarker(PartitionFor("g", n.store.count), 7, 1, true)
		close(n.store.blocked)
		n.load(t)
		synctest.Wait()
		if got := n.fetch("g", "t", 0); got != 42 {
			t.Errorf("after the marker: %d", got)
		}
	})
}

// commitInTxn commits offset 42 of partition t-0 for the group "g" in a transaction of producer 7.
func (n *node) commitInTxn(member string, generation int32) group.Code {
	return n.commitInTxnOf(7, member, generation)
}

func (n *node) commitInTxnOf(producer int64, member string, generation int32) group.Code {
	req := &kmsg.TxnOffsetCommitRequest{
		Version: 5, TransactionalID: "x", Group: "g", ProducerID: producer, MemberID: member, Generation: generation,
		Topics: []kmsg.TxnOffsetCommitRequestTopic{
			{Topic: "t", Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: 42, LeaderEpoch: -1}}},
		},
	}
	done := make(chan *kmsg.TxnOffsetCommitResponse, 1)
	n.TxnOffsetCommit(Client{}, req, 0, func(r *kmsg.TxnOffsetCommitResponse) { done <- r })
	return group.Code((<-done).Topics[0].Partitions[0].ErrorCode)
}

// endTxn writes the marker of producer 7 to the partition of the group "g".
func (n *node) endTxn(commit bool) {
	p := PartitionFor("g", n.store.count)
	marker := batch.Marker{Commit: commit}.Encode(0, 7, 0)
	n.store.Append(p, 0, marker, -1, func(at int64, _ error) { n.ApplyMarker(p, 7, at, commit) })
	synctest.Wait()
}

// TestTxnOffsetCommitBeforeSync: between JoinGroup and SyncGroup, only a plain commit is REBALANCE_IN_PROGRESS.
func TestTxnOffsetCommitBeforeSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(newMemoryStore())
		defer n.Close()
		n.load(t)
		joined := n.join(3, "g", "", nil)
		plain := commitRequest("g", "t", 0, 1)
		plain.MemberID, plain.Generation = joined.MemberID, joined.Generation
		code := call(n.offsetCommit, plain).Topics[0].Partitions[0].ErrorCode
		if code != int16(group.RebalanceInProgress) {
			t.Errorf("plain commit: error code %d", code)
		}
		if code := n.commitInTxn(joined.MemberID, joined.Generation-1); code != group.IllegalGeneration {
			t.Errorf("transactional commit of the previous generation: error code %d", code)
		}
		if code := n.commitInTxn(joined.MemberID, joined.Generation); code != group.None {
			t.Errorf("transactional commit: error code %d", code)
		}
	})
}

// TestDeleteOffsetsOfOpenTransaction: deleted offsets do not return when the transaction that wrote them commits.
func TestDeleteOffsetsOfOpenTransaction(t *testing.T) {
	for name, remove := range map[string]func(*node) int16{
		"DeleteGroups": func(n *node) int16 {
			return call(n.DeleteGroups, &kmsg.DeleteGroupsRequest{Groups: []string{"g"}}).Groups[0].ErrorCode
		},
		"OffsetDelete": func(n *node) int16 { return call(n.OffsetDelete, offsetDeleteRequest("g", "t", 0)).ErrorCode },
	} {
		synctest.Test(t, func(t *testing.T) {
			n := startNode(newMemoryStore())
			defer func() { n.Close() }()
			n.load(t)
			if commit, deletion := n.commitInTxn("", -1), remove(n); commit != group.None || deletion != 0 {
				t.Fatalf("%s: error codes %d and %d", name, commit, deletion)
			}
			n.endTxn(true)
			before := n.fetch("g", "t", 0)
			n = n.restart(t)
			if after := n.fetch("g", "t", 0); before != -1 || after != -1 {
				t.Errorf("%s: the offset is %d, and %d after a restart", name, before, after)
			}
		})
	}
}

// TestTxnOffsetsFollowTheLog: an offset counts once its transaction commits, unless a later record has replaced it,
// and a restart reads the same from the log. Until the marker, require_stable gets UNSTABLE_OFFSET_COMMIT.
func TestTxnOffsetsFollowTheLog(t *testing.T) {
	for _, c := range []struct {
		commit, replaced bool
		want             int64
	}{{true, false, 42}, {false, false, 1}, {true, true, 2}} {
		synctest.Test(t, func(t *testing.T) {
			n := startNode(newMemoryStore())
			defer func() { n.Close() }()
			n.load(t)
			n.commit("g", "t", 0, 1)
			n.commitInTxn("", -1)
			if c.replaced {
				n.commit("g", "t", 0, 2)
			}
			stable := fetch(7, "g", "t", 0)
			stable.RequireStable = true
			if p := call(n.OffsetFetch, stable).Topics[0].Partitions[0]; p.ErrorCode != 88 {
				t.Errorf("%+v: before the marker: %+v", c, p)
			}
			n.endTxn(c.commit)
			before := n.fetch("g", "t", 0)
			n = n.restart(t)
			if after := n.fetch("g", "t", 0); before != c.want || after != c.want {
				t.Errorf("%+v: the offset is %d, and %d after a restart", c, before, after)
			}
		})
	}
}

// TestOffsetOfTwoTransactions: an offset stays unstable until the last transaction that may change it has ended.
func TestOffsetOfTwoTransactions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(newMemoryStore())
		defer n.Close()
		n.load(t)
		n.commitInTxnOf(7, "", -1)
		n.commitInTxnOf(8, "", -1)
		n.endTxn(true)
		stable := fetch(7, "g", "t", 0)
		stable.RequireStable = true
		if p := call(n.OffsetFetch, stable).Topics[0].Partitions[0]; p.ErrorCode != 88 {
			t.Errorf("after the first marker: %+v", p)
		}
	})
}

// TestTxnOffsetCommitDuringDelete: a group that is being deleted rejects transactional offsets.
func TestTxnOffsetCommitDuringDelete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(newMemoryStore())
		defer n.Close()
		n.load(t)
		n.commit("g", "t", 0, 1)
		n.store.held = true
		n.DeleteGroups(&kmsg.DeleteGroupsRequest{Groups: []string{"g"}}, func(*kmsg.DeleteGroupsResponse) {})
		code := make(chan group.Code, 1)
		go func() { code <- n.commitInTxn("", -1) }()
		synctest.Wait()
		n.store.release()
		if got := <-code; got != group.NotAvailable {
			t.Fatalf("error code %d", got)
		}
		n.endTxn(true)
	})
}

// TestTxnOffsetCommitInConsumerGroup: in a group of the consumer protocol, a transactional commit needs a member epoch
// since which the member has owned the partition.
func TestTxnOffsetCommitInConsumerGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(newMemoryStore(), "group.consumer.assignment.interval.ms=0")
		defer n.Close()
		n.load(t)
		s := newScenario(func() target { return n.roundTrip })
		subscribe := func(r *kmsg.ConsumerGroupHeartbeatRequest) { r.SubscribedTopicNames = []string{"t"} }
		member := &consumer{s: s, group: "g", id: "member"}
		member.joins("join", subscribe)
		firstEpoch := member.epoch
		check := func(what string, epoch int32, want group.Code, wantOffset int64) {
			t.Helper()
			code := n.commitInTxn(member.id, epoch)
			n.endTxn(true)
			if offset := n.fetch("g", "t", 0); code != want || offset != wantOffset {
				t.Errorf("%s: error code %d and offset %d, want %d and %d", what, code, offset, want, wantOffset)
			}
		}

		successor := &consumer{s: s, group: "g", id: "successor"}
		member.beats("leave", -1, false)
		successor.joins("join", subscribe)
		check("a member that has been replaced", firstEpoch, group.UnknownMemberID, -1)

		successor.beats("leave", -1, false)
		member.joins("join again", subscribe)
		check("the epoch before the partition was reassigned", firstEpoch, group.IllegalGeneration, -1)
		check("a future epoch", member.epoch+1, group.IllegalGeneration, -1)
		check("the current epoch", member.epoch, group.None, 42)
	})
}
