//go:build linux

package main

import (
	"context"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/test/support/harness/node"
	"chronik.dev/chronik/test/support/testenv"
)

const (
	nodeCount = 3
	portCount = 35
	diskSize  = "96m"
	// requestLimit ends one attempt of an operation that is repeated until it succeeds.
	requestLimit = 15 * time.Second
)

// adminToken admits Prometheus to the nodes that have an authorizer or a SASL listener.
const adminToken = "monitoring"

// adminTokenVariable names the file with the token.
const adminTokenVariable = "CHRONIKD_ADMIN_TOKEN_FILE"

// nodeSettings make the nodes small, and their periodic work frequent.
var nodeSettings = []string{
	"offsets.topic.num.partitions=3", "transaction.state.log.num.partitions=3",
	"share.coordinator.state.topic.num.partitions=3",
	"group.initial.rebalance.delay.ms=0", "group.min.session.timeout.ms=1", "auto.create.topics.enable=false",
	"log.retention.check.interval.ms=500", "log.cleaner.backoff.ms=500", "connection.failed.authentication.delay.ms=0",
	"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
	"allow.everyone.if.no.acl.found=true", "sasl.enabled.mechanisms=SCRAM-SHA-256", "ssl.keystore.type=PEM",
	"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,EXTERNAL:PLAINTEXT",
	"chronik.peer.tls.required=false",
}

// cluster is three nodes under a steady load. Each node has a plaintext listener, one with SASL and TLS, and its own
// file system.
type cluster struct {
	*node.Cluster
	single   *node.Node      // a node that is a cluster of its own
	backedUp *node.Node      // another one, for the incidents of the archive
	onlyCopy *node.Node      // another one, without an archive from which it could repair itself
	tiered   *node.Node      // another one, for the incidents of history
	pair     []*node.Node    // a cluster with peer TLS
	source   *node.Node      // the source of the cluster's mirror; it is not scraped
	ctx      context.Context // ends with close
	cancel   context.CancelFunc
	ports    io.Closer
	nextPort int
	secure   []string // the addresses of the SASL_SSL listeners
	running  sync.Map // the nodes to kill at the end
	clients  []*kgo.Client
	client   *kgo.Client

	load      sync.WaitGroup
	committed atomic.Int64   // records that the load's consumer group has committed
	repeated  sync.WaitGroup // see repeat

	agreements []*agreement // for the six clusters

	transactional *kgo.Client // the producer of leaveTransactionOpen
	starting      chan error  // the result of the restart of node 2
}

func newCluster(ctx context.Context, bin, dir string) (*cluster, error) {
	base, ports, err := testenv.ReservePorts(portCount)
	if err != nil {
		return nil, err
	}
	nodes, err := node.NewCluster(bin, filepath.Join(dir, "cluster"), nodeCount, base)
	if err != nil {
		return nil, err
	}
	// The commands get the token from the environment. A node without one ignores it.
	tokenFile := filepath.Join(dir, "admin-token")
	err = errors.Join(os.WriteFile(tokenFile, []byte(adminToken), 0o600),
		os.Setenv(adminTokenVariable, tokenFile))
	if err != nil {
		return nil, err
	}
	c := &cluster{Cluster: nodes, ports: ports, nextPort: base + 3*nodeCount}
	for i, n := range c.Nodes {
		c.secure = append(c.secure, c.spareAddress())
		n.Timeout = waitLimit
		n.Settings = append(append(n.Settings, node.SmallFiles...), nodeSettings...)
		n.Settings = append(n.Settings, "ssl.keystore.location="+keystoreOf(n), "chronik.admin.token.file="+tokenFile,
			fmt.Sprintf("listeners=PLAINTEXT://%s,SASL_SSL://%s", n.Listen, c.secure[i]))
		if err := errors.Join(mountTmpfs(n.Dir), writeCertificate(n, 365*24*time.Hour)); err != nil {
			return nil, err
		}
	}
	if c.single, err = c.newSingleNode(bin, filepath.Join(dir, "single")); err != nil {
		return nil, err
	}
	c.single.Settings = append(c.single.Settings, "chronik.archive.retention.ms=60000")
	if c.backedUp, err = c.newSingleNode(bin, filepath.Join(dir, "backed-up")); err != nil {
		return nil, err
	}
	if c.source, err = c.newSingleNode(bin, filepath.Join(dir, "source")); err != nil {
		return nil, err
	}
	if c.onlyCopy, err = c.newSingleNode(bin, filepath.Join(dir, "only-copy")); err != nil {
		return nil, err
	}
	if c.tiered, err = c.newSingleNode(bin, filepath.Join(dir, "tiered")); err != nil {
		return nil, err
	}
	c.tiered.Settings = append(c.tiered.Settings, "chronik.archive.key.file="+keyFileOf(c.tiered),
		"chronik.checkpoint.interval.ms=1000", "chronik.admin.token.file="+tokenFile)
	if err := useKeys(c.tiered, "old"); err != nil {
		return nil, err
	}
	for _, n := range []*node.Node{c.single, c.backedUp, c.tiered, c.source} {
		if err := addArchive(archiveOf(n), n); err != nil {
			return nil, err
		}
	}
	if err := addArchive(filepath.Join(dir, "cluster-archive"), c.Nodes...); err != nil {
		return nil, err
	}
	if c.pair, err = c.newPair(bin, filepath.Join(dir, "pair")); err != nil {
		return nil, err
	}
	c.agreements = []*agreement{{nodes: c.Nodes}, {nodes: c.pair}}
	for _, n := range []*node.Node{c.single, c.backedUp, c.onlyCopy, c.tiered} {
		c.agreements = append(c.agreements, &agreement{nodes: []*node.Node{n}})
	}
	c.ctx, c.cancel = context.WithCancel(ctx)
	return c, nil
}

