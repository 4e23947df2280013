package walinspect_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
	"chronik.dev/chronik/walinspect"
	"chronik.dev/chronik/walinspect/doctor"
	kafkadir "chronik.dev/chronik/walinspect/kafka/logdir"
)

// deniedFS returns a permission error for everything at or under one path.
type deniedFS struct {
	vfs.FS
	path string
}

func (c *deniedFS) checkAccess(name string) error {
	if rel, err := filepath.Rel(c.path, name); err == nil && filepath.IsLocal(rel) {
		return &fs.PathError{Op: "open", Path: name, Err: fs.ErrPermission}
	}
	return nil
}

func (c *deniedFS) OpenFile(name string, flag int) (vfs.File, error) {
	if err := c.checkAccess(name); err != nil {
		return nil, err
	}
	return c.FS.OpenFile(name, flag)
}

func (c *deniedFS) ReadDir(name string) ([]fs.FileInfo, error) {
	if err := c.checkAccess(name); err != nil {
		return nil, err
	}
	return c.FS.ReadDir(name)
}

// TestDenied checks that a file without read permission is reported as neither corrupt nor missing.
func TestDenied(t *testing.T) {
	for _, path := range []string{
		walinspect.KafkaOrders + segment.Log.Name(9), "/kafka/orders-0", "/kafka/" + kafkadir.RecoveryPointsFile,
		walinspect.KafkaOrders + segment.EpochFileName,
	} {
		found, sum := walinspect.Verify(t, &deniedFS{walinspect.KafkaFixture(t, 18, true), path}, "/kafka",
			walinspect.Default)
		if sum.Verdict != finding.NoAccess || len(found) == 0 {
			t.Errorf("with %s denied, Verify returned %+v and the findings %+v, want the verdict %s and a finding",
				path, sum, found, finding.NoAccess)
		}
		for _, f := range found {
			if f.Verdict != finding.NoAccess {
				t.Errorf("with %s denied, Verify found %+v, want the verdict %s", path, f, finding.NoAccess)
			}
		}
	}
	target, err := walinspect.Open(walinspect.Options{
		FS:   &deniedFS{walinspect.KafkaFixture(t, 18, true), walinspect.KafkaOrders + segment.Log.Name(9)},
		Path: "/kafka",
	})
	must(t, err)
	if d, err := doctor.Diagnose(target, walinspect.Default); err != nil || d.Problems[0].Code != "denied" ||
		!strings.Contains(d.Diagnosis, "cannot read") {
		t.Errorf("doctor: %+v, %v", d, err)
	}
	_, err = target.Scan(func(e *walinspect.Entry) error {
		denied := e.File == filepath.Join("orders-0", segment.Log.Name(9))
		if denied != (e.Note == walinspect.UnreadableNote) {
			t.Errorf("scan: %+v", e)
		}
		return nil
	})
	must(t, err)
	_, err = walinspect.Open(walinspect.Options{
		FS: &deniedFS{walinspect.KafkaFixture(t, 18, true), "/kafka"}, Path: "/kafka",
	})
	if !errors.Is(err, fs.ErrPermission) {
		t.Errorf("an unreadable directory: %v", err)
	}
}

// TestKafkaUnmounted checks that a partition whose link points to an unmounted disk is reported.
func TestKafkaUnmounted(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		kafkadir.MetaFile: "version=1\nnode.id=1\n", kafkadir.RecoveryPointsFile: "0\n1\norders 0 27\n",
	} {
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	for _, name := range []string{"orders-0", "new-0"} {
		must(t, os.Symlink(filepath.Join(dir, "unmounted", name), filepath.Join(dir, name)))
	}
	found, sum := walinspect.Verify(t, vfs.OS, dir, walinspect.Default)
	if len(found) != 2 || found[0].Code != finding.DanglingLink || found[1].Code != finding.DanglingLink ||
		sum.Verdict != finding.Corrupt {
		t.Errorf("Verify returned %+v and the findings %+v, want the verdict corrupt and two dangling links",
			sum, found)
	}
	target, err := walinspect.Open(walinspect.Options{FS: vfs.OS, Path: dir})
	must(t, err)
	if d, err := doctor.Diagnose(target, walinspect.Default); err != nil ||
		!strings.Contains(d.Diagnosis, "mount the volume") {
		t.Errorf("doctor: %+v, %v", d, err)
	}
	for topic, want := range map[string]finding.Verdict{
		"": finding.Corrupt, "orders": finding.Corrupt, "other": finding.Clean,
	} {
		counted, err := target.Stats(walinspect.StatsOptions{Topic: topic},
			func(*walinspect.TopicStats) error { return nil })
		if err != nil || counted.Verdict != want {
			t.Errorf("stats of %q: %+v, %v", topic, counted, err)
		}
	}
	_, err = target.Scan(func(e *walinspect.Entry) error {
		if e.Kind == "unknown" || strings.HasSuffix(e.File, "-0") != (e.Kind == "link") {
			t.Errorf("scan: %+v", e)
		}
		return nil
	})
	must(t, err)
}

