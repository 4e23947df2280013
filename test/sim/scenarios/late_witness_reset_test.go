package scenarios

import (
	"fmt"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/vfs"
)

// writeSolo writes records one by one, without a change of the metadata.
func (in *incident) writeSolo(partition string, count int) {
	client := in.Client(kgo.DisableIdempotentWrite(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	defer client.Close()
	for range count {
		r := &kgo.Record{Topic: "solo", Partition: int32(partition[0] - '0'), Value: []byte("value")}
		in.w.Must(client.ProduceSync(in.w.Context(), r).FirstErr())
	}
}

// acceptRollbackWithoutNode3 lets node 2 reveal a rollback of node 1, accepts the loss, and restarts node 1. Node 3 is
// absent, and remembers an LSN that the WAL has not reached again.
func (in *incident) acceptRollbackWithoutNode3() (partition string) {
	_, partition = in.outdateOnlyReplica()
	old := in.snapshot()
	in.writeSolo(partition, 100)
	time.Sleep(70 * time.Second)
	in.crashAndRestore(old[:1])
	in.node(1).Start()
	in.node(2).Start()
	time.Sleep(30 * time.Second)
	_, apply := in.plan(in.recoverLine())
	in.typeIn(apply) // fails, because the replicated partitions wait for node 3
	in.MustRun("produce solo new --partition " + partition)
	time.Sleep(70 * time.Second)
	in.restartNode1()
	return partition
}

// Node 3 loses the reset with a crash before its next checkpoint, and node 1 has restarted since the reset.
func TestCrashOfWitnessAfterReset(t *testing.T) {
	runIncident(t, func(in *incident) {
		partition := in.acceptRollbackWithoutNode3()
		in.node(3).Start()
		time.Sleep(5 * time.Second)
		in.restartNode1()
		time.Sleep(5 * time.Second)
		in.w.Kill(in.node(3))
		in.node(3).Start()
		time.Sleep(15 * time.Second)
		if r := in.Run("produce solo next --timeout 5s --partition " + partition); r.Code != 0 {
			in.w.Fatalf("the accepted rollback stops writes again:\n%s\n%s", in.Run("cluster status").Output(),
				in.Run(in.recoverLine()).Output())
		}
		in.checkNoRollback(partition)
	})
}

// Node 3 responds to heartbeats long before its recovery reads the checkpoint again.
func TestSlowWitnessForgetsAcceptedRollback(t *testing.T) {
	runIncident(t, func(in *incident) {
		partition := in.acceptRollbackWithoutNode3()
		in.node(3).FailOpens(func(name string) error {
			if strings.Contains(name, "/wal/") {
				time.Sleep(500 * time.Millisecond)
			}
			return nil
		})
		in.node(3).Start()
		time.Sleep(40 * time.Second)
		in.checkNoRollback(partition)
	})
}

func TestOfflineToolsCompareLateWitnessWithStarts(t *testing.T) {
	t.Parallel()
	for _, isAccepted := range []bool{false, true} {
		t.Run(fmt.Sprint("accepted=", isAccepted), func(t *testing.T) {
			runIncident(t, func(in *incident) {
				if isAccepted {
					in.acceptRollbackWithoutNode3()
				} else {
					in.serveWithoutWitness(true)
				}
				in.crash()
				in.isOffline = true
				text := in.typeIn(in.recoverLine()).Output()
				if strings.Contains(text, "gone back in time") == isAccepted {
					in.w.Fatalf("the plan must name the rollback unless it is accepted:\n%s", text)
				}
			})
		})
	}
}

func TestUnreadableStartsAreReported(t *testing.T) {
	runIncident(t, func(in *incident) {
		in.w.CutPower(in.node(1))
		name := path.Join(in.node(1).DataDir(), datadir.MemberFile)
		in.w.Must(vfs.WriteFile(in.node(1).Disk(), name, []byte("{")))
		in.node(1).Start()
		in.AwaitHealthy()
		in.w.Must(checkContains(in.node(1).Log(), "the earlier starts of this node are unknown"))
	})
}

// Node 1 loses its WAL while node 3 is absent, and an operator accepts that loss.
func TestAcceptedLossOfWALIsNotReportedByLateWitness(t *testing.T) {
	t.Parallel()
	for _, lost := range []string{"wal", "wal high-watermarks"} {
		t.Run(lost, func(t *testing.T) {
			runIncident(t, func(in *incident) {
				_, partition := in.outdateOnlyReplica()
				in.writeSolo(partition, 30)
				time.Sleep(3 * time.Second)
				in.node(3).Stop()
				in.w.CutPower(in.node(1))
				in.remove(in.node(1), strings.Fields(lost)...)
				in.node(1).Start()
				time.Sleep(30 * time.Second)
				_, apply := in.plan(in.recoverLine())
				in.typeIn(apply) // fails, because a partition of node 3 stays offline
				time.Sleep(10 * time.Second)
				in.writeSolo(partition, 100)
				in.restartNode1()
				in.node(3).Start()
				time.Sleep(15 * time.Second)
				in.expectNoRollbackInLogs()
				in.checkNoRollback(partition)
			})
		})
	}
}
