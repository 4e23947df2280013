package scenarios

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

// startBusyCluster starts three nodes, and writes to the three partitions of orders twice a second.
func startBusyCluster(w *world.World) *world.Cluster {
	c := w.NewCluster(3, world.SmallSettings...)
	c.Start()
	c.AwaitHealthy()
	c.MustRun("topic create orders --partitions 3")
	writeOrdersEvery(c, 500*time.Millisecond)
	return c
}

func writeOrdersEvery(c *world.Cluster, interval time.Duration) {
	client := c.Client(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0))
	go func() {
		for range time.Tick(interval) {
			for partition := range int32(3) {
				client.TryProduce(context.Background(), &kgo.Record{Topic: "orders", Partition: partition}, nil)
			}
		}
	}()
}

func countDemotions(c *world.Cluster) (count int) {
	for _, m := range c.Machines {
		count += strings.Count(m.Log(), "demoted a slow node")
	}
	return count
}

func adminStatus(w *world.World, m *world.Machine, path string) int {
	client := http.Client{Transport: &http.Transport{DialContext: w.Host().Dial, DisableKeepAlives: true}}
	response, err := client.Get("http://" + m.Address(world.AdminPort) + path)
	w.Must(err)
	w.Must(response.Body.Close())
	return response.StatusCode
}

// Every tool names the node, the resource and the time. Nothing restarts the node or stops another, and it returns by
// itself.
func TestDemotionIsExplained(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := startBusyCluster(w)
		slow := c.Machines[0] // the active controller
		began := time.Now()
		slow.SlowDisk(200 * time.Millisecond)
		time.Sleep(15 * time.Second) // longer than a preferred leader waits for its election
		since := "the disk of node 1 has been slow since " + began.UTC().Format("2006-01-02 15:04:")
		for _, line := range []string{"cluster status", "doctor", "top --once"} {
			r := c.Run(line)
			text := strings.ToLower(strings.Join(strings.Fields(r.Output()), " "))
			w.Must(checkContains(text, since, "an fsync takes up to 200ms", "check the disk of node 1"))
			if strings.Contains(text, "catching up") || (r.Code == 0 && line == "cluster status") {
				w.Errorf("%s exits with %d:\n%s", line, r.Code, r.Output())
			}
		}
		for line, want := range map[string]string{
			"cluster status --without 2": "find out why node 1 is slow",
			"cluster transfer-leader 1":  "node 1 is demoted",
			"partition elect":            "broker 1 is demoted",
		} {
			w.Must(checkContains(c.Run(line).Output(), want))
		}
		c.MustRun("cluster status --without 1")
		probes := fmt.Sprint(adminStatus(w, slow, "/healthz"), adminStatus(w, slow, "/readyz"),
			adminStatus(w, slow, "/readyz?strict"), adminStatus(w, c.Machines[1], "/readyz?strict"))
		if probes != "200 200 503 200" {
			w.Errorf("the probes respond with %s", probes)
		}
		w.Must(checkContains(getAdmin(w, c.Machines[1], "/metrics"), `chronik_conditions{kind="node_demoted"} 1`))

		slow.RestoreDisk()
		time.Sleep(50 * time.Second)
		c.MustRun("cluster status")
		w.Must(checkContains(slow.Log(), "reason=preferred"))

		c.MustRun("config set cluster chronik.demotion.enable=false")
		slow.SlowDisk(200 * time.Millisecond)
		time.Sleep(10 * time.Second)
		w.Must(checkContains(c.Run("cluster status").Output(), "degraded", "chronik.demotion.enable is false"))
		if count := countDemotions(c); count != 1 {
			w.Errorf("%d demotions", count)
		}
	})
}

// The other nodes say why a node is fenced although it runs, and the advice does not start it again.
func TestHangingDiskIsExplained(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := startBusyCluster(w)
		c.Machines[1].HangDisk("")
		time.Sleep(15 * time.Second)
		text := c.Run("cluster status").Output()
		w.Must(checkContains(text, "node 2 is running, but its disk has stalled since", "check the disk of node 2"))
		if strings.Contains(text, "start node 2") {
			w.Errorf("cluster status printed\n%s\nwant no advice to start node 2, which is running", text)
		}
		w.Must(checkContains(getAdmin(w, c.Machines[1], "/metrics"), `chronik_conditions{kind="disk_stalled"} 1`))
	})
}

// A node that cannot store the metadata of its own replacement does not send clients back to itself.
func TestReplacedNodeSendsClientsAway(t *testing.T) {
	t.Parallel()
	for role, index := range map[string]int{"controller": 0, "follower": 1} {
		t.Run(role, func(t *testing.T) { clitest.Run(t, 1, func(w *world.World) { checkReplacedNode(w, index) }) })
	}
}

func checkReplacedNode(w *world.World, index int) {
	c := startBusyCluster(w)
	m := c.Machines[index]
	node := connectTo(w, c, m)
	m.HangDisk("")
	time.Sleep(4500 * time.Millisecond) // after 5 s, the node closes the connections that have a request
	began := time.Now()
	orders := send(w, node, kmsg.NewPtrMetadataRequest()).(*kmsg.MetadataResponse).Topics[0]
	for _, p := range orders.Partitions {
		if p.Leader == int32(m.Number) || p.Leader < 0 {
			w.Errorf("node %d names %d as the leader of partition %d", m.Number, p.Leader, p.Partition)
		}
		send(w, node, &kmsg.ProduceRequest{Acks: -1, Topics: []kmsg.ProduceRequestTopic{
			{TopicID: orders.TopicID, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: p.Partition}}},
		}})
	}
	if took := time.Since(began); took > time.Second {
		w.Errorf("node %d has held its client for %v", m.Number, took)
	}
}

