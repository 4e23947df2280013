package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/internal/client/dataloss"
	"chronik.dev/chronik/test/testenv"
)

// TestRetentionLossIsAnUpperBound shortens the default retention of 100 topics with unordered timestamps, and compares
// the announced loss with what the node then deletes.
func TestRetentionLossIsAnUpperBound(t *testing.T) {
	skipLongTest(t)
	n := serveOn(t, t.TempDir()+"/data", "log.retention.hours=-1", "log.retention.check.interval.ms=50",
		"chronik.checkpoint.interval.ms=200") // retention waits until a checkpoint has flushed the records
	client, err := kgo.NewClient(kgo.SeedBrokers(n.kafka), kgo.ProducerLinger(0))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	admin := kadm.NewClient(client)
	topics, expiredPrefix := produceUnordered(t, client)

	var out, warning bytes.Buffer
	args := []string{"config", "set", "cluster", "log.retention.ms=1d", "-o", "json", "--timeout", "2m"}
	if code := run(append(args, "--bootstrap", n.kafka), strings.NewReader(""), &out, &warning); code != 0 {
		t.Fatalf("exit %d: %s", code, &warning)
	}
	var document struct {
		Summary struct{ Loss dataloss.Report }
	}
	if err := json.Unmarshal(out.Bytes(), &document); err != nil {
		t.Fatal(err)
	}
	announced := map[string]int64{}
	for _, topic := range document.Summary.Loss.Topics {
		announced[topic.Topic] = topic.Records
	}

	// The node needs two rounds to delete an expired record from an active segment. When it has done that twice in a
	// row, it has finished with all other topics.
	for range 2 {
		r := &kgo.Record{Topic: "sentinel", Timestamp: time.UnixMilli(1)}
		if err := client.ProduceSync(t.Context(), r).FirstErr(); err != nil {
			t.Fatal(err)
		}
		testenv.Eventually(t, "retention deletes the sentinel record", func() bool {
			starts, err := admin.ListStartOffsets(t.Context(), "sentinel")
			return err == nil && starts["sentinel"][0].Offset > r.Offset
		})
	}
	starts, err := admin.ListStartOffsets(t.Context(), topics...)
	if err != nil {
		t.Fatal(err)
	}
	var deleted, total int64
	for _, topic := range topics {
		start := starts[topic][0].Offset
		if start > announced[topic] || announced[topic] != expiredPrefix[topic] {
			t.Errorf("%s: %d records were announced and %d deleted; the first %d had expired", topic, announced[topic],
				start, expiredPrefix[topic])
		}
		deleted, total = deleted+start, total+announced[topic]
	}
	if t.Logf("%d records were announced and %d deleted", total, deleted); deleted == 0 {
		t.Error("retention deleted nothing")
	}
}

// produceUnordered creates the topic sentinel and 100 topics with random timestamps. It returns the names of the
// latter, and for each the number of records before the first one that is younger than a day.
func produceUnordered(t *testing.T, client *kgo.Client) (topics []string, expiredPrefix map[string]int64) {
	for i := range 100 {
		topics = append(topics, fmt.Sprint("t", i))
	}
	// A segment is rolled when a timestamp is a day later than its first one, so the segments have random lengths.
	created, err := kadm.NewClient(client).CreateTopics(t.Context(), 1, 1,
		map[string]*string{"segment.ms": new("86400000")}, append(topics, "sentinel")...)
	if err != nil || created.Error() != nil {
		t.Fatal(err, created.Error())
	}
	random, now := rand.New(rand.NewPCG(1, 2)), time.Now()
	expiredPrefix = map[string]int64{}
	for offset := range int64(12) {
		var records []*kgo.Record
		for _, topic := range topics {
			// No timestamp is within hours of the limit, so the duration of the test does not matter.
			hours := 30 + random.IntN(200)
			if random.IntN(8) == 0 {
				hours = random.IntN(18)
			} else if expiredPrefix[topic] == offset {
				expiredPrefix[topic]++
			}
			records = append(records, &kgo.Record{Topic: topic, Timestamp: now.Add(-time.Duration(hours) * time.Hour)})
		}
		if err := client.ProduceSync(t.Context(), records...).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}
	return topics, expiredPrefix
}
