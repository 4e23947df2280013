// Package load generates load against any Kafka-compatible broker with franz-go, and prints one line of JSON.
package load

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"

	"chronik.dev/chronik/bench/internal/rig"
)

// stallTimeout ends a measurement whose broker does not respond.
const stallTimeout = time.Minute

// Result is the output of a run. Latencies are in milliseconds; only the sync and paced modes have them.
type Result struct {
	Mode          string  `json:"mode"`
	Connections   int     `json:"conns"`
	Partitions    int     `json:"parts"`
	Size          int     `json:"size"`
	Records       int64   `json:"records"`
	RecordsPerSec float64 `json:"rec_s"`
	MBPerSec      float64 `json:"mb_s"`
	Errors        int64   `json:"errs"`
	P50           float64 `json:"p50_ms,omitempty"`
	P99           float64 `json:"p99_ms,omitempty"`
	P999          float64 `json:"p999_ms,omitempty"`
	Max           float64 `json:"max_ms,omitempty"`
}

// Generator keeps its producers connected between measurements.
type Generator struct {
	bootstrap, mode, topic, maxVersion       string
	partitions, replicas, connections        int
	size, secs, batchBytes, rate, warmupSecs int
	leaderAck, idempotent                    bool

	clients         []*kgo.Client
	produce         func(ctx context.Context, client *kgo.Client, id int) // nil in fetch mode
	value           []byte
	from, end       time.Time // the measured interval
	records, failed atomic.Int64

	mu        sync.Mutex
	latencies []float64 // in milliseconds; guarded by mu
}

// Run runs the subcommand.
func Run(args []string) error {
	ctx := context.Background()
	g, err := Open(ctx, args)
	if err != nil {
		return err
	}
	defer g.Close()
	if g.produce != nil {
		if _, err := g.Measure(ctx, time.Duration(g.warmupSecs)*time.Second); err != nil {
			return err
		}
	}
	result, err := g.Measure(ctx, time.Duration(g.secs)*time.Second)
	if err != nil {
		return err
	}
	if result.Errors > 0 {
		fmt.Fprintln(os.Stderr, "errors:", result.Errors)
	}
	return json.NewEncoder(os.Stdout).Encode(result)
}

// Open creates a generator, and its topic, from the flags of the subcommand.
func Open(ctx context.Context, args []string) (*Generator, error) {
	g := &Generator{}
	flags := flag.NewFlagSet("load", flag.ExitOnError)
	flags.StringVar(&g.bootstrap, "b", "127.0.0.1:9092", "bootstrap address")
	flags.StringVar(&g.mode, "mode", "sync", "sync: one record in flight per connection\nbatch: full batches\n"+
		"paced: a fixed open-loop rate\nfetch: read the topic from start to end")
	flags.StringVar(&g.topic, "topic", "load", "topic; the produce modes create it")
	flags.IntVar(&g.partitions, "parts", 10, "partitions of the topic")
	flags.IntVar(&g.replicas, "rf", 1, "replication factor")
	flags.IntVar(&g.connections, "conns", 64, "number of producers")
	flags.IntVar(&g.size, "size", 1024, "bytes per record")
	flags.IntVar(&g.secs, "secs", 20, "seconds to measure")
	flags.IntVar(&g.batchBytes, "batch", 65536, "bytes per batch in batch mode")
	flags.IntVar(&g.rate, "rate", 10000, "records per second in paced mode")
	flags.IntVar(&g.warmupSecs, "warm", 3, "seconds of warm-up")
	flags.BoolVar(&g.leaderAck, "acks1", false, "use acks=1 instead of acks=all")
	flags.BoolVar(&g.idempotent, "idem", true, "use idempotent producers")
	flags.StringVar(&g.maxVersion, "max-version", "", "limit API versions to those of a Kafka release, such as 3.0")
	rig.Parse(flags, args)

	var err error
	switch g.mode {
	case "sync":
		err = g.openProducers(ctx, g.produceSync, kgo.ProducerLinger(0))
	case "batch":
		err = g.openProducers(ctx, g.produceBatches, kgo.ProducerLinger(5*time.Millisecond),
			kgo.ProducerBatchMaxBytes(int32(g.batchBytes)), kgo.MaxBufferedRecords(20000))
	case "paced":
		err = g.openProducers(ctx, g.producePaced, kgo.ProducerLinger(0))
	case "fetch":
	default:
		err = fmt.Errorf("unknown mode %q", g.mode)
	}
	return g, err
}

// Close disconnects the producers.
func (g *Generator) Close() {
	for _, client := range g.clients {
		client.Close()
	}
}

// Measure produces for a duration and waits for the acknowledgements, or reads the whole topic. The result counts the
// errors of earlier measurements too.
func (g *Generator) Measure(ctx context.Context, d time.Duration) (Result, error) {
	g.records.Store(0)
	g.latencies = g.latencies[:0]
	ctx, cancel := context.WithTimeout(ctx, d+stallTimeout)
	defer cancel()
	if g.produce == nil {
		err := g.fetch(ctx)
		return g.result(), err
	}
	// An idempotent producer ignores the context of a record that it has sent.
	defer context.AfterFunc(ctx, g.Close)()
	g.from = time.Now()
	g.end = g.from.Add(d)
	errs := make([]error, len(g.clients))
	var wg sync.WaitGroup
	for id, client := range g.clients {
		wg.Go(func() {
			g.produce(context.Background(), client, id)
			errs[id] = client.Flush(ctx)
		})
	}
	wg.Wait()
	g.end = time.Now()
	return g.result(), cmp.Or(ctx.Err(), errors.Join(errs...))
}

