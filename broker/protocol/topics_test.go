package protocol

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/brokertest"
)

// createOne returns a CreateTopics request for one topic.
func createOne(name string, partitions int32, factor int16, configs ...string) *kmsg.CreateTopicsRequest {
	req := withVersion(kmsg.NewPtrCreateTopicsRequest(), 7)
	req.TimeoutMillis = 10_000
	topic := kmsg.NewCreateTopicsRequestTopic()
	topic.Topic, topic.NumPartitions, topic.ReplicationFactor = name, partitions, factor
	for i := 0; i < len(configs); i += 2 {
		topic.Configs = append(topic.Configs, kmsg.CreateTopicsRequestTopicConfig{
			Name: configs[i], Value: &configs[i+1],
		})
	}
	req.Topics = []kmsg.CreateTopicsRequestTopic{topic}
	return req
}

// TestCreateTopics covers validation, validate_only, replica assignments, configurations and duplicates.
func TestCreateTopics(t *testing.T) {
	t.Parallel()
	brokertest.Run(t, func(t *testing.T) {
		n := startNode(t, Options{}, "num.partitions=3")
		p := n.dial()
		one := func(
			req *kmsg.CreateTopicsRequest, change func(*kmsg.CreateTopicsRequest),
		) kmsg.CreateTopicsResponseTopic {
			if change != nil {
				change(req)
			}
			return roundTrip[*kmsg.CreateTopicsResponse](p, req).Topics[0]
		}
		assign := func(replicas ...int32) func(*kmsg.CreateTopicsRequest) {
			return func(r *kmsg.CreateTopicsRequest) {
				for i, id := range replicas {
					a := kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: int32(i), Replicas: []int32{id}}
					r.Topics[0].ReplicaAssignment = append(r.Topics[0].ReplicaAssignment, a)
				}
			}
		}
		again := func(r *kmsg.CreateTopicsRequest) {
			assign(1)(r)
			r.Topics[0].ReplicaAssignment = append(r.Topics[0].ReplicaAssignment, r.Topics[0].ReplicaAssignment[0])
		}
		validate := func(r *kmsg.CreateTopicsRequest) { r.ValidateOnly = true }
		for _, c := range []struct {
			name   string
			req    *kmsg.CreateTopicsRequest
			change func(*kmsg.CreateTopicsRequest)
			want   int16
		}{
			{"validate only", createOne("t", 2, 1), validate, 0},
			{"create", createOne("t", 2, 1), nil, 0},
			{"exists", createOne("t", 2, 1), nil, kerr.TopicAlreadyExists.Code},
			{"exists, validate only", createOne("t", 2, 1), validate, kerr.TopicAlreadyExists.Code},
			{"defaults", createOne("defaults", -1, -1), nil, 0},
			{"no partitions", createOne("x", 0, 1), nil, kerr.InvalidPartitions.Code},
			{"two replicas", createOne("x", 1, 2), nil, kerr.InvalidReplicationFactor.Code},
			{"illegal name", createOne("a b", 1, 1), nil, kerr.InvalidTopicException.Code},
			{"compaction", createOne("compacted", 1, 1, "cleanup.policy", "compact"), nil, 0},
			{"both policies", createOne("both", 1, 1, "cleanup.policy", "compact,delete"), nil, 0},
			{"no such policy", createOne("x", 1, 1, "cleanup.policy", "compress"), nil, kerr.InvalidConfig.Code},
			{"unknown key", createOne("x", 1, 1, "no.such.key", "1"), nil, kerr.InvalidConfig.Code},
			{"bad value", createOne("x", 1, 1, "retention.ms", "long"), nil, kerr.InvalidConfig.Code},
			{"bad value, validate only", createOne("x", 1, 1, "retention.ms", "long"), validate,
				kerr.InvalidConfig.Code},
			{"assigned", createOne("assigned", -1, -1), assign(1, 1), 0},
			{"assigned to a stranger", createOne("x", -1, -1), assign(7), kerr.InvalidReplicaAssignment.Code},
			{"assigned twice", createOne("x", -1, -1), again, kerr.InvalidReplicaAssignment.Code},
			{"offsets topic", createOne("__Consumer_offsets", 1, 1), nil, kerr.InvalidTopicException.Code},
		} {
			r := one(c.req, c.change)
			if r.ErrorCode != c.want {
				t.Errorf("%s: %v (%v), want %v", c.name, kerr.ErrorForCode(r.ErrorCode), r.ErrorMessage,
					kerr.ErrorForCode(c.want))
			}
			if c.want != 0 && (r.ErrorMessage == nil || *r.ErrorMessage == "") {
				t.Errorf("%s: no message", c.name)
			}
			if c.name == "validate only" && n.Image().Topics["t"] != nil {
				t.Error("validate only has created the topic")
			}
		}
		if got := len(n.Image().Topics["defaults"].Partitions); got != 3 {
			t.Errorf("%d partitions by default", got)
		}
		if n.Image().Topics["x"] != nil {
			t.Error("a rejected topic exists")
		}
		twice := createOne("twice", 1, 1)
		twice.Topics = append(twice.Topics, twice.Topics[0])
		if r := roundTrip[*kmsg.CreateTopicsResponse](p, twice); len(r.Topics) != 1 ||
			r.Topics[0].ErrorCode != kerr.InvalidRequest.Code {
			t.Errorf("a name twice: %+v", r)
		}
	})
}

