// Package failover measures how long a partition acknowledges no writes after its leader is killed or falls silent.
//
// It alternates between builds of chronik and, optionally, Apache Kafka. All have three nodes, replication factor 3 and
// min.insync.replicas=2. Six idempotent producers write with acks=all throughout. Every replica is back in the ISR
// before the next fault.
package failover

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/bench/internal/rig"
	"chronik.dev/chronik/test/harness/ledger"
	"chronik.dev/chronik/test/harness/node"
)

const (
	topic       = "failover"
	partitions  = 6
	waitTimeout = 2 * time.Minute // for each wait
)

type options struct {
	bins, kafka             string
	rounds, port            int
	silent                  bool
	calm, interval, timeout time.Duration
}

// cluster is a chronik or Kafka cluster under test.
type cluster struct {
	*options
	name    string
	pid     func(node int32) (int, error)
	seeds   []string
	kill    func(node int32) error
	restore func() error // restarts the killed node
	stop    func() error

	client *kgo.Client
	admin  *kadm.Client
	ledger *ledger.Ledger
	load   *ledger.Load

	replacements, outages []float64 // in seconds
}

// Run runs the subcommand.
func Run(args []string) error {
	flags := flag.NewFlagSet("failover", flag.ExitOnError)
	o := &options{}
	flags.StringVar(&o.bins, "bin", "./chronik", "chronik binaries, separated by commas")
	flags.StringVar(&o.kafka, "kafka", "", "launcher for Apache Kafka, such as test/kafka/kafka; empty skips Kafka")
	flags.IntVar(&o.rounds, "rounds", 5, "faults per cluster")
	flags.BoolVar(&o.silent, "silent", false, "pause the leader with SIGSTOP, which closes no connection")
	flags.DurationVar(&o.calm, "calm", 0, "first count the elections during this time without faults")
	flags.DurationVar(&o.interval, "interval", 3*time.Millisecond, "time between two records of a producer")
	flags.DurationVar(&o.timeout, "request-timeout", 3*time.Second, "when a producer abandons a silent node")
	flags.IntVar(&o.port, "base-port", 19092,
		"first of nine ports on 127.0.0.1; each further cluster's ports start 100 higher")
	rig.Parse(flags, args)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	return o.run(ctx)
}

func (o *options) run(ctx context.Context) (err error) {
	dir, err := os.MkdirTemp("", "failover-")
	if err != nil {
		return err
	}
	var clusters []*cluster
	defer func() {
		for _, c := range clusters {
			err = errors.Join(err, c.stop())
		}
		err = errors.Join(err, os.RemoveAll(dir))
	}()
	for i, bin := range strings.Split(o.bins, ",") {
		c, err := startChronik(bin, filepath.Join(dir, strconv.Itoa(i)), o.port+100*i)
		if err != nil {
			return err
		}
		clusters = append(clusters, c)
	}
	if o.kafka != "" {
		k, err := startKafka(o.kafka, filepath.Join(dir, "kafka"), o.port+100*len(clusters))
		if err != nil {
			return err
		}
		clusters = append(clusters, k)
	}
	for _, c := range clusters {
		c.options = o
		if err := c.startLoad(ctx); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
	}
	if o.calm > 0 {
		if err := node.InParallel(clusters, func(c *cluster) error { return c.countElections(ctx) }); err != nil {
			return err
		}
	}
	for range o.rounds {
		for _, c := range clusters {
			if err := c.round(ctx); err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
		}
	}
	for _, c := range clusters {
		c.load.Finish()
		if o.rounds > 0 {
			fmt.Printf("%s: medians of %d faults: new leaders after %.2f s %s; longest outage %.2f s %s\n", c.name, o.rounds,
				rig.Median(c.replacements), rig.Spread(c.replacements), rig.Median(c.outages), rig.Spread(c.outages))
		}
	}
	return nil
}

// startChronik starts three chronik nodes.
func startChronik(bin, dir string, port int) (*cluster, error) {
	bin, err := filepath.Abs(bin)
	if err != nil {
		return nil, err
	}
	nodes, err := node.NewCluster(bin, dir, 3, port)
	if err != nil {
		return nil, err
	}
	var killed *node.Node
	return &cluster{
		name: filepath.Base(bin), seeds: nodes.Seeds,
		pid:     func(id int32) (int, error) { return nodes.Nodes[id-1].PID(), nil },
		kill:    func(id int32) error { killed = nodes.Nodes[id-1]; return killed.Kill() },
		restore: func() error { return nodes.Start(killed) },
		stop:    func() error { return node.InParallel(nodes.Nodes, (*node.Node).Kill) },
	}, nodes.Start(nodes.Nodes...)
}

// startKafka starts three Kafka brokers. The launcher cannot start a single broker, so restore restarts all three.
func startKafka(launcher, dir string, port int) (*cluster, error) {
	launch := func(args ...string) error {
		if out, err := exec.Command(launcher, args...).CombinedOutput(); err != nil {
			return fmt.Errorf("%s %s: %w: %s", launcher, strings.Join(args, " "), err, out)
		}
		return nil
	}
	start := func() error { return launch("start", dir, "--nodes", "3", "--port", strconv.Itoa(port)) }
	c := &cluster{
		name: "Apache Kafka",
		pid:  func(id int32) (int, error) { return rig.KafkaPID(dir, int(id)) },
		kill: func(id int32) error { return launch("kill", dir, strconv.Itoa(int(id))) },
		stop: func() error { return launch("kill", dir) },
	}
	c.restore = func() error { return errors.Join(c.stop(), start()) }
	for i := range 3 {
		c.seeds = append(c.seeds, fmt.Sprintf("127.0.0.1:%d", port+i))
	}
	return c, start()
}

