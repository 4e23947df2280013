package tiering_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker"
	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/archive/store/storetest"
	"chronik.dev/chronik/broker/brokertest"
	"chronik.dev/chronik/broker/cluster/serving"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/protocol"
	"chronik.dev/chronik/broker/storage/partition"
)

// tiered are the settings of a topic whose records leave the disk as soon as they can.
const tiered = "remote.storage.enable=true segment.ms=1000 local.retention.ms=1000"

// large is the size of a record that fills a segment and a block.
const large = 800 << 10

// fixture is a cluster with the topic t, whose records have their offsets as keys.
type fixture struct {
	*testing.T
	store   *storetest.Memory
	cluster *brokertest.Cluster // nil for a single node
	nodes   []*brokertest.Node
}

// run runs a test in virtual time, on one or three nodes. prepare changes them before their first startup.
func run(t *testing.T, nodes int, settings string, test func(*fixture), prepare ...func(*fixture)) {
	t.Helper()
	if nodes > 1 && testing.Short() {
		t.Skip("a cluster takes a CPU second")
	}
	t.Parallel()
	brokertest.Run(t, func(t *testing.T) {
		f, ids := &fixture{T: t, store: storetest.NewRemote()}, []int32{1, 2, 3}[:nodes]
		shared := []string{
			"log.retention.check.interval.ms=1000", "chronik.checkpoint.interval.ms=2000",
			"log.cleaner.backoff.ms=1000",
			"transaction.state.log.num.partitions=1", "offsets.topic.num.partitions=1", "chronik.archive.url=/unused",
		}
		if nodes == 1 {
			f.nodes = append(f.nodes, brokertest.NewNode(t, append(shared, "node.id=1")...))
		} else {
			f.cluster = brokertest.NewCluster(t, ids, shared...)
			f.nodes = append(f.nodes, f.cluster.Nodes[1], f.cluster.Nodes[2], f.cluster.Nodes[3])
		}
		f.useStore(f.store)
		for _, n := range f.nodes {
			n.NewServer = func(b *broker.Broker) brokertest.Server { return protocol.New(b, protocol.Options{}) }
		}
		for _, change := range prepare {
			change(f)
		}
		f.start()
		f.nodes[0].CreateTopicOn("t", [][]int32{ids}, append(strings.Fields(settings), "segment.bytes=1048576")...)
		test(f)
	})
}

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) useStore(s store.Store) {
	for _, n := range f.nodes {
		n.Options.Archive.Store = s
	}
}

func (f *fixture) newKey() string {
	key, err := store.NewKey()
	f.must(err)
	return key
}

func (f *fixture) useKeys(keys string) {
	file := filepath.Join(f.TempDir(), "keys")
	f.must(os.WriteFile(file, []byte(keys), 0o600))
	encrypted, err := store.Encrypt(f.store, file)
	f.must(err)
	f.useStore(encrypted)
}

func (f *fixture) start() {
	if f.cluster == nil {
		f.nodes[0].Start()
		return
	}
	f.cluster.Start(1, 2, 3)
	f.cluster.AwaitVoters(3)
}

func (f *fixture) restart() {
	for _, n := range f.nodes {
		n.Kill()
	}
	f.start()
}

// restartWithoutArchive kills and starts the nodes while the store has no readable manifest.
func (f *fixture) restartWithoutArchive() {
	for _, n := range f.nodes {
		n.Kill()
	}
	f.start()
}

func (f *fixture) await(what string, holds func() bool) {
	f.Helper()
	for began := time.Now(); !holds(); time.Sleep(250 * time.Millisecond) {
		if time.Since(began) > 3*time.Minute {
			f.Fatalf("timed out waiting for %s; problems: %v", what, f.nodes[0].Conditions())
		}
	}
}

func (f *fixture) leader() (leader *brokertest.Node) {
	f.await("a leader", func() bool {
		return slices.ContainsFunc(f.nodes, func(n *brokertest.Node) bool {
			leader = n
			l, err := n.Log("t", 0)
			return n.IsRunning() && err == nil && n.CheckHighWatermark(l) == nil
		})
	})
	return leader
}

