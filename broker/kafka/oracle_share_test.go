package kafka

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/coordinator/share"
)

var (
	shareKafka = flag.String("share.kafka", "", "compare share groups with the Apache Kafka broker at this address")
	shareSeeds = flag.Int("share.seeds", 0, "with -share.kafka, compare this many sequences and record none")
)

const (
	shareGolden      = "testdata/share-4.3.txt"
	recordedSeeds    = 40
	shareSequenceLen = 40
)

// shareMember is a member of a share group with its session.
type shareMember struct {
	p         *peer
	group, id string
	topic     [16]byte
	epoch     int32
}

// fetch sends a ShareFetch for partition 0. edit may be nil.
func (m *shareMember) fetch(records int32, edit func(*kmsg.ShareFetchRequest)) *kmsg.ShareFetchResponse {
	req := &kmsg.ShareFetchRequest{
		Version: 2, GroupID: &m.group, MemberID: &m.id, ShareSessionEpoch: m.epoch, MaxWaitMillis: 10, MinBytes: 1,
		MaxBytes: 1 << 20, MaxRecords: records, BatchSize: records,
		Topics: []kmsg.ShareFetchRequestTopic{
			{TopicID: m.topic, Partitions: []kmsg.ShareFetchRequestTopicPartition{{}}},
		},
	}
	if edit != nil {
		edit(req)
	}
	resp := roundTrip[*kmsg.ShareFetchResponse](m.p, req)
	if resp.ErrorCode == 0 {
		m.epoch++
	}
	return resp
}

func acquiredOf(resp *kmsg.ShareFetchResponse) (spans []share.Span, code int16) {
	code = resp.ErrorCode
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			code += p.ErrorCode
			for _, a := range p.AcquiredRecords {
				spans = append(spans,
					share.Span{Range: share.Range{First: a.FirstOffset, Last: a.LastOffset}, Count: a.DeliveryCount})
			}
		}
	}
	return spans, code
}

// acknowledge sends a ShareAcknowledge for partition 0, and returns its error code.
func (m *shareMember) acknowledge(r share.Range, types ...int8) int16 {
	resp := roundTrip[*kmsg.ShareAcknowledgeResponse](m.p, &kmsg.ShareAcknowledgeRequest{
		Version: 2, GroupID: &m.group, MemberID: &m.id, ShareSessionEpoch: m.epoch,
		IsRenewAck: slices.Contains(types, share.Renew),
		Topics: []kmsg.ShareAcknowledgeRequestTopic{{
			TopicID: m.topic, Partitions: []kmsg.ShareAcknowledgeRequestTopicPartition{{
				AcknowledgementBatches: []kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch{
					{FirstOffset: r.First, LastOffset: r.Last, AcknowledgeTypes: types},
				},
			}},
		}},
	})
	if resp.ErrorCode != 0 {
		return resp.ErrorCode
	}
	m.epoch++
	return resp.Topics[0].Partitions[0].ErrorCode
}

// setShareStart sets the start offset of a share group in partition 0, once the coordinators are ready.
func (p *peer) setShareStart(group, topic string, start int64) {
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		roundTrip[*kmsg.FindCoordinatorResponse](p, &kmsg.FindCoordinatorRequest{Version: 3, CoordinatorKey: group})
		resp := roundTrip[*kmsg.AlterShareGroupOffsetsResponse](p, &kmsg.AlterShareGroupOffsetsRequest{
			GroupID: group, Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{{
				Topic: topic, Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{StartOffset: start}},
			}},
		})
		if resp.ErrorCode == 0 && resp.Topics[0].Partitions[0].ErrorCode == 0 {
			return
		}
		if time.Now().After(deadline) {
			p.t.Fatalf("cannot set the start offset: %+v", resp)
		}
	}
}

// fillShareTopic creates a topic with batches of 1 to 40 records, about 3000 in all.
func fillShareTopic(p *peer, name string) [16]byte {
	id := roundTrip[*kmsg.CreateTopicsResponse](p, &kmsg.CreateTopicsRequest{
		Version: 7, TimeoutMillis: 30_000,
		Topics: []kmsg.CreateTopicsRequestTopic{{
			Topic: name, NumPartitions: 1, ReplicationFactor: 1,
			// The timestamps of the records are old.
			Configs: []kmsg.CreateTopicsRequestTopicConfig{{Name: "retention.ms", Value: new("-1")}},
		}},
	}).Topics[0].TopicID
	p.setShareStart(name, name, 0)
	random := rand.New(rand.NewPCG(1, 1))
	for range 150 {
		_ = p.nc.SetDeadline(time.Now().Add(time.Minute)) // a failure shows in the request
		p.produce(name, 0, slices.Repeat([]string{"v"}, 1+random.IntN(40))...)
	}
	return id
}