// startLoad creates the topic and starts the producers.
func (c *cluster) startLoad(ctx context.Context) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(c.seeds...), kgo.MetadataMinAge(50*time.Millisecond),
		kgo.RetryTimeout(waitTimeout))
	if err != nil {
		return err
	}
	c.client, c.admin = client, kadm.NewClient(client)
	minISR := "2"
	// until all brokers have registered
	for deadline := time.Now().Add(waitTimeout); ; time.Sleep(200 * time.Millisecond) {
		resp, err := c.admin.CreateTopic(ctx, partitions, 3, map[string]*string{"min.insync.replicas": &minISR}, topic)
		if err = errors.Join(err, resp.Err); err == nil {
			break
		}
		if time.Now().After(deadline) {
			return err
		}
	}
	c.ledger = ledger.New()
	c.load = &ledger.Load{
		Ledger: c.ledger, Seeds: c.seeds, Topic: topic, Partitions: partitions, Pause: c.interval, Name: "failover-",
		RequestTimeout: c.timeout,
	}
	return c.load.Start(partitions)
}

// countElections prints how many leader epochs begin while no fault is injected.
func (c *cluster) countElections(ctx context.Context) error {
	before, err := c.awaitFullISR(ctx)
	if err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(c.calm):
	}
	after, err := c.awaitFullISR(ctx)
	if err != nil {
		return err
	}
	var elections int32
	for index, p := range after {
		elections += p.LeaderEpoch - before[index].LeaderEpoch
	}
	fmt.Printf("%s: %d leader elections in %v without faults\n", c.name, elections, c.calm)
	return nil
}

// fail kills or pauses a node, and returns the function that brings it back.
func (c *cluster) fail(id int32) (restore func() error, err error) {
	if !c.silent {
		return c.restore, c.kill(id)
	}
	pid, err := c.pid(id)
	if err != nil {
		return nil, err
	}
	return func() error { return syscall.Kill(pid, syscall.SIGCONT) }, syscall.Kill(pid, syscall.SIGSTOP)
}

// awaitReplacement waits until another node reports a new leader for every partition of a failed one.
func (c *cluster) awaitReplacement(ctx context.Context, failed int32) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	waits := func(p kmsg.MetadataResponseTopicPartition) bool { return p.Leader == failed || p.Leader < 0 }
	for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
		req := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: new(topic)}}}
		resp, err := req.RequestWith(ctx, c.client.Broker(int(failed%3+1)))
		if err == nil && resp.Topics[0].ErrorCode == 0 && !slices.ContainsFunc(resp.Topics[0].Partitions, waits) {
			return nil
		}
	}
	return fmt.Errorf("node %d was not replaced: %w", failed, ctx.Err())
}

// round makes the leader of a random partition fail, records the longest outage of any partition, and restores the
// node.
func (c *cluster) round(ctx context.Context) error {
	time.Sleep(2 * time.Second)
	parts, err := c.awaitFullISR(ctx)
	if err != nil {
		return err
	}
	leader := parts[rand.Int32N(partitions)].Leader
	// The random part keeps the faults from falling into step with the heartbeats.
	time.Sleep(time.Second + rand.N(time.Second))
	c.ledger.ResetAckGaps()
	restore, err := c.fail(leader)
	if err != nil {
		return err
	}
	began := time.Now()
	if err := c.awaitReplacement(ctx, leader); err != nil {
		return err
	}
	replaced := time.Since(began).Seconds()
	time.Sleep(time.Second)
	for deadline := time.Now().Add(waitTimeout); ; time.Sleep(20 * time.Millisecond) {
		if quiet, part := c.ledger.CurrentAckGap(); quiet < 500*time.Millisecond {
			break
		} else if time.Now().After(deadline) {
			return fmt.Errorf("partition %d has acknowledged no write for %v", part, quiet.Round(time.Second))
		}
	}
	outage, _ := c.ledger.LongestAckGap()
	c.replacements, c.outages = append(c.replacements, replaced), append(c.outages, outage.Seconds())
	fmt.Printf("%s: node %d replaced after %.2f s; unavailable for %.2f s\n", c.name, leader, replaced, outage.Seconds())
	return restore()
}

// awaitFullISR waits until every replica is in the ISR, and returns the partitions.
func (c *cluster) awaitFullISR(ctx context.Context) (_ kadm.PartitionDetails, err error) {
	for deadline := time.Now().Add(waitTimeout); time.Now().Before(deadline); time.Sleep(200 * time.Millisecond) {
		topics, listErr := c.admin.ListTopics(ctx, topic)
		if err = listErr; err != nil {
			continue
		}
		parts := topics[topic].Partitions
		inSync := len(parts) == partitions
		for _, p := range parts {
			inSync = inSync && len(p.ISR) == 3 && p.Leader >= 0
		}
		if inSync {
			return parts, nil
		}
	}
	return nil, errors.Join(errors.New("not every replica is in sync"), err)
}