func (g *Generator) newClient(extra ...kgo.Opt) (*kgo.Client, error) {
	opts := append([]kgo.Opt{
		kgo.SeedBrokers(g.bootstrap), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()),
	}, extra...)
	if versions := kversion.FromString(g.maxVersion); versions != nil {
		opts = append(opts, kgo.MaxVersions(versions))
	}
	if g.leaderAck {
		opts = append(opts, kgo.RequiredAcks(kgo.LeaderAck()))
	}
	if g.leaderAck || !g.idempotent {
		opts = append(opts, kgo.DisableIdempotentWrite())
	}
	return kgo.NewClient(opts...)
}

// openProducers creates the topic and a client for each connection.
func (g *Generator) openProducers(
	ctx context.Context, produce func(context.Context, *kgo.Client, int), opts ...kgo.Opt,
) error {
	admin, err := g.newClient()
	if err != nil {
		return err
	}
	defer admin.Close()
	// The topic may exist already, and the minimal brokers do not create topics. A real failure shows when producing.
	_, _ = kadm.NewClient(admin).CreateTopic(ctx, int32(g.partitions), int16(g.replicas), nil, g.topic)
	time.Sleep(time.Second)
	g.value = make([]byte, g.size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(g.value)
	g.produce = produce
	for range g.connections {
		client, err := g.newClient(opts...)
		if err != nil {
			return err
		}
		g.clients = append(g.clients, client)
	}
	return nil
}

func (g *Generator) newRecord(partition int) *kgo.Record {
	return &kgo.Record{Topic: g.topic, Partition: int32(partition % g.partitions), Value: g.value}
}

// count counts the outcome of a record, and reports whether it succeeded.
func (g *Generator) count(err error) bool {
	if err != nil {
		g.failed.Add(1)
		return false
	}
	g.records.Add(1)
	return true
}

func (g *Generator) addLatencies(ms ...float64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.latencies = append(g.latencies, ms...)
}

func (g *Generator) produceSync(ctx context.Context, client *kgo.Client, id int) {
	var latencies []float64
	for time.Now().Before(g.end) {
		sent := time.Now()
		if g.count(client.ProduceSync(ctx, g.newRecord(id)).FirstErr()) {
			latencies = append(latencies, time.Since(sent).Seconds()*1e3)
		}
	}
	g.addLatencies(latencies...)
}

// produceBatches moves to the next partition every 64 records.
func (g *Generator) produceBatches(ctx context.Context, client *kgo.Client, id int) {
	for i := 0; time.Now().Before(g.end); i++ {
		client.Produce(ctx, g.newRecord(id+1+i/64), func(_ *kgo.Record, err error) { g.count(err) })
	}
}

// producePaced measures latency from the time at which a record was due, which avoids coordinated omission.
func (g *Generator) producePaced(ctx context.Context, client *kgo.Client, id int) {
	interval := time.Duration(float64(time.Second) * float64(g.connections) / float64(g.rate))
	next := time.Now().Add(rand.N(interval))
	for i := 0; next.Before(g.end); i++ {
		time.Sleep(time.Until(next))
		due := next
		client.Produce(ctx, g.newRecord(id+i), func(_ *kgo.Record, err error) {
			if g.count(err) {
				g.addLatencies(time.Since(due).Seconds() * 1e3)
			}
		})
		next = next.Add(interval)
	}
}

func (g *Generator) fetch(ctx context.Context) error {
	client, err := g.newClient()
	if err != nil {
		return err
	}
	defer client.Close()
	admin := kadm.NewClient(client)
	ends, endErr := admin.ListEndOffsets(ctx, g.topic)
	starts, startErr := admin.ListStartOffsets(ctx, g.topic)
	if err := errors.Join(endErr, startErr); err != nil {
		return err
	}
	var total int64
	ends.Each(func(o kadm.ListedOffset) { total += o.Offset })
	starts.Each(func(o kadm.ListedOffset) { total -= o.Offset })
	consumer, err := g.newClient(kgo.ConsumeTopics(g.topic), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.FetchMaxBytes(50<<20), kgo.FetchMaxPartitionBytes(1<<20))
	if err != nil {
		return err
	}
	defer consumer.Close()
	g.from = time.Now()
	for g.records.Load() < total && ctx.Err() == nil {
		consumer.PollFetches(ctx).EachRecord(func(*kgo.Record) { g.records.Add(1) })
	}
	g.end = time.Now()
	return ctx.Err()
}

func (g *Generator) result() Result {
	rate := float64(g.records.Load()) / g.end.Sub(g.from).Seconds()
	r := Result{
		Mode: g.mode, Connections: g.connections, Partitions: g.partitions, Size: g.size, Records: g.records.Load(),
		RecordsPerSec: rate, MBPerSec: rate * float64(g.size) / 1e6, Errors: g.failed.Load(),
	}
	if len(g.latencies) > 0 {
		slices.Sort(g.latencies)
		quantile := func(q float64) float64 { return g.latencies[int(float64(len(g.latencies)-1)*q)] }
		r.P50, r.P99, r.P999, r.Max = quantile(.5), quantile(.99), quantile(.999), quantile(1)
	}
	return r
}
