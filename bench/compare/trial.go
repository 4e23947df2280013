package compare

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"chronik.dev/chronik/bench/internal/rig"
	"chronik.dev/chronik/bench/load"
)

// workload is what the brokers do in their turns.
type workload struct {
	loads   []string // the flags of load generators that run together; the first one is measured
	metrics []metric // the first one decides when the comparison ends
}

const (
	largeBatches = "-mode batch -conns 2 -parts 10"
	fetchAll     = "-mode fetch"
	fetchTopic   = "load-fetch"
)

var workloads = map[string]workload{
	"sync64":   {[]string{"-mode sync -conns 64"}, withCosts(recordRate, median)},
	"sync8":    {[]string{"-mode sync -conns 8"}, withCosts(recordRate, median)},
	"sync1":    {[]string{"-mode sync -conns 1"}, withCosts(median)},
	"mixed":    {[]string{"-mode sync -conns 8", largeBatches}, []metric{recordRate, p99}},
	"batch10":  {[]string{largeBatches}, withCosts(byteRate)},
	"batch100": {[]string{"-mode batch -conns 2 -batch 16384 -parts 100"}, withCosts(byteRate)},
	"paced":    {[]string{"-mode paced -conns 8"}, withCosts(p99)},
	"fetch":    {[]string{fetchAll}, withCosts(byteRate)},
	"cold":     {[]string{fetchAll}, withCosts(byteRate)},
	"restart":  {nil, []metric{startup}},
}

// maxTopicBytes is the size of all replicas at which a topic is replaced, so that the disk holds any number of rounds.
const maxTopicBytes = 6 << 30

// trial is one workload on one broker.
type trial struct {
	*comparison
	workload
	name   string
	broker *broker
	turns  []measurement

	generators []*load.Generator
	topics     []string // that the generators write
	topicBytes int64
}

func (t *trial) isFetch() bool { return slices.Contains(t.loads, fetchAll) }

// applies reports whether the broker can run the workload.
func (t *trial) applies() bool {
	if t.name == "restart" {
		return t.broker.kind == chronikBroker
	}
	return t.broker.kind != minimalBroker || !t.isFetch()
}

// Kafka is warm when no window has improved on the best one by the factor warmGain for warmPatience, multiplied by the
// number of nodes. Their JIT compilers share the processors, so that a cluster improves more slowly.
const (
	warmWindow   = 10 * time.Second
	warmPatience = time.Minute
	warmGain     = 1.05
)

// warmUp runs the workload until the JIT compiler has done its work. The CPU time of a record counts as well as the
// rate, because it includes the compiler's, and also shows the progress of a workload whose rate is fixed.
func (t *trial) warmUp() error {
	if t.broker.kind != kafkaBroker {
		_, err := t.takeTurn(2 * time.Second)
		return err
	}
	var bestRate, bestEfficiency float64
	began := time.Now()
	for improved := began; time.Since(improved) < warmPatience*time.Duration(t.nodes); {
		if time.Since(began) >= t.warmTime {
			fmt.Printf("%s: %s may not be warm after --warm-limit %v\n", t.name, t.broker.name, t.warmTime)
			return nil
		}
		m, err := t.takeTurn(warmWindow)
		if err != nil {
			return err
		}
		rate, efficiency := m.Result.RecordsPerSec, float64(m.Result.Records)/m.CPUSeconds
		if rate > bestRate*warmGain || efficiency > bestEfficiency*warmGain {
			improved, bestRate, bestEfficiency = time.Now(), max(bestRate, rate), max(bestEfficiency, efficiency)
		}
	}
	fmt.Printf("%s: %s is warm after %.0f s\n", t.name, t.broker.name, time.Since(began).Seconds())
	return nil
}

// takeTurn measures the workload once.
func (t *trial) takeTurn(d time.Duration) (m measurement, err error) {
	m = measurement{Broker: t.broker.name, Workload: t.name}
	if t.name == "restart" {
		m.StartupSeconds, err = t.timeRestart(t.broker)
		return m, err
	}
	if err := t.prepare(); err != nil {
		return m, err
	}
	before, beforeErr := rig.ReadUsage(t.broker.pids...)
	calls := t.broker.calls.read()
	m.Result, err = t.runLoads(d)
	after, afterErr := rig.ReadUsage(t.broker.pids...)
	m.SystemCalls = t.broker.calls.read() - calls
	m.CPUSeconds, m.WrittenBytes = after.CPU()-before.CPU(), after.WrittenBytes-before.WrittenBytes
	return m, errors.Join(err, beforeErr, afterErr)
}

// runLoads runs the generators, and then flushes the dirty pages.
func (t *trial) runLoads(d time.Duration) (load.Result, error) {
	results, errs := make([]load.Result, len(t.generators)), make([]error, len(t.generators))
	var wg sync.WaitGroup
	for i, g := range t.generators {
		wg.Go(func() { results[i], errs[i] = g.Measure(t.Context(), d) })
	}
	wg.Wait()
	for _, r := range results {
		t.topicBytes += r.Records * int64(r.Size*t.nodes)
		if r.Errors > 0 || r.Records == 0 {
			errs = append(errs, fmt.Errorf("%d records succeeded and %d failed", r.Records, r.Errors))
		}
	}
	_, err := t.Output("sync")
	return results[0], errors.Join(append(errs, err)...)
}

// prepare puts the topics and the page cache into the state that a turn starts from.
func (t *trial) prepare() (err error) {
	if len(t.generators) == 0 || (len(t.topics) > 0 && t.topicBytes > maxTopicBytes) {
		t.closeTopics()
		if err := t.openTopics(); err != nil {
			return err
		}
	}
	switch {
	case t.name == "cold":
		_, err = t.Output("find", t.broker.dir, "-path", "*/"+fetchTopic+"-*", "-name", "*.log",
			"-exec", "dd", "if={}", "iflag=nocache", "count=0", "status=none", ";")
	case strings.HasPrefix(t.name, "batch") && t.broker.kind == kafkaBroker:
		err = touchFreeMemory()
	}
	return err
}

// openTopics creates the generators, and runs them once, so that no turn pays for connections or a cold cache.
func (t *trial) openTopics() error {
	b := t.broker
	if t.isFetch() && !b.filled {
		flags := fmt.Sprint(largeBatches, " -warm 0 -rf ", t.nodes)
		if _, err := t.Load(b.address(), fetchTopic, 2, flags); err != nil {
			return err
		}
		b.filled = true
	}
	for _, flags := range t.loads {
		topic := fmt.Sprint("load-", time.Now().UnixNano())
		if t.isFetch() {
			topic = fetchTopic
		} else if b.kind != minimalBroker {
			t.topics = append(t.topics, topic)
		}
		flags += fmt.Sprintf(" -b %s -topic %s -rf %d -rate %d", b.address(), topic, t.nodes, t.rate)
		g, err := load.Open(t.Context(), strings.Fields(flags))
		if err != nil {
			return err
		}
		t.generators = append(t.generators, g)
	}
	_, err := t.runLoads(time.Second)
	return err
}

func (t *trial) closeTopics() {
	for _, g := range t.generators {
		g.Close()
	}
	for _, topic := range t.topics {
		if err := t.DeleteTopic(t.broker.address(), topic); err != nil && !t.Interrupted() {
			fmt.Fprintf(os.Stderr, "topic %s remains on %s: %v\n", topic, t.broker.name, err)
		}
	}
	t.generators, t.topics, t.topicBytes = nil, nil, 0
}
