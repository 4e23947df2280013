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
	in.writeSolo(partition, 1)   // a change of the metadata would reveal the rollback by itself
	time.Sleep(70 * time.Second) // for a checkpoint of node 3
	in.crash()
	if restore {
		in.node(1).SetDisk(old[0])
	}
	return partition
}

func TestAbsentWitnessRevealsRollbackAfterRestarts(t *testing.T) {
	runIncident(t, func(in *incident) {
		partition := in.serveWithoutWitness(true)
		in.restartNode1()
		in.node(3).Start()
		in.expectRollback(partition)
		in.restartNode1()
		in.checkNoRollback(partition)
	})
}

// After its return, node 3 learns LSNs that are higher than those at which node 1 had started without it.
func TestReturnOfAbsentNodeIsNoRollback(t *testing.T) {
	runIncident(t, func(in *incident) {
		partition := in.serveWithoutWitness(false)
		in.node(3).Start()
		time.Sleep(10 * time.Second)
		in.restartNode1()
		in.checkNoRollback(partition)
	})
}

func TestStartIsRecordedAfterFullDisk(t *testing.T) {
	runIncident(t, func(in *incident) {
		partition := in.outdateWithOneWitness(true)
		in.node(1).FailOpens(refuseMemberFile)
		in.writeWithoutNode3(partition)
		in.node(1).FailOpens(func(string) error { return nil })
		time.Sleep(2 * time.Second)
		in.restartNode1()
		in.node(3).Start()
		in.expectRollback(partition)
	})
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

// Node 1 cannot record the rollback that node 3 reveals, so its next process must find the sign again.
func TestRollbackRevealedOnFullDiskIsKept(t *testing.T) {
	runIncident(t, func(in *incident) {
		partition := in.serveWithoutWitness(true)
		in.node(1).FillDisk()
		in.node(3).Start()
		time.Sleep(30 * time.Second)
		if in.node(1).IsRunning() || strings.Contains(in.node(1).Log(), "no acknowledged record is lost") {
			in.w.Fatalf("node 1 must stop, and promise nothing:\n%s", in.node(1).Log())
		}
		in.node(1).Disk().SetLimit(1 << 40)
		in.node(1).Start()
		in.expectRollback(partition)
	})
}

// A member that rejoins begins with a Raft index from before its earlier starts, and with a WAL that has grown since.
func TestRejoinBeforeLateWitnessIsNoRollback(t *testing.T) {
	runIncident(t, func(in *incident) {
		partition := in.serveWithoutWitness(false)
		in.MustRun("produce solo more --partition " + partition)
		in.crash()
		in.node(3).Start()
		in.node(2).Start()
		in.remove(in.node(1), "raft")
		in.node(1).Start()
		in.AwaitHealthy()
		in.restartNode1()
		in.checkNoRollback(partition)
	})
}

// Node 2 reveals the rollback, and an operator accepts the loss. Node 3 knows only of the same rollback.
func TestAcceptedRollbackIsNotReportedByLateWitness(t *testing.T) {
	runIncident(t, func(in *incident) {
		partition := in.acceptRollbackWithoutNode3()
		in.node(3).Start()
		time.Sleep(10 * time.Second)
		in.checkNoRollback(partition)
	})
}

// Node 3 boots once before its volume is mounted.
func TestWitnessRevealsRollbackAfterStartWithoutVolume(t *testing.T) {
	runIncident(t, func(in *incident) {
		partition := in.serveWithoutWitness(true)
		volume := in.node(3).Disk().Kill()
		in.node(3).Wipe()
		in.node(3).Start()
		time.Sleep(20 * time.Second)
		in.node(3).Stop()
		in.node(3).SetDisk(volume)
		in.node(3).Start()
		in.expectRollback(partition)
	})
}
