package scenarios

import (
	"strings"
	"testing"
	"time"
)

// loseOnlyReplicasOfDeletedTopic recovers node 1 alone, which has one of the three partitions of "solo".
func (in *incident) loseOnlyReplicasOfDeletedTopic() {
	in.MustRun("topic create solo -p 3 -r 1 --set chronik.undelete.ms=180000")
	in.produce("solo", 9)
	in.MustRun("archive status --wait 30s")
	in.MustRun("topic delete solo --yes")
	in.w.Kill(in.node(2), in.node(3))
	time.Sleep(15 * time.Second)
	in.recover(" --lost 2,3")
	in.MustRun("cluster resume-deletion --apply")
	time.Sleep(10 * time.Second)
	in.w.Must(checkContains(in.MustRun("undelete"), "solo"))
}

func TestRecoveryKeepsTrash(t *testing.T) {
	runIncident(t, func(in *incident) {
		in.loseOnlyReplicasOfDeletedTopic()
		in.node(2).Wipe()
		in.node(3).Wipe()
		in.restart()
		in.MustRun("undelete topic solo --apply")
		in.AwaitHealthy()
		in.checkRecords()
	}, archiveSetting)
}

func TestUndeleteBeforeReplacementOfLostNodes(t *testing.T) {
	runIncident(t, func(in *incident) {
		in.loseOnlyReplicasOfDeletedTopic()
		in.MustRun("undelete topic solo --apply")
		in.node(2).Wipe()
		in.node(3).Wipe()
		in.restart()
		in.AwaitHealthy()
		in.checkRecords()
	}, archiveSetting)
}

func TestTrashExpiresWithoutLostNodes(t *testing.T) {
	runIncident(t, func(in *incident) {
		in.loseOnlyReplicasOfDeletedTopic()
		time.Sleep(3 * time.Minute)
		if text := in.MustRun("undelete"); strings.Contains(text, "solo") {
			in.w.Errorf("the topic has not expired:\n%s", text)
		}
	}, archiveSetting)
}

// The repair of node 1 restarts its replica of the deleted topic empty. The loss must be the same before and after the
// node has stopped for that repair, or the plan can never be applied.
func TestRepairThatEmptiesLastReplica(t *testing.T) {
	runIncident(t, func(in *incident) {
		in.MustRun("topic create solo pair -r 1")
		in.w.Must(in.movePartition("solo", 0, 1))
		in.w.Must(in.movePartition("pair", 0, 2, 1))
		time.Sleep(10 * time.Second)
		in.MustRun("produce solo one")
		in.MustRun("produce pair one")
		in.MustRun("topic delete pair --yes")
		in.recycleWALs()
		in.Start()
		in.AwaitHealthy()
		in.crash()
		in.remove(in.node(1), "topics/solo-0", "topics/pair*", "high-watermarks")
		in.node(1).Start()
		in.node(3).Start()
		time.Sleep(time.Minute)
		in.w.Must(checkContains(in.recover(" --lost 2"), "pair (deleted)", "at least 1"))
	})
}