func (f *fixture) log() serving.LeaderLog { return f.leader().LeaderLog("t", 0) }

func (f *fixture) replica() *partition.Log { return f.leader().PartitionLog("t", 0) }

func (f *fixture) set(pairs string) {
	for pair := range strings.FieldsSeq(pairs) {
		f.leader().SetConfig(broker.TopicResource, "t", pair)
	}
}

func (f *fixture) write(count, size int) {
	for range count {
		f.leader().Write("t", time.Now(), size, fmt.Sprint(f.log().LogEnd(), "="))
	}
}

// awaitRemote waits until only the archive has the records.
func (f *fixture) awaitRemote() {
	f.Helper()
	f.await("the local segments to go", func() bool { return f.log().LocalStart() == f.log().LogEnd() })
}

func (f *fixture) awaitProblem(kind condition.Kind, exists bool) (text string) {
	f.Helper()
	f.await(fmt.Sprint(kind, " to be ", exists), func() bool {
		return exists == slices.ContainsFunc(f.leader().Conditions(), func(c condition.Condition) bool {
			text = c.Text
			return c.Kind == kind
		})
	})
	return text
}

func (f *fixture) client(options ...kgo.Opt) *kgo.Client {
	c, err := kgo.NewClient(brokertest.ClientOptions(append(options, kgo.SeedBrokers(f.leader().Address()))...)...)
	f.must(err)
	f.Cleanup(c.Close)
	return c
}

func (f *fixture) request(n *brokertest.Node, r kmsg.Request) kmsg.Response {
	c := f.client()
	defer c.Close()
	response, err := c.Broker(int(n.NodeID())).Request(f.Context(), r)
	f.must(err)
	return response
}

// fetch sends one read_committed Fetch request, which does not wait for new records.
func (f *fixture) fetch(n *brokertest.Node, offset int64) *kmsg.FetchResponseTopicPartition {
	p := kmsg.NewFetchRequestTopicPartition()
	p.FetchOffset, p.PartitionMaxBytes = offset, 1<<20
	r := kmsg.NewPtrFetchRequest()
	r.IsolationLevel = 1
	r.Topics = []kmsg.FetchRequestTopic{
		{Topic: "t", TopicID: f.log().Identity().ID, Partitions: []kmsg.FetchRequestTopicPartition{p}},
	}
	return &f.request(n, r).(*kmsg.FetchResponse).Topics[0].Partitions[0]
}

func (f *fixture) expectError(offset int64, want *kerr.Error) {
	f.Helper()
	if p := f.fetch(f.leader(), offset); p.ErrorCode != want.Code || len(p.RecordBatches) > 0 {
		f.Fatalf("a fetch at %d gets %v and %d bytes, want %v", offset, kerr.ErrorForCode(p.ErrorCode),
			len(p.RecordBatches), want)
	}
}

// expect reads from an offset to the end, as a consumer does, and compares the keys of the committed records.
func (f *fixture) expect(from int64, want string) {
	f.Helper()
	var keys []string
	next := from
	f.await(fmt.Sprint("the records from offset ", from), func() bool {
		options := kgo.ProcessFetchPartitionOpts{Offset: next, IsolationLevel: kgo.ReadCommitted()}
		var p kgo.FetchPartition
		p, next = kgo.ProcessFetchPartition(options, f.fetch(f.leader(), next), kgo.DefaultDecompressor(), nil)
		if !errors.Is(p.Err, kerr.KafkaStorageError) {
			f.must(p.Err)
		}
		for _, r := range p.Records {
			keys = append(keys, string(r.Key))
		}
		return next >= f.log().LogEnd()
	})
	if got := strings.Join(keys, " "); got != want {
		f.Fatalf("from offset %d, a consumer gets %q, want %q", from, got, want)
	}
}

func (f *fixture) listOffset(timestamp int64) (int64, error) { return f.listOffsetWithin(timestamp, 0) }

