package scenarios

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/broker/storage/datadir"
)

// Node 1 cannot record the rollback that node 3 reveals, so its next process must find the sign again.
func TestRollbackRevealedOnFullDiskIsKept(t *testing.T) {
	runIncident(t, func(in *incident) {
		partition := in.serveWithoutWitness(true)
		in.node(1).FillDisk()
		in.node(3).Start()
		time.Sleep(30 * time.Second)
		if in.node(1).IsRunning() {
			in.w.Kill(in.node(1))
		}
		in.node(1).Disk().SetLimit(1 << 40)
		in.node(1).Start()
		in.expectRollback(partition)
	})
}

func TestMemberFileIsCompleteAfterFullDisk(t *testing.T) {
	runIncident(t, func(in *incident) {
		in.serveWithoutWitness(false)
		in.node(1).FailOpens(refuseMemberFile)
		in.node(3).Start()
		time.Sleep(10 * time.Second)
		in.node(1).FailOpens(func(string) error { return nil })
		in.AwaitHealthy()
		in.MustRun("topic create later")
		time.Sleep(time.Minute)
		if member := in.readMemberFile(in.node(1)); len(member.OtherAddresses()) != 2 {
			in.w.Fatalf("%s has %+v, want the addresses of nodes 2 and 3", datadir.MemberFile, member)
		}
	})
}

// Node 2 reveals the rollback, and an operator accepts the loss. Node 3 knows only of the same rollback.
func TestAcceptedRollbackIsNotReportedByLateWitness(t *testing.T) {
	runIncident(t, func(in *incident) {
		_, partition := in.outdateOnlyReplica()
		client := in.Client(kgo.DisableIdempotentWrite(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		old := in.snapshot()
		for range 100 {
			r := &kgo.Record{Topic: "solo", Partition: int32(partition[0] - '0'), Value: []byte("lost")}
			in.w.Must(client.ProduceSync(in.w.Context(), r).FirstErr())
		}
		client.Close()
		time.Sleep(70 * time.Second)
		in.crashAndRestore(old[:1])
		in.node(1).Start()
		in.node(2).Start()
		time.Sleep(30 * time.Second)
		_, apply := in.plan(in.recoverLine())
		in.typeIn(apply) // fails, because the replicated partitions wait for node 3
		in.MustRun("produce solo new --partition " + partition)
		in.restartNode1()
		in.node(3).Start()
		time.Sleep(10 * time.Second)
		in.checkNoRollback(partition)
	})
}

// The operator accepts the loss with all three directories, and node 3 starts after node 1 has restarted.
func TestOfflineRecoveryCoversLateWitness(t *testing.T) {
	runIncident(t, func(in *incident) {
		partition := in.outdateWithOneWitness(true)
		in.isOffline = true
		text, apply := in.plan(in.recoverLine())
		in.w.Must(checkContains(text, "solo"))
		in.w.Must(in.typeIn(apply).Err())
		in.writeWithoutNode3(partition)
		time.Sleep(time.Minute) // for the follow-up of the plan
		in.restartNode1()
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
