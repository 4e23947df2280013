package refill_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/archive/store/storetest"
	"chronik.dev/chronik/broker/brokertest"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
	"chronik.dev/chronik/repair"
	"chronik.dev/chronik/repair/executor"
)

// fixture is a single node or a cluster with an archive, and with the topic "t" of one partition.
type fixture struct {
	*testing.T
	store   *storetest.Memory
	nodes   []*brokertest.Node
	cluster *brokertest.Cluster // nil for a single node

}

var partitionT = []ident.PartitionName{{Topic: "t"}}

// run runs a test in virtual time. The topic has its replicas on the first nodes, and the given settings.
func run(t *testing.T, nodes, replicas int, settings string, test func(f *fixture)) {
	t.Helper()
	t.Parallel()
	brokertest.Run(t, func(t *testing.T) {
		f := &fixture{T: t, store: storetest.NewMemory()}
		ids := []int32{1, 2, 3}
		shared := []string{
			"min.insync.replicas=1", "log.cleaner.backoff.ms=1000", "auto.leader.rebalance.enable=false",
			"chronik.checkpoint.interval.ms=3600000",
		}
		// Compaction waits for checkpoints. The other tests need records that only the WAL has.
		if settings == compacted {
			shared = append(shared, "chronik.checkpoint.interval.ms=1000")
		}
		if strings.Contains(settings, tiered) {
			shared = append(shared, "chronik.checkpoint.interval.ms=1000", "chronik.archive.url=/unused")
		}
		if nodes == 1 {
			f.nodes = append(f.nodes, brokertest.NewNode(t, append(shared, "node.id=1")...))
		} else {
			f.cluster = brokertest.NewCluster(t, ids, shared...)
			f.nodes = append(f.nodes, f.cluster.Nodes[1], f.cluster.Nodes[2], f.cluster.Nodes[3])
		}
		for _, n := range f.nodes {
			n.Options.Archive.Store = f.store
		}
		f.start()
		f.nodes[0].CreateTopicOn("t", [][]int32{ids[:replicas]},
			append(strings.Fields(settings), "segment.bytes=1048576")...)
		test(f)
	})
}

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

// start starts the nodes that are down.
func (f *fixture) start() {
	f.Helper()
	if f.cluster == nil {
		f.nodes[0].Start()
		return
	}
	f.cluster.Start(slices.DeleteFunc([]int32{1, 2, 3}, func(id int32) bool { return f.nodes[id-1].IsRunning() })...)
	f.cluster.AwaitVoters(3)
}

func (f *fixture) stop() {
	for _, n := range f.nodes {
		n.Stop()
	}
}

func (f *fixture) kill() {
	for _, n := range f.nodes {
		n.Kill()
	}
}

func (f *fixture) restart() {
	f.stop()
	f.start()
}

// await waits until get returns want.
func (f *fixture) await(want string, get func() string) {
	f.Helper()
	for began := time.Now(); get() != want; time.Sleep(100 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			f.Fatalf("got %q, want %q; obstacles: %q; incidents:\n%s", get(), want, f.obstacles(), f.incidents())
		}
	}
}

// findLeader returns the node that serves the partition, or nil.
func (f *fixture) findLeader() *brokertest.Node {
	for _, n := range f.running() {
		l, err := n.Log("t", 0)
		if err == nil && l.Err() == nil && n.Unwrap(l).RequiredEpoch() <= l.Epoch {
			return n
		}
	}
	return nil
}

func (f *fixture) leader() *brokertest.Node {
	f.Helper()
	f.await("true", func() string { return fmt.Sprint(f.findLeader() != nil) })
	return f.findLeader()
}

func (f *fixture) running() []*brokertest.Node {
	return slices.DeleteFunc(slices.Clone(f.nodes), func(n *brokertest.Node) bool { return !n.IsRunning() })
}

// write appends a batch for each KEY=VALUE. Each is larger than a block of the disk.
func (f *fixture) write(records string) {
	f.Helper()
	f.leader().Write("t", time.Now(), 5000, strings.Fields(records)...)
}

// writeSegments is like write, but no two values fit into one segment.
func (f *fixture) writeSegments(records string) {
	f.Helper()
	f.leader().Write("t", time.Now(), 600_000, strings.Fields(records)...)
}

func (f *fixture) deleteRecords(before int64) {
	f.Helper()
	l, done := f.leader().LeaderLog("t", 0), make(chan error, 1)
	l.DeleteRecords(before, func(_ int64, err error) { done <- err })
	f.must(<-done)
}

// archive waits until the archive has everything.
func (f *fixture) archive() { time.Sleep(20 * time.Second) }

func (f *fixture) setStoreDown(isDown bool) {
	f.store.SetFault(nil)
	if isDown {
		f.store.SetFault(func(context.Context, store.Operation, string, func() error) error {
			return errors.New("the store is down")
		})
	}
}

