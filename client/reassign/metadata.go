package reassign

import (
	"context"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/session"
)

// ReadMetadata returns the running nodes and the replicas of all topics, as the controller knows them. kadm would use
// its cache or ask any node, which may not have applied the end of a reassignment yet.
func ReadMetadata(s *session.Session) (kadm.Metadata, error) {
	meta, err := s.Admin.BrokerMetadata(s.Ctx)
	if err != nil {
		return meta, err
	}
	ctx, cancel := context.WithTimeout(s.Ctx, nodeTimeout)
	defer cancel()
	resp, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, s.Client.Broker(int(meta.Controller)))
	if err != nil {
		// The controller may just have failed.
		if resp, err = kmsg.NewPtrMetadataRequest().RequestWith(s.Ctx, s.Client); err != nil {
			return meta, err
		}
	}
	meta.Brokers, meta.Topics = nil, kadm.TopicDetails{}
	for _, b := range resp.Brokers {
		meta.Brokers = append(meta.Brokers,
			kadm.BrokerDetail{NodeID: b.NodeID, Host: b.Host, Port: b.Port, Rack: b.Rack})
	}
	for _, t := range resp.Topics {
		topic := kadm.TopicDetail{
			Topic: kafkatext.OrEmpty(t.Topic), ID: t.TopicID, IsInternal: t.IsInternal,
			Partitions: kadm.PartitionDetails{}, Err: kerr.ErrorForCode(t.ErrorCode),
		}
		for _, p := range t.Partitions {
			topic.Partitions[p.Partition] = kadm.PartitionDetail{
				Topic: topic.Topic, Partition: p.Partition, Leader: p.Leader, LeaderEpoch: p.LeaderEpoch,
				Replicas: p.Replicas, ISR: p.ISR, OfflineReplicas: p.OfflineReplicas,
				Err: kerr.ErrorForCode(p.ErrorCode),
			}
		}
		meta.Topics[topic.Topic] = topic
	}
	return meta, nil
}
