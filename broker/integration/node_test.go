package integration

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	. "chronik.dev/chronik/broker"
	"chronik.dev/chronik/broker/brokertest"

	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
	"chronik.dev/chronik/test/support/testenv"
)

// stalledSyncFS is a disk on which SyncFS, and so a checkpoint, blocks from when hang is set until gate is closed.
type stalledSyncFS struct {
	vfs.FS
	hang atomic.Bool
	gate chan struct{}
}

func (s *stalledSyncFS) SyncFS(name string) error {
	if s.hang.Load() {
		<-s.gate
	}
	return s.FS.SyncFS(name)
}

// When the WAL is at its size limit and no checkpoint frees space, a shutdown does not wait for the blocked producers.
func TestDrainAtCap(t *testing.T) { simulate(t, testDrainAtCap) }

func testDrainAtCap(t *testing.T) {
	mem := vfstest.NewMem(1)
	disk := &stalledSyncFS{FS: mem, gate: make(chan struct{})}
	b := startBroker(t, mem, disk)
	l := mustCreate(t, b, "t")
	disk.hang.Store(true)
	for !b.Storage().WAL().Full() {
		if err := <-produce(t, b, l, 10_000); err != nil {
			t.Fatal(err)
		}
	}
	waiting := produce(t, b, l, 10)
	b.Drain()
	later := produce(t, b, l, 10)
	for _, done := range []<-chan error{waiting, later} {
		var rejected *node.Error
		if err := <-done; !errors.As(err, &rejected) || rejected.Code != kerr.RequestTimedOut.Code ||
			!strings.Contains(err.Error(), "stopping") {
			t.Errorf("append to a full WAL of a draining node: %v", err)
		}
	}
	if err := b.Storage().WaitForWALSpace(); err == nil {
		t.Error("an offset commit is admitted to the full WAL")
	}
	if b.Health().Ready {
		t.Error("the node is still ready")
	}
	close(disk.gate)
}

// noDescriptorFS is a disk whose SyncFS fails with EMFILE while short is set.
type noDescriptorFS struct {
	vfs.FS
	short    atomic.Bool
	failures atomic.Int64
}

func (s *noDescriptorFS) SyncFS(name string) error {
	if s.short.Load() {
		s.failures.Add(1)
		return &fs.PathError{Op: "open", Path: name, Err: syscall.EMFILE}
	}
	return s.FS.SyncFS(name)
}

// A checkpoint that gets no file descriptor is retried. Until then the WAL keeps everything, and the node keeps
// serving.
func TestCheckpointWithoutDescriptor(t *testing.T) { simulate(t, testCheckpointWithoutDescriptor) }

func testCheckpointWithoutDescriptor(t *testing.T) {
	mem := vfstest.NewMem(1)
	disk := &noDescriptorFS{FS: mem}
	b := startBroker(t, mem, disk, "chronik.checkpoint.bytes=65536", "chronik.journal.max.bytes=1048576")
	l := mustCreate(t, b, "t")
	disk.short.Store(true)
	const put = 20
	for range put {
		if err := <-produce(t, b, l, 10_000); err != nil {
			t.Fatal(err)
		}
	}
	testenv.Eventually(t, "a failed checkpoint", func() bool { return disk.failures.Load() > 0 })
	before, killed := b.Storage().CheckpointCount(), mem.Kill()
	if b.Err() != nil {
		t.Fatal(b.Err())
	}
	disk.short.Store(false)
	testenv.Eventually(t, "the retry", func() bool { return b.Storage().CheckpointCount() != before })
	again := startBroker(t, killed, killed)
	if l, err := again.Log("t", 0); err != nil || l.LogEnd() < put {
		t.Errorf("after a kill the log of %d records ends early, %v", put, err)
	}
}

// noSegmentFS is a disk on which no segment file can be opened while short is set.
type noSegmentFS struct {
	vfs.FS
	short atomic.Bool
}

func (s *noSegmentFS) OpenFile(name string, flag int) (vfs.File, error) {
	if s.short.Load() && strings.HasPrefix(name, "data/topics/") && strings.HasSuffix(name, ".log") {
		return nil, &fs.PathError{Op: "open", Path: name, Err: syscall.EMFILE}
	}
	return s.FS.OpenFile(name, flag)
}

// Retention and compaction wait for a checkpoint. So if one has left a partition behind, the next one must not depend
// on further writes. Once a checkpoint covers the whole WAL, an idle node takes no more.
func TestCheckpointsCatchUpOnAnIdleNode(t *testing.T) {
	simulate(t, testCheckpointsCatchUpOnAnIdleNode)
}