// shareSequence sends the random requests of a seed, and returns one line for each. A request depends only on the seed
// and on the earlier responses.
func shareSequence(p *peer, topic string, id [16]byte, seed int) (lines []string) {
	random, group := rand.New(rand.NewPCG(uint64(seed), 2)), fmt.Sprint(topic, "-", seed)
	p.setShareStart(group, topic, random.Int64N(50))
	members, held := make([]*shareMember, 3), make([][]share.Span, 3)
	for i := range members {
		members[i] = &shareMember{p: p, group: group, id: fmt.Sprint("m", i), topic: id}
	}
	for step := range shareSequenceLen {
		i := random.IntN(len(members))
		m, line := members[i], ""
		switch choice := random.IntN(20); {
		case step == 0 || choice < 6 || (len(held[i]) == 0 && choice < 18):
			records, size := 1+random.Int32N([]int32{5, 60, 300}[random.IntN(3)]), 1+random.Int32N(50)
			mode := int8(random.IntN(2))
			spans, code := acquiredOf(m.fetch(records, func(r *kmsg.ShareFetchRequest) {
				if r.BatchSize, r.ShareAcquireMode = size, mode; step == 0 {
					r.MaxWaitMillis = 30_000 // the share partition must load
				}
			}))
			if step == 0 && len(spans) == 0 {
				p.t.Errorf("seed %d: the first fetch acquired nothing (code %d)", seed, code)
			}
			held[i], line = append(held[i], spans...), fmt.Sprint("fetch ", records, size, mode, ": ", code)
			for _, s := range spans {
				line += fmt.Sprintf(" %d-%d/%d", s.First, s.Last, s.Count)
			}
		case choice < 18:
			r, types := randomAcknowledgement(random, &held[i])
			line = fmt.Sprint("ack ", r, types, ": ", m.acknowledge(r, types...))
		case choice == 18:
			first := random.Int64N(200)
			r := share.Range{First: first, Last: first + random.Int64N(20) - 1}
			kind := int8(random.IntN(6))
			line = fmt.Sprint("stray ack ", r, kind, ": ", m.acknowledge(r, kind))
		default:
			wrong := *m
			wrong.epoch += 2
			line = fmt.Sprint("wrong epoch: ", wrong.fetch(1, nil).ErrorCode)
		}
		lines = append(lines, fmt.Sprint(seed, " ", m.id, " ", line))
	}
	for _, m := range members {
		m.epoch = -1
		lines = append(lines, fmt.Sprint(seed, " ", m.id, " close: ", m.fetch(0, nil).ErrorCode))
	}
	return lines
}

// randomAcknowledgement takes all or a part of a held range. Releases are frequent, so that records reach the limit.
func randomAcknowledgement(random *rand.Rand, held *[]share.Span) (r share.Range, types []int8) {
	at := random.IntN(len(*held))
	r = (*held)[at].Range
	if random.IntN(3) == 0 {
		r.Last = r.First + random.Int64N(r.Len())
	}
	if (*held)[at].First = r.Last + 1; (*held)[at].Len() == 0 {
		*held = slices.Delete(*held, at, at+1)
	}
	n := int64(1)
	if r.Len() < 12 && random.IntN(2) == 0 {
		n = r.Len()
	}
	for range n {
		types = append(types, []int8{0, 1, 1, 2, 2, 2, 2, 2, 2, 2, 3, 4}[random.IntN(12)])
	}
	return r, types
}

// shareSequences runs the sequences of the first seeds over several connections.
func shareSequences(dial func() *peer, seeds int) [][]string {
	topic := fmt.Sprint("queue-", time.Now().UnixNano())
	id, all := fillShareTopic(dial(), topic), make([][]string, seeds)
	var workers sync.WaitGroup
	const connections = 16
	for first := range connections {
		p := dial()
		workers.Go(func() {
			for seed := first; seed < seeds; seed += connections {
				_ = p.nc.SetDeadline(time.Now().Add(2 * time.Minute)) // a failure shows in the next request
				all[seed] = shareSequence(p, topic, id, seed)
			}
		})
	}
	workers.Wait()
	return all
}

// TestSharesLikeKafka compares the responses to random fetches and acknowledgements with those of Apache Kafka 4.3.1 in
// testdata/share-4.3.txt. To record that file, or with -share.seeds to compare more sequences, run:
//
//	b=$(test/kafka/kafka start DIR share.coordinator.state.topic.replication.factor=1 \
//		share.coordinator.state.topic.min.isr=1)
//	go test ./broker/kafka -run '^TestSharesLikeKafka$' -args -share.kafka $b
func TestSharesLikeKafka(t *testing.T) {
	t.Parallel()
	seeds := max(recordedSeeds, *shareSeeds)
	var want []string
	if *shareKafka != "" {
		want = slices.Concat(shareSequences(func() *peer {
			nc, err := net.Dial("tcp", *shareKafka)
			if err != nil {
				t.Fatal(err)
			}
			return &peer{t: t, nc: nc}
		}, seeds)...)
	}
	if want == nil {
		data, err := os.ReadFile(shareGolden)
		if err != nil {
			t.Fatal(err)
		}
		want = strings.Split(strings.TrimSpace(string(data)), "\n")
	} else if *shareSeeds == 0 {
		if err := os.WriteFile(shareGolden, []byte(strings.Join(want, "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	n := startNode(t, Options{}, "share.coordinator.state.topic.num.partitions=3")
	for _, got := range shareSequences(n.dial, seeds) {
		for i := range got {
			if got[i] != want[i] {
				t.Errorf("after\n%s\nchronik: %s\nKafka:   %s", strings.Join(got[:i], "\n"), got[i], want[i])
				break
			}
		}
		want = want[len(got):]
	}
}
