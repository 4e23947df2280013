package restorer_test

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker"
	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/archive/archiver"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/archive/store/storetest"
	"chronik.dev/chronik/broker/brokertest"
	"chronik.dev/chronik/broker/node"
)

// archiveURL names the store of a test, both for the nodes that write it and for those that restore from it.
const archiveURL = "/backup"

// fastArchive takes points and writes manifests quickly. None of its timeouts expires during a test.
var fastArchive = archiver.Timing{
	Point: 100 * time.Millisecond, Manifest: 400 * time.Millisecond, Idle: time.Hour, Failover: time.Hour,
	Upload: time.Hour, Flush: 2 * time.Minute, LowDisk: time.Hour, Internal: time.Hour,
}

func simulate(t *testing.T, test func(t *testing.T)) {
	t.Helper()
	t.Parallel()
	brokertest.Run(t, test)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// archiveTo makes a node write its archive to a store.
func archiveTo(n *brokertest.Node, s store.Store) *brokertest.Node {
	n.Settings = append(n.Settings, "chronik.archive.url="+archiveURL)
	n.Options.Archive = broker.ArchiveOptions{Store: s, Timing: fastArchive}
	return n
}

// startSource starts a single node whose topic "t" has four records, each in a pack of its own.
func startSource(t *testing.T, padding int, settings ...string) (*brokertest.Node, *storetest.Memory) {
	s := storetest.NewRemote()
	n := archiveTo(brokertest.NewNode(t, settings...), s)
	n.Start()
	n.CreateTopic("t", 1, 1, "retention.ms=123456789")
	for _, record := range []string{"a=1", "b=2", "c=3", "d=4"} {
		n.Write("t", time.Now(), padding, record)
		n.FlushArchive()
	}
	return n, s
}

const sourceRecords = "0:a=1 1:b=2 2:c=3 3:d=4"

func expectRecords(t *testing.T, n *brokertest.Node, topic, want string) {
	t.Helper()
	if got := n.Records(topic); got != want {
		t.Errorf("%s has %q on node %d, want %q", topic, got, n.NodeID(), want)
	}
}

// holdDownloads makes the downloads of packs wait, once isDue holds, until release is called. isHeld reports whether
// one is waiting.
func holdDownloads(t *testing.T, s *storetest.Memory, isDue func() bool) (isHeld func() bool, release func()) {
	var held atomic.Bool
	released, resume := context.WithCancel(t.Context())
	s.SetFault(func(ctx context.Context, op store.Operation, name string, perform func() error) error {
		if op == store.Get && strings.HasPrefix(name, "packs/") && isDue() {
			held.Store(true)
			select {
			case <-released.Done():
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		return perform()
	})
	return held.Load, func() {
		s.SetFault(nil)
		resume()
	}
}

// failDownloads makes the downloads of packs fail while isDue holds. The plan of a restore reads packs too.
func failDownloads(s *storetest.Memory, err error, isDue func() bool) {
	s.SetFault(func(_ context.Context, op store.Operation, name string, perform func() error) error {
		if op == store.Get && strings.HasPrefix(name, "packs/") && isDue() {
			return err
		}
		return perform()
	})
}

func beginRestore(t *testing.T, n *brokertest.Node, args operation.TopicRestore) (plan operation.RestorePlan) {
	t.Helper()
	must(t, n.Apply(operation.RestoreTopic, args, &plan))
	return plan
}

func fillProgress(t *testing.T, n *brokertest.Node, plan operation.RestorePlan) (p operation.FillProgress) {
	t.Helper()
	must(t, n.Apply(operation.RestoreStatus, operation.Reveal{ID: plan.ID}, &p))
	return p
}

// awaitFill waits until a restore is ready or has failed, and returns the failure.
func awaitFill(t *testing.T, n *brokertest.Node, plan operation.RestorePlan) string {
	t.Helper()
	var p operation.FillProgress
	brokertest.Await(t, "the end of the fill", func() bool {
		p = fillProgress(t, n, plan)
		return p.Ready || p.Failure != ""
	})
	return p.Failure
}

func mustRestore(t *testing.T, n *brokertest.Node, args operation.TopicRestore) operation.RestorePlan {
	t.Helper()
	plan := beginRestore(t, n, args)
	if failure := awaitFill(t, n, plan); failure != "" {
		t.Fatalf("the restore failed to fill its topics: %s", failure)
	}
	reveal := operation.Reveal{ID: plan.ID, Name: args.Name, Replace: args.Replace}
	must(t, n.Apply(operation.FinishRestore, reveal, nil))
	return plan
}

// newestPoint returns the number of a point that has everything that is committed.
func newestPoint(t *testing.T, n *brokertest.Node) string {
	t.Helper()
	n.FlushArchive()
	encoded, err := n.Operate(t.Context(),
		&operation.Request{Name: operation.RestoreTopic, Arguments: []byte(`{"topic": "t", "name": "unused"}`)})
	must(t, err)
	var plan operation.RestorePlan
	must(t, json.Unmarshal(encoded, &plan))
	return fmt.Sprint(plan.Point)
}

// The node loses power in the middle of a fill. The same request then finds the restore, which ends with every record
// once.
func TestInterruptedTopicRestore(t *testing.T) { simulate(t, testInterruptedTopicRestore) }

func testInterruptedTopicRestore(t *testing.T) {
	n, s := startSource(t, 0)
	args := operation.TopicRestore{Topic: "t", Name: "t", Replace: true, At: newestPoint(t, n)}
	n.Write("t", time.Now(), 0, "e=wrong")
	n.FlushArchive()
	isHeld, release := holdDownloads(t, s, func() bool {
		for _, topic := range n.Image().HiddenTopics {
			var p operation.FillProgress
			id := base64.RawURLEncoding.EncodeToString(topic.ID[:])
			if n.Apply(operation.RestoreStatus, operation.Reveal{ID: id}, &p) == nil && p.Done > 0 {
				return true
			}
		}
		return false
	})
	begun := beginRestore(t, n, args)
	brokertest.Await(t, "a part of the fill", isHeld)
	if n.Apply(operation.FinishRestore, operation.Reveal{ID: begun.ID, Name: "t", Replace: true}, nil) == nil {
		t.Fatal("a partly filled topic was revealed")
	}
	n.PowerOff()
	release()
	n.Start()
	expectRecords(t, n, "t", sourceRecords+" 4:e=wrong")
	if plan := mustRestore(t, n, args); plan.ID != begun.ID {
		t.Errorf("the restore %s began again as %s", begun.ID, plan.ID)
	}
	expectRecords(t, n, "t", sourceRecords)
	if trash := n.Image().Trash(); len(trash) != 1 || trash[0].Hidden.Name != "t" {
		t.Errorf("the trash has %v", trash)
	}
}

// A topic that is restored while a node is down keeps its replicas, unless too few of them could be filled.
func TestRestoreWhileANodeIsDown(t *testing.T) { simulate(t, testRestoreWhileANodeIsDown) }

func testRestoreWhileANodeIsDown(t *testing.T) {
	c, _ := startSourceCluster(t)
	c.Nodes[1].CreateTopicOn("strict", [][]int32{{1, 2, 3}}, "min.insync.replicas=3")
	at := newestPoint(t, c.Nodes[1])
	down := c.Nodes[1].Controller()%3 + 1
	n := c.Nodes[down%3+1]
	c.PowerOff(down)
	c.Await("the node to be fenced", func() bool { return n.Image().Brokers[down].Fenced })

	err := n.Apply(operation.RestoreTopic, operation.TopicRestore{Topic: "strict", Name: "other", At: at}, nil)
	if err == nil || node.AsError(err).Code != kerr.PolicyViolation.Code || len(n.Image().HiddenTopics) > 0 {
		t.Errorf("a restore that needs three live replicas: %v", err)
	}
	plan := mustRestore(t, n, operation.TopicRestore{Topic: "t", Name: "copy", At: at})
	if text := strings.Join(plan.Description, "\n"); !strings.Contains(text, fmt.Sprintf("node %d is down", down)) {
		t.Errorf("the plan does not name the node:\n%s", text)
	}
	c.Start(down)
	c.Await("three replicas in the ISR", func() bool { return len(n.Image().Topics["copy"].Partitions[0].ISR) == 3 })
	expectRecords(t, c.Nodes[down], "copy", sourceRecords)
}

// startSourceCluster starts three nodes whose topic "t" has sourceRecords.
func startSourceCluster(t *testing.T) (*brokertest.Cluster, *storetest.Memory) {
	s := storetest.NewRemote()
	c := brokertest.NewCluster(t, []int32{1, 2, 3}, "min.insync.replicas=2")
	for _, n := range c.Nodes {
		archiveTo(n, s)
	}
	c.Start(1, 2, 3)
	c.AwaitVoters(3)
	c.Nodes[1].CreateTopicOn("t", [][]int32{{1, 2, 3}})
	leader, _ := c.Leader("t")
	leader.Write("t", time.Now(), 0, "a=1", "b=2", "c=3", "d=4")
	leader.FlushArchive()
	return c, s
}

// The restore of a topic waits for a store that is down, and fails for an error that needs an operator.
func TestTopicRestoreAndStoreErrors(t *testing.T) { simulate(t, testTopicRestoreAndStoreErrors) }

func testTopicRestoreAndStoreErrors(t *testing.T) {
	n, s := startSource(t, 0)
	at := newestPoint(t, n)
	failDownloads(s, errors.New("the store is down"), func() bool { return len(n.Image().HiddenTopics) == 1 })
	plan := beginRestore(t, n, operation.TopicRestore{Topic: "t", Name: "copy", At: at})
	time.Sleep(20 * time.Second)
	if p := fillProgress(t, n, plan); p.Ready || p.Failure != "" {
		t.Errorf("while the store is down: %+v", p)
	}
	s.SetFault(nil)
	if failure := awaitFill(t, n, plan); failure != "" {
		t.Errorf("after the outage: %s", failure)
	}
	failDownloads(s, os.ErrNotExist, func() bool { return len(n.Image().HiddenTopics) == 2 })
	plan = beginRestore(t, n, operation.TopicRestore{Topic: "t", Name: "other", At: at})
	if failure := awaitFill(t, n, plan); failure == "" || n.Err() != nil {
		t.Errorf("without its packs, the restore ends with %q, and the node with %v", failure, n.Err())
	}
}
