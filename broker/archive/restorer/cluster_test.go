package restorer_test

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/broker/archive/restorer"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/brokertest"
	"chronik.dev/chronik/broker/coordinator/txn"
)

// restoreFrom makes a node restore a cluster from a store.
func restoreFrom(n *brokertest.Node, s store.Store) *brokertest.Node {
	n.Options.Restore = &restorer.Options{URL: archiveURL, Store: s}
	return n
}

func awaitRestore(t *testing.T, n *brokertest.Node) error {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	return n.AwaitRestore(ctx)
}

// A restored cluster has the records and the settings of its point, no open transaction, and new producer IDs.
func TestClusterRestore(t *testing.T) { simulate(t, testClusterRestore) }

func testClusterRestore(t *testing.T) {
	source, s := startSource(t, 0)
	earlier, err := strconv.ParseUint(newestPoint(t, source), 10, 64)
	must(t, err)
	used, err := source.NextProducerID(t.Context())
	must(t, err)
	source.Write("t", time.Now(), 0, "e=5")
	source.WriteInTxn("t", time.Now(), txn.Producer{ID: used}, 0, "open")
	source.FlushArchive()
	source.PowerOff()

	n := restoreFrom(brokertest.NewNode(t), s)
	n.Start()
	must(t, awaitRestore(t, n))
	l := n.LeaderLog("t", 0)
	brokertest.Await(t, "the end of the open transaction", func() bool { return l.LastStable() == l.LogEnd() })
	expectRecords(t, n, "t", sourceRecords+" 4:e=5 5:open 6:ABORT")
	if got := n.Image().Topics["t"].Configs["retention.ms"]; got != "123456789" {
		t.Errorf("retention.ms is %q", got)
	}
	if id, err := n.NextProducerID(t.Context()); err != nil || id <= used {
		t.Errorf("the next producer ID is %d (%v), but the source has assigned %d", id, err, used)
	}
	// The option stays set, and does not restore again.
	n.Write("t", time.Now(), 0, "f=6")
	n.PowerOff()
	n.Start()
	must(t, awaitRestore(t, n))
	expectRecords(t, n, "t", sourceRecords+" 4:e=5 5:open 6:ABORT 7:f=6")

	n = restoreFrom(brokertest.NewNode(t), s)
	n.Options.Restore.When.Point = earlier
	n.Start()
	must(t, awaitRestore(t, n))
	expectRecords(t, n, "t", sourceRecords)
}

// The takeover waits until every node has filled its replicas, also one that loses power during its fill.
func TestClusterRestoreWaitsForAllNodes(t *testing.T) {
	simulate(t, testClusterRestoreWaitsForAllNodes)
}

func testClusterRestoreWaitsForAllNodes(t *testing.T) {
	source, s := startSourceCluster(t)
	for id := range source.Nodes {
		source.PowerOff(id)
	}
	c := brokertest.NewCluster(t, []int32{1, 2, 3})
	for _, n := range c.Nodes {
		restoreFrom(n, s)
	}
	slow := &gatedStore{Store: s, opened: make(chan struct{})}
	restoreFrom(c.Nodes[3], slow)
	c.Start(1, 2, 3)
	c.Await("two filled replicas", func() bool {
		return slices.Equal(c.Nodes[1].RestoreProgress().WaitingFor, []int32{3})
	})
	time.Sleep(3 * time.Second)
	if c.Nodes[1].Image().Restore == nil {
		t.Fatal("the restore has ended before node 3 has filled its replica")
	}
	c.PowerOff(3)
	close(slow.opened)
	c.Start(3)
	for _, n := range c.Running() {
		must(t, awaitRestore(t, n))
		expectRecords(t, n, "t", sourceRecords)
	}

	// A smaller cluster gets as many replicas as it has nodes.
	single := restoreFrom(brokertest.NewNode(t), s)
	single.Start()
	must(t, awaitRestore(t, single))
	expectRecords(t, single, "t", sourceRecords)
}

// A restore that does not fit changes nothing, so the same directory can be used when it has room.
func TestClusterRestoreNeedsRoom(t *testing.T) { simulate(t, testClusterRestoreNeedsRoom) }

func testClusterRestoreNeedsRoom(t *testing.T) {
	source, s := startSource(t, 900_000)
	source.PowerOff()
	n := restoreFrom(brokertest.NewNode(t, "chronik.disk.reserve.bytes=67108864"), s)
	n.Disk.SetLimit(66 << 20) // 2 MiB above the reserve, for 3.6 MB of records
	err := n.TryStart(t.Context())
	if e, ok := errors.AsType[*restorer.Error](err); !ok || e.HasBegun || !errors.Is(err, restorer.ErrNoRoom) {
		t.Fatalf("the startup ends with %v", err)
	}
	n.Disk.SetLimit(80 << 20)
	n.Start()
	must(t, awaitRestore(t, n))
	expectRecords(t, n, "t", sourceRecords)
}

// A restore outlasts an outage of the store, unless it must fail fast. It then continues at the next startup.
func TestClusterRestoreDuringOutage(t *testing.T) { simulate(t, testClusterRestoreDuringOutage) }

func testClusterRestoreDuringOutage(t *testing.T) {
	source, s := startSource(t, 0)
	source.PowerOff()
	patient := restoreFrom(brokertest.NewNode(t), s)
	hasty := restoreFrom(brokertest.NewNode(t), s)
	hasty.Options.Restore.FailFast = true
	must(t, errors.Join(patient.Open(t.Context()), hasty.Open(t.Context())))
	failDownloads(s, errors.New("the store is down"), func() bool { return true })
	must(t, errors.Join(patient.Register(t.Context()), hasty.Register(t.Context())))
	err := awaitRestore(t, hasty)
	if e, ok := errors.AsType[*restorer.Error](hasty.Err()); err == nil || !ok || !e.HasBegun {
		t.Errorf("the restore that must fail fast ends with %v, and its node with %v", err, hasty.Err())
	}
	if patient.Err() != nil || patient.Image().Restore == nil {
		t.Errorf("the other restore has ended: %v", patient.Err())
	}
	hasty.PowerOff()
	s.SetFault(nil)
	hasty.Start()
	for _, n := range []*brokertest.Node{patient, hasty} {
		must(t, awaitRestore(t, n))
		expectRecords(t, n, "t", sourceRecords)
	}
}

// gatedStore makes the downloads of packs wait until opened is closed.
type gatedStore struct {
	store.Store
	opened chan struct{}
}

func (s *gatedStore) Get(ctx context.Context, name string, offset, length int64) ([]byte, error) {
	if strings.HasPrefix(name, "packs/") {
		select {
		case <-s.opened:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return s.Store.Get(ctx, name, offset, length)
}
