package backup

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/bench/internal/rig"
	"chronik.dev/chronik/internal/tick"
)

const (
	// probeVariable makes the subcommand history fetch the topic "live" from the address that it holds.
	probeVariable = "CHRONIK_BENCH_PROBE"
	probeInterval = 2 * time.Millisecond
)

// probeDuring returns the latencies of another consumer's fetches during a read. That consumer has its own process, so
// that it does not wait for the reader's goroutines or garbage collection.
func probeDuring(address string, read func() error) (*rig.Histogram, error) {
	probe, err := startChild(probeVariable + "=" + address)
	if err != nil {
		return nil, err
	}
	latencies := &rig.Histogram{}
	if err = probe.results.Decode(latencies); err == nil {
		err = read()
	}
	return latencies, errors.Join(err, probe.input.Close(), probe.results.Decode(latencies), probe.Wait())
}

// runProbe fetches until the standard input ends. It prints its latencies when it has connected, and at the end.
func runProbe(address string) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(address))
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // an error ends the input too
		cancel()
	}()
	topics, err := kadm.NewClient(client).ListTopics(ctx, "live")
	latencies, out := &rig.Histogram{}, json.NewEncoder(os.Stdout)
	err = errors.Join(err, fetchFirstBatch(client, topics["live"].ID), out.Encode(latencies))
	for err == nil && tick.Sleep(ctx, probeInterval) {
		began := time.Now()
		err = fetchFirstBatch(client, topics["live"].ID)
		latencies.Add(time.Since(began), 1)
	}
	return errors.Join(err, out.Encode(latencies))
}

func fetchFirstBatch(client *kgo.Client, topic [16]byte) error {
	p := kmsg.NewFetchRequestTopicPartition()
	p.PartitionMaxBytes = 4096
	request := kmsg.NewPtrFetchRequest()
	request.Topics = []kmsg.FetchRequestTopic{{TopicID: topic, Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	response, err := request.RequestWith(context.Background(), client.Broker(1))
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(response.Topics[0].Partitions[0].ErrorCode)
}
