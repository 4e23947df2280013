package broker_test

import (
	"math"
	"testing"
	"time"

	. "chronik.dev/chronik/broker"

	"chronik.dev/chronik/broker/budget"
	"chronik.dev/chronik/broker/cluster/serving"
	"chronik.dev/chronik/broker/coordinator"
	"chronik.dev/chronik/broker/coordinator/txn"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/ident"
)

// appendInTxn appends a record to a producer's transaction.
func (m *testCluster) appendInTxn(l serving.LeaderLog, producer txn.Producer) {
	m.t.Helper()
	b := batch.NewBuilder(batch.None)
	b.SetFlags(batch.FlagTransactional)
	b.Append(time.Now().UnixMilli(), nil, []byte("v"), nil)
	raw, err := b.Bytes(0, 0, producer.ID, producer.Epoch, 0)
	if err != nil {
		m.t.Fatal(err)
	}
	done := make(chan error, 1)
	l.Append(raw, partition.AppendInfo{LeaderEpoch: l.Epoch, InTxn: true, TxnVerifiedAt: math.MaxInt64},
		func(_ partition.Appended, err error) { done <- err })
	if err := <-done; err != nil {
		m.t.Fatal(err)
	}
}

// Two producers with open transactions are idle. The partition leader aborts the transaction that no coordinator knows,
// and leaves the other to its coordinator. It aborts neither before the timeout.
func TestHangingTransaction(t *testing.T) { simulate(t, testHangingTransaction) }

func testHangingTransaction(t *testing.T) {
	m := newCluster(t, 1, 2, 3)
	m.AwaitVoters(3)
	if r := m.Nodes[1].CreateTopics(t.Context(), []TopicSpec{{Name: "t", Partitions: 1, ReplicationFactor: 3}},
		false)[0]; r.Err != nil {
		t.Fatal(r.Err)
	}
	m.Await("the transaction state topic", func() bool { return m.Nodes[1].EnsureTransactionTopic(t.Context()) == nil })
	var known txn.Producer
	m.Await("a producer of a transactional id", func() bool {
		n := m.Nodes[1]
		if _, at := n.FindCoordinator(metadata.TransactionTopic, "known"); m.Nodes[at] != nil {
			n = m.Nodes[at]
		}
		got := make(chan txn.Code, 1)
		n.Transactions().InitProducerID(budget.Client{}, "known", 60_000, txn.NoProducer,
			func(p txn.Producer, code txn.Code) {
				known = p
				got <- code
			})
		return <-got == txn.None
	})
	n, l := m.Leader("t")
	m.Await("the partition in the transaction", func() bool {
		got := make(chan txn.Code, 1)
		n.AddPartitionsToTxn(coordinator.AddPartitionsRequest{
			ID: "known", Producer: known, Partitions: []ident.PartitionName{{Topic: "t"}},
		},
			func(code txn.Code) { got <- code })
		return <-got == txn.None
	})
	lost := txn.Producer{ID: 999_999, Epoch: 3}
	m.appendInTxn(l, lost)
	m.appendInTxn(l, known)
	open := func(id int64) bool {
		for _, p := range l.Producers() {
			if p.ID == id {
				return p.TxnStart >= 0
			}
		}
		return false
	}
	n.Txns().AbortHangingTransactions(time.Now().UnixMilli())
	if !open(lost.ID) || !open(known.ID) {
		t.Fatal("a transaction was aborted before its timeout")
	}
	m.Await("the abort of the hanging transaction", func() bool {
		n.Txns().AbortHangingTransactions(time.Now().Add(time.Hour).UnixMilli())
		return !open(lost.ID)
	})
	if !open(known.ID) || l.LastStable() != 1 {
		t.Errorf("the transaction that has a coordinator is open: %v; the last stable offset is %d", open(known.ID),
			l.LastStable())
	}
	if got := n.Stats().Incidents["transaction-hung"]; got != 1 {
		t.Errorf("%d incidents, want 1", got)
	}
}
