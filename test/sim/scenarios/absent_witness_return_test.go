package scenarios

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// serveWithoutWitness lets node 1 serve and restart while node 3 is absent. restore is that of outdateWithOneWitness.
func (in *incident) serveWithoutWitness(restore bool) (partition string) {
	partition = in.outdateWithOneWitness(restore)
	in.writeWithoutNode3(partition)
	in.restartNode1()
	return partition
}

// expectRollback checks that a recovery is needed for the records that node 1 has lost.
func (in *incident) expectRollback(partition string) {
	in.w.Helper()
	time.Sleep(30 * time.Second)
	if r := in.Run("produce solo next --timeout 5s --partition " + partition); r.Code == 0 {
		in.w.Fatalf("the rollback went unnoticed; the cluster reports\n%s\nand node 1 has logged\n%s",
			in.Run("cluster status").Output(), in.node(1).Log())
	}
	in.w.Must(checkContains(in.recover(""), "solo", "--accept-loss unknown"))
}

func TestReturnOfAbsentNodeDuringDiskErrorsIsNoRollback(t *testing.T) {
	t.Parallel()
	for delay := range 5 {
		t.Run(fmt.Sprint(delay), func(t *testing.T) {
			runIncident(t, func(in *incident) {
				partition := in.serveWithoutWitness(false)
				time.Sleep(70*time.Second + time.Duration(delay)*200*time.Millisecond)
				in.node(1).RejectWrites(true)
				in.node(3).Start()
				time.Sleep(10 * time.Second)
				if in.node(1).IsRunning() {
					in.w.Kill(in.node(1))
				}
				in.node(1).RejectWrites(false)
				in.node(1).Start()
				time.Sleep(10 * time.Second)
				in.checkNoRollback(partition)
			})
		})
	}
}

func TestKillDuringReturnOfAbsentNode(t *testing.T) {
	t.Parallel()
	for _, restore := range []bool{false, true} {
		for writes := 1; writes <= 9; writes++ {
			t.Run(fmt.Sprintf("restore=%v writes=%d", restore, writes), func(t *testing.T) {
				skipLongTest(t)
				runIncident(t, func(in *incident) {
					partition := in.serveWithoutWitness(restore)
					time.Sleep(70 * time.Second)
					in.node(1).KillAfterWrites(writes)
					in.node(3).Start()
					time.Sleep(10 * time.Second)
					in.node(1).KillAfterWrites(0)
					in.w.CutPower(in.node(1))
					in.node(1).Start()
					if restore {
						in.expectRollback(partition)
					} else {
						in.checkNoRollback(partition)
					}
				})
			})
		}
	}
}

func TestReplacedAbsentNodeIsNoRollback(t *testing.T) {
	t.Parallel()
	for _, isRemoved := range []bool{false, true} {
		t.Run(fmt.Sprint("removed=", isRemoved), func(t *testing.T) {
			runIncident(t, func(in *incident) {
				in.MustRun("topic create solo -p 1 -r 1")
				in.w.Must(in.movePartition("solo", 0, 1))
				time.Sleep(10 * time.Second)
				in.crash()
				in.writeWithoutNode3("0")
				if isRemoved {
					in.MustRun("cluster remove-node 3 --force --yes")
				}
				in.node(3).Wipe()
				in.node(3).Start()
				in.w.Must(awaitReady(in.Machines))
				time.Sleep(time.Minute)
				in.restartNode1()
				time.Sleep(10 * time.Second)
				if log := in.node(1).Log(); strings.Contains(log, "older state") {
					in.w.Fatalf("a restart was taken for a rollback:\n%s", log)
				}
				in.checkRecords()
			})
		})
	}
}

func TestReturnOfAbsentNodeWithBackupIsNoRollback(t *testing.T) {
	runIncident(t, func(in *incident) {
		partition := in.serveWithoutWitness(false)
		in.node(3).Start()
		in.AwaitHealthy()
		in.restartNode1()
		in.checkNoRollback(partition)
		in.awaitArchive()
	}, archiveSetting)
}
