package broker

import (
	"slices"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/broker/cluster/serving"
	"chronik.dev/chronik/broker/condition"
	"chronik.dev/chronik/broker/coordinator/txn"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/vfs"
)

func (b *Broker) conditionsOf(kind condition.Kind) []condition.Condition {
	return slices.DeleteFunc(b.Conditions(), func(c condition.Condition) bool { return c.Kind != kind })
}

// imageWith returns metadata in which nodes 1 to 3 are running, node 4 is fenced, and topic t has the partitions.
func imageWith(partitions ...metadata.Partition) *metadata.Image {
	return &metadata.Image{
		Brokers: map[int32]*metadata.Broker{1: {}, 2: {}, 3: {}, 4: {Fenced: true}},
		Topics:  map[string]*metadata.Topic{"t": {Name: "t", Partitions: partitions}},
	}
}

func TestUnsyncedReplicas(t *testing.T) {
	image := imageWith(
		metadata.Partition{Replicas: []int32{1, 2}, ISR: []int32{1, 2}},
		metadata.Partition{Replicas: []int32{1, 2}, ISR: []int32{1}},
		metadata.Partition{Replicas: []int32{1, 2}, ISR: []int32{1}, Joining: []int32{2}},
		metadata.Partition{Replicas: []int32{1, 3}, ISR: []int32{1}},
	)
	if got := findUnsyncedReplicas(image, 2); len(got) != 1 || got[0].Count != 1 ||
		!strings.HasSuffix(got[0].Text, "ISR of t-1") {
		t.Errorf("node 2: %+v", got)
	}
	if got := findUnsyncedReplicas(image, 1); got != nil {
		t.Errorf("node 1: %+v", got)
	}
}

func TestStalledReassignments(t *testing.T) {
	ids := func(nodes ...int32) []int32 { return nodes }
	presence := func(node int32) condition.Presence {
		return map[int32]condition.Presence{1: condition.Present, 2: condition.Present, 3: condition.DiskFull}[node]
	}
	for _, c := range []struct {
		leader               int32
		isr, target, joining []int32
		want                 string
	}{
		{1, ids(1), ids(1, 2), ids(2), ""},
		{1, ids(1), ids(1, 2, 4), ids(2), ""}, // two of the three target replicas are enough
		{1, ids(1), ids(1, 2, 4), ids(2, 4), "node 4 is down"},
		{1, ids(1, 2), ids(2, 4), ids(2), "node 4 is down"},
		{1, ids(1), ids(1, 3), ids(3), "the disk of node 3 is full"},
		{1, ids(1), ids(1, 5), ids(5), "node 5 was removed from the cluster"},
		{-1, ids(4), ids(2), ids(2), "there is no leader to copy from"},
	} {
		image := imageWith(metadata.Partition{
			Leader: c.leader, Replicas: append(ids(1, 4), c.joining...), ISR: c.isr, Target: c.target,
			Joining: c.joining,
		})
		got := findStalledReassignments(image, presence, func(string) int { return 2 })
		if (c.want == "") != (len(got) == 0) || (len(got) > 0 && (!strings.HasSuffix(got[0].Text, c.want) ||
			!strings.HasSuffix(got[0].Next, "chronik partition reassign cancel t-0"))) {
			t.Errorf("%+v: %+v", c, got)
		}
	}
}

// A reassignment that is already canceled must not get the advice to cancel it.
func TestStalledCancellation(t *testing.T) {
	presence := func(node int32) condition.Presence {
		return map[int32]condition.Presence{1: condition.Present, 2: condition.Present, 3: condition.DiskFull}[node]
	}
	for node, want := range map[int32]string{
		3: "free disk space on node 3",
		4: "start node 4, or, if it is permanently lost, reassign the replicas of node 4: " +
			"chronik partition reassign plan --out plan.json",
		5: "reassign the replicas of node 5: chronik partition reassign plan --out plan.json",
	} {
		image := imageWith(metadata.Partition{
			Leader: 1, Replicas: []int32{1, node, 2}, ISR: []int32{1}, Target: []int32{1, node}, Joining: []int32{2},
		})
		got := findStalledReassignments(image, presence, func(string) int { return 2 })
		if len(got) != 1 || got[0].Next != want {
			t.Errorf("node %d: %+v, want %q", node, got, want)
		}
	}
}