// newSingleNode returns a node that is a cluster of its own.
func (c *cluster) newSingleNode(bin, dir string) (n *node.Node, err error) {
	n = &node.Node{
		Bin: bin, Dir: dir, Listen: c.spareAddress(), Admin: c.spareAddress(),
		Settings: slices.Clone(node.SmallFiles), Timeout: waitLimit,
	}
	if n.Log, err = os.Create(dir + ".log"); err != nil {
		return nil, err
	}
	return n, mountTmpfs(dir)
}

// node returns the node with the given ID.
func (c *cluster) node(id int) *node.Node { return c.Nodes[id-1] }

// spareAddress returns a reserved loopback address on which nothing listens.
func (c *cluster) spareAddress() string {
	c.nextPort++
	return fmt.Sprintf("127.0.0.1:%d", c.nextPort-1)
}

func mountTmpfs(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size="+diskSize+",mode=0700"); err != nil {
		return fmt.Errorf("mount a tmpfs on %s: %w", dir, err)
	}
	return nil
}

func keystoreOf(n *node.Node) string { return filepath.Join(filepath.Dir(n.Config), "listener.pem") }

// writeCertificate replaces the certificate of a node's SASL_SSL listener with a self-signed one.
func writeCertificate(n *node.Node, lifetime time.Duration) error {
	text, err := selfSign(&x509.Certificate{
		Subject: pkix.Name{CommonName: "localhost"}, DNSNames: []string{"localhost"},
		NotBefore: time.Now().AddDate(-1, 0, 0), NotAfter: time.Now().Add(lifetime),
	})
	if err != nil {
		return err
	}
	return os.WriteFile(keystoreOf(n), text, 0o600)
}

// start starts the nodes, creates the topics of the load and of all incidents, and starts the load.
func (c *cluster) start() (err error) {
	all := slices.Concat([]*node.Node{c.single, c.backedUp, c.onlyCopy, c.tiered, c.source}, c.pair, c.Nodes)
	if err := node.InParallel(all, c.startNode); err != nil {
		return err
	}
	if c.client, err = c.newClient(); err != nil {
		return err
	}
	if err := errors.Join(c.WaitHealthy(c.ctx), c.createTopics()); err != nil {
		return err
	}
	if err := errors.Join(c.startLoad(), c.startMirror()); err != nil {
		return err
	}
	if err := errors.Join(c.awaitArchive(c.single), c.awaitArchive(c.backedUp)); err != nil {
		return err
	}
	return c.retry(func(context.Context) error {
		if c.committed.Load() == 0 {
			return errors.New("the load has not committed any offset")
		}
		return nil
	})
}

func (c *cluster) startNode(n *node.Node) error {
	_, err := n.Start()
	if err == nil {
		c.running.Store(n, true)
	}
	return err
}

func (c *cluster) close() {
	c.cancel()
	if c.starting != nil {
		_ = c.node(1).Resume() // node 2 may be waiting for it
		<-c.starting
	}
	c.running.Range(func(n, _ any) bool {
		_ = n.(*node.Node).Kill() // fails only if it has exited already
		return true
	})
	// The end of a client's context does not fail its buffered records, so ProduceSync may wait until Close.
	for _, client := range c.clients {
		client.Close()
	}
	c.load.Wait()
	_ = c.ports.Close()
}

// newClient returns a client that close closes. It bootstraps from node 1, which runs until the end.
func (c *cluster) newClient(opts ...kgo.Opt) (*kgo.Client, error) {
	client, err := kgo.NewClient(append([]kgo.Opt{
		kgo.WithContext(c.ctx), kgo.SeedBrokers(c.Seeds[0]), kgo.MetadataMinAge(100 * time.Millisecond),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.RetryBackoffFn(func(int) time.Duration {
			return pollInterval
		}),
	}, opts...)...)
	if err == nil {
		c.clients = append(c.clients, client)
	}
	return client, err
}

