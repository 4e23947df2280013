package scenarios

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/broker/storage/datadir"
)

// checkGroupGetsNewRecords checks that billing, which has consumed all of orders, receives each new record.
func (in *incident) checkGroupGetsNewRecords() {
	in.w.Helper()
	before := len(in.written["orders"])
	in.produce("orders", 12)
	got := strings.Fields(in.MustRun("consume orders --group billing --until-end"))
	if len(got) != 12 {
		in.w.Fatalf("the group has received %v, want %v, after:\n%s", got, in.written["orders"][before:],
			strings.Join(in.transcript, "\n"))
	}
}

func TestRecoverKeepsPartitionThatOnlyGroupKnows(t *testing.T) {
	t.Parallel()
	loseFiles := func(in *incident) {
		in.Stop()
		for _, m := range in.Machines {
			in.remove(m, "raft", "wal", "topics/orders-2", datadir.WatermarksFile)
		}
	}
	// The crash leaves the group's commit in the WALs.
	loseOnlyReplica := func(in *incident) {
		in.w.Must(in.movePartition("orders", 2, 3))
		time.Sleep(10 * time.Second)
		in.crash()
		in.remove(in.node(1), "raft")
		in.remove(in.node(2), "raft")
		in.remove(in.node(3), "*")
	}
	for name, test := range map[string]struct {
		size   int
		damage func(*incident)
	}{"single node": {1, loseFiles}, "cluster": {3, loseFiles}, "lost node": {3, loseOnlyReplica}} {
		t.Run(name, func(t *testing.T) {
			runBothWays(t, test.size, func(in *incident) {
				in.MustRun("consume orders --group billing --until-end")
				test.damage(in)
				in.restart()
				in.w.Must(checkContains(in.recover(""), "continue with the next new one: billing (6)"))
				in.checkGroupGetsNewRecords()
			})
		})
	}
}

func TestElectionDoesNotReuseOffsetsOfGroup(t *testing.T) {
	t.Parallel()
	command := func(in *incident) {
		r := in.Run("partition elect pair-0 --unclean --yes")
		in.w.Must(errors.Join(r.Err(), checkContains(r.Stderr, "groups past the kept records", "readers")))
	}
	kafkaClient := func(in *incident) {
		client := in.Client()
		defer client.Close()
		results, err := kadm.NewClient(client).ElectLeaders(in.w.Context(), kadm.ElectLiveReplica,
			kadm.TopicsSet{"pair": {0: {}}})
		in.w.Must(errors.Join(err, results["pair"][0].Err))
	}
	for name, elect := range map[string]func(*incident){"command": command, "Kafka client": kafkaClient} {
		t.Run(name, func(t *testing.T) {
			runIncident(t, func(in *incident) {
				in.createPair()
				in.MustRun("topic alter pair --set min.insync.replicas=1")
				in.node(2).Stop()
				in.MustRun("produce pair a1 a2 a3")
				in.expectValues("pair --group readers --from start", "base a1 a2 a3")
				// A commit without a leader epoch hides the truncation from the consumer.
				in.MustRun("group reset-offsets readers --topic pair --to 3 --apply")
				in.MustRun("group reset-offsets readers --topic pair --to 4 --apply")
				// No log can have reached this position, so it must not count.
				client := in.Client()
				defer client.Close()
				var absurd kadm.Offsets
				absurd.AddOffset("pair", 0, 1<<40, -1)
				in.w.Must(kadm.NewClient(client).CommitAllOffsets(in.w.Context(), "dreamers", absurd))
				in.node(1).Stop()
				in.node(2).Start()
				time.Sleep(30 * time.Second)
				elect(in)
				in.MustRun("produce pair b1 b2 b3 b4")
				in.expectValues("pair --group readers", "b1 b2 b3 b4")
				in.expectValues("pair --from start --format %o,", "0,4,5,6,7,")
			})
		})
	}
}
