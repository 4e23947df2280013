//go:build linux

package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/test/harness/ledger"
)

const (
	topic      = "orders"
	partitions = 6
	// Only --all-steps runs these two steps.
	recoveryStep = "quorum recovery"
	fivePodsStep = "scale-up to five pods and down to three"
	// chartValues are those of every scenario.
	chartValues = "memoryMiB=256,tls.clientSecret=client-tls,tls.peerSecret=peer-tls"
)

func runScenarios(o *options) (err error) {
	if o.bin, err = filepath.Abs(o.bin); err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "chronik-containers")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	e, err := newEngine(dir, o.bin)
	if err != nil {
		return err
	}
	if e.cgroups == nil {
		fmt.Println("skipped the memory limit: this process cannot create memory cgroups")
	}
	for _, scenario := range []struct {
		name string
		run  func(*options) error
	}{{"docker run", e.testDockerRun}, {"compose", e.testCompose}, {"chart", e.testChart}} {
		if err := errors.Join(scenario.run(o), e.killAll()); err != nil {
			logs, _ := filepath.Glob(e.logFile("*")) // the pattern is valid
			tails, _ := output("tail", append([]string{"-v", "-n", "25"}, logs...)...)
			return fmt.Errorf("%s: %w\n%s", scenario.name, err, tails)
		}
		fmt.Println(scenario.name, "passes")
	}
	return nil
}

// chartTest is a release of the chart, and its clients.
type chartTest struct {
	*statefulSet
	values  []string // the arguments of helm for the current release
	seeds   []string
	options []kgo.Opt
	admin   *kadm.Client
	ledger  *ledger.Ledger
	peak    int64 // the highest resident memory of a pod, in bytes
}

func (e *engine) testChart(o *options) error {
	t := &chartTest{statefulSet: &statefulSet{engine: e, objects: map[string]map[string]string{}}, ledger: ledger.New()}
	t.values = []string{"--set", chartValues}
	if err := t.render(append(t.values, "--api-versions", "security.openshift.io/v1")...); err != nil {
		return err
	}
	if err := t.createSecrets(o.bin); err != nil {
		return err
	}
	if err := t.bootstrap([]int{0, 1, 2}); err != nil {
		return fmt.Errorf("OpenShift: %w", err)
	} else if user := t.pod(0).UID; user != assignedID {
		return fmt.Errorf("OpenShift would reject the user %d", user)
	}
	fmt.Println("chart: the pods run with a user that OpenShift assigns")
	if err := t.render(t.values...); err != nil {
		return err
	}
	orders := [][]int{{2, 1, 0}}
	if o.allOrders {
		orders = [][]int{{0, 1, 2}, {0, 2, 1}, {1, 0, 2}, {1, 2, 0}, {2, 0, 1}, {2, 1, 0}}
	}
	for _, order := range orders {
		if err := errors.Join(e.killAll(), t.bootstrap(order)); err != nil {
			return fmt.Errorf("start order %v: %w", order, err)
		}
		fmt.Printf("chart: the pods bootstrap one cluster in the order %v\n", order)
	}
	for _, step := range []struct {
		name string
		run  func() error
	}{
		{"renewed certificate", func() error { return t.renewCertificate(o.bin) }},
		{"rolling update", func() error { return t.underLoad("update", 0, t.rollingUpdate) }},
		// A killed node cannot reset its new connections, and by default franz-go does not retry after EOF on those.
		{"lost volume", func() error { return t.underLoad("volume", 0, t.loseVolume, kgo.AlwaysRetryEOF()) }},
		{"new addresses for all pods", t.replaceAllPods},
		{"maintenance", func() error { return t.underLoad("tools", 0, t.runDoctor) }},
		{recoveryStep, t.recoverQuorum},
		{fivePodsStep, func() error { return t.underLoad("five", 0, t.growAndShrink) }},
		{"large batches", func() error {
			return t.underLoad("large", 60_000, func() error {
				time.Sleep(o.stress)
				return nil
			})
		}},
		{"scale-down to one pod", t.shrinkToOne},
	} {
		if !o.allSteps && (step.name == recoveryStep || step.name == fivePodsStep) {
			continue
		}
		if err := step.run(); err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
		if err := t.checkRecords(); err != nil {
			return fmt.Errorf("after the %s: %w", step.name, err)
		}
		fmt.Printf("chart: %s: %d records acknowledged so far, 0 failed, 0 lost\n", step.name, t.ledger.Acked())
	}
	err := t.stopPod(0, syscall.SIGTERM)
	if err == nil {
		fmt.Printf("chart: no pod was killed for lack of memory; the peak resident size was %d MiB\n", t.peak>>20)
	}
	return err
}

