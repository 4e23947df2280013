package recovery

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/broker/storage/wal/writer"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// node is a data directory on an in-memory disk, with its partitions and its WAL open as in a broker.
type node struct {
	t          testing.TB
	fs         *vfstest.Mem
	disk       vfs.FS // wraps fs, if not nil
	now        int64
	result     *Result
	pool       *partition.Pool
	env        *partition.Env // completed by Boot
	logs       map[string]*partition.Log
	incidents  []datadir.Incident
	config     logstate.Config
	acceptLoss bool   // recover as a repair does
	bulkWrites bool   // every append is staged for a bulk write
	cut        []byte // previous content of the file that was last truncated
}

const root = "/data"

func newNode(t testing.TB) *node {
	n := &node{t: t, fs: vfstest.NewMem(1), now: 1_700_000_000_000, config: logstate.DefaultConfig()}
	n.config.SegmentBytes = 4000
	if err := vfs.MkdirAll(n.fs, root); err != nil {
		t.Fatal(err)
	}
	if err := n.boot(true); err != nil {
		t.Fatal(err)
	}
	return n
}

// boot opens the directory as it is on the disk.
func (n *node) boot(bootstrap bool) error {
	n.pool = partition.NewPool(0)
	pool := n.pool
	n.t.Cleanup(pool.Close)
	seed := rand.New(rand.NewPCG(uint64(n.now), 1))
	n.env = &partition.Env{Pool: n.pool, Now: func() int64 { return n.now }}
	disk := n.disk
	if disk == nil {
		disk = n.fs
	}
	if n.bulkWrites {
		n.env.BulkWriter = partition.NewBulkWriter(partition.BulkWriterOptions{
			FS: disk, Dir: root + "/" + datadir.TopicsDir, MinAppendBytes: 1, MaxWALBytes: -1,
		})
		n.t.Cleanup(n.env.BulkWriter.Close)
	}
	o := Options{
		FS: disk, Dir: root, DirID: [16]byte{1}, Bootstrap: bootstrap, IsAlone: !n.config.Replicated,
		WAL: writer.Options{
			SegmentSize: 64 << 10, FirstSegmentSize: 16 << 10, Spares: -1, NoMaintenance: true, Idle: -1,
			Rand: seed.Uint64,
		},
		Env:    n.env,
		Config: func(string) logstate.Config { return n.config },
		Report: func(i datadir.Incident) (string, error) {
			n.incidents = append(n.incidents, i)
			return fmt.Sprintf("inc-%d", len(n.incidents)), nil
		},
	}
	var err error
	if n.acceptLoss {
		o.Policy = AcceptLoss
		n.result, err = Recover(o, n.readBack(o))
	} else {
		n.result, err = Boot(o)
	}
	if err != nil {
		return err
	}
	if l := n.result.WAL; l != nil {
		n.t.Cleanup(func() { _ = l.Close() })
	}
	n.logs = map[string]*partition.Log{}
	for _, l := range n.result.Partitions {
		n.logs[l.Name()] = l
	}
	return nil
}

// readBack returns a survey that replays the parked frames of the offline partitions.
func (n *node) readBack(o Options) *Survey {
	n.t.Helper()
	s, err := Inspect(o)
	if err != nil {
		n.t.Fatal(err)
	}
	for _, h := range s.Partitions {
		if h.State.ParkedLSN == 0 {
			continue
		}
		b, err := vfs.ReadFile(n.fs, root+"/"+h.State.ParkedFile, MaxParkedFile)
		if err != nil {
			n.t.Fatal(err)
		}
		st := h.State
		st.ParkedLSN, st.ParkedFile, st.OfflineReason = 0, "", ""
		h.Parked = &ParkedFrames{State: st, UpTo: h.State.ParkedLSN,
			Frames: func(apply func(*wal.Frame) error, _ func(string)) error {
				return ReadParked(b, func(f wal.Frame) error { return apply(&f) })
			}}
	}
	return s
}

func (n *node) create(topic string, id byte) *partition.Log {
	n.t.Helper()
	l, err := partition.Create(n.env, logstate.Identity{Topic: topic, ID: [16]byte{id}, RaftIndex: uint64(id)},
		n.config)
	if err != nil {
		n.t.Fatal(err)
	}
	n.logs[l.Name()] = l
	for n.result.WAL.Synced()+1 < n.result.WAL.Next() {
		runtime.Gosched() // wait, so that transcripts have the same write groups each time
	}
	return l
}

// produce appends count batches of two records and waits until they are durable.
func (n *node) produce(l *partition.Log, count int, v string) {
	n.t.Helper()
	done := make(chan error, count)
	inFlight := 0
	for i := range count {
		b := batch.NewBuilder(batch.None)
		var repeatedKey, uniqueKey []byte
		if n.config.Compact {
			repeatedKey, uniqueKey = fmt.Append(nil, i%20), fmt.Append(nil, v, i)
		}
		b.Append(n.now, repeatedKey, fmt.Appendf(nil, "%s%d.a %s", v, i, strings.Repeat("x", 200)), nil)
		b.Append(n.now, uniqueKey, fmt.Appendf(nil, "%s%d.b", v, i), nil)
		raw, err := b.Bytes(0, 0, -1, -1, -1)
		if err != nil {
			n.t.Fatal(err)
		}
		l.Append(raw, partition.AppendInfo{LeaderEpoch: max(0, l.LeaderEpoch())},
			func(_ partition.Appended, err error) { done <- err })
		inFlight++
		if n.bulkWrites && inFlight < 6 && i < count-1 {
			continue // a bulk write takes several appends
		}
		for ; inFlight > 0; inFlight-- {
			if err := <-done; err != nil {
				n.t.Fatal(err)
			}
		}
	}
}

func (n *node) checkpoint() {
	n.t.Helper()
	if err := n.result.Checkpointer.Run(); err != nil {
		n.t.Fatal(err)
	}
}

// crash simulates a power loss. mode decides which unsynced writes survive.
func (n *node) crash(mode vfstest.Mode) {
	n.fs = n.fs.CrashMode(rand.New(rand.NewPCG(7, 7)), mode)
	n.now += 1000
}

// read returns the first word of every record.
func (n *node) read(l *partition.Log) []string {
	n.t.Helper()
	if l == nil {
		text, _ := n.result.Report.JSON()
		n.t.Fatalf("the partition is not open: %s", text)
	}
	out := []string{}
	for at := l.LocalStart(); at < l.HighWatermark(); {
		raw, err := l.Read(partition.ReadRequest{
			Offset: at, UpTo: l.HighWatermark(), MaxBytes: 1 << 20, AtLeastOne: true,
		})
		if err != nil {
			n.t.Fatal(err)
		}
		err = batch.Each(raw, func(h batch.Header, one []byte) error {
			if h.BaseOffset != at {
				return fmt.Errorf("offset %d, want %d", h.BaseOffset, at)
			}
			at = h.LastOffset() + 1
			return batch.Records(one, 1<<20, func(r batch.Record) error {
				word, _, _ := strings.Cut(string(r.Value), " ")
				out = append(out, word)
				return nil
			})
		})
		if err != nil {
			n.t.Fatal(err)
		}
	}
	return out
}

// firstSegment is the first segment of the partition t-0.
const firstSegment = root + "/topics/t-0/00000000000000000000.log"

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