// TestConfigs: a value that was set is read back with its source, and an invalid operation changes nothing.
func TestConfigs(t *testing.T) {
	t.Parallel()
	brokertest.Run(t, func(t *testing.T) {
		n := startNode(t, Options{})
		n.create("t", 1)
		p := n.dial()
		describe := func(kind kmsg.ConfigResourceType, name string,
			keys ...string) kmsg.DescribeConfigsResponseResource {
			req := withVersion(kmsg.NewPtrDescribeConfigsRequest(), 4)
			req.IncludeSynonyms = true
			req.Resources = []kmsg.DescribeConfigsRequestResource{
				{ResourceType: kind, ResourceName: name, ConfigNames: keys},
			}
			return roundTrip[*kmsg.DescribeConfigsResponse](p, req).Resources[0]
		}
		const topic, broker = kmsg.ConfigResourceTypeTopic, kmsg.ConfigResourceTypeBroker
		value := func(kind kmsg.ConfigResourceType, name, key string) (string, kmsg.ConfigSource) {
			r := describe(kind, name, key)
			if r.ErrorCode != 0 || len(r.Configs) != 1 || r.Configs[0].Value == nil {
				t.Fatalf("%s of %s: %+v", key, name, r)
			}
			return *r.Configs[0].Value, r.Configs[0].Source
		}
		check := func(kind kmsg.ConfigResourceType, name, key, want string, source kmsg.ConfigSource) {
			t.Helper()
			if got, from := value(kind, name, key); got != want || from != source {
				t.Errorf("%s of %q: %s from %v, want %s from %v", key, name, got, from, want, source)
			}
		}
		check(topic, "t", "retention.ms", "604800000", kmsg.ConfigSourceDefaultConfig)
		if c := p.alterConfigs(topic, "t", 0, true, "retention.ms", "5000"); c != 0 {
			t.Errorf("validate only: %d", c)
		}
		check(topic, "t", "retention.ms", "604800000", kmsg.ConfigSourceDefaultConfig)
		if c := p.alterConfigs(topic, "t", 0, false, "retention.ms", "5000", "segment.bytes", "2000000"); c != 0 {
			t.Errorf("set: %d", c)
		}
		check(topic, "t", "retention.ms", "5000", kmsg.ConfigSourceDynamicTopicConfig)
		if c := p.alterConfigs(topic, "t", 0, false, "retention.ms", "6000", "segment.bytes",
			"many"); c != kerr.InvalidConfig.Code {
			t.Errorf("half good: %d", c)
		}
		check(topic, "t", "retention.ms", "5000", kmsg.ConfigSourceDynamicTopicConfig)
		if c := p.alterConfigs(topic, "t", 1, false, "retention.ms", ""); c != 0 {
			t.Errorf("delete: %d", c)
		}
		check(topic, "t", "retention.ms", "604800000", kmsg.ConfigSourceDefaultConfig)
		// Kafka Connect expects to read back exactly what it has set.
		for _, policy := range []string{"compact", "compact,delete", "delete"} {
			if c := p.alterConfigs(topic, "t", 0, false, "cleanup.policy", policy); c != 0 {
				t.Errorf("setting cleanup.policy=%s returned error code %d, want 0", policy, c)
			}
			check(topic, "t", "cleanup.policy", policy, kmsg.ConfigSourceDynamicTopicConfig)
		}
		if c := p.alterConfigs(broker, "", 0, false, "message.max.bytes", "3000000"); c != 0 {
			t.Errorf("all brokers: %d", c)
		}
		check(broker, "1", "message.max.bytes", "3000000", kmsg.ConfigSourceDynamicDefaultBrokerConfig)
		check(topic, "t", "max.message.bytes", "3000000", kmsg.ConfigSourceDynamicDefaultBrokerConfig)
		check(broker, "1", "node.id", "1", kmsg.ConfigSourceDefaultConfig)
		if r := describe(topic, "absent"); r.ErrorCode != kerr.UnknownTopicOrPartition.Code {
			t.Errorf("absent topic: %+v", r)
		}
		if r := describe(1, "x"); r.ErrorCode != kerr.InvalidRequest.Code {
			t.Errorf("an unknown type: %+v", r)
		}
		roundTrip[kmsg.Response](p, sampleRequest(10, 4, [16]byte{})) // FindCoordinator creates the offsets topic
		check(topic, "__consumer_offsets", "cleanup.policy", "compact", kmsg.ConfigSourceDynamicTopicConfig)
	})
}

