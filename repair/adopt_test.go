package repair

import (
	"slices"
	"testing"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// TestDirectoryOfOtherTopic gives a partition the directory of another topic whose batches have the same sizes.
func TestDirectoryOfOtherTopic(t *testing.T) {
	n := startNode(t, vfstest.NewMem(1))
	for _, topic := range []string{"orders", "others"} {
		n.CreateTopic(topic, 1, 1)
		n.produce(topic, 0, 3, topic)
	}
	own := n.read("orders", 0)
	n.Stop()
	replace := func(m *vfstest.Mem, wanted func(name string) bool) {
		infos, err := m.ReadDir(root + "/topics/others-0")
		must(t, err)
		for _, info := range infos {
			if name := info.Name(); wanted(name) {
				must(t, vfs.WriteFile(m, root+"/topics/orders-0/"+name, readAll(t, m, root+"/topics/others-0/"+name)))
			}
		}
	}

	onlyID := n.Disk.Kill()
	replace(onlyID, func(name string) bool { return name == segment.MetaFileName })
	if got := startNode(t, onlyID).read("orders", 0); !slices.Equal(got, own) {
		t.Errorf("with only a wrong partition.metadata, the partition has %v", got)
	}

	replace(n.Disk, func(string) bool { return true })
	if !slices.ContainsFunc(verify(t, n.Disk), func(f finding.Finding) bool { return f.Code == finding.Foreign }) {
		t.Errorf("wal verify finds %+v", verify(t, n.Disk))
	}
	if l, err := startNode(t, n.Disk.Kill()).Log("orders", 0); err == nil {
		t.Errorf("the node serves %d records of the other topic", l.HighWatermark())
	}
	plan, repaired := repairAndStart(t, n.Disk, PlanRepair)
	if got := repaired.read("orders", 0); len(got) > 0 || plan.LossTotal != int64(len(own)) {
		t.Errorf("the plan loses %d records and leaves %v\n%q", plan.LossTotal, got, plan.Summary)
	}
}
