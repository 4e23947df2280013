package walinspect

import (
	"path/filepath"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/internal/vfs"
	kafkadir "chronik.dev/chronik/walinspect/kafka/logdir"
)

// dumpValues returns the topic and value of each record in a target.
func dumpValues(t *testing.T, m vfs.FS, path string, f Filter) (values []string) {
	t.Helper()
	target, err := Open(Options{FS: m, Path: path})
	must(t, err)
	f.Records = true
	_, err = target.Dump(&f, func(i *Item) error {
		if i.Record != nil {
			values = append(values, i.Topic+" "+*i.Record.Value)
		}
		return nil
	})
	must(t, err)
	return values
}

const someID = ".0123456789abcdef0123456789abcdef"

// TestKafkaLeftovers checks that partition directories which Kafka has renamed are read under their topic's name, and
// that damage is harmless only in a directory that is being deleted.
func TestKafkaLeftovers(t *testing.T) {
	log := segment.Log.Name(9)
	for suffix, want := range map[string]finding.Verdict{
		"-stray": finding.Corrupt, "-future": finding.Corrupt, "-delete": finding.Clean,
	} {
		m := kafkaFixture(t, 18, true)
		dir := "/kafka/orders-0" + someID + suffix
		must(t, m.Rename("/kafka/orders-0", dir))
		must(t, vfs.WriteFile(m, "/kafka/"+kafkadir.RecoveryPointsFile, nil))
		if got := dumpValues(t, m, "/kafka", Filter{Topic: "orders"}); len(got) != 18 {
			t.Errorf("with the suffix %s, the dump of the topic has %v, want 18 records", suffix, got)
		}
		if got := dumpValues(t, m, dir, Filter{}); len(got) != 18 || got[0] != "orders value-0" {
			t.Errorf("the dump of %s has %v, want 18 records from \"orders value-0\" on", dir, got)
		}
		must(t, m.Flip(filepath.Join(dir, log), 70, 1))
		if found, sum := verify(t, m, "/kafka", Default); sum.Verdict != want || len(found) != 1 ||
			!strings.HasSuffix(found[0].File, log) {
			t.Errorf("with the suffix %s, verify returned %+v and the findings %+v, "+
				"want the verdict %s and one finding in %s", suffix, sum, found, want, log)
		}
	}
}

// TestKafkaSwap checks that .swap files are read, because after an interrupted compaction they hold the only copy of
// the records.
func TestKafkaSwap(t *testing.T) {
	m := kafkaFixture(t, 18, true)
	for _, kind := range []segment.Kind{segment.Log, segment.Index, segment.TimeIndex} {
		must(t, m.Rename(kafkaOrders+kind.Name(9), kafkaOrders+kind.Name(9)+kafkadir.SwapSuffix))
	}
	swapped := kafkaOrders + segment.Log.Name(9) + kafkadir.SwapSuffix
	for _, path := range []string{"/kafka", "/kafka/orders-0"} {
		if found, sum := verify(t, m, path, Deep); len(found) != 0 || sum.Records != 18 {
			t.Errorf("verify of %s returned %+v and the findings %+v, want 18 records and no finding", path, sum, found)
		}
	}
	if got := dumpValues(t, m, swapped, Filter{}); len(got) != 9 || got[0] != "orders value-9" {
		t.Errorf("the dump of the swap file has %v, want 9 records from \"orders value-9\" on", got)
	}
	must(t, m.Flip(swapped, 70, 1))
	for _, path := range []string{"/kafka", swapped} {
		if found, sum := verify(t, m, path, Default); sum.Verdict != finding.Corrupt || len(found) != 1 ||
			!strings.HasSuffix(found[0].File, kafkadir.SwapSuffix) {
			t.Errorf("verify of %s returned %+v and the findings %+v, "+
				"want the verdict corrupt and one finding, in the swap file", path, sum, found)
		}
	}
}