func TestDuplicateAddresses(t *testing.T) {
	admin := metadata.Endpoint{Name: AdminEndpoint, Host: "admin", Port: 9644}
	at := func(hosts ...string) []metadata.Endpoint {
		all := []metadata.Endpoint{admin}
		for _, host := range hosts {
			all = append(all, metadata.Endpoint{Host: host, Port: 9092})
		}
		return all
	}
	for name, c := range map[string]struct {
		first, second []metadata.Endpoint
		fenced        bool
		want          int
	}{
		"distinct":               {at("a"), at("b"), false, 0},
		"copied configuration":   {at("a"), at("a"), false, 1},
		"only loopback":          {at("127.0.0.1"), at("127.0.0.1"), false, 1},
		"an extra local address": {at("a", "localhost"), at("b", "localhost"), false, 0},
		"replaced node":          {at("a"), at("a"), true, 0},
	} {
		image := &metadata.Image{
			Brokers: map[int32]*metadata.Broker{1: {Listeners: c.first}, 2: {Listeners: c.second, Fenced: c.fenced}},
		}
		if got := findDuplicateAddresses(image); len(got) != c.want {
			t.Errorf("%s: %+v", name, got)
		}
	}
}

// A record from the future blocks retention. It is reported until the records that the advice names are deleted.
func TestBlockedRetention(t *testing.T) {
	t.Parallel()
	b := startBroker(t, vfs.NewMem(1), nil, "log.message.timestamp.after.max.ms=9223372036854775807")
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
	future := b.mustCreate(t, "future")
	appendAt(future, 400*24*time.Hour)
	appendAt(b.mustCreate(t, "skewed"), 10*time.Minute)
	if err := b.storage.Checkpoint(); err != nil { // writes the records to their segments
		t.Fatal(err)
	}
	b.monitor.ScanRetention()
	got := b.conditionsOf(condition.RetentionBlocked)
	if len(got) != 1 || !strings.HasSuffix(got[0].Next, "delete-records future --partition 0 --before 1") {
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
func TestConditionsInCluster(t *testing.T) {
	t.Parallel()
	m := newCluster(t, 1, 2, 3)
	m.awaitThreeVoters()
	m.createReplicated("t")
	m.await("the transaction state topic", func() bool { return m.nodes[1].EnsureTransactionTopic(t.Context()) == nil })
	n, l := m.leader("t")
	m.appendInTxn(l, txn.Producer{ID: 999_999})
	m.await("the hanging transaction", func() bool {
		n, _ = m.leader("t")
		got := n.conditionsOf(condition.TransactionHanging)
		return len(got) == 1 && got[0].Node == n.NodeID() &&
			strings.HasSuffix(got[0].Next, "txn abort --topic t --partition 0 --start-offset 1")
	})
	for id := range m.nodes {
		if id != n.NodeID() {
			m.powerOff(id)
		}
	}
	m.await("the loss of the quorum", func() bool {
		st, got := n.Cluster(t.Context()), n.Conditions()
		responsive := slices.DeleteFunc(st.Nodes, func(node ClusterNode) bool { return !node.Responsive })
		return st.Stale && len(responsive) == 1 && len(got) == 1 && got[0].Kind == condition.NoQuorum
	})
	if h := n.Health(); !h.Ready {
		t.Errorf("conditions changed the readiness: %+v", h)
	}
}

// A node that is ready but outside an ISR says so until it has rejoined. A full disk keeps it outside for the test.
func TestReadyButNotInSync(t *testing.T) {
	t.Parallel()
	m := newCluster(t, 1, 2, 3)
	m.awaitThreeVoters()
	follower := m.createReplicated("t")%3 + 1
	m.fillDisk(follower, 1<<20)
	m.await("the condition", func() bool {
		h := m.nodes[follower].Health()
		return h.Ready && condition.Has(h.Conditions, condition.NotInSync)
	})
	m.nodes[follower].disk.SetLimit(1 << 40)
	m.await("the end of the condition", func() bool { return len(m.nodes[follower].Conditions()) == 0 })
}
