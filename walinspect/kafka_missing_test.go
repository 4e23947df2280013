package walinspect

import (
	"path/filepath"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
	kafkadir "chronik.dev/chronik/walinspect/kafka/logdir"
)

const kafkaOrders = "/kafka/orders-0/"

// removeSegment removes the .log file and the indexes of a segment.
func removeSegment(t *testing.T, m *vfstest.Mem, base int64) {
	t.Helper()
	for _, kind := range []segment.Kind{segment.Log, segment.Index, segment.TimeIndex} {
		must(t, m.Remove(kafkaOrders+kind.Name(base)))
	}
}

// AddSegment creates a segment with three batches of three records.
func AddSegment(t *testing.T, m *vfstest.Mem, base int64) {
	t.Helper()
	s, err := segment.Create(m, filepath.Clean(kafkaOrders), base, segment.Options{IndexIntervalBytes: 100})
	must(t, err)
	for i := range int64(3) {
		must(t, s.Append(logBatch(t, base+3*i)))
	}
	must(t, s.Seal())
	must(t, s.Close())
}

// missingCase removes data from a Kafka log directory and lists the expected findings.
type missingCase struct {
	What    string
	Point   int64 // recovery point
	Clean   bool
	Damage  func(*vfstest.Mem)
	Want    string // "first-last" of every finding
	Verdict finding.Verdict
}

func MissingCases(t *testing.T) []missingCase {
	const corrupt, undecided, clean = finding.Corrupt, finding.Ambiguous, finding.Clean
	write := func(m *vfstest.Mem, name, text string) { must(t, vfs.WriteFile(m, name, []byte(text))) }
	cut := func(m *vfstest.Mem) { // removes the last batch
		text, err := m.Bytes(kafkaOrders + segment.Log.Name(18))
		must(t, err)
		must(t, m.SetBytes(kafkaOrders+segment.Log.Name(18), text[:2*len(text)/3]))
		must(t, m.SetBytes(kafkaOrders+segment.TimeIndex.Name(18), nil))
		must(t, m.SetBytes(kafkaOrders+segment.Index.Name(18), nil))
	}
	return []missingCase{
		{"nothing is missing", 27, true, func(*vfstest.Mem) {}, "", clean},
		{"the last segment", 27, true, func(m *vfstest.Mem) { removeSegment(t, m, 18) }, "18-26", corrupt},
		{
			"the last segment, not stopped cleanly", 27, false, func(m *vfstest.Mem) { removeSegment(t, m, 18) },
			"18-26",
			corrupt,
		},
		{"the middle segment", 27, false, func(m *vfstest.Mem) { removeSegment(t, m, 9) }, "9-17", corrupt},
		{"the first segment", 27, true, func(m *vfstest.Mem) { removeSegment(t, m, 0) }, "0-8", corrupt},
		{
			"the first segment, not stopped cleanly", 27, false, func(m *vfstest.Mem) { removeSegment(t, m, 0) }, "0-8",
			corrupt,
		},
		{
			"all segments", 27, false, func(m *vfstest.Mem) {
				removeSegment(t, m, 0)
				removeSegment(t, m, 9)
				removeSegment(t, m, 18)
			}, "0-26", corrupt,
		},
		{"all segments, and nobody knows how many", 0, false, func(m *vfstest.Mem) {
			removeSegment(t, m, 0)
			removeSegment(t, m, 9)
			removeSegment(t, m, 18)
			must(t, m.Remove("/kafka/"+kafkadir.RecoveryPointsFile))
		}, "none", undecided},
		{
			"the log of the last segment alone", 0, false, func(m *vfstest.Mem) {
				must(t, m.Remove(kafkaOrders+segment.Log.Name(18)))
			}, "18-26", undecided,
		},
		{"the last batch", 27, true, cut, "24-26", corrupt},
		{"the last batch, past the recovery point", 9, false, func(m *vfstest.Mem) {
			cut(m)
			write(m, "/kafka/"+kafkadir.HighWatermarksFile, "0\n1\norders 0 27\n")
		}, "24-26", undecided},
		{"the last batch, which only a producer snapshot knows", 9, false, func(m *vfstest.Mem) {
			cut(m)
			write(m, kafkaOrders+segment.Snapshot.Name(27), string(segment.EncodeSnapshot(nil)))
		}, "24-26", undecided},
		{"a compacted topic has gaps", 27, true, func(m *vfstest.Mem) {
			removeSegment(t, m, 9)
			write(m, "/kafka/"+kafkadir.CleanerOffsetsFile, "0\n1\norders 3 18\n")
		}, "", clean},
		{"retention took the first segment", 27, true, func(m *vfstest.Mem) {
			removeSegment(t, m, 0)
			must(t, m.SetBytes(kafkaOrders+segment.EpochFileName, []byte("0\n1\n0 9\n")))
		}, "", clean},
		{
			"the directory", 27, false, func(m *vfstest.Mem) { must(t, m.Rename("/kafka/orders-0", "/elsewhere")) },
			"0-26",
			corrupt,
		},
		{"the directory, which is being deleted", 27, true, func(m *vfstest.Mem) {
			must(t, m.Rename("/kafka/orders-0", "/kafka/orders-0.0123456789abcdef0123456789abcdef-delete"))
		}, "", clean},
		{
			"the directory of an empty partition", 0, true, func(m *vfstest.Mem) {
				must(t, m.Rename("/kafka/orders-0", "/elsewhere"))
			}, "none", clean,
		},
	}
}

// TestKafkaYoung covers the empty checkpoint files that a broker has during its first minute.
func TestKafkaYoung(t *testing.T) {
	m := kafkaFixture(t, 18, false)
	for _, name := range []string{
		kafkadir.RecoveryPointsFile, kafkadir.HighWatermarksFile, kafkadir.LogStartsFile, kafkadir.CleanerOffsetsFile,
		"orders-0/" + segment.EpochFileName,
	} {
		must(t, vfs.WriteFile(m, "/kafka/"+name, nil))
	}
	if found, sum := verify(t, m, "/kafka", Deep); len(found) != 0 || sum.Records != 18 {
		t.Errorf("with empty checkpoint files, verify returned %+v and the findings %+v, "+
			"want 18 records and no finding", sum, found)
	}
}

// TestKafkaWithoutIndexes checks that missing indexes produce a single notice, because Kafka rebuilds them.
func TestKafkaWithoutIndexes(t *testing.T) {
	m := kafkaFixture(t, 18, false)
	for _, base := range []int64{0, 9} {
		must(t, m.Remove(kafkaOrders+segment.Index.Name(base)))
		must(t, m.Remove(kafkaOrders+segment.TimeIndex.Name(base)))
	}
	for _, path := range []string{"/kafka", "/kafka/orders-0"} {
		if found, sum := verify(t, m, path, Default); len(found) != 1 || sum.Verdict != finding.Clean ||
			sum.Records != 18 || !strings.Contains(found[0].Evidence, "4 indexes") {
			t.Errorf("verify of %s returned %+v and the findings %+v, "+
				"want a clean verdict, 18 records and one finding about 4 indexes", path, sum, found)
		}
	}
	if found, sum := verify(t, m, kafkaOrders+segment.Log.Name(9), Default); sum.Verdict != finding.Clean ||
		sum.Records != 9 {
		t.Errorf("verify of one segment returned %+v and the findings %+v, want a clean verdict and 9 records",
			sum, found)
	}
}