// issueCertificates returns the certificates and keys that `cluster init-config` writes for the pods' names, by file.
func (t *chartTest) issueCertificates(bin, subdirectory string) (map[string]string, error) {
	dir := filepath.Join(t.engine.dir, subdirectory)
	wildcard := "*" + strings.TrimPrefix(t.dnsName(0), t.hostname(0))
	if err := runLines(bin + " cluster init-config --secure --dir " + dir + " --host " + wildcard); err != nil {
		return nil, err
	}
	files := map[string]string{}
	for _, name := range []string{"ca.pem", "cert.pem", "key.pem", "listener.pem"} {
		content, err := os.ReadFile(filepath.Join(dir, "node1", name))
		if err != nil {
			return nil, err
		}
		files[name] = string(content)
	}
	return files, nil
}

// clientSecret returns the Secret for Kafka clients, given the result of issueCertificates.
func clientSecret(files map[string]string) map[string]string {
	both := files["listener.pem"]
	certificate := strings.Index(both, "-----BEGIN CERTIFICATE")
	return map[string]string{"tls.key": both[:certificate], "tls.crt": both[certificate:]}
}

// createSecrets creates the two Secrets.
func (t *chartTest) createSecrets(bin string) error {
	files, err := t.issueCertificates(bin, "certificates")
	if err != nil {
		return err
	}
	t.objects["client-tls"] = clientSecret(files)
	t.objects["peer-tls"] = map[string]string{
		"tls.key": files["key.pem"], "tls.crt": files["cert.pem"], "ca.crt": files["ca.pem"],
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(files["ca.pem"]))
	t.options = []kgo.Opt{kgo.DialTLSConfig(&tls.Config{RootCAs: roots})}
	for ordinal := range t.Spec.Replicas {
		t.seeds = append(t.seeds, t.dnsName(ordinal)+":9092")
	}
	return nil
}

// bootstrap starts the pods with new volumes, and creates a topic with a replica on each.
func (t *chartTest) bootstrap(order []int) (err error) {
	if t.statefulSet.dir, err = os.MkdirTemp(t.engine.dir, "volumes"); err != nil {
		return err
	}
	for _, ordinal := range order {
		if err := t.startPod(ordinal); err != nil {
			return err
		}
	}
	if err := t.awaitReady(order...); err != nil {
		return err
	}
	if t.admin != nil {
		t.admin.Close()
	}
	if t.admin, err = kadm.NewOptClient(append(t.options, kgo.SeedBrokers(t.seeds...))...); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	if _, err := t.admin.CreateTopic(ctx, partitions, 3, nil, topic); err != nil {
		return err
	}
	return t.checkRecords()
}

// checkRecords waits until the replicas of every partition are in sync, and compares the topic with the ledger.
func (t *chartTest) checkRecords() error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*waitTimeout)
	defer cancel()
	if err := await("a full ISR", 100*time.Millisecond, func() error {
		meta, err := t.admin.Metadata(ctx, topic)
		inSync := 0
		meta.Topics.EachPartition(func(p kadm.PartitionDetail) { inSync += len(p.ISR) })
		if err == nil && (len(meta.Brokers) != t.Spec.Replicas || inSync != t.Spec.Replicas*partitions) {
			err = fmt.Errorf("%d brokers and %d replicas in sync", len(meta.Brokers), inSync)
		}
		return err
	}); err != nil {
		return err
	}
	verdict, err := t.ledger.ReadBack(ctx, t.admin, t.seeds, topic, t.options...)
	if err == nil && verdict.Bad() {
		err = fmt.Errorf("acknowledged records and the log differ: %+v", *verdict)
	}
	return err
}

