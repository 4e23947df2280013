package scenarios

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

// restoreAllButLast crashes the cluster after further changes, and gives all nodes but the last their earlier disks.
func (in *incident) restoreAllButLast() {
	old := in.snapshot()
	in.produce("orders", 20)
	in.MustRun(fmt.Sprint("topic create later -r ", len(old)))
	in.crash()
	for i, disk := range old[:len(old)-1] {
		in.Machines[i].SetDisk(disk)
	}
}

// Which node campaigns first is a race, so the same disks are started repeatedly.
func TestRestoredMajorityFollowsNewestNode(t *testing.T) {
	runIncident(t, func(in *incident) {
		in.restoreAllButLast()
		disks := in.snapshot()
		for try := range 10 {
			for i, m := range in.Machines {
				m.SetDisk(disks[i].Kill())
			}
			in.node(3).Start()
			time.Sleep(time.Second + time.Duration(try)*170*time.Millisecond)
			in.Start()
			in.AwaitHealthy()
			in.w.Must(in.runAt(1, "topic describe later").Err())
			if missing := in.findMissing("orders"); len(missing) > 0 {
				in.w.Fatalf("start %d: %v are missing", try, missing)
			}
			in.crash()
		}
	})
}

// The newest node is a learner, which cannot be elected, so the restored voters wait for a recovery.
func TestRestoredVotersWaitForNewerLearner(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 3)
		in.AddMachine().Start()
		in.AwaitHealthy()
		in.restoreAllButLast()
		in.node(4).Start()
		time.Sleep(time.Second)
		in.Start()
		time.Sleep(10 * time.Second) // longer than any limited wait
		in.expectWaiting(in.Machines...)
		w.Must(checkContains(in.node(1).Log(), "the newer metadata of node 4", "chronik recover"))
		in.recover("")
		in.AwaitHealthy()
		in.MustRun("topic describe later")
	})
}

// The only node that knows of the rollback fails while node 1 stages a plan on it, so node 1 cancels the plan.
func TestRestoredMajorityWaitsAfterCancelledPlan(t *testing.T) {
	runIncident(t, func(in *incident) {
		if in.killNewestNodeDuringPlans(in.node(1)) == 0 {
			in.w.Errorf("no plan was cancelled")
		}
	})
}

// The only node that knows of the rollback is also the coordinator, so no node is left to cancel the plan.
func TestRestoredMajorityWaitsAfterCoordinatorFails(t *testing.T) {
	runIncident(t, func(in *incident) { in.killNewestNodeDuringPlans(in.node(3)) })
}

// killNewestNodeDuringPlans restores nodes 1 and 2, and applies a plan repeatedly. It kills node 3 at a later write
// each time. Nodes 1 and 2 must then wait, or serve the topic that only node 3 knew. It returns the number of cancelled
// plans.
//
// The coordinator is named, because the command would otherwise choose the node that responds first.
func (in *incident) killNewestNodeDuringPlans(coordinator *world.Machine) (cancelled int) {
	in.restoreAllButLast()
	in.remove(in.node(3), "raft/*.wal")
	disks := in.snapshot()
	for writes := 1; writes < 200; writes *= 3 {
		for i, m := range in.Machines {
			m.SetDisk(disks[i].Kill())
		}
		in.restart()
		_, apply := in.plan("chronik recover --admin " + coordinator.Address(world.AdminPort))
		in.node(3).KillAfterWrites(writes)
		r := in.typeIn(apply + " --timeout 30s")
		time.Sleep(20 * time.Second)
		switch {
		case strings.Contains(r.Stderr, "nothing was changed"):
			cancelled++
			in.expectWaiting(in.node(1), in.node(2))
		case strings.Contains(r.Output(), "committed plan") || in.node(1).IsReady():
			in.w.Must(checkContains(in.runAt(1, "topic list").Output(), "later"))
		default:
			in.expectWaiting(in.node(1), in.node(2))
		}
		in.crash()
	}
	return cancelled
}
