package records

import (
	"encoding/binary"
	"encoding/hex"
	"testing"

	"chronik.dev/chronik/broker/storage/batch"
)

// TestGroupRecords decodes records as Apache Kafka 4.3 writes them for consumer, share and Streams groups.
func TestGroupRecords(t *testing.T) {
	const group, member = "000167", "00016700016d"
	sharedPartition := "0007736861726572738259c796308342779f7f20981ebe061200000000"
	for _, c := range []struct {
		topic      string
		kind       uint16
		key, value string // hexadecimal, without the versions
		want       string
	}{
		{
			"__consumer_offsets", 3, group, "0000000201000817c2fd6d5a1a5da8",
			`{"epoch":2,"group":"g","metadata_hash":1712209454459149736,"type":"consumer-group"}`,
		},
		{"__consumer_offsets", 4, group,
			"0200000000000000000000000000000001076f7264657273000000020200000001020272000000",
			`{"group":"g","topics":[{"partitions":2,"racks":[{"partition":1,"racks":["r"]}],` +
				`"topic":"orders","topic_id":"AAAAAAAAAAAAAAAAAAAAAQ"}],"type":"consumer-group-topics"}`},
		{"__consumer_offsets", 5, member,
			"0003723112636f6e73756d65722d6d6f6465726e2d310b2f3132372e302e302e3101066f72642e2a000493e00001000100",
			`{"assignor":null,"classic":null,"client":"consumer-modern-1","group":"g","host":"/127.0.0.1",` +
				`"instance":null,"member":"m","rack":"r1","rebalance_timeout_ms":300000,` +
				`"topic_pattern":"ord.*","topics":[],"type":"consumer-group-member"}`},
		{"__consumer_offsets", 5, member,
			"01010263026802076f7264657273010000000908756e69666f726d0100110100000005020672616e67650301020000",
			`{"assignor":"uniform","classic":{"protocols":[{"metadata_hex":"0102","name":"range"}],` +
				`"session_timeout_ms":5},"client":"c","group":"g","host":"h","instance":"","member":"m",` +
				`"rack":"","rebalance_timeout_ms":9,"topic_pattern":"","topics":["orders"],` +
				`"type":"consumer-group-member"}`},
		{"__consumer_offsets", 17, group, "00000003000000000000000402000400000005010602026b027600",
			`{"assignment_configs":[{"key":"k","value":"v"}],"epoch":3,"group":"g","metadata_hash":4,` +
				`"type":"streams-group","validated_topology_epoch":5}`},
		{"__consumer_offsets", 19, member, "010102630268ffffffff0000000002700102780050000100",
			`{"client":"c","endpoint":{"host":"x","port":80},"group":"g","host":"h","instance":"",` +
				`"member":"m","process":"p","rack":"","rebalance_timeout_ms":-1,"tags":[],"topology_epoch":0,` +
				`"type":"streams-group-member"}`},
		{
			"__consumer_offsets", 20, group, "000000070100080000000000000008",
			`{"assignment_epoch":7,"assignment_time":8,"group":"g","type":"streams-group-target"}`,
		},
		{"__consumer_offsets", 21, member, "010202300200000001000100",
			`{"active":[],"group":"g","member":"m","standby":[{"partitions":[1],"subtopology":"0"}],` +
				`"type":"streams-group-target-member","warmup":[]}`},
		{"__consumer_offsets", 22, member, "00000003000000000002023002000000010100050200000003010101010100",
			`{"active":[{"assignment_epochs":[3],"partitions":[1],"subtopology":"0"}],` +
				`"active_pending_revocation":[],"group":"g","member":"m","member_epoch":3,"previous_member_epoch":0,` +
				`"standby":[],"standby_pending_revocation":[],"state":0,` +
				`"type":"streams-group-current-member","warmup":[],"warmup_pending_revocation":[]}`},
		{"__consumer_offsets", 23, group,
			"0000000102023002076f72646572730102046c6f67000000020003020261026200000101020200000101000000",
			`{"epoch":1,"group":"g","subtopologies":[{"changelog_topics":[{"configs":[{"key":"a",` +
				`"value":"b"}],"partitions":2,"replication_factor":3,"topic":"log"}],` +
				`"copartitions":[{"repartition_sources":[],"source_patterns":[],"source_topics":[0]}],` +
				`"repartition_sinks":[],"repartition_sources":[],"source_patterns":[],` +
				`"source_topics":["orders"],"subtopology":"0"}],"type":"streams-group-topology"}`},
		{
			"__consumer_offsets", 14, member, "-",
			`{"deleted":true,"group":"g","member":"m","type":"share-group-current-member"}`,
		},
		{"__consumer_offsets", 3, group, "0000000201000817c2fd6d5a1a5d", ""},     // truncated
		{"__consumer_offsets", 3, group, "0000000201000817c2fd6d5a1a5da800", ""}, // too long
		{"__consumer_offsets", 3, "0002", "00000002", ""},
		{"__consumer_offsets", 99, group, "00000002", ""},
		{"__share_group_state", 1, sharedPartition,
			"0000000000000000000000000000000002000000000000000000000000000000420200010001000400000043",
			`{"batches":[{"delivery_count":1,"delivery_state":2,"first_offset":0,"last_offset":66}],` +
				`"delivery_complete_count":67,"group":"sharers","leader_epoch":0,"partition":0,` +
				`"snapshot_epoch":0,"start_offset":0,"topic_id":"glnHljCDQneffyCYHr4GEg","type":"share-update"}`},
	} {
		r := &batch.Record{Key: append(binary.BigEndian.AppendUint16(nil, c.kind), unhex(t, c.key)...)}
		if c.value != "-" {
			r.Value = append([]byte{0, 0}, unhex(t, c.value)...)
		}
		if got := string(Decode(c.topic, false, r)); got != c.want {
			t.Errorf("%s %d:\n got %s\nwant %s", c.topic, c.kind, got, c.want)
		}
	}
}

func unhex(t *testing.T, digits string) []byte {
	b, err := hex.DecodeString(digits)
	if err != nil {
		t.Fatalf("decoding the hex digits %s: %v", digits, err)
	}
	return b
}
