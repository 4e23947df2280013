package logread

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/internal/tick"
)

// fetchBytes limits a fetch. A larger batch is still returned in full.
const fetchBytes = 1 << 20

const (
	earliestLocalTimestamp = -4 // asks ListOffsets for the local start
	downloadPause          = 50 * time.Millisecond
)

// errThrottled means that a broker has withheld the records of a fetch.
var errThrottled = errors.New("the client has exceeded its quota")

// Fetch fetches raw record batches from the partition's leader, starting at the given offset. committed selects the
// isolation level read_committed. A result without batches or an error code means that no batch follows the offset.
func Fetch(
	ctx context.Context, client *kgo.Client, topic kadm.TopicDetail, number int32, offset int64, committed bool,
) (*kmsg.FetchResponseTopicPartition, error) {
	for {
		fetched, err := fetchOnce(ctx, client, topic, number, offset, committed)
		if err != nil || fetched.ErrorCode != 0 || len(fetched.RecordBatches) > 0 || offset >= fetched.HighWatermark {
			return fetched, err
		}
		// A leader also responds without batches while it downloads them from the archive.
		if isRemote, err := isBelowLocalStart(ctx, client, topic.Topic, number, offset); !isRemote {
			return fetched, err
		}
		if !tick.Sleep(ctx, downloadPause) {
			return nil, ctx.Err()
		}
	}
}

func isBelowLocalStart(
	ctx context.Context, client *kgo.Client, topic string, number int32, offset int64,
) (bool, error) {
	part := kmsg.NewListOffsetsRequestTopicPartition()
	part.Partition = number
	part.Timestamp = earliestLocalTimestamp
	req := kmsg.NewPtrListOffsetsRequest()
	req.Topics = []kmsg.ListOffsetsRequestTopic{
		{Topic: topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{part}},
	}
	resp, err := req.RequestWith(ctx, client)
	if err != nil {
		return false, err
	}
	if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
		return false, errors.New("the ListOffsets response does not include this partition")
	}
	listed := resp.Topics[0].Partitions[0]
	if listed.ErrorCode == kerr.UnsupportedVersion.Code {
		return false, nil // the broker has no tiered storage
	}
	return listed.ErrorCode == 0 && offset < listed.Offset, kerr.ErrorForCode(listed.ErrorCode)
}

func fetchOnce(
	ctx context.Context, client *kgo.Client, topic kadm.TopicDetail, number int32, offset int64, committed bool,
) (*kmsg.FetchResponseTopicPartition, error) {
	req := kmsg.NewPtrFetchRequest()
	req.MaxBytes = fetchBytes
	req.SessionEpoch = -1
	if committed {
		req.IsolationLevel = 1
	}
	part := kmsg.NewFetchRequestTopicPartition()
	part.Partition = number
	part.FetchOffset = offset
	part.PartitionMaxBytes = fetchBytes
	t := kmsg.NewFetchRequestTopic()
	t.Topic = topic.Topic
	t.TopicID = topic.ID
	t.Partitions = append(t.Partitions, part)
	req.Topics = append(req.Topics, t)
	response, err := client.Broker(int(topic.Partitions[number].Leader)).RetriableRequest(ctx, req)
	if err != nil {
		return nil, err
	}
	resp, ok := response.(*kmsg.FetchResponse)
	isComplete := ok && len(resp.Topics) == 1 && len(resp.Topics[0].Partitions) == 1
	if ok && resp.ThrottleMillis > 0 && (!isComplete || len(resp.Topics[0].Partitions[0].RecordBatches) == 0) {
		return nil, errThrottled
	}
	if !isComplete {
		return nil, errors.New("the fetch response does not include this partition")
	}
	return &resp.Topics[0].Partitions[0], nil
}
