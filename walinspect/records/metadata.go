package records

import (
	"slices"

	"chronik.dev/chronik/broker/config"
)

// MetadataTopic is the topic in which Apache Kafka keeps the KRaft log and its snapshots.
const MetadataTopic = "__cluster_metadata"

// metadataSchema describes one record type of __cluster_metadata: its fields in order, and its tagged fields indexed by
// tag.
type metadataSchema struct {
	name   string
	fields []field
	tagged []field
}

var (
	endpointFields = []field{
		{name: "name", kind: strs},
		{name: "host", kind: strs},
		{name: "port", kind: uint16s},
		{name: "security_protocol", kind: int16s},
	}
	featureFields = []field{
		{name: "name", kind: strs},
		{name: "min", kind: int16s},
		{name: "max", kind: int16s},
	}
	aclFields = []field{
		{name: "id", kind: uuids},
		{name: "resource_type", kind: int8s},
		{name: "resource", kind: strs},
		{name: "pattern_type", kind: int8s},
		{name: "principal", kind: strs},
		{name: "host", kind: strs},
		{name: "operation", kind: int8s},
		{name: "permission_type", kind: int8s},
	}
	userFields   = []field{{name: "name", kind: strs}, {name: "mechanism", kind: int8s}}
	brokerFields = []field{{name: "broker", kind: int32s}, {name: "broker_epoch", kind: int64s}}
)

// metadataSchemas maps API keys to the record types of __cluster_metadata. Other types are not decoded.
var metadataSchemas = map[uint64]metadataSchema{
	0: {
		"register-broker",
		[]field{
			{name: "broker", kind: int32s},
			{name: "migrating", kind: boolean, since: 2},
			{name: "incarnation", kind: uuids},
			{name: "broker_epoch", kind: int64s},
			{name: "endpoints", kind: structs | array, nested: endpointFields},
			{name: "features", kind: structs | array, nested: featureFields},
			{name: "rack", kind: strs},
			{name: "fenced", kind: boolean},
			{name: "stopping", kind: boolean, since: 1},
		},
		[]field{{name: "log_dirs", kind: uuids | array}, {name: "cordoned_log_dirs", kind: uuids | array}},
	},
	1: {"unregister-broker", brokerFields, nil},
	2: {"topic", []field{{name: "topic", kind: strs}, {name: "topic_id", kind: uuids}}, nil},
	3: {
		"partition",
		[]field{
			{name: "partition", kind: int32s},
			{name: "topic_id", kind: uuids},
			{name: "replicas", kind: int32s | array},
			{name: "isr", kind: int32s | array},
			{name: "removing_replicas", kind: int32s | array},
			{name: "adding_replicas", kind: int32s | array},
			{name: "leader", kind: int32s},
			{name: "leader_epoch", kind: int32s},
			{name: "partition_epoch", kind: int32s},
			{name: "directories", kind: uuids | array, since: 1},
		},
		[]field{
			{name: "leader_recovery_state", kind: int8s},
			{name: "eligible_leader_replicas", kind: int32s | array},
			{name: "last_known_elr", kind: int32s | array},
		},
	},
	4: {
		"config",
		[]field{
			{name: "resource_type", kind: int8s},
			{name: "resource", kind: strs},
			{name: "name", kind: strs},
			{name: "value", kind: strs},
		},
		nil,
	},
	5: {
		"partition-change",
		[]field{{name: "partition", kind: int32s}, {name: "topic_id", kind: uuids}},
		[]field{
			{name: "isr", kind: int32s | array},
			{name: "leader", kind: int32s},
			{name: "replicas", kind: int32s | array},
			{name: "removing_replicas", kind: int32s | array},
			{name: "adding_replicas", kind: int32s | array},
			{name: "leader_recovery_state", kind: int8s},
			{name: "eligible_leader_replicas", kind: int32s | array},
			{name: "last_known_elr", kind: int32s | array},
			{name: "directories", kind: uuids | array},
		},
	},
	7: {"fence-broker", brokerFields, nil},
	8: {"unfence-broker", brokerFields, nil},
	9: {"remove-topic", []field{{name: "topic_id", kind: uuids}}, nil},
	10: {
		"delegation-token",
		[]field{
			{name: "owner", kind: strs},
			{name: "requester", kind: strs},
			{name: "renewers", kind: strs | array},
			{name: "issued", kind: int64s},
			{name: "max_timestamp", kind: int64s},
			{name: "expires", kind: int64s},
			{name: "token_id", kind: strs},
		},
		nil,
	},
	11: {
		"user-scram-credential",
		append(userFields[:2:2], field{name: "salt", kind: octets}, field{name: "stored_key", kind: octets},
			field{name: "server_key", kind: octets}, field{name: "iterations", kind: int32s}),
		nil,
	},
	12: {"feature-level", []field{{name: "name", kind: strs}, {name: "level", kind: int16s}}, nil},
	14: {
		"client-quota",
		[]field{
			{name: "entity", kind: structs | array, nested: []field{
				{name: "type", kind: strs},
				{name: "name", kind: strs},
			}},
			{name: "key", kind: strs},
			{name: "value", kind: floats},
			{name: "remove", kind: boolean},
		},
		nil,
	},
	15: {
		"producer-ids",
		[]field{
			{name: "broker", kind: int32s},
			{name: "broker_epoch", kind: int64s},
			{name: "next_producer_id", kind: int64s},
		},
		nil,
	},
	17: {
		"broker-registration-change",
		brokerFields,
		[]field{
			{name: "fenced", kind: int8s},
			{name: "stopping", kind: int8s},
			{name: "log_dirs", kind: uuids | array},
			{name: "cordoned_log_dirs", kind: uuids | array},
		},
	},
	18: {"access-control-entry", aclFields, nil},
	19: {"remove-access-control-entry", aclFields[:1], nil},
	20: {"no-op", nil, nil},
	21: {"zk-migration-state", []field{{name: "state", kind: int8s}}, nil},
	22: {"remove-user-scram-credential", userFields, nil},
	23: {"begin-transaction", nil, []field{{name: "name", kind: strs}}},
	24: {"end-transaction", nil, nil},
	25: {"abort-transaction", nil, []field{{name: "reason", kind: strs}}},
	26: {"remove-delegation-token", []field{{name: "token_id", kind: strs}}, nil},
	27: {
		"register-controller",
		[]field{
			{name: "controller", kind: int32s},
			{name: "incarnation", kind: uuids},
			{name: "migration_ready", kind: boolean},
			{name: "endpoints", kind: structs | array, nested: endpointFields},
			{name: "features", kind: structs | array, nested: featureFields},
		},
		nil,
	},
	28: {"clear-elr", []field{{name: "topic", kind: strs}}, nil},
	29: {"unregister-controller", []field{{name: "controller", kind: int32s}}, nil},
}

