package scenarios

import (
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/test/sim/world"
)

// createPair creates the topic "pair", whose partition is on the nodes 1 and 2, with the record "base".
func (in *incident) createPair() {
	in.MustRun("topic create pair -p 1 -r 3")
	in.w.Must(in.movePartition("pair", 0, 1, 2))
	time.Sleep(2 * time.Second)
	in.MustRun("produce pair base")
	time.Sleep(2 * time.Second)
}

// forkPair leaves node 2 stopped, with uncommitted records of the last leader epoch. The other nodes have committed
// older records at those offsets.
func (in *incident) forkPair() {
	// Without the mark of its clean stop, a replica waits for the other one, until an operator lets it lead.
	leadAlone := func(m *world.Machine) {
		in.remove(m, datadir.CleanStopFile)
		m.Start()
		time.Sleep(20 * time.Second)
		in.MustRun("partition elect pair-0 --unclean --yes")
		time.Sleep(5 * time.Second)
	}
	in.createPair()
	in.node(2).Stop()
	in.MustRun("produce pair a1 a2 --acks 1")
	in.node(1).Stop()
	leadAlone(in.node(2))
	in.MustRun("produce pair b1 b2 b3 --acks 1")
	in.node(2).Stop()
	leadAlone(in.node(1))
	in.w.Must(in.movePartition("pair", 0, 1, 2, 3))
	time.Sleep(20 * time.Second)
	in.expectValues("pair", "base a1 a2")
}

func TestRecoveryKeepsCommittedBranch(t *testing.T) {
	t.Parallel()
	for name, lost := range map[string][]string{
		"high watermarks": {"raft"},
		"damaged logs":    {"raft", "wal"},
		"archive":         {"raft", "wal", datadir.WatermarksFile},
	} {
		t.Run(name, func(t *testing.T) {
			var settings []string
			if name == "archive" {
				settings = append(settings, archiveSetting)
			}
			runBothWays(t, 3, func(in *incident) {
				in.forkPair()
				in.node(1).Stop()
				in.node(3).Stop()
				in.remove(in.node(1), lost...)
				in.remove(in.node(2), "raft")
				in.remove(in.node(3), lost...)
				in.restart()
				if settings != nil {
					in.recover(in.archiveFlag())
				} else {
					in.recover("")
				}
				in.expectValues("pair", "base a1 a2")
			}, settings...)
		})
	}
}

// restorePair lets both replicas of "pair" go back to before two records that a group has read.
func (in *incident) restorePair() {
	old := in.snapshot()
	in.MustRun("produce pair lost1 lost2")
	in.MustRun("consume pair --group billing --until-end")
	time.Sleep(5 * time.Second)
	in.w.Kill(in.node(1), in.node(2))
	for i, m := range in.Machines[:2] {
		m.SetDisk(old[i])
		m.Start()
	}
	time.Sleep(time.Minute)
}

// Of two restored replicas, one leaves the ISR. Only the files of the last member show that the partition is blocked.
func TestDoctorTellsBlockedReplicaFromLaggingOne(t *testing.T) {
	runIncident(t, func(in *incident) {
		in.createPair()
		in.restorePair()
		in.Stop()
		var reports string
		for _, m := range in.Machines[:2] {
			reports += in.typeIn("chronik doctor " + m.DataDir()).Output()
		}
		reports = strings.Join(strings.Fields(reports), " ")
		for _, text := range []string{"the cluster needs a recovery", "which blocks 1 partition", "yet to catch up"} {
			if strings.Count(reports, text) != 1 {
				in.w.Fatalf("exactly one report must say %q: %s", text, reports)
			}
		}
	})
}

func TestRecoveryIsNoConsentToLaterLoss(t *testing.T) {
	runBothWays(t, 3, func(in *incident) {
		in.createPair()
		loseTwoHardStates(in)
		in.restart()
		in.w.Must(checkContains(in.recover(""), "Loss: nothing"))
		time.Sleep(10 * time.Second)
		in.restorePair()
		if r := in.Run("produce pair early --timeout 8s"); r.Code == 0 {
			in.w.Fatalf("the partition does not wait: %s", r.Output())
		}
		in.isOffline = false
		in.w.Must(checkContains(in.recover(""), "pair", "--accept-loss unknown"))
		in.w.Must(checkContains(in.MustRun("produce pair new"), "offsets 3-3"))
	})
}

// A leader that is cut off misses a longer retention. The other replicas would adopt what it deletes meanwhile.
func TestLowDiskDeletesNoReplicatedRecordsByOldSettings(t *testing.T) {
	runIncident(t, func(in *incident) {
		in.MustRun("topic create pair -p 1 -r 3 --set retention.ms=90000 --set segment.ms=1000")
		in.w.Must(in.movePartition("pair", 0, 1))
		time.Sleep(2 * time.Second)
		in.w.Must(in.movePartition("pair", 0, 1, 2))
		time.Sleep(2 * time.Second)
		record := &kgo.Record{Topic: "pair", Value: []byte("base")}
		in.w.Must(in.Client().ProduceSync(world.Within(waitLimit), record).FirstErr())
		time.Sleep(5 * time.Second)
		disk := in.node(1).Disk()
		disk.SetLimit(90 << 20) // less than one and a half times the reserve
		in.w.Cut(in.node(1), in.node(2))
		in.w.Cut(in.node(1), in.node(3))
		time.Sleep(15 * time.Second)
		in.w.Must(in.runAt(2, "config set topic pair retention.ms=-1").Err())
		time.Sleep(3 * time.Minute)
		in.node(2).Stop()
		in.w.Reconnect()
		time.Sleep(15 * time.Second)
		in.node(2).Start()
		time.Sleep(15 * time.Second)
		in.expectValues("pair", "base")
	}, quickRetention...)
}
