package node

import (
	"encoding/binary"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/logstate"
)

// LogConfigOf returns the configuration of a topic's partition logs under the configuration of a node. Replicated is
// set if any partition has several replicas; the reconciler corrects it for each log.
func LogConfigOf(node *config.Config, t *metadata.Topic) logstate.Config {
	cfg := logstate.NewConfig(node.Topic(t.Configs), t.Internal, t.IsReplicated() && t.Feed == nil)
	cfg.Fed, cfg.FedBelow = t.Feed != nil || t.Mirror.IsFed(), t.FedBelow
	return cfg
}

// WithSegmentJitter applies segment.jitter.ms to the configuration of one partition. The jitter is a hash of the topic
// ID and the index, so partitions roll their segments at different times, and each keeps its value across restarts.
func WithSegmentJitter(cfg logstate.Config, jitterMs int64, topicID [16]byte, index int32) logstate.Config {
	if limit := min(jitterMs, cfg.SegmentMs); limit > 0 {
		hash := binary.BigEndian.Uint64(topicID[8:]) + uint64(index)*0x9e3779b97f4a7c15
		cfg.SegmentMs -= int64(hash % uint64(limit))
	}
	return cfg
}
