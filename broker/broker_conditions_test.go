package broker_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	. "chronik.dev/chronik/broker"
	"chronik.dev/chronik/broker/brokertest"

	"chronik.dev/chronik/broker/cluster/serving"
	"chronik.dev/chronik/broker/condition"
	"chronik.dev/chronik/broker/coordinator/txn"
	"chronik.dev/chronik/broker/stats"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

func conditionsOf(b *brokertest.Node, kind condition.Kind) []condition.Condition {
	return slices.DeleteFunc(b.Conditions(), func(c condition.Condition) bool { return c.Kind != kind })
}

// A record from the future blocks retention. It is reported until the records that the advice names are deleted.
func TestBlockedRetention(t *testing.T) { simulate(t, testBlockedRetention) }

func testBlockedRetention(t *testing.T) {
	b := startBroker(t, vfstest.NewMem(1), nil, "log.message.timestamp.after.max.ms=9223372036854775807")
	appendAt := func(l *partition.Log, ahead time.Duration) {
		builder := batch.NewBuilder(batch.None)
		builder.Append(time.Now().Add(ahead).UnixMilli(), nil, []byte("v"), nil)
		raw, err := builder.Bytes(0, 0, -1, -1, -1)
		if err != nil {
			t.Fatal(err)
		}
		done := make(chan error, 1)
		b.Append(serving.LeaderLog{Log: l, Epoch: l.LeaderEpoch()}, raw, AppendOptions{},
			func(_ partition.Appended, err error) { done <- err })
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	}
	future := mustCreate(t, b, "future")
	appendAt(future, 400*24*time.Hour)
	appendAt(mustCreate(t, b, "skewed"), 10*time.Minute)
	if err := b.Storage().Checkpoint(); err != nil { // writes the records to their segments
		t.Fatal(err)
	}
	b.Monitor().ScanRetention()
	got := conditionsOf(b, condition.RetentionBlocked)
	if len(got) != 1 || !strings.HasSuffix(got[0].Next.String(), "delete-records future --partition 0 --before 1") {
		t.Fatalf("%+v", got)
	}
	done := make(chan error, 1)
	future.DeleteRecords(1, func(_ int64, err error) { done <- err })
	if err := <-done; err != nil || len(b.Conditions()) > 0 {
		t.Errorf("after the deletion: %v, %+v", err, b.Conditions())
	}
}

// The leader reports a hanging transaction. Once it has lost the quorum, it reports that instead, and no longer counts
// the other nodes as responsive.
func TestConditionsInCluster(t *testing.T) { simulate(t, testConditionsInCluster) }

func testConditionsInCluster(t *testing.T) {
	m := newCluster(t, 1, 2, 3)
	m.AwaitVoters(3)
	m.createReplicated("t")
	m.Await("the transaction state topic", func() bool { return m.Nodes[1].EnsureTransactionTopic(t.Context()) == nil })
	n, l := m.Leader("t")
	m.appendInTxn(l, txn.Producer{ID: 999_999})
	m.Await("the hanging transaction", func() bool {
		n, _ = m.Leader("t")
		got := conditionsOf(n, condition.TransactionHanging)
		return len(got) == 1 && got[0].Node == n.NodeID() &&
			strings.HasSuffix(got[0].Next.String(), "txn abort --topic t --partition 0 --start-offset 1")
	})
	for _, running := range m.Running() {
		id := running.NodeID()
		if id != n.NodeID() {
			m.PowerOff(id)
		}
	}
	m.Await("the loss of the quorum", func() bool {
		st, got := n.Cluster(t.Context()), n.Conditions()
		responsive := slices.DeleteFunc(st.Nodes, func(n stats.ClusterNode) bool { return n.State != stats.NodeUp })
		return st.Stale && len(responsive) == 1 && len(got) == 1 && got[0].Kind == condition.NoQuorum
	})
	if h := n.Health(); !h.Ready {
		t.Errorf("conditions changed the readiness: %+v", h)
	}
}

// A node that is ready but outside an ISR says so until it has rejoined. A full disk keeps it outside for the test.
func TestReadyButNotInSync(t *testing.T) { simulate(t, testReadyButNotInSync) }

func testReadyButNotInSync(t *testing.T) {
	m := newCluster(t, 1, 2, 3)
	m.AwaitVoters(3)
	follower := m.createReplicated("t")%3 + 1
	m.fillDisk(follower, 1<<20)
	m.Await("the condition", func() bool {
		h := m.Nodes[follower].Health()
		return h.Ready && condition.Has(h.Conditions, condition.NotInSync)
	})
	m.Nodes[follower].Disk.SetLimit(1 << 40)
	m.Await("the end of the condition", func() bool { return len(m.Nodes[follower].Conditions()) == 0 })
}
