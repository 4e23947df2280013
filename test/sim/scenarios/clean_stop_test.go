package scenarios

import (
	"fmt"
	"path"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/test/sim/world"
)

// resumeLimit is the virtual time within which a majority with every committed record must take writes.
const resumeLimit = 30 * time.Second

// tryWrites writes a record to each partition of orders, and returns whether all were acknowledged within a limit.
func (in *incident) tryWrites(limit time.Duration) bool {
	client := in.Client(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MetadataMinAge(time.Second))
	defer client.Close()
	results := make(chan error, 3)
	for partition := range int32(3) {
		r := &kgo.Record{Topic: "orders", Partition: partition, Value: []byte("probe")}
		client.Produce(in.w.Context(), r, func(_ *kgo.Record, err error) { results <- err })
	}
	timeout := time.After(limit)
	for range 3 {
		select {
		case err := <-results:
			if err != nil {
				return false
			}
		case <-timeout:
			return false
		}
	}
	return true
}

// stopInTurn stops three nodes. The first lacks committed records, and the last may have records that no other has.
func (in *incident) stopInTurn(order [3]int) {
	in.node(order[0]).Stop()
	in.produce("orders", 6)
	in.node(order[1]).Stop()
	if in.tryWrites(time.Second) {
		in.w.Fatal("one of three nodes has acknowledged a write")
	}
	in.node(order[2]).Stop()
}

func (in *incident) requireService() {
	in.w.Helper()
	if !in.tryWrites(resumeLimit) {
		in.w.Fatalf("the nodes take no writes within %v:\n%s", resumeLimit, in.Run("cluster status").Output())
	}
	in.checkRecords()
}

func TestMajorityServesAfterCleanStop(t *testing.T) {
	stores := map[string]world.StoreState{
		"up": world.StoreUp, "failing": world.StoreFailing, "hanging": world.StoreHanging,
	}
	for _, order := range [][3]int{{3, 2, 1}, {1, 2, 3}, {1, 3, 2}, {2, 1, 3}, {2, 3, 1}, {3, 1, 2}} {
		for _, absent := range order {
			for name, store := range stores {
				t.Run(fmt.Sprintf("stop %v, without %d, store %s", order, absent, name), func(t *testing.T) {
					if order != [3]int{3, 2, 1} || absent == 3 || store == world.StoreFailing {
						skipLongTest(t)
					}
					t.Parallel()
					clitest.Run(t, 1, func(w *world.World) { returnWithout(w, order, absent, store) })
				})
			}
		}
	}
}

func returnWithout(w *world.World, order [3]int, absent int, store world.StoreState) {
	in := newIncident(w, 3, "chronik.archive.url="+world.ArchiveDir)
	in.MustRun("archive status --wait 1m")
	in.stopInTurn(order)
	w.SetStore(store)
	for _, id := range order {
		if id != absent {
			in.node(id).Start()
		}
	}
	in.requireService()
	// The uncommitted records of the last node are no reason for a hold.
	w.SetStore(world.StoreUp)
	in.Start()
	in.AwaitHealthy()
	in.w.Await(func() error { return in.Run("archive status --wait 30s").Err() })
	in.checkRecords()
}

// Node 1 is the only member of the ISR that returns.
func TestWhenCleanStopCounts(t *testing.T) {
	stopCleanly := func(in *incident) { in.stopInTurn([3]int{3, 2, 1}) }
	startBriefly := func(in *incident) {
		in.node(1).Start()
		in.node(3).Start()
		in.w.Must(awaitReady([]*world.Machine{in.node(1), in.node(3)}))
		in.node(3).Stop()
	}
	for name, c := range map[string]struct {
		past   func(*incident)
		serves bool
	}{
		"another stop before it has led": {func(in *incident) {
			stopCleanly(in)
			startBriefly(in)
			in.node(1).Stop()
		}, true},
		"a kill before it has led": {func(in *incident) {
			stopCleanly(in)
			startBriefly(in)
			in.w.Kill(in.node(1))
		}, true},
		"a kill after it has led": {func(in *incident) {
			stopCleanly(in)
			in.node(1).Start()
			in.node(2).Start()
			time.Sleep(resumeLimit)
			in.crash()
		}, false},
		"a clean stop while it waits after a kill": {func(in *incident) {
			in.node(3).Stop()
			in.crash()
			startBriefly(in)
			in.node(1).Stop()
		}, false},
		"files from a copy": {func(in *incident) {
			stopCleanly(in)
			disk, name := in.node(1).Disk(), path.Join(in.node(1).DataDir(), datadir.CleanStopFile)
			content, err := disk.Bytes(name)
			in.w.Must(err)
			in.w.Must(vfs.WriteFile(disk, name, content))
		}, false},
		"a snapshot, and a node that remembers a later run": {func(in *incident) {
			stopCleanly(in)
			disks := in.snapshot()
			in.Start()
			in.AwaitHealthy()
			in.produce("orders", 3)
			time.Sleep(2 * time.Second)
			stopCleanly(in)
			in.node(1).SetDisk(disks[0])
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			clitest.Run(t, 1, func(w *world.World) {
				in := newIncident(w, 3)
				c.past(in)
				in.node(1).Start()
				in.node(3).Start()
				if !c.serves {
					if in.tryWrites(2 * resumeLimit) {
						w.Fatal("node 1 takes writes without its witness")
					}
					in.node(2).Start()
				}
				in.requireService()
			})
		})
	}
}
