package walinspect

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
	kafkadir "chronik.dev/chronik/walinspect/kafka/logdir"
)

// logBatch encodes one batch of three records.
func logBatch(t *testing.T, base int64) []byte {
	t.Helper()
	b := batch.NewBuilder(batch.None)
	for i := range int64(3) {
		b.Append(1000+base+i, []byte(fmt.Sprint("key-", base+i)), []byte(fmt.Sprint("value-", base+i)), nil)
	}
	raw, err := b.Bytes(base, 0, batch.NoProducerID, -1, -1)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// kafkaFixture returns an Apache Kafka log directory with one partition of two segments and the recovery point
// recovered.
func kafkaFixture(t *testing.T, recovered int64, clean bool) *vfstest.Mem {
	t.Helper()
	fs := vfstest.NewMem(1)
	must(t, vfs.MkdirAll(fs, "/kafka/orders-0"))
	write := func(name, text string) { must(t, vfs.WriteFile(fs, filepath.Join("/kafka", name), []byte(text))) }
	write(kafkadir.MetaFile, "version=1\nnode.id=1\n")
	write(kafkadir.RecoveryPointsFile, fmt.Sprintf("0\n1\norders 0 %d\n", recovered))
	if clean {
		write(kafkadir.CleanShutdownFile, "{}")
	}
	write("orders-0/"+segment.EpochFileName, "0\n1\n0 0\n")
	write("orders-0/"+segment.MetaFileName, string(segment.EncodeMetadata([16]byte{1, 2, 3})))
	for _, base := range []int64{0, 9} {
		s, err := segment.Create(fs, "/kafka/orders-0", base, segment.Options{IndexIntervalBytes: 100})
		must(t, err)
		for i := range int64(3) {
			must(t, s.Append(logBatch(t, base+3*i)))
		}
		must(t, s.Seal())
		must(t, s.Close())
	}
	return fs
}

// verify runs Verify and returns its findings.
func verify(t *testing.T, fs vfs.FS, path string, level Level) ([]finding.Finding, *Verification) {
	t.Helper()
	target, err := Open(Options{FS: fs, Path: path})
	must(t, err)
	var found []finding.Finding
	sum, err := target.Verify(level, func(f *finding.Finding) error {
		found = append(found, *f)
		return nil
	})
	must(t, err)
	return found, sum
}

func TestKafkaClean(t *testing.T) {
	for _, level := range []Level{Fast, Default, Deep} {
		for path, kind := range map[string]Kind{
			"/kafka": KafkaDir, "/kafka/orders-0": PartitionDir, "/kafka/orders-0/" + segment.Log.Name(9): LogFile,
		} {
			found, sum := verify(t, kafkaFixture(t, 18, true), path, level)
			if len(found) != 0 || sum.Verdict != finding.Clean || sum.Kind != kind || sum.Batches == 0 {
				t.Errorf("%s %s: %+v, findings %+v", path, level, sum, found)
			}
		}
	}
}

// isUndetectable reports whether a change to a byte of the fixture cannot be detected, because no checksum or other
// file covers it.
func isUndetectable(name string, at int64) bool {
	switch filepath.Base(name) {
	case kafkadir.MetaFile, kafkadir.RecoveryPointsFile, kafkadir.CleanShutdownFile:
		// These files only affect the verdict of a finding.
		return true
	case segment.MetaFileName:
		return at >= 21 && at < 43 // the topic ID, which no other file in a Kafka directory repeats
	case segment.EpochFileName:
		// The start offset of the first epoch, which retention may move to any offset.
		return at == 6
	}
	return false
}

// TestKafkaEveryFlip corrupts every byte of a log directory in three ways, and checks that each is reported at the
// right position.
func TestKafkaEveryFlip(t *testing.T) {
	fs := kafkaFixture(t, 18, true)
	missed := map[string]int{}
	flips, masks := 0, []byte{0x01, 0x80, 0xff}
	if testing.Short() {
		masks = masks[:1]
	}
	for _, name := range fs.Files() {
		content, err := fs.Bytes(name)
		must(t, err)
		for at := range int64(len(content)) {
			for _, mask := range masks {
				if isUndetectable(name, at) {
					continue
				}
				must(t, fs.Flip(name, at, mask))
				found, sum := verify(t, fs, "/kafka", Deep)
				must(t, fs.Flip(name, at, mask))
				flips++
				if !hasFindingAt(found, filepath.Base(name), at) && !(isInBaseOffset(t, name, at) && len(found) > 0) {
					missed[filepath.Base(name)]++
					t.Logf("%s byte %d ^ %#x: %s %+v", name, at, mask, sum.Verdict, found)
				}
			}
		}
	}
	for name, n := range missed {
		t.Errorf("%s: %d flips of %d in all were not found", name, n, flips)
	}
	if flips < 667*len(masks) {
		t.Errorf("only %d flips", flips)
	}
}

// isInBaseOffset reports whether a byte is in a batch's base offset. No checksum covers it, so a change may be reported
// at an adjacent batch.
func isInBaseOffset(t *testing.T, name string, at int64) bool {
	kind, base, _ := segment.ParseName(filepath.Base(name))
	if kind != segment.Log {
		return false
	}
	pos := int64(0)
	for i := range int64(3) {
		if at >= pos && at < pos+8 {
			return true
		}
		pos += int64(len(logBatch(t, base+3*i)))
	}
	return false
}

// hasFindingAt reports whether a complete finding covers the given byte or the whole file.
func hasFindingAt(found []finding.Finding, file string, at int64) bool {
	for _, f := range found {
		if filepath.Base(f.File) == file && f.Evidence != "" && !f.Next.IsZero() && f.Reason != "" &&
			(f.Length == 0 || (at >= f.Offset && at < f.Offset+f.Length)) {
			return true
		}
	}
	return false
}

// TestKafkaFloor checks that damage is corruption below the recovery point and ambiguous after it.
func TestKafkaFloor(t *testing.T) {
	log := "/kafka/orders-0/" + segment.Log.Name(9)
	for _, c := range []struct {
		recovered int64
		clean     bool
		want      finding.Verdict
	}{
		{18, true, finding.Corrupt}, {18, false, finding.Corrupt}, {13, false, finding.Corrupt},
		{12, false, finding.Ambiguous}, {0, false, finding.Ambiguous},
	} {
		fs := kafkaFixture(t, c.recovered, c.clean)
		size := int64(len(logBatch(t, 9)))
		must(t, fs.Flip(log, size+70, 0x01)) // in the batch of offsets 12-14
		for _, path := range []string{"/kafka", "/kafka/orders-0", log} {
			found, sum := verify(t, fs, path, Default)
			if len(found) == 0 || sum.Verdict != c.want || *found[0].FirstOffset != 12 || *found[0].LastOffset != 14 {
				t.Errorf("recovery point %d, clean %v, %s: %s %+v", c.recovered, c.clean, path, sum.Verdict, found)
			}
		}
	}
}

// TestKafkaManyFaults damages every second batch and checks that exactly those are reported.
func TestKafkaManyFaults(t *testing.T) {
	fs := kafkaFixture(t, 18, false)
	size := int64(len(logBatch(t, 0)))
	for _, base := range []int64{0, 9} {
		must(t, fs.Flip("/kafka/orders-0/"+segment.Log.Name(base), 65, 0x01))
		must(t, fs.Flip("/kafka/orders-0/"+segment.Log.Name(base), 2*size+65, 0x01))
	}
	found, _ := verify(t, fs, "/kafka", Fast)
	var got []string
	for _, f := range found {
		got = append(got, fmt.Sprintf("%d-%d", *f.FirstOffset, *f.LastOffset))
	}
	if want := "0-2 6-8 9-11 15-17"; strings.Join(got, " ") != want {
		t.Errorf("found %v, want %s", got, want)
	}
}

func TestKafkaBadRecoveryPoints(t *testing.T) {
	for _, text := range []string{"1\n0\n", "0\n2\norders 0 5\n", "0\n1\norders 0\n", "0\n1\norders 0 -5\n", "0\nx\n"} {
		fs := kafkaFixture(t, 18, false)
		must(t, fs.SetBytes("/kafka/"+kafkadir.RecoveryPointsFile, []byte(text)))
		found, sum := verify(t, fs, "/kafka", Default)
		if len(found) != 1 || found[0].File != kafkadir.RecoveryPointsFile || sum.Verdict != finding.Corrupt {
			t.Errorf("with the recovery points %q, the verdict is %s with the findings %+v, "+
				"want corrupt with one finding in that file", text, sum.Verdict, found)
		}
	}
}

// TestReadOnly checks that no operation writes to the file system.
func TestReadOnly(t *testing.T) {
	fs := kafkaFixture(t, 18, false)
	// the hook sees only calls that modify the file system
	fs.SetHook(func(op vfstest.Op) { t.Errorf("the tools did %v", op) })
	for _, level := range []Level{Fast, Default, Deep} {
		verify(t, fs, "/kafka", level)
	}
	target, err := Open(Options{FS: fs, Path: "/kafka"})
	must(t, err)
	if _, err := target.Dump(&Filter{Records: true}, func(*Item) error { return nil }); err != nil {
		t.Error(err)
	}
	if _, err := target.Scan(func(*Entry) error { return nil }); err != nil {
		t.Error(err)
	}
	r := newReadOnly(fs, nil)
	for _, err := range []error{
		r.Mkdir("/x"), r.Remove("/kafka"), r.Rename("/kafka", "/x"), r.SyncDir("/"), r.SyncFS("/"),
	} {
		if err == nil {
			t.Error("a write was allowed")
		}
	}
}

func TestUnknownPath(t *testing.T) {
	fs := vfstest.NewMem(1)
	must(t, vfs.MkdirAll(fs, "/x/y"))
	must(t, vfs.WriteFile(fs, "/x/file.txt", []byte("text")))
	for _, path := range []string{"/x", "/x/y", "/x/file.txt"} {
		if _, err := Open(Options{FS: fs, Path: path}); !errors.Is(err, ErrUnknownPath) {
			t.Errorf("Open(%s) returned %v, want ErrUnknownPath", path, err)
		}
	}
}

func TestDumpKafka(t *testing.T) {
	fs := kafkaFixture(t, 18, true)
	size := int64(len(logBatch(t, 0)))
	must(t, fs.Flip("/kafka/orders-0/"+segment.Log.Name(0), size+65, 0x01))
	dump := func(f Filter) string {
		target, err := Open(Options{FS: fs, Path: "/kafka"})
		must(t, err)
		var got []string
		_, err = target.Dump(&f, func(i *Item) error {
			name := fmt.Sprintf("%s %d-%d", i.Item, i.First, i.Last)
			if i.Damage != "" {
				name += " damaged"
			}
			got = append(got, name)
			return nil
		})
		must(t, err)
		return strings.Join(got, ", ")
	}
	offset := func(n int64) *int64 { return &n }
	one := int32(1)
	for _, c := range []struct {
		filter Filter
		want   string
	}{
		{Filter{}, "batch 0-2, batch 3-5 damaged, batch 6-8, batch 9-11, batch 12-14, batch 15-17"},
		{Filter{Damaged: true}, "batch 3-5 damaged"},
		{
			Filter{FirstOffset: offset(8), LastOffset: offset(9), Records: true},
			"batch 6-8, record 8-8, batch 9-11, record 9-9",
		},
		{Filter{Topic: "other"}, ""},
		{Filter{Partition: &one}, ""},
		{Filter{FirstLSN: 1}, ""},
		{Filter{Types: []string{"opened"}}, ""},
	} {
		if got := dump(c.filter); got != c.want {
			t.Errorf("%+v:\n got %s\nwant %s", c.filter, got, c.want)
		}
	}
}
