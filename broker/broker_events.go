package broker

// EventCounts counts, since startup, the events that the node also logs. The maps have an entry for every possible key,
// so that a monitoring system sees the first event as an increase.
type EventCounts struct {
	Rebalances          map[string]map[string]uint64 // by group protocol and reason
	ControllerElections uint64                       // that this node has won

	// These count partitions that this node led after the change.
	LeaderElections map[string]uint64 // by reason
	ISRShrinks      map[string]uint64 // by reason
	ISRExpands      uint64

	RetentionOffsets map[string]uint64 // deleted offsets, by setting
	RetentionBytes   map[string]uint64 // deleted bytes, by setting

	Compactions        uint64
	CompactionFailures uint64
	CompactedBytes     uint64 // removed by compaction
}

// EventCounts returns the current counts.
func (b *Broker) EventCounts() EventCounts {
	partitions := b.meta.PartitionCounts()
	cleaned := b.cleaner.Counts()
	return EventCounts{
		Rebalances:          b.Groups().Rebalances(),
		ControllerElections: b.meta.Raft().Status().ElectionsWon,
		LeaderElections:     partitions.LeaderElections,
		ISRShrinks:          partitions.ISRShrinks,
		ISRExpands:          partitions.ISRExpands,
		RetentionOffsets:    cleaned.RetentionOffsets,
		RetentionBytes:      cleaned.RetentionBytes,
		Compactions:         cleaned.Compactions,
		CompactionFailures:  cleaned.CompactionFailures,
		CompactedBytes:      cleaned.CompactedBytes,
	}
}
