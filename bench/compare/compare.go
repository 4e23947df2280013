// Package compare runs the same workloads against chronik and other brokers, and prints ratios with their confidence
// intervals. The others are Apache Kafka, the two minimal brokers, and other builds of chronik.
//
// All brokers stay up, and one is under load at a time. A round gives each a short turn, in random order, so that
// changes in the machine's speed affect all alike. Rounds follow each other until the intervals are narrow enough.
// Dirty pages are flushed after each turn, so that no broker pays for another's writes.
package compare

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"time"

	"chronik.dev/chronik/bench/internal/rig"
)

// minRounds keeps a few rounds that happen to agree from ending a comparison.
const minRounds = 15

// comparison is one run of the subcommand.
type comparison struct {
	*rig.Rig
	kafka                 string
	nodes, rate, port     int
	turn, limit, warmTime time.Duration
	precision             float64
	settings              []string
	out                   io.Writer

	brokers []*broker // chronik is the first
}

// Run runs the subcommand.
func Run(args []string) (err error) {
	c := &comparison{out: io.Discard}
	known := strings.Join(slices.Sorted(maps.Keys(workloads)), " ")
	flags := flag.NewFlagSet("compare", flag.ExitOnError)
	bin := flags.String("bin", "", "chronik binary (default: build one)")
	against := flags.String("against", "kafka baseline",
		"the other brokers: kafka, kafka-flush, baseline, null, and paths of chronik binaries")
	selected := flags.String("workloads", "sync64 sync1 batch10 batch100 paced fetch", "any of: "+known)
	out := flags.String("out", "", "write each turn to this `file`, as a line of JSON")
	flags.Func("set", "`KEY=VALUE` for the nodes of --bin; repeatable", func(s string) error {
		c.settings = append(c.settings, s)
		return nil
	})
	flags.StringVar(&c.kafka, "kafka", "test/kafka/kafka", "launcher for Apache Kafka")
	flags.IntVar(&c.nodes, "nodes", 1, "nodes per cluster, which is also the replication factor")
	flags.IntVar(&c.rate, "rate", 5000, "records per second of the paced workload")
	flags.IntVar(&c.port, "base-port", 19092, "first port on 127.0.0.1; each further broker's is 100 higher")
	flags.DurationVar(&c.turn, "turn", 500*time.Millisecond, "how long one broker is under load in a round")
	flags.Float64Var(&c.precision, "precision", 5, "end a workload when the intervals are within ± this `percentage`")
	flags.DurationVar(&c.limit, "limit", 3*time.Minute, "end a workload after this time, whatever its intervals")
	flags.DurationVar(&c.warmTime, "warm-limit", 10*time.Minute, "longest warm-up of Kafka for each workload")
	rig.Parse(flags, args)
	for name := range strings.FieldsSeq(*selected) {
		if _, ok := workloads[name]; !ok {
			return fmt.Errorf("unknown workload %q; expected one of: %s", name, known)
		}
	}
	if *out != "" {
		f, err := os.Create(*out)
		if err != nil {
			return err
		}
		defer f.Close()
		c.out = f
	}
	if c.Rig, err = rig.New(*bin); err != nil {
		return err
	}
	defer c.Close()
	defer c.killKafka()
	if err := c.startBrokers(strings.Fields(*against)); err != nil {
		return err
	}
	fmt.Println("Means, and chronik's value divided by the other broker's, with its 95 % confidence interval.")
	for name := range strings.FieldsSeq(*selected) {
		if failure := c.runWorkload(name); failure != nil {
			err = errors.Join(err, fmt.Errorf("%s: %w", name, failure))
		}
	}
	return errors.Join(err, c.printFootprints())
}

// runWorkload runs the rounds of a workload and prints the result.
func (c *comparison) runWorkload(name string) error {
	var trials []*trial
	for _, b := range c.brokers {
		t := &trial{comparison: c, workload: workloads[name], name: name, broker: b}
		if !t.applies() {
			continue
		}
		defer t.closeTopics()
		if err := t.warmUp(); err != nil {
			return fmt.Errorf("%s: %w", b.name, err)
		}
		trials = append(trials, t)
	}
	for began := time.Now(); len(trials[0].turns) < 3 || (time.Since(began) < c.limit && !c.isDecided(trials)); {
		for _, i := range rand.Perm(len(trials)) {
			t := trials[i]
			m, err := t.takeTurn(c.turn)
			if err != nil {
				return fmt.Errorf("%s: %w", t.broker.name, err)
			}
			t.turns = append(t.turns, m)
			if err := json.NewEncoder(c.out).Encode(m); err != nil {
				return err
			}
		}
	}
	ending := "the time limit ended them"
	if c.isDecided(trials) {
		ending = fmt.Sprintf("the first metric is within ±%g %%", c.precision)
	}
	fmt.Printf("\n%s: %d rounds; %s\n", name, len(trials[0].turns), ending)
	printRatios(trials)
	return nil
}

// isDecided reports whether all ratios of the workload's first metric are precise enough.
func (c *comparison) isDecided(trials []*trial) bool {
	own, first := trials[0], trials[0].metrics[0]
	return len(own.turns) >= minRounds && !slices.ContainsFunc(trials[1:], func(other *trial) bool {
		return !rig.PairedRatio(own.values(first), other.values(first)).IsWithin(c.precision)
	})
}