// Withheld is displayed in place of a secret.
const Withheld = "(withheld)"

// secretFields are the keys of a SCRAM credential, which would allow offline password guessing, and the ID of a
// delegation token, which is its user name.
var secretFields = []string{"salt", "stored_key", "server_key", "token_id"}

// decodeMetadata decodes a record of __cluster_metadata for display, without its secrets.
func decodeMetadata(value []byte) any {
	out := decodeMetadataFields(value)
	if out == nil {
		return nil
	}
	out.removeSecrets()
	return out
}

// removeSecrets removes secretFields and masks the value of a sensitive setting. It reports whether there was any.
func (r record) removeSecrets() (found bool) {
	for _, secret := range secretFields {
		_, has := r[secret]
		found = found || has
		delete(r, secret)
	}
	name, _ := r["name"].(string)
	if r["type"] == metadataSchemas[configKey].name && r["value"] != nil && config.IsSensitive(name) {
		r["value"] = Withheld
		return true
	}
	return found
}

// HoldsSecret reports whether the bytes of a record's value must not be displayed. topic is "" for a file whose topic
// is unknown, which may be a copy from the metadata log.
func HoldsSecret(topic string, value []byte) bool {
	if topic != MetadataTopic && topic != "" {
		return false
	}
	if decoded := decodeMetadataFields(value); decoded != nil {
		return decoded.removeSecrets()
	}
	// A newer version of one of these types has fields that cannot be told apart.
	const frameVersion, tokenKey, credentialKey = 1, 10, 11
	return topic == MetadataTopic && len(value) > 1 && value[0] == frameVersion &&
		slices.Contains([]byte{configKey, tokenKey, credentialKey}, value[1])
}

// decodeMetadataFields decodes a record of __cluster_metadata, which consists of a frame version, an API key, a record
// version and the fields. It returns nil unless the schema consumes the value exactly.
func decodeMetadataFields(value []byte) record {
	d := &flexibleReader{b: value}
	if frame := d.uvarint(); frame != 1 {
		return nil
	}
	number := d.uvarint()
	schema, known := metadataSchemas[number]
	version := int(d.uvarint())
	if d.err != nil || !known {
		return nil
	}
	out := d.readFields(schema.fields, schema.tagged, version)
	if d.err != nil || len(d.b) > 0 {
		return nil
	}
	out["type"] = schema.name
	return out
}