// TestKafkaMissing checks that missing records are reported with their offsets. Each case starts with 27 records in
// three segments.
func TestKafkaMissing(t *testing.T) {
	for _, c := range walinspect.MissingCases(t) {
		m := walinspect.KafkaFixture(t, c.Point, c.Clean)
		walinspect.AddSegment(t, m, 18)
		c.Damage(m)
		found, sum := walinspect.Verify(t, m, "/kafka", walinspect.Default)
		var got []string
		for _, f := range found {
			if first, last, ok := f.OffsetRange(); ok {
				got = append(got, fmt.Sprintf("%d-%d", first, last))
			} else {
				got = append(got, "none")
			}
		}
		if strings.Join(got, " ") != c.Want || sum.Verdict != c.Verdict {
			t.Errorf("%s: %s, want %q: %+v", c.What, sum.Verdict, c.Want, found)
		}
		target, err := walinspect.Open(walinspect.Options{FS: m, Path: "/kafka"})
		must(t, err)
		d, err := doctor.Diagnose(target, walinspect.Default)
		must(t, err)
		if lost := c.Verdict != finding.Clean; lost != strings.Contains(d.Diagnosis, "Records are missing") ||
			(lost && strings.Contains(d.Diagnosis, "no record is lost")) {
			t.Errorf("%s: doctor says %s", c.What, d.Diagnosis)
		}
	}
}

// TestDoctorKafka checks that the diagnosis of a part of a log directory refers to that of the whole, and never calls
// the node healthy.
func TestDoctorKafka(t *testing.T) {
	const dir = "/kafka/orders-0/"
	for code, damage := range map[string]func(*vfstest.Mem) error{
		"log-damaged":     func(m *vfstest.Mem) error { return m.Flip(dir+segment.Log.Name(0), 100, 1) },
		"derived-damaged": func(m *vfstest.Mem) error { return m.Flip(dir+segment.Index.Name(0), 3, 1) },
		"no-index":        func(m *vfstest.Mem) error { return m.Remove(dir + segment.Index.Name(0)) },
		"":                func(m *vfstest.Mem) error { return nil },
	} {
		m := walinspect.KafkaFixture(t, 9, true)
		must(t, damage(m))
		target, err := walinspect.Open(walinspect.Options{FS: m, Path: dir})
		must(t, err)
		d, err := doctor.Diagnose(target, walinspect.Default)
		must(t, err)
		if d.Next.Line() != "chronik doctor /kafka" || !strings.Contains(d.Diagnosis, "Apache Kafka") ||
			(code != "" && string(d.Problems[0].Code) != code) {
			t.Errorf("Diagnose returned %+v, want a diagnosis that names Apache Kafka, "+
				"the step chronik doctor /kafka, and the first code %q (any if empty)", d, code)
		}
	}
}

func TestDoctorNamesLargeQuarantine(t *testing.T) {
	for size, isNamed := range map[int]bool{1000: false, 2 << 20: true} {
		m := walinspect.NewHintDir(t)
		must(t, vfs.MkdirAll(m, "/data/quarantine/topics_a-0"))
		must(t, vfs.WriteFile(m, "/data/quarantine/topics_a-0/"+segment.Log.Name(0), make([]byte, size)))
		m.SetLimit(4 << 20)
		target, err := walinspect.Open(walinspect.Options{FS: m, Path: "/data"})
		must(t, err)
		d, err := doctor.Diagnose(target, walinspect.Default)
		must(t, err)
		namesIt := func(p doctor.Problem) bool {
			return strings.Contains(p.Diagnosis, "quarantine/ in the data directory")
		}
		if slices.ContainsFunc(d.Problems, namesIt) != isNamed {
			t.Errorf("with %d bytes: %+v", size, d.Problems)
		}
	}
}

var must = walinspect.Must
