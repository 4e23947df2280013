package scenarios

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/vfs"
)

// In these tests node 1 has the only replica of a partition, and serves it while node 3 is absent.

// writeWithoutNode3 starts nodes 1 and 2, and lets the WAL of node 1 grow past every LSN that node 3 remembers.
func (in *incident) writeWithoutNode3(partition string) {
	in.node(1).Start()
	in.node(2).Start()
	in.w.Must(awaitReady(in.Machines[:2]))
	for i := range 10 {
		in.MustRun(fmt.Sprint("produce solo new", i, " --partition ", partition))
	}
}

func (in *incident) restartNode1() {
	in.w.CutPower(in.node(1))
	in.node(1).Start()
	in.w.Must(awaitReady(in.Machines[:2]))
}

// outdateWithOneWitness stops the nodes after node 1 has taken records of which only node 3 knows. restore makes node 1
// lose them.
func (in *incident) outdateWithOneWitness(restore bool) (partition string) {
	_, partition = in.outdateOnlyReplica()
	in.node(2).Stop()
	time.Sleep(5 * time.Second)
	old := in.snapshot()
	in.MustRun("produce solo lost --partition " + partition)
	time.Sleep(70 * time.Second) // for a checkpoint of node 3
	in.crash()
	if restore {
		in.node(1).SetDisk(old[0])
	}
	return partition
}

func TestAbsentWitnessRevealsRollbackAfterRestarts(t *testing.T) {
	runIncident(t, func(in *incident) {
		partition := in.outdateWithOneWitness(true)
		in.writeWithoutNode3(partition)
		in.restartNode1()
		in.restartNode1()
		in.node(3).Start()
		time.Sleep(30 * time.Second)
		in.w.Must(checkContains(in.node(1).Log(), "the disk was restored to an older state"))
		in.w.Must(checkContains(in.recover(""), "solo", "--accept-loss unknown"))
		in.restartNode1()
		in.checkNoRollback(partition)
	})
}

// After its return, node 3 learns LSNs that are higher than the one at which node 1 had started without it.
func TestReturnOfAbsentNodeIsNoRollback(t *testing.T) {
	t.Parallel()
	for name, isDiskFull := range map[string]bool{"with free space": false, "while the disk is full": true} {
		t.Run(name, func(t *testing.T) {
			runIncident(t, func(in *incident) {
				partition := in.outdateWithOneWitness(false)
				in.writeWithoutNode3(partition)
				in.restartNode1()
				if isDiskFull {
					in.node(1).FailOpens(refuseMemberFile)
				}
				in.node(3).Start()
				time.Sleep(10 * time.Second)
				in.w.Kill(in.node(1))
				in.node(1).FailOpens(func(string) error { return nil })
				in.node(1).Start()
				in.checkNoRollback(partition)
			})
		})
	}
}

// refuseMemberFile is a disk that has no space for a new datadir.MemberFile.
func refuseMemberFile(name string) error {
	if strings.HasSuffix(name, datadir.MemberFile+vfs.TempSuffix) {
		return syscall.ENOSPC
	}
	return nil
}

func (in *incident) checkNoRollback(partition string) {
	in.w.Helper()
	in.AwaitHealthy()
	time.Sleep(5 * time.Second)
	if log := in.node(1).Log(); strings.Contains(log, "older state") {
		in.w.Fatalf("an ordinary restart was taken for a rollback:\n%s", log)
	}
	in.MustRun("produce solo last --partition " + partition)
}
