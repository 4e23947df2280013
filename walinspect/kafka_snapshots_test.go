package walinspect

import (
	"strings"
	"testing"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/internal/vfs"
	kafkadir "chronik.dev/chronik/walinspect/kafka/logdir"
)

// TestKraftSnapshots checks that KRaft snapshots are verified and dumped, and that a missing snapshot is reported if
// the log begins after it.
func TestKraftSnapshots(t *testing.T) {
	const dir = "/kafka/__cluster_metadata-0/"
	const name = dir + "00000000000000000009-0000000002.checkpoint"
	m := kafkaFixture(t, 18, true)
	must(t, m.Rename("/kafka/orders-0", strings.TrimSuffix(dir, "/")))
	must(t, vfs.WriteFile(m, "/kafka/"+kafkadir.RecoveryPointsFile, nil))
	must(t, vfs.WriteFile(m, name, append(logBatch(t, 0), logBatch(t, 3)...)))
	must(t, vfs.WriteFile(m, "/kafka/"+kafkadir.BootstrapFile, logBatch(t, 0)))
	if found, sum := verify(t, m, "/kafka", Deep); len(found) != 0 {
		t.Errorf("verify of intact snapshots returned %+v and the findings %+v, want no finding", sum, found)
	}
	for path, want := range map[string]int{name: 6, "/kafka/" + kafkadir.BootstrapFile: 3} {
		if got := dumpValues(t, m, path, Filter{}); len(got) != want {
			t.Errorf("the dump of %s has %v, want %d records", path, got, want)
		}
		if found, sum := verify(t, m, path, Deep); sum.Records != int64(want) || sum.Target != path ||
			sum.Verdict != finding.Clean {
			t.Errorf("verify of %s returned %+v and the findings %+v, want that target, a clean verdict and %d records",
				path, sum, found, want)
		}
	}
	for _, kind := range []segment.Kind{segment.Log, segment.Index, segment.TimeIndex} {
		must(t, m.Remove(dir+kind.Name(0)))
	}
	must(t, m.SetBytes(dir+segment.EpochFileName, []byte("0\n1\n0 9\n")))
	if found, sum := verify(t, m, "/kafka", Default); len(found) != 0 {
		t.Errorf("the log begins at the snapshot: %+v %+v", sum, found)
	}
	must(t, m.Flip(name, 70, 1))
	for _, path := range []string{"/kafka", strings.TrimSuffix(dir, "/")} {
		if found, sum := verify(t, m, path, Default); sum.Verdict != finding.Corrupt || len(found) != 1 ||
			!strings.HasSuffix(name, found[0].File) {
			t.Errorf("verify of %s returned %+v and the findings %+v, "+
				"want the verdict corrupt and one finding, in the snapshot", path, sum, found)
		}
	}
	must(t, m.Remove(name))
	if found, sum := verify(t, m, "/kafka", Default); sum.Verdict != finding.Corrupt || len(found) != 1 ||
		!strings.Contains(found[0].Evidence, "no snapshot") {
		t.Errorf("no snapshot: %+v %+v", sum, found)
	}
}