// alterConfigs applies one operation to pairs of keys and values, and returns the error code.
func (p *peer) alterConfigs(
	kind kmsg.ConfigResourceType, name string, op kmsg.IncrementalAlterConfigOp, validate bool, pairs ...string,
) int16 {
	req := withVersion(kmsg.NewPtrIncrementalAlterConfigsRequest(), 1)
	req.ValidateOnly = validate
	r := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kind, ResourceName: name}
	for i := 0; i < len(pairs); i += 2 {
		r.Configs = append(r.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{
			Name: pairs[i], Op: op, Value: &pairs[i+1],
		})
	}
	req.Resources = []kmsg.IncrementalAlterConfigsRequestResource{r}
	return roundTrip[*kmsg.IncrementalAlterConfigsResponse](p, req).Resources[0].ErrorCode
}

// TestLogDirs: DescribeLogDirs returns the only directory, with the requested partitions.
func TestLogDirs(t *testing.T) {
	t.Parallel()
	brokertest.Run(t, func(t *testing.T) {
		n := startNode(t, Options{})
		n.create("t", 3)
		n.create("u", 1)
		p := n.dial()
		p.produce("t", 1, "some record")
		req := withVersion(kmsg.NewPtrDescribeLogDirsRequest(), 4)
		resp := roundTrip[*kmsg.DescribeLogDirsResponse](p, req)
		if len(resp.Dirs) != 1 || len(resp.Dirs[0].Topics) != 2 || len(resp.Dirs[0].Topics[0].Partitions) != 3 ||
			resp.Dirs[0].Topics[0].Partitions[1].Size == 0 {
			t.Errorf("all: %+v", resp)
		}
		req.Topics = []kmsg.DescribeLogDirsRequestTopic{
			{Topic: "t", Partitions: []int32{1, 9}}, {Topic: "absent", Partitions: []int32{0}},
		}
		resp = roundTrip[*kmsg.DescribeLogDirsResponse](p, req)
		if len(resp.Dirs[0].Topics) != 1 || len(resp.Dirs[0].Topics[0].Partitions) != 1 ||
			resp.Dirs[0].Topics[0].Partitions[0].Partition != 1 {
			t.Errorf("one: %+v", resp)
		}
	})
}
