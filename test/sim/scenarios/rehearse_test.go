package scenarios

import (
	"fmt"
	"path"
	"strconv"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/test/sim/world"
)

// The points have a tiered topic, a compacted one, records that have expired since, and an open transaction.
func TestRehearsalPassesAtEveryPoint(t *testing.T) {
	runWithHistory(t, func(in *incident) {
		w := in.w
		in.MustRun("topic create users --partitions 1 --set cleanup.policy=compact --set segment.ms=1000 " +
			"--set min.cleanable.dirty.ratio=0.01")
		in.MustRun("topic create brief --partitions 1 --set retention.ms=10000")
		teller := in.Client(kgo.DefaultProduceTopic("events"), kgo.TransactionalID("teller"))
		defer teller.Close()
		for round := range 3 {
			w.Must(teller.BeginTransaction())
			w.Must(teller.ProduceSync(w.Context(), kgo.StringRecord("open")).FirstErr())
			in.MustRun("produce users -k key a b")
			in.MustRun("produce brief a b")
			time.Sleep(20 * time.Second)
			w.Must(teller.EndTransaction(w.Context(), round != 1))
		}
		in.MustRun("archive status --wait 30s")
		in.Stop()
		time.Sleep(time.Minute)

		rehearse := "archive rehearse " + world.ArchiveDir + " --work-dir " + path.Dir(in.node(1).DataDir())
		newest, err := strconv.Atoi(plannedPoint.FindStringSubmatch(in.runTool(rehearse + " --plan -o json"))[1])
		w.Must(err)
		for point := 1; point <= newest; point++ {
			in.runTool(fmt.Sprint(rehearse, " --at ", point))
		}
		for _, record := range []string{"events:0:8", "events:0:10", "users:0:3", "brief:0:3"} {
			in.runTool(rehearse + " --at " + record)
		}
	})
}