// The demoted node may win the next election. It must then fence the lost node, and not keep handing over.
func TestControllerIsLostDuringDemotion(t *testing.T) {
	t.Parallel()
	for seed := range uint64(6) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			clitest.Run(t, seed+1, func(w *world.World) {
				c := startBusyCluster(w)
				c.Machines[0].SlowDisk(500 * time.Millisecond)
				time.Sleep(10 * time.Second)
				for _, m := range c.Machines[1:] {
					if strings.Contains(m.Log(), "demoted a slow node") {
						w.Kill(m)
					}
				}
				began := time.Now()
				client := c.Client(kgo.RecordPartitioner(kgo.ManualPartitioner()))
				for partition := range int32(3) {
					record := &kgo.Record{Topic: "orders", Partition: partition}
					w.Must(client.ProduceSync(world.Within(time.Minute), record).FirstErr())
				}
				w.Logf("writes have resumed after %v", time.Since(began))
			})
		})
	}
}

// An operator has replaced the disk. What was measured of the previous process does not count against the new one.
func TestRestartEndsDemotion(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := startBusyCluster(w)
		// With these writes, the leaders wait for the slow node without interruption, and report that too.
		writeOrdersEvery(c, 100*time.Millisecond)
		m := c.Machines[1]
		m.SlowDisk(200 * time.Millisecond)
		time.Sleep(10 * time.Second)
		w.Kill(m)
		m.RestoreDisk()
		m.Start()
		time.Sleep(5 * time.Second)
		c.MustRun("cluster status")
	})
}

// A consumer whose fetch hangs in a read gets its records from the next leader, long before its request times out.
func TestHangingReadMovesConsumer(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := w.NewCluster(3, append(world.SmallSettings, "chronik.checkpoint.interval.ms=1000")...)
		c.Start()
		c.AwaitHealthy()
		c.MustRun("topic create orders --partitions 3")
		for partition := range 3 {
			c.MustRun(fmt.Sprint("produce orders one --partition ", partition))
		}
		// After a restart, the records are no longer in memory.
		c.Stop()
		c.Start()
		c.AwaitHealthy()
		time.Sleep(15 * time.Second)
		c.Machines[1].HangDisk("read")
		consumer := c.Client(kgo.ConsumeTopics("orders"), kgo.RequestTimeoutOverhead(time.Minute))
		ctx := world.Within(15 * time.Second)
		for received := 0; received < 3; received += consumer.PollFetches(ctx).NumRecords() {
			w.Must(ctx.Err())
		}
		w.Must(checkContains(c.Run("cluster status").Output(), "the disk of node 2 has been slow", "read of /node2"))
	})
}

// A leader that is cut off from the other nodes responds to the request that it holds, and the advice is the
// majority's.
func TestCutOffLeader(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := startBusyCluster(w)
		client := c.Client(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProduceRequestTimeout(time.Minute),
			kgo.MetadataMinAge(100*time.Millisecond))
		records := func() []*kgo.Record {
			return []*kgo.Record{{Topic: "orders"}, {Topic: "orders", Partition: 1}, {Topic: "orders", Partition: 2}}
		}
		w.Must(client.ProduceSync(w.Context(), records()...).FirstErr())
		isolated := c.Machines[2]
		w.Cut(isolated, c.Machines[0])
		w.Cut(isolated, c.Machines[1])
		began := time.Now()
		w.Must(client.ProduceSync(w.Context(), records()...).FirstErr())
		if took := time.Since(began); took > 15*time.Second {
			w.Errorf("the writes have taken %v", took)
		}
		time.Sleep(5 * time.Second)
		for _, m := range []*world.Machine{isolated, c.Machines[0]} {
			for _, line := range []string{"top --once", "cluster status"} {
				r := w.Exec(world.Command{Line: line + " --bootstrap " + m.Address(world.KafkaPort)})
				text := strings.Join(strings.Fields(r.Output()), " ")
				if strings.Contains(text, "start nodes") || strings.Contains(text, "chronik recover") {
					w.Errorf("%s through node %d:\n%s", line, m.NodeID, r.Output())
				}
			}
		}
	})
}

func TestEquallySlowDisks(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := startBusyCluster(w)
		for _, m := range c.Machines {
			m.SlowDisk(200 * time.Millisecond)
		}
		length := 30 * time.Minute
		if testing.Short() {
			length = time.Minute
		}
		time.Sleep(length)
		w.Must(checkContains(c.Run("cluster status").Output(), "the disk is slow"))
		if count := countDemotions(c); count > 0 {
			w.Errorf("%d demotions", count)
		}
	})
}

func TestAlternatingDisk(t *testing.T) {
	t.Parallel()
	skipLongTest(t)
	// With the longer period, the node returns between its slow phases until its quiet period has grown.
	for _, period := range []time.Duration{10 * time.Second, 100 * time.Second} {
		t.Run(period.String(), func(t *testing.T) {
			t.Parallel()
			clitest.Run(t, 1, func(w *world.World) {
				c := startBusyCluster(w)
				for range time.Hour / (2 * period) {
					c.Machines[1].SlowDisk(200 * time.Millisecond)
					time.Sleep(period)
					c.Machines[1].RestoreDisk()
					time.Sleep(period)
				}
				count := countDemotions(c)
				w.Logf("%d demotions", count)
				if count == 0 || count > 5 {
					w.Fail()
				}
			})
		})
	}
}