// listOffsetWithin is listOffset with a timeout (KIP-1075), or with the client's default if that is 0.
func (f *fixture) listOffsetWithin(timestamp int64, timeout time.Duration) (int64, error) {
	p := kmsg.NewListOffsetsRequestTopicPartition()
	p.Timestamp = timestamp
	r := kmsg.NewPtrListOffsetsRequest()
	r.TimeoutMillis = cmp.Or(int32(timeout.Milliseconds()), r.TimeoutMillis)
	r.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: "t", Partitions: []kmsg.ListOffsetsRequestTopicPartition{p}}}
	result := f.request(f.leader(), r).(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0]
	return result.Offset, kerr.ErrorForCode(result.ErrorCode)
}

func (f *fixture) expectStarts(start, localStart int64) {
	f.Helper()
	if got, err := f.listOffset(-2); got != start || err != nil || f.log().LocalStart() != localStart {
		f.Fatalf("the log starts at %d (%v) and the replica at %d, want %d and %d", got, err, f.log().LocalStart(), start,
			localStart)
	}
}

func (f *fixture) deleteRecords(before int64) {
	f.Helper()
	results, err := kadm.NewClient(f.client()).DeleteRecords(f.Context(), kadm.Offsets{"t": {0: {At: before}}})
	f.must(errors.Join(err, results.Error()))
	if got := results["t"][0].LowWatermark; got != before {
		f.Fatalf("DeleteRecords reports the start %d, want %d", got, before)
	}
}

func (f *fixture) requestUndelete() {
	change := metadata.NewHistoryChange(metapb.HistoryChange_REQUEST_UNDELETE, f.log().ID(),
		metadata.History{})
	f.must(f.leader().Archiver().ChangeHistories(f.Context(), []*metapb.HistoryChange{change}))
}

func (f *fixture) awaitUndelete() {
	f.Helper()
	f.await("the undelete", func() bool { return len(f.leader().Image().Archive.Undeletes) == 0 })
}

func (f *fixture) flush() { f.must(f.leader().Archiver().Flush(f.Context())) }

// intercept calls a function before each request for an object with a prefix. Its error fails the request.
func (f *fixture) intercept(prefix string, before func(context.Context, store.Operation) error) {
	f.store.SetFault(func(ctx context.Context, op store.Operation, name string, perform func() error) error {
		if strings.HasPrefix(name, prefix) {
			if err := before(ctx, op); err != nil {
				return err
			}
		}
		return perform()
	})
}

func (f *fixture) failStore(prefix string) {
	f.intercept(prefix, func(context.Context, store.Operation) error { return errors.New("the store is down") })
}

func (f *fixture) objects(prefix string) []string {
	return slices.DeleteFunc(f.store.Names(), func(name string) bool { return !strings.HasPrefix(name, prefix) })
}

func (f *fixture) remove(prefix string) {
	for _, name := range f.objects(prefix) {
		f.store.Replace(name, nil)
	}
}

func (f *fixture) index() archive.History {
	h, err := f.leader().Archiver().HistoryIndex(f.log().ID())
	f.must(err)
	return h
}

// corrupt changes a byte near the beginning of the history pack with an offset.
func (f *fixture) corrupt(offset int64) {
	name := f.index().At(offset).Name
	data := bytes.Clone(f.store.Replace(name, nil))
	data[50] ^= 1
	f.store.Replace(name, data)
}

// transact runs steps such as "a:key", "a:commit" and "a:abort", where a names a producer. The step "roll" waits until
// the records are in a closed segment.
func (f *fixture) transact(producers map[string]*kgo.Client, steps string) {
	for step := range strings.FieldsSeq(steps) {
		name, action, _ := strings.Cut(step, ":")
		if step == "roll" {
			time.Sleep(20 * time.Second)
			continue
		}
		c := producers[name]
		if c == nil {
			c = f.client(kgo.TransactionalID(name), kgo.TransactionTimeout(10*time.Minute))
			producers[name] = c
			f.must(c.BeginTransaction())
		}
		if action != "commit" && action != "abort" {
			f.must(c.ProduceSync(f.Context(), &kgo.Record{Topic: "t", Key: []byte(action)}).FirstErr())
			continue
		}
		end := f.log().LogEnd()
		f.must(c.EndTransaction(f.Context(), action == "commit"))
		f.await("the marker", func() bool { return f.log().HighWatermark() > end })
		f.must(c.BeginTransaction())
	}
}
