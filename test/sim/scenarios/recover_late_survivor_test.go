package scenarios

import (
	"testing"
	"time"
)

// recoverWithoutStartingLast applies a plan that counts on the last records of node 3, and starts the other nodes.
func (in *incident) recoverWithoutStartingLast(lostFiles ...string) {
	in.recycleWALs()
	in.Start()
	in.AwaitHealthy()
	in.restoreAllButLast()
	in.remove(in.node(3), append(lostFiles, "raft/*.wal")...)
	_, apply := in.plan(in.recoverLine())
	in.w.Must(in.typeIn(apply).Err())
	in.node(1).Start()
	in.node(2).Start()
	time.Sleep(time.Minute)
}

func TestRecoveryWaitsForLateSurvivor(t *testing.T) {
	t.Parallel()
	for name, lostFiles := range map[string][]string{
		"intact logs": nil, "lost log": {"topics/orders-0"}, "lost checkpoint": {"wal/checkpoint.*"},
	} {
		t.Run(name, func(t *testing.T) {
			runOffline(t, 3, func(in *incident) {
				in.recoverWithoutStartingLast(lostFiles...)
				if r := in.Run("produce orders new --partition 0 --timeout 3s"); r.Code == 0 {
					in.w.Fatalf("an offset is used again: %s", r.Output())
				}
				in.Start()
				in.AwaitHealthy()
				in.checkRecords()
			})
		})
	}
}

func TestLateSurvivorCanBeDeclaredLost(t *testing.T) {
	runOffline(t, 3, func(in *incident) {
		in.recoverWithoutStartingLast("topics/orders-0")
		in.isOffline = false
		in.w.Must(checkContains(in.typeIn(in.recoverLine()).Stdout, "--lost 3"))
		// The first plan has counted only the damaged partition, so the loss of the others is unknown.
		in.w.Must(checkContains(in.recover(" --lost 3"), "orders  20    at least 7", "--accept-loss unknown"))
		in.w.Must(checkContains(in.MustRun("produce orders new --partition 0"), "offsets 14-14"))
	})
}
