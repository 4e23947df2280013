package compare

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"

	"chronik.dev/chronik/bench/internal/rig"
)

type brokerKind int

const (
	chronikBroker brokerKind = iota
	kafkaBroker
	minimalBroker // the baseline or the null broker, which have no topics to read or delete
)

// broker is a node or a cluster under test.
type broker struct {
	name, dir string
	kind      brokerKind
	bin       string // only for chronik
	port      int
	pids      []int
	calls     callCounter
	startup   time.Duration
	idle      rig.Usage
	filled    bool // the topic for the fetch workloads exists
}

func (b *broker) address() string { return fmt.Sprintf("127.0.0.1:%d", b.port) }

func (c *comparison) startBrokers(others []string) (err error) {
	for i, name := range append([]string{"chronik"}, others...) {
		b := &broker{name: filepath.Base(name), dir: c.Path(strconv.Itoa(i)), port: c.port + 100*i}
		c.brokers = append(c.brokers, b)
		began := time.Now()
		switch {
		case i == 0:
			err = c.startChronik(b, c.Chronik, c.settings...)
		case name == "kafka":
			err = c.startKafka(b)
		case name == "kafka-flush":
			err = c.startKafka(b, "log.flush.interval.messages=1")
		case name == "baseline":
			err = c.startMinimal(b, "baseline", "--dir", c.Dir, "--copies", strconv.Itoa(c.nodes))
		case name == "null":
			err = c.startMinimal(b, "nullbroker")
		default:
			err = c.startChronik(b, name)
		}
		if err != nil {
			return fmt.Errorf("start %s: %w", name, err)
		}
		b.startup = time.Since(began)
	}
	time.Sleep(3 * time.Second)
	for _, b := range c.brokers {
		if b.idle, err = rig.ReadUsage(b.pids...); err != nil {
			return err
		}
		if b.calls, err = countCalls(b.pids); err != nil {
			fmt.Fprintf(os.Stderr, "cannot count the system calls of %s, which needs root and tracefs: %v\n", b.name, err)
		}
	}
	return nil
}

func (c *comparison) startChronik(b *broker, bin string, settings ...string) error {
	b.bin = bin
	if c.nodes == 1 {
		settings = append([]string{"chronik.local.copies=1"}, settings...)
		p, err := c.Serve(bin, b.dir, b.address(), fmt.Sprintf("127.0.0.1:%d", b.port+1), settings...)
		if err == nil {
			b.pids = []int{p.PID}
		}
		return err
	}
	_, err := c.Output(bin, "cluster", "init-config",
		"--nodes", strconv.Itoa(c.nodes), "--dir", b.dir, "--base-port", strconv.Itoa(b.port))
	if err != nil {
		return err
	}
	// No node becomes ready without a quorum, so all are started before the first wait.
	var nodes []*rig.Process
	for id := 1; id <= c.nodes; id++ {
		args := []string{"serve", "--config", fmt.Sprintf("%s/node%d/chronik.properties", b.dir, id)}
		for _, s := range settings {
			args = append(args, "--set", s)
		}
		p, err := c.Start(bin, args...)
		if err != nil {
			return err
		}
		nodes, b.pids = append(nodes, p), append(b.pids, p.PID)
	}
	for _, p := range nodes {
		if err := p.AwaitReady(); err != nil {
			return err
		}
	}
	return nil
}

// startKafka starts a Kafka cluster. Its startup time includes formatting the storage.
func (c *comparison) startKafka(b *broker, settings ...string) error {
	b.kind = kafkaBroker
	args := []string{
		"start", b.dir, "--nodes", strconv.Itoa(c.nodes), "--port", strconv.Itoa(b.port),
		"log.segment.delete.delay.ms=0", // frees the space of deleted topics before the next round
	}
	if _, err := c.Output(c.kafka, append(args, settings...)...); err != nil {
		return err
	}
	for id := 1; id <= c.nodes; id++ {
		pid, err := rig.KafkaPID(b.dir, id)
		if err != nil {
			return err
		}
		b.pids = append(b.pids, pid)
	}
	return nil
}

// killKafka does not use the rig's commands, because it must also work after an interrupt.
func (c *comparison) killKafka() {
	for _, b := range c.brokers {
		if b.kind != kafkaBroker {
			continue
		}
		if err := exec.Command(c.kafka, "kill", b.dir).Run(); err != nil {
			fmt.Fprintf(os.Stderr, "cannot kill %s: %v\n", b.name, err)
		}
	}
}

func (c *comparison) startMinimal(b *broker, args ...string) error {
	b.kind = minimalBroker
	p, err := c.Start(c.Self, append(args, "--port", strconv.Itoa(b.port))...)
	if err == nil {
		b.pids = []int{p.PID}
	}
	return err
}