// underLoad calls do while producers with default settings write. bulk is the size of large records, or 0.
func (t *chartTest) underLoad(name string, bulk int, do func() error, options ...kgo.Opt) error {
	load := &ledger.Load{
		Ledger: t.ledger, Name: name, Seeds: t.seeds, Topic: topic, Partitions: partitions,
		Options: slices.Concat(t.options, options), Bulk: bulk, Pause: 5 * time.Millisecond, Defaults: true,
	}
	producers := 4
	if bulk > 0 {
		producers, load.Pause = 32, 0
	}
	if err := load.Start(producers); err != nil {
		return err
	}
	err := errors.Join(t.awaitWrites(), do(), t.awaitWrites())
	unanswered := load.Finish()
	if failed, first := load.Failed(); failed > 0 || unanswered > 0 {
		err = errors.Join(err, fmt.Errorf("%d writes failed and %d got no response; the first error: %v", failed,
			unanswered, first))
	}
	return err
}

func (t *chartTest) awaitWrites() error {
	want := t.ledger.Acked() + 100
	return await("acknowledgements", 20*time.Millisecond, func() error {
		if acked := t.ledger.Acked(); acked < want {
			return fmt.Errorf("%d of %d", acked, want)
		}
		return nil
	})
}

func (t *chartTest) stopPod(ordinal int, signal syscall.Signal) error {
	peak, err := t.stop(t.pod(ordinal), signal)
	t.peak = max(t.peak, peak)
	return err
}

// rollingUpdate changes a setting, and replaces each pod as soon as the previous one is ready.
func (t *chartTest) rollingUpdate() error {
	const retention = "259200000"
	t.values = append(t.values, "--set-json", `settings={"log.retention.ms":`+retention+`}`)
	if err := t.render(t.values...); err != nil {
		return err
	}
	for ordinal := t.Spec.Replicas - 1; ordinal >= 0; ordinal-- {
		if err := t.stopPod(ordinal, syscall.SIGTERM); err != nil {
			return err
		}
		if err := errors.Join(t.awaitWrites(), t.startPod(ordinal), t.awaitReady(ordinal)); err != nil {
			return err
		}
		if err := t.checkInSync(ordinal); err != nil {
			return err
		}
	}
	return await("the new setting", 100*time.Millisecond, func() error {
		described, err := t.admin.DescribeTopicConfigs(context.Background(), topic)
		for _, resource := range described {
			for _, c := range resource.Configs {
				if c.Key == "retention.ms" && c.MaybeValue() == retention {
					return nil
				}
			}
		}
		return errors.Join(err, errors.New("the topic has the old retention"))
	})
}

// checkInSync checks that a ready pod is in every ISR. Producers retry, so they would not reveal a probe that passes
// too early.
func (t *chartTest) checkInSync(ordinal int) error {
	client, err := kgo.NewClient(append(t.options, kgo.SeedBrokers(t.seeds[ordinal]))...)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	resp, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, client.SeedBrokers()[0])
	if err != nil {
		return fmt.Errorf("%s is ready, but does not serve clients: %w", t.hostname(ordinal), err)
	}
	for _, described := range resp.Topics {
		for _, p := range described.Partitions {
			if !slices.Contains(p.ISR, int32(ordinal+1)) {
				return fmt.Errorf("%s is ready, but not in the ISR of partition %d", t.hostname(ordinal), p.Partition)
			}
		}
	}
	return nil
}

// loseVolume replaces the volume of the pod that bootstrapped the cluster, which must not bootstrap a second one.
func (t *chartTest) loseVolume() error {
	if err := errors.Join(t.stopPod(0, syscall.SIGKILL), os.RemoveAll(t.volume("data", 0))); err != nil {
		return err
	}
	if err := t.startPod(0); err != nil {
		return err
	}
	return t.awaitReady(0)
}

// replaceAllPods kills all pods at once, so that no address that a node has known is valid afterwards.
func (t *chartTest) replaceAllPods() error {
	for ordinal := range t.Spec.Replicas {
		if err := t.stopPod(ordinal, syscall.SIGKILL); err != nil {
			return err
		}
	}
	for ordinal := range t.Spec.Replicas {
		if err := t.startPod(ordinal); err != nil {
			return err
		}
	}
	return t.awaitReady(0, 1, 2)
}
