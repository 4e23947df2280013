package integration

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	. "chronik.dev/chronik/broker"
	"chronik.dev/chronik/broker/brokertest"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/archivepb"
	"chronik.dev/chronik/broker/archive/archiver"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/archive/store/storetest"
	"chronik.dev/chronik/broker/cluster/serving"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/test/support/testenv"
)

// fastArchive takes points and writes manifests quickly. None of its timeouts expires during a test.
var fastArchive = archiver.Timing{
	Point: 10 * time.Millisecond, Manifest: 40 * time.Millisecond, Idle: time.Hour, Failover: time.Hour,
	Upload: time.Hour, Flush: 2 * time.Minute, LowDisk: time.Hour, Internal: time.Hour,
}

var errStoreDown = errors.New("the store is down")

func storeDown(context.Context, store.Operation, string, func() error) error { return errStoreDown }

func storeReadOnly(_ context.Context, op store.Operation, _ string, perform func() error) error {
	if op == store.Put {
		return errStoreDown
	}
	return perform()
}

// newArchiving returns a single node with an archive, and does not start it.
func newArchiving(t *testing.T, disk vfs.FS, o ArchiveOptions, settings ...string) *brokertest.Node {
	n := newNodeOn(t, disk, settings...)
	n.Options.Archive = o
	return n
}

func startArchiving(t *testing.T, disk vfs.FS, s store.Store, timing archiver.Timing) *brokertest.Node {
	t.Helper()
	n := newArchiving(t, disk, ArchiveOptions{Store: s, Timing: timing}, "chronik.disk.reserve.bytes=800000000")
	n.Start()
	return n
}

// startWithoutArchive starts a node during an outage of its store, so that it notices no rollback.
func startWithoutArchive(t *testing.T, disk vfs.FS, s *storetest.Memory) *brokertest.Node {
	t.Helper()
	s.SetFault(func(context.Context, store.Operation, string, func() error) error { return errors.New("an outage") })
	defer s.SetFault(nil)
	return startArchiving(t, disk, s, fastArchive)
}

