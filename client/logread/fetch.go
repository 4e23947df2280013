package logread

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// fetchBytes limits a fetch. A larger batch is still returned in full.
const fetchBytes = 1 << 20

// Fetch fetches raw record batches from the partition's leader, starting at the given offset. committed selects the
// isolation level read_committed.
func Fetch(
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
	if !ok || len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
		return nil, errors.New("the fetch response does not include this partition")
	}
	return &resp.Topics[0].Partitions[0], nil
}
