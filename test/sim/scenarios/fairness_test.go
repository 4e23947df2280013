package scenarios

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

// rawClient is one connection with a client ID.
type rawClient struct {
	net.Conn
	id string
}

func dialRaw(w *world.World, c *world.Cluster, id string) rawClient {
	nc, err := w.Host().Dial(w.Context(), "tcp", c.Bootstrap())
	w.Must(err)
	return rawClient{nc, id}
}

func (c rawClient) send(req kmsg.Request) error {
	_, err := c.Write(kmsg.NewRequestFormatter(kmsg.FormatterClientID(c.id)).AppendRequest(nil, req, 1))
	return err
}

func (c rawClient) isServed() bool {
	var size int32
	if c.send(&kmsg.MetadataRequest{Version: 4}) != nil || binary.Read(c, binary.BigEndian, &size) != nil {
		return false
	}
	_, err := io.CopyN(io.Discard, c, int64(size))
	return err == nil
}

// TestConnectionLeak lets one application use up the connections of a node.
func TestConnectionLeak(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := startNode(w, "max.connections=100")
		var leaked []rawClient
		for i := range 110 {
			leaked = append(leaked, dialRaw(w, c, fmt.Sprint("producer-", i)))
			if served := leaked[i].isServed(); served != (i < 100) {
				w.Fatalf("connection %d is served: %v", i, served)
			}
			if i == 80 {
				w.Must(checkContains(c.MustRun("doctor"), "connections take", `client IDs such as "producer-`))
			}
			time.Sleep(100 * time.Millisecond)
		}
		// Connections that send nothing fill the places for guests.
		for range 20 {
			dialRaw(w, c, "")
		}
		w.Must(checkContains(c.Run("doctor").Output(), "are rejected", `client IDs such as "producer-`))
		if !leaked[0].isServed() {
			w.Fatalf("a command has displaced a connection")
		}
		time.Sleep(2 * time.Second)
		for i := range 20 {
			if !dialRaw(w, c, "billing").isServed() || leaked[i+1].isServed() {
				w.Fatalf("connection %d of another application has not replaced the longest idle one", i)
			}
		}
	})
}

func TestStalledConsumersAreNamed(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := startNode(w)
		c.MustRun("topic create t")
		producer := c.Client(kgo.ProducerBatchCompression(kgo.NoCompression()))
		for range 2 {
			w.Must(producer.ProduceSync(w.Context(), &kgo.Record{Topic: "t", Value: make([]byte, 900_000)}).FirstErr())
		}
		fetch := &kmsg.FetchRequest{Version: 4, ReplicaID: -1, MaxBytes: 50 << 20, Topics: []kmsg.FetchRequestTopic{
			{Topic: "t", Partitions: []kmsg.FetchRequestTopicPartition{{PartitionMaxBytes: 50 << 20}}},
		}}
		var last rawClient
		for i := range 10 {
			last = dialRaw(w, c, fmt.Sprint("frozen-", i))
			w.Must(last.send(fetch))
		}
		time.Sleep(9 * time.Second)
		w.Must(checkContains(c.MustRun("doctor"), "10 consumers have stopped reading", "User:ANONYMOUS on host",
			`"frozen-`))
		if !last.isServed() {
			w.Fatalf("a stalled consumer has lost its connection")
		}
		w.Must(checkContains(c.MustRun("doctor"), "no warnings"))
	})
}

func TestDiscardingQueueIsAProblem(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := startNode(w)
		c.MustRun("topic create t")
		c.MustRun("config set group invoicing share.auto.offset.reset=earliest")
		c.MustRun("produce t invoice")
		worker := c.Client(kgo.ShareGroup("invoicing"), kgo.ConsumeTopics("t"))
		ctx, cancel := context.WithTimeout(w.Context(), waitLimit)
		defer cancel()
		for deliveries := 0; deliveries < 5 && ctx.Err() == nil; {
			worker.PollFetches(ctx).EachRecord(func(r *kgo.Record) {
				r.Ack(kgo.AckRelease)
				deliveries++
			})
			w.Must(worker.FlushAcks(ctx))
		}
		w.Must(checkContains(c.MustRun("doctor"), "share group invoicing has discarded 1 record"))
		w.Must(checkContains(getAdmin(w, c.Machines[0], "/metrics"), `conditions{kind="share_discarding"} 1`))
	})
}
