package repair

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"chronik.dev/chronik/internal/vfs/vfstest"
)

// TestRepairSegmentGone removes all or part of a segment in the middle of a partition. After the repair, consumers must
// skip the lost offsets and get all other records.
func TestRepairSegmentGone(t *testing.T) {
	n := startNode(t, vfstest.NewMem(1))
	n.CreateTopic("t", 1, 1, "segment.bytes=1048576")
	n.large = 150_000
	n.produce("t", 0, 20, "v")
	all := n.read("t", 0)
	n.Stop()
	m, dir := n.Disk, root+"/topics/t-0"
	infos, err := m.ReadDir(dir)
	must(t, err)
	var logs []string
	for _, info := range infos {
		if strings.HasSuffix(info.Name(), ".log") {
			logs = append(logs, info.Name())
		}
	}
	slices.Sort(logs)
	if len(logs) < 3 {
		t.Fatalf("segments %v", logs)
	}
	name := filepath.Join(dir, logs[1])
	for what, damage := range map[string]func(*vfstest.Mem) error{
		"gone":           func(m *vfstest.Mem) error { return m.Remove(name) },
		"empty":          func(m *vfstest.Mem) error { return truncate(m, name, 0) },
		"ends too early": func(m *vfstest.Mem) error { return truncate(m, name, 400_000) },
	} {
		t.Run(what, func(t *testing.T) {
			m := m.Kill()
			must(t, damage(m))
			p, n := repairAndStart(t, m, PlanRepair)
			if len(p.Loss) != 1 {
				t.Fatalf("the plan loses %+v", p.Loss)
			}
			wantLoss(t, p, all, n.read("t", 0), p.Loss[0].First, p.Loss[0].Last)
		})
	}
}