// expect waits until the leader serves exactly these records.
func (f *fixture) expect(records string) {
	f.Helper()
	f.await(records, func() string {
		n := f.findLeader()
		if n == nil {
			return "(not served)"
		}
		l := n.PartitionLog("t", 0)
		if _, err := l.Scrub(func(int) error { return nil }); err != nil {
			return "(corrupt)"
		}
		return n.Records("t")
	})
}

// expectDurably also checks the records after a power failure, with the store down.
func (f *fixture) expectDurably(records string) {
	f.Helper()
	f.expect(records)
	time.Sleep(5 * time.Second)
	f.setStoreDown(true)
	for _, n := range f.nodes {
		n.PowerOff()
	}
	f.start()
	f.expect(records)
	if len(f.leader().Image().Topics["t"].Partitions[0].Replicas) == 3 {
		f.cluster.AwaitInSync("t")
	}
	f.setStoreDown(false)
}

func (f *fixture) obstacles() (text string) {
	for _, n := range f.running() {
		for _, b := range n.BlockedReplicas() {
			text += string(b.Obstacle)
		}
	}
	return text
}

func (f *fixture) incidents() (text string) {
	for _, n := range f.nodes {
		_, err := datadir.ReadIncidents(n.Disk, brokertest.DataDir, func(i datadir.Incident) {
			text += i.Message + "; " + i.Next + "\n"
		})
		f.must(err)
	}
	return text
}

func (f *fixture) expectIncident(part string, exists bool) {
	f.Helper()
	f.await(fmt.Sprint(exists), func() string { return fmt.Sprint(strings.Contains(f.incidents(), part)) })
}

// remove deletes a file or directory from the data directory of every node.
func (f *fixture) remove(name string) {
	for _, n := range f.nodes {
		f.must(vfs.RemoveAll(n.Disk, filepath.Join(brokertest.DataDir, name)))
	}
}

// corrupt flips a bit of a text in the files of a directory, on every node.
func (f *fixture) corrupt(dir, text string) {
	f.Helper()
	flips := 0
	for _, n := range f.nodes {
		for _, name := range n.Disk.Files() {
			content, _ := n.Disk.Bytes(name)
			if at := bytes.Index(content, []byte(text)); at >= 0 && strings.Contains(name, dir+"/") {
				f.must(n.Disk.Flip(name, int64(at), 1))
				flips++
			}
		}
	}
	if flips == 0 {
		f.Fatalf("no file in %s has %q", dir, text)
	}
}

// losePacks deletes the packs that have a text.
func (f *fixture) losePacks(text string) {
	for _, name := range f.store.Names() {
		data, err := f.store.Get(f.Context(), name, 0, store.ToEnd)
		f.must(err)
		if bytes.Contains(data, []byte(text)) {
			f.store.Replace(name, nil)
		}
	}
}

// replaceDisk restarts node 1 with an empty disk.
func (f *fixture) replaceDisk() {
	f.nodes[0].Kill()
	f.nodes[0].Disk = vfstest.NewMem(7)
	time.Sleep(10 * time.Second)
	f.start()
}

func (f *fixture) electUnclean() error {
	return f.running()[0].ElectLeaders(f.Context(), partitionT, true)[0]
}

// change plans and applies a change of the first node, and describes the plan's refills and losses of "t".
func (f *fixture) change(verb func(*repair.Draft) error) string {
	f.Helper()
	disk := f.nodes[0].Disk
	open := func() (store.Store, error) { return f.store, nil }
	plan, err := repair.New(repair.Options{FS: disk, Dir: brokertest.DataDir, Verb: "test", Archive: open}, verb)
	f.must(err)
	o := executor.ApplyOptions{FS: disk, Dir: brokertest.DataDir}
	if len(plan.Loss) > 0 {
		o.AcceptLoss = &plan.LossTotal
	}
	_, err = executor.Apply(o, plan)
	f.must(err)
	var parts []string
	for _, r := range plan.Refills {
		parts = append(parts, fmt.Sprintf("refill %d-%d", r.First, r.Last))
	}
	for _, l := range plan.Loss {
		if l.Topic == "t" && l.Count == finding.LossUnknown {
			parts = append(parts, fmt.Sprintf("unknown from %d", l.First))
		} else if l.Topic == "t" {
			parts = append(parts, fmt.Sprintf("lose %d-%d", l.First, l.Last))
		}
	}
	if plan.ArchiveError != "" {
		parts = append(parts, "archive unread")
	}
	return strings.Join(parts, ", ")
}

func (f *fixture) repair(want string) {
	f.Helper()
	if got := f.change(repair.PlanRepair); got != want {
		f.Errorf("the plan says %q, want %q", got, want)
	}
}