// retry calls try until it succeeds, with a time limit for each attempt.
func (c *cluster) retry(try func(ctx context.Context) error) error {
	return waitFor(c.ctx, func() error {
		ctx, cancel := context.WithTimeout(c.ctx, requestLimit)
		defer cancel()
		return try(ctx)
	})
}

// repeat calls act in the background until ctx ends. Its errors are the purpose of an incident, or are overcome by the
// next call.
func (c *cluster) repeat(ctx context.Context, act func(ctx context.Context)) {
	c.repeated.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(pollInterval) {
			attemptCtx, cancel := context.WithTimeout(ctx, requestLimit)
			act(attemptCtx)
			cancel()
		}
	})
}

// command runs a command of chronik against node 1.
func (c *cluster) command(ctx context.Context, line string) error {
	return commandAt(ctx, c.node(1), line)
}

func commandAt(ctx context.Context, n *node.Node, line string) error {
	args := append(strings.Fields(line), "--bootstrap", n.Listen)
	if out, err := exec.CommandContext(ctx, n.Bin, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("chronik %s: %w: %s", line, err, out)
	}
	return nil
}

// topic is a topic with the replicas of each partition.
type topic struct {
	name       string
	partitions [][]int32
	settings   string // KEY=VALUE, separated by spaces
}

func (c *cluster) createTopics() error {
	req := kmsg.NewPtrCreateTopicsRequest()
	for _, t := range topics {
		created := kmsg.CreateTopicsRequestTopic{Topic: t.name, NumPartitions: -1, ReplicationFactor: -1}
		for i, replicas := range t.partitions {
			created.ReplicaAssignment = append(created.ReplicaAssignment,
				kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: int32(i), Replicas: replicas})
		}
		for setting := range strings.FieldsSeq(t.settings) {
			key, value, _ := strings.Cut(setting, "=")
			created.Configs = append(created.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: key, Value: &value})
		}
		req.Topics = append(req.Topics, created)
	}
	return c.retry(func(ctx context.Context) error {
		resp, err := req.RequestWith(ctx, c.client)
		if err != nil {
			return err
		}
		for _, t := range resp.Topics {
			if t.ErrorCode != kerr.TopicAlreadyExists.Code {
				err = errors.Join(err, kerr.ErrorForCode(t.ErrorCode))
			}
		}
		return err
	})
}

// produce writes one record.
func (c *cluster) produce(topic string, timestamp time.Time) error {
	return c.retry(func(ctx context.Context) error {
		r := &kgo.Record{Topic: topic, Key: []byte("key"), Value: []byte("value"), Timestamp: timestamp}
		return c.client.ProduceSync(ctx, r).FirstErr()
	})
}

// commitStart makes a group the reader of a topic's first partition, at offset 0.
func (c *cluster) commitStart(group, topic string) error {
	var offsets kadm.Offsets
	offsets.AddOffset(topic, 0, 0, -1)
	return c.retry(func(ctx context.Context) error {
		return kadm.NewClient(c.client).CommitAllOffsets(ctx, group, offsets)
	})
}

// startLoad starts a producer, a transactional producer and a consumer group. They cause retention and compaction too.
func (c *cluster) startLoad() error {
	transactional, err := c.newClient(kgo.TransactionalID("load"), kgo.DefaultProduceTopic("orders"))
	if err != nil {
		return err
	}
	consumer, err := c.newClient(kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit(),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxWait(pollInterval))
	if err != nil {
		return err
	}
	producer, err := c.newClient(kgo.MaxBufferedRecords(500))
	if err != nil {
		return err
	}
	every := func(interval time.Duration, act func()) {
		c.load.Go(func() {
			for ; c.ctx.Err() == nil; time.Sleep(interval) {
				act()
			}
		})
	}
	value := make([]byte, 1000)
	every(20*time.Millisecond, func() {
		for range 10 {
			producer.TryProduce(c.ctx, &kgo.Record{Topic: "orders", Value: value}, nil)
		}
		producer.TryProduce(c.ctx, &kgo.Record{Topic: "prices", Key: []byte("key"), Value: []byte("1")}, nil)
	})
	every(pollInterval, func() {
		_ = transactional.BeginTransaction() // the incidents make transactions fail
		commit := transactional.ProduceSync(c.ctx, &kgo.Record{Value: value}).FirstErr() == nil
		_ = transactional.EndTransaction(c.ctx, kgo.TransactionEndTry(commit))
	})
	every(pollInterval/2, func() {
		n := consumer.PollFetches(c.ctx).NumRecords()
		if consumer.CommitUncommittedOffsets(c.ctx) == nil {
			c.committed.Add(int64(n))
		}
	})
	return nil
}
