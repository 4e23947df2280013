package scenarios

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

// A member needs a plan for other damage, and also lacks a segment that the other replicas have. The plan must not put
// an empty batch in its place, because the node would then never fetch the records.
func TestRepairLeavesGapToOtherReplicas(t *testing.T) {
	t.Parallel()
	for name, otherDamage := range map[string]string{
		"wal": "wal", "checkpoint": "wal/checkpoint.*", "only-replica": "topics/alone-*",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			clitest.Run(t, 1, func(w *world.World) {
				c := w.NewCluster(3, clitest.Settings...)
				c.Start()
				c.AwaitHealthy()
				c.MustRun("topic create orders --set segment.ms=1000")
				c.MustRun("topic create alone --partitions 3 --replication-factor 1 --set min.insync.replicas=1")
				for i, value := range []string{"first", "second", "third"} {
					c.MustRun("produce orders " + value)
					c.MustRun(fmt.Sprint("produce alone x --partition ", i))
					time.Sleep(3 * time.Second)
				}
				// The WAL moves on, so that it no longer has the records.
				for range 6 {
					c.MustRun("produce filler --create " + strings.Repeat("x", 50_000))
				}
				c.Stop()
				m := c.Machines[2]
				m.RemoveFiles(m.DataDir(), otherDamage)
				w.Must(m.Disk().Remove(m.DataDir() + "/topics/orders-0/" + segment.Log.Name(1)))
				plan := "repair plan " + m.DataDir()
				consent := lossToAccept.FindString(w.Exec(world.Command{Line: plan}).Stdout)
				r := w.Exec(world.Command{Line: plan + " --apply " + consent})
				w.Must(errors.Join(r.Err(), checkContains(r.Stdout, "orders-0 is left to the node")))
				c.Start()
				c.AwaitHealthy()
				c.Stop()
				r = w.Exec(world.Command{Line: "wal dump --records " + m.DataDir() + "/topics/orders-0"})
				w.Must(checkContains(r.Output(), "first", "second", "third"))
			})
		})
	}
}