// TestKafkaSwapOfSeveral checks that segments which a .swap file replaces are not counted twice.
func TestKafkaSwapOfSeveral(t *testing.T) {
	m := kafkaFixture(t, 18, true)
	whole := kafkaFixture(t, 18, true)
	first, err := whole.Bytes(kafkaOrders + segment.Log.Name(0))
	must(t, err)
	second, err := whole.Bytes(kafkaOrders + segment.Log.Name(9))
	must(t, err)
	must(t, vfs.WriteFile(m, kafkaOrders+segment.Log.Name(0)+kafkadir.SwapSuffix, append(first, second...)))
	must(t, vfs.WriteFile(m, kafkaOrders+segment.Index.Name(0)+kafkadir.SwapSuffix, nil))
	must(t, vfs.WriteFile(m, kafkaOrders+segment.TimeIndex.Name(0)+kafkadir.SwapSuffix, nil))
	if _, sum := verify(t, m, "/kafka", Default); sum.Verdict != finding.Clean || sum.Records != 18 {
		t.Errorf("verify returned %+v, want a clean verdict and 18 records", sum)
	}
	if got := dumpValues(t, m, "/kafka", Filter{}); len(got) != 18 {
		t.Errorf("dumped %v", got)
	}
}

// TestKafkaFilesAreKnown checks that Scan identifies every file that a Kafka broker creates.
func TestKafkaFilesAreKnown(t *testing.T) {
	m := kafkaFixture(t, 18, true)
	must(t, vfs.MkdirAll(m, "/kafka/__cluster_metadata-0"))
	must(t, vfs.MkdirAll(m, "/kafka/remote-log-index-cache"))
	for _, name := range []string{
		kafkadir.LockFile, kafkadir.HighWatermarksFile, kafkadir.LogStartsFile, kafkadir.CleanerOffsetsFile,
		kafkadir.CleanerOffsetsFile + ".tmp",
		"bootstrap.checkpoint", "orders-0/" + segment.Log.Name(9) + ".deleted",
		"orders-0/" + segment.Index.Name(9) + ".swap", "orders-0/" + segment.Log.Name(9) + ".cleaned",
		"orders-0/" + segment.Snapshot.Name(9) + ".deleted",
		"orders-0/leader-epoch-checkpoint.tmp", "orders-0/partition.metadata.tmp", "__cluster_metadata-0/quorum-state",
		"__cluster_metadata-0/quorum-state.tmp",
		"__cluster_metadata-0/00000000000000000070-0000000002.checkpoint",
		"__cluster_metadata-0/00000000000000000070-0000000002.checkpoint.deleted",
		"__cluster_metadata-0/00000000000000000070-0000000002.checkpoint.part",
		"remote-log-index-cache/100_AAAAAAAAAAAAAAAAAAAAAA.index",
	} {
		must(t, vfs.WriteFile(m, "/kafka/"+name, []byte("0")))
	}
	target, err := Open(Options{FS: m, Path: "/kafka"})
	must(t, err)
	_, err = target.Scan(func(e *Entry) error {
		if e.Kind == "unknown" || e.Kind == "" || (e.Kind == "temporary" && !strings.HasSuffix(e.File, ".tmp")) {
			t.Errorf("Scan lists %+v, want a known kind, and \"temporary\" only for a .tmp file", e)
		}
		return nil
	})
	must(t, err)
}

// TestKafkaVoidSwap checks that the old segments are read if Kafka would discard the output of a compaction.
func TestKafkaVoidSwap(t *testing.T) {
	m := kafkaFixture(t, 18, true)
	must(t, vfs.WriteFile(m, kafkaOrders+segment.Log.Name(0)+kafkadir.SwapSuffix, nil))
	must(t, vfs.WriteFile(m, kafkaOrders+segment.Index.Name(0)+kafkadir.CleanedSuffix, nil))
	if found, sum := verify(t, m, "/kafka", Default); len(found) != 0 || sum.Records != 18 {
		t.Errorf("verify returned %+v and the findings %+v, want 18 records and no finding", sum, found)
	}
}
