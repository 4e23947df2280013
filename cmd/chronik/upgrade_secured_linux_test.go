package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	harness "chronik.dev/chronik/test/support/harness/node"
	"chronik.dev/chronik/test/support/testenv"
)

// steadyProducer writes the numbers from 0 to the topic orders as the user app, one at a time and with acks=all.
type steadyProducer struct {
	t            *testing.T
	acknowledged atomic.Int64
	stop         func() // returns after the last acknowledgement
}

func startSteadyProducer(t *testing.T, seeds []string, options ...kgo.Opt) *steadyProducer {
	client, err := newClient(strings.Join(seeds, ","), append(options, kgo.RequiredAcks(kgo.AllISRAcks()),
		kgo.SASL(scram.Auth{User: "app", Pass: hush + "-password"}.AsSha512Mechanism()))...)
	must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	p := &steadyProducer{t: t, stop: func() { cancel(); <-done }}
	t.Cleanup(func() { client.Close(); p.stop() })
	go func() {
		defer close(done)
		for ctx.Err() == nil {
			record := &kgo.Record{Topic: "orders", Value: fmt.Append(nil, p.acknowledged.Load())}
			if err := client.ProduceSync(t.Context(), record).FirstErr(); err != nil {
				t.Errorf("record %s has failed: %v", record.Value, err)
				return
			}
			p.acknowledged.Add(1)
			time.Sleep(10 * time.Millisecond) // leaves the processors to the nodes
		}
	}()
	return p
}

// awaitProgress waits for a record that was sent after the call.
func (p *steadyProducer) awaitProgress(when string) {
	p.t.Helper()
	before := p.acknowledged.Load()
	testenv.Eventually(p.t, "an acknowledgement "+when, func() bool { return p.acknowledged.Load() > before+1 })
}

// checkOrders compares the topic with what a stopped producer has had acknowledged.
func (s *securedSite) checkOrders(producer *steadyProducer) {
	var want []string
	for i := range producer.acknowledged.Load() {
		want = append(want, fmt.Sprint(i))
	}
	got := strings.Fields(s.asAdmin("consume orders --until-end"))
	if !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) {
		s.t.Errorf("the topic has %d records, want each of the %d acknowledged ones once", len(got), len(want))
	}
	s.t.Logf("%d records were acknowledged", len(want))
}

// roll does a rolling restart as the manual says. The producer must advance without each node, and after its start.
func (s *securedSite) roll(p *steadyProducer, change func(n *harness.Node)) {
	for i, n := range s.Nodes {
		s.asAdmin(fmt.Sprintf("cluster status --without %d --wait 2m", i+1))
		must(s.t, n.Stop())
		p.awaitProgress(fmt.Sprint("without node ", i+1))
		change(n)
		must(s.t, s.Start(n))
		p.awaitProgress(fmt.Sprint("after the start of node ", i+1))
	}
	s.asAdmin("cluster status --wait 2m")
}

// TestRollingUpgradeOfSecuredCluster upgrades clusters with SASL and ACLs by the steps of the changelog. No write may
// fail, and the upgraded cluster must be closed to outsiders.
func TestRollingUpgradeOfSecuredCluster(t *testing.T) {
	if *flagPreviousBinary == "" {
		t.Skip("needs -upgrade.previous")
	}
	t.Run("without peer TLS", func(t *testing.T) { testSecuredUpgrade(t, false) })
	t.Run("with peer TLS", func(t *testing.T) { testSecuredUpgrade(t, true) })
}

func testSecuredUpgrade(t *testing.T, hasPeerTLS bool) {
	s := newSecuredSite(t, 3, "--tls")
	s.secureByHand()
	finalSettings := map[*harness.Node][]byte{}
	for _, n := range s.Nodes {
		n.Bin = *flagPreviousBinary
		// The directory and the settings are those of the earlier build's init-config.
		must(t, os.Chmod(filepath.Dir(n.Config), 0o755))
		appendLines(t, n.Config, "default.replication.factor=3", "min.insync.replicas=2")
		text, err := os.ReadFile(n.Config)
		must(t, err)
		finalSettings[n] = text
		lines := slices.DeleteFunc(strings.Split(string(text), "\n"), func(line string) bool {
			return !hasPeerTLS && strings.HasPrefix(line, "chronik.peer.tls.")
		})
		must(t, os.WriteFile(n.Config, []byte(strings.Join(lines, "\n")), 0))
	}
	s.startWithData()
	s.asAdmin("topic create orders --partitions 3")
	s.asAdmin("user set app --password-file " + filepath.Join(s.dir, "password"))
	s.asAdmin("acl allow app --producer topic:orders")
	producer := startSteadyProducer(t, s.Seeds)

	s.roll(producer, func(n *harness.Node) {
		n.Bin = "chronik"
		must(t, os.WriteFile(n.Config, finalSettings[n], 0))
		if !hasPeerTLS {
			appendLines(t, n.Config, "chronik.peer.tls.required=false")
		}
	})
	if !hasPeerTLS {
		s.roll(producer, func(n *harness.Node) { must(t, os.WriteFile(n.Config, finalSettings[n], 0)) })
	}
	s.asAdmin("cluster finalize --yes")
	producer.awaitProgress("after the upgrade")
	producer.stop()

	s.checkOrders(producer)
	for _, n := range s.Nodes {
		s.checkKafkaPort(n)
		s.checkAdminPort(n, "http")
	}
	s.checkPeerPorts()
	s.checkReachableFiles()
	s.checkLocalCommands()
}