// singleLog creates a topic with one partition on a single node.
func singleLog(t *testing.T, b *brokertest.Node, name string, settings ...string) serving.LeaderLog {
	t.Helper()
	b.CreateTopicOn(name, [][]int32{{b.NodeID()}}, settings...)
	l, err := b.Log(name, 0)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// tryWrite appends one batch with a record for each KEY=VALUE. A KEY alone is a tombstone.
func tryWrite(b *brokertest.Node, l serving.LeaderLog, padding int, records ...string) error {
	builder := batch.NewBuilder(batch.None)
	for _, r := range records {
		var value []byte
		key, text, ok := strings.Cut(r, "=")
		if ok {
			value = append([]byte(text), make([]byte, padding)...)
		}
		builder.Append(time.Now().UnixMilli(), []byte(key), value, nil)
	}
	raw, err := builder.Bytes(0, 0, -1, -1, -1)
	if err != nil {
		return err
	}
	done := make(chan error, 1)
	b.Append(l, raw, AppendOptions{}, func(_ partition.Appended, err error) { done <- err })
	return <-done
}

// fillsSegment is a padding with which two batches do not fit into a segment of smallSegments.
const (
	fillsSegment  = 600_000
	smallSegments = "segment.bytes=1048576"
)

// write appends each record in a batch of its own.
func write(t *testing.T, b *brokertest.Node, l serving.LeaderLog, padding int, records ...string) {
	t.Helper()
	for _, r := range records {
		if err := tryWrite(b, l, padding, r); err != nil {
			t.Fatal(err)
		}
	}
}

// flush waits until the archive has everything that is committed.
func flush(t *testing.T, b *brokertest.Node) {
	t.Helper()
	testenv.Eventually(t, "a flush of the archive", func() bool { return b.Archiver().Flush(t.Context()) == nil })
}

// clean runs retention and compaction on this node.
func clean(t *testing.T, b *brokertest.Node) {
	t.Helper()
	for range 2 {
		if err := b.Storage().Checkpoint(); err != nil {
			t.Fatal(err)
		}
		for _, l := range b.Logs().OpenLogs() {
			for _, d := range l.ApplyRetention(time.Now().UnixMilli(), true) {
				testenv.Eventually(t, "the new log start", func() bool { return l.LocalStart() >= d.End })
			}
		}
		if failures := b.Cleaner().CompactionRound(time.Now().UnixMilli(), nil); len(failures) > 0 {
			t.Fatalf("the compaction round failed: %v", failures)
		}
	}
}

// describeRecords returns OFFSET:KEY=VALUE for the records from an offset on.
func describeRecords(t *testing.T, batches []byte, from int64) (records []string) {
	t.Helper()
	for record := range strings.FieldsSeq(brokertest.DescribeBatches(t, batches)) {
		text, _, _ := strings.Cut(record, ":")
		if offset, _ := strconv.ParseInt(text, 10, 64); offset >= from {
			records = append(records, record)
		}
	}
	return records
}

// archivedPoint is one partition at a point.
type archivedPoint struct {
	archive.Point
	*archivepb.Position
	records string
}

// readPoints reads a partition at each point at which its position has changed.
func readPoints(t *testing.T, s store.Store, id ident.TopicPartition) (points []archivedPoint) {
	t.Helper()
	a, err := archive.Open(t.Context(), s)
	if err != nil || len(a.Damage) > 0 {
		t.Fatalf("archive.Open = %+v, %v; want an archive without damage", a, err)
	}
	var previous *archivepb.Position
	err = a.Points(t.Context(), func(p archive.Point, all map[ident.TopicPartition]*archivepb.Position) {
		if at := all[id]; at != nil && at.String() != previous.String() {
			points, previous = append(points, archivedPoint{Point: p, Position: at}), at
		}
	})
	for i := 0; i < len(points) && err == nil; i++ {
		p := &points[i]
		var snapshot *archive.Snapshot
		if snapshot, err = a.Snapshot(t.Context(), p.Number); err != nil {
			break
		}
		var records []string
		want := map[ident.TopicPartition]archive.Range{id: {First: p.Start, End: p.End}}
		err = snapshot.Read(t.Context(), want, func(b archive.Block) error {
			records = append(records, describeRecords(t, b.Batches, b.First)...)
			return nil
		})
		p.records = strings.Join(records, " ")
	}
	if err != nil || len(points) == 0 {
		t.Fatalf("%d points: %v", len(points), err)
	}
	return points
}

// expectPoints checks that the archive has whole points with these contents of a partition, in this order, and that the
// last one is its newest.
func expectPoints(t *testing.T, s store.Store, id ident.TopicPartition, want ...string) {
	t.Helper()
	var got []string
	rest := want
	for _, p := range readPoints(t, s, id) {
		got = append(got, p.records)
		if len(rest) > 0 && p.records == rest[0] && !p.Position.Incomplete {
			rest = rest[1:]
		}
	}
	if len(rest) > 0 || got[len(got)-1] != want[len(want)-1] {
		t.Fatalf("the points have %q, want %q among them", got, want)
	}
}

// awaitQueuedPoint waits until the writer has taken a point after the call. It works while the store is down.
func awaitQueuedPoint(t *testing.T, nodes ...*brokertest.Node) {
	t.Helper()
	called := time.Now()
	testenv.Eventually(t, "a point", func() bool {
		return slices.ContainsFunc(nodes, func(b *brokertest.Node) bool {
			return b.Archiver().NewestPointTaken().After(called)
		})
	})
}

func awaitCondition(t *testing.T, b *brokertest.Node, kind condition.Kind, present bool) {
	t.Helper()
	testenv.Eventually(t, string(kind), func() bool { return condition.Has(b.Conditions(), kind) == present })
}