func testCheckpointsCatchUpOnAnIdleNode(t *testing.T) {
	mem := vfstest.NewMem(1)
	disk := &noSegmentFS{FS: mem}
	b := startBroker(t, mem, disk, "chronik.checkpoint.interval.ms=1000")
	storage := b.Storage()
	isCovered := func() bool { return storage.Checkpointer().Last().LSN == storage.WAL().Synced() }
	l := mustCreate(t, b, "t")
	disk.short.Store(true)
	failOnError(t, <-produce(t, b, l, 10))
	l.RollBefore(1)
	time.Sleep(5 * time.Second)
	if isCovered() {
		t.Fatal("the checkpoint has not left the partition behind")
	}

	disk.short.Store(false)
	time.Sleep(5 * time.Second)
	if !isCovered() {
		t.Errorf("the last checkpoint ends at LSN %d, and the WAL at %d", storage.Checkpointer().Last().LSN,
			storage.WAL().Synced())
	}
	before := storage.CheckpointCount()
	time.Sleep(5 * time.Second)
	if more := storage.CheckpointCount() - before; more > 0 {
		t.Errorf("the idle node has taken %d more checkpoints", more)
	}
}

// A node whose data directory is moved away stops, instead of acknowledging records that no restart would find. It
// starts again when the directory is back.
func TestVanishedDirectory(t *testing.T) { simulate(t, testVanishedDirectory) }

func testVanishedDirectory(t *testing.T) {
	mem := vfstest.NewMem(1)
	b, err := openBroker(t, mem)
	if err != nil {
		t.Fatal(err)
	}
	failOnError(t, b.Register(t.Context()))
	l := mustCreate(t, b, "t")
	if err := <-produce(t, b, l, 10); err != nil {
		t.Fatal(err)
	}
	if err := mem.Rename("data", "elsewhere"); err != nil {
		t.Fatal(err)
	}
	<-b.Failed()
	if h := b.Health(); h.Live || !strings.Contains(b.Err().Error(), "data is gone") {
		t.Errorf("after the data directory vanished, the node has the error %v and the health %+v; "+
			"want an error that says that data is gone, and not live", b.Err(), h)
	}
	if err := errors.Join(b.Shutdown(), mem.Rename("elsewhere", "data")); err != nil {
		t.Fatal(err)
	}
	b = startBroker(t, mem, mem)
	if l, err := b.Log("t", 0); err != nil || l.HighWatermark() != 1 {
		t.Errorf("the record is lost: %v", err)
	}
}

// A partition whose files could not be created leaves nothing on disk, and is created by the next retry.
func TestPartitionWithoutDescriptor(t *testing.T) { simulate(t, testPartitionWithoutDescriptor) }

func testPartitionWithoutDescriptor(t *testing.T) {
	mem := vfstest.NewMem(1)
	disk := vfstest.NewFaulty(mem)
	b := startBroker(t, mem, disk)
	for skip, file := range []string{"partition.metadata", ".log", ".index", ".timeindex"} {
		name := fmt.Sprint("t", skip)
		disk.Inject(vfstest.Fault{Op: vfstest.OpCreate, Match: name + "-1", Skip: skip, Err: syscall.EMFILE})
		r := b.CreateTopics(t.Context(), []TopicSpec{{Name: name, Partitions: 2, ReplicationFactor: -1}}, false)[0]
		if r.Err == nil {
			t.Fatalf("%s: the topic was created despite the fault", file)
		}
		b.Cleaner().RetentionRound(time.Now().UnixMilli())
		l, err := b.Log(name, 1)
		if err != nil {
			t.Fatalf("%s: after a round of maintenance: %v", file, err)
		}
		if err := <-produce(t, b, b.Unwrap(l), 10); err != nil {
			t.Fatal(err)
		}
	}
}

// The files of 50 partitions share four descriptors, before and after a restart.
func TestManyPartitions(t *testing.T) { simulate(t, testManyPartitions) }

func testManyPartitions(t *testing.T) {
	mem := vfstest.NewMem(1)
	const n = 50
	b := startBroker(t, mem, nil)
	if r := b.CreateTopics(t.Context(), []TopicSpec{{Name: "t", Partitions: n, ReplicationFactor: -1}},
		false)[0]; r.Err != nil {
		t.Fatal(r.Err)
	}
	round := func(b *brokertest.Node, want int64) {
		t.Helper()
		for i := range int32(n) {
			l, err := b.Log("t", i)
			if err != nil {
				t.Fatal(err)
			}
			if err := <-produce(t, b, b.Unwrap(l), 100); err != nil {
				t.Fatal(err)
			}
			if err := b.Unwrap(l).Flush(); err != nil {
				t.Fatal(err)
			}
			if data, err := l.Read(partition.ReadRequest{Offset: want - 1, UpTo: want, MaxBytes: 1000}); err != nil ||
				len(data) == 0 || l.LogEnd() != want {
				t.Fatalf("partition %d of %d records: %d bytes, %v", i, l.LogEnd(), len(data), err)
			}
			if open := b.Storage().LogEnv().FS.(*vfs.DescriptorPool).OpenCount(); open > 4 {
				t.Fatalf("%d descriptors", open)
			}
		}
	}
	round(b, 1)
	round(b, 2)
	killed := mem.Kill()
	round(startBroker(t, killed, nil), 3)
}
