package main

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/storage/batch"
)

// TestTimesOutsideOfTheCalendar produces timestamps in microseconds and nanoseconds, a common mistake of producers, and
// checks that consume prints them unchanged.
func TestTimesOutsideOfTheCalendar(t *testing.T) {
	chronik, kafka, _, _, _ := startNode(t)
	run := func(args ...string) string {
		out, err := exec.Command(chronik, append(args, "--bootstrap", kafka)...).CombinedOutput()
		if err != nil {
			t.Fatalf("chronik %v failed: %v: %s", args, err, out)
		}
		return string(out)
	}
	run("topic", "create", "t", "--set", "message.timestamp.after.max.ms=9223372036854775807")
	client, err := kgo.NewClient(kgo.SeedBrokers(kafka))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	var want strings.Builder
	for n, times := range [][]int64{
		{1767366245000, 1797558829354049}, {1797558829354049123}, {9223372036855, 1 << 50},
	} {
		b := batch.NewBuilder([]batch.Codec{batch.None, batch.Zstd, batch.LZ4}[n])
		for _, ms := range times {
			b.Append(ms, nil, []byte("v"), nil)
			fmt.Fprintln(&want, ms)
		}
		raw, err := b.Bytes(0, -1, -1, -1, -1)
		if err != nil {
			t.Fatal(err)
		}
		req := kmsg.NewPtrProduceRequest()
		req.Acks, req.TimeoutMillis, req.Version = -1, 5000, 9
		part := kmsg.NewProduceRequestTopicPartition()
		part.Records = raw
		topic := kmsg.NewProduceRequestTopic()
		topic.Topic, topic.Partitions = "t", append(topic.Partitions, part)
		described, err := topicID(client, "t")
		if err != nil {
			t.Fatal(err)
		}
		topic.TopicID = described
		req.Topics = append(req.Topics, topic)
		resp, err := req.RequestWith(context.Background(), client)
		if err == nil {
			err = kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if got := run("consume", "t", "--until-end", "--format", `%d\n`); got != want.String() {
		t.Errorf("got\n%s, want\n%s", got, want.String())
	}
}

func topicID(client *kgo.Client, name string) ([16]byte, error) {
	req := kmsg.NewPtrMetadataRequest()
	topic := kmsg.NewMetadataRequestTopic()
	topic.Topic = &name
	req.Topics = append(req.Topics, topic)
	resp, err := req.RequestWith(context.Background(), client)
	if err != nil {
		return [16]byte{}, err
	}
	return resp.Topics[0].TopicID, nil
}
