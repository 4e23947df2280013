package node

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/ident"
)

// LogTable holds the partition replicas of this node. Recovery fills it, the reconciler adds and removes replicas, and
// the resyncer moves them between open and offline.
type LogTable struct {
	mu      sync.RWMutex
	entries map[ident.TopicPartition]LogEntry
	sorted  []*partition.Log // the cached result of OpenLogs; nil after a change of the open logs
	// damaged holds the logs in which a read has found corruption, until the resyncer stops them. It is keyed by log
	// and not part of entries, because a slow read can report on a log that has been dropped or replaced since.
	damaged map[*partition.Log]*LogDamage
	retired partition.Traffic // of the logs that are no longer open
}

// LogState is the state of a replica in the log table. The zero value means that the table has no such replica.
type LogState uint8

const (
	LogOpen    LogState = iota + 1 // requests and replication use the log
	LogOffline                     // the replica serves nothing until it is resynced or repaired
)

// LogEntry is one replica in the log table.
type LogEntry struct {
	State LogState
	Log   *partition.Log // nil if the replica has been offline since startup

	// These are set only for an offline replica.
	Reason      string
	BrokerEpoch int64 // of this node, when log went offline
}

// LogDamage is corruption that was found in an open log.
type LogDamage struct {
	Err      error
	Reported bool // an incident records that no other replica is in sync; only the resyncer uses it
}

func newLogTable() *LogTable {
	return &LogTable{entries: map[ident.TopicPartition]LogEntry{}, damaged: map[*partition.Log]*LogDamage{}}
}

// ReplicaID returns the key of a log, in the log table and in the replica manager.
func ReplicaID(l *partition.Log) ident.TopicPartition {
	id := l.Identity()
	return ident.TopicPartition{TopicID: id.ID, Partition: id.Partition}
}

// Entry returns the entry of a replica, or the zero value.
func (t *LogTable) Entry(id ident.TopicPartition) LogEntry {
	t.mu.RLock()
	e := t.entries[id]
	t.mu.RUnlock()
	return e
}

// OpenLog returns the log of a replica, or nil if it is not open.
func (t *LogTable) OpenLog(id ident.TopicPartition) *partition.Log {
	if e := t.Entry(id); e.State == LogOpen {
		return e.Log
	}
	return nil
}

// OfflineEntry returns the entry of an offline replica. For any other replica it returns the zero value and false.
func (t *LogTable) OfflineEntry(id ident.TopicPartition) (LogEntry, bool) {
	if e := t.Entry(id); e.State == LogOffline {
		return e, true
	}
	return LogEntry{}, false
}

// OpenLogs returns all open logs, sorted by topic and index. The caller must not modify the slice.
func (t *LogTable) OpenLogs() []*partition.Log {
	t.mu.RLock()
	cached := t.sorted
	t.mu.RUnlock()
	if cached != nil {
		return cached
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	// The list goes into a new slice, because callers may still iterate over the previous one without the lock.
	t.sorted = make([]*partition.Log, 0, len(t.entries))
	for _, e := range t.entries {
		if e.State == LogOpen {
			t.sorted = append(t.sorted, e.Log)
		}
	}
	slices.SortFunc(t.sorted, func(x, y *partition.Log) int {
		return cmp.Or(
			cmp.Compare(x.Identity().Topic, y.Identity().Topic),
			cmp.Compare(x.Identity().Partition, y.Identity().Partition))
	})
	return t.sorted
}

// InvalidateOrder makes OpenLogs sort the logs again, after some were renamed.
func (t *LogTable) InvalidateOrder() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sorted = nil
}

// OpenLogsByID returns a new map of all open logs.
func (t *LogTable) OpenLogsByID() map[ident.TopicPartition]*partition.Log {
	return t.SelectOpen(func(ident.TopicPartition, *partition.Log) bool { return true })
}

// SelectOpen returns the open logs that match. It calls match with the table's read lock held.
func (t *LogTable) SelectOpen(
	match func(ident.TopicPartition, *partition.Log) bool,
) map[ident.TopicPartition]*partition.Log {
	t.mu.RLock()
	defer t.mu.RUnlock()
	selected := map[ident.TopicPartition]*partition.Log{}
	for id, e := range t.entries {
		if e.State == LogOpen && match(id, e.Log) {
			selected[id] = e.Log
		}
	}
	return selected
}

// OfflineEntries returns a new map of all offline replicas.
func (t *LogTable) OfflineEntries() map[ident.TopicPartition]LogEntry {
	t.mu.RLock()
	defer t.mu.RUnlock()
	offline := map[ident.TopicPartition]LogEntry{}
	for id, e := range t.entries {
		if e.State == LogOffline {
			offline[id] = e
		}
	}
	return offline
}

// Unserved returns the partitions of a topic that leader leads and that have no working log, or nil.
func (t *LogTable) Unserved(topic *metadata.Topic, leader int32) map[int32]bool {
	var unserved map[int32]bool
	t.mu.RLock()
	defer t.mu.RUnlock()
	for index := range int32(len(topic.Partitions)) {
		if topic.Partitions[index].Leader != leader {
			continue
		}
		if e := t.entries[ident.TopicPartition{TopicID: topic.ID, Partition: index}]; e.State != LogOpen ||
			e.Log.Err() != nil {
			if unserved == nil {
				unserved = map[int32]bool{}
			}
			unserved[index] = true
		}
	}
	return unserved
}

// TotalTraffic returns the traffic of all logs since startup.
func (t *LogTable) TotalTraffic() partition.Traffic {
	t.mu.RLock()
	defer t.mu.RUnlock()
	total := t.retired
	for _, e := range t.entries {
		if e.State == LogOpen {
			total.Add(e.Log.Traffic())
		}
	}
	return total
}

// AddOpen adds a log that was recovered or created.
func (t *LogTable) AddOpen(id ident.TopicPartition, l *partition.Log) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.entries[id], t.sorted = LogEntry{State: LogOpen, Log: l}, nil
}

// AddOffline adds a replica that recovery could not open.
func (t *LogTable) AddOffline(id ident.TopicPartition, reason string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.entries[id] = LogEntry{State: LogOffline, Reason: reason}
}

// MarkOffline takes a failed log out of service in one step, so that the reconciler never finds the partition missing
// and creates it again. A resync must wait for a registration after brokerEpoch: until then the leader may still count
// this replica as in sync. The epoch is read under the lock, so that no registration can commit unnoticed in between.
func (t *LogTable) MarkOffline(id ident.TopicPartition, l *partition.Log, cause error, brokerEpoch func() int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	// The counters of the log move to the retired total, so that the node's totals never decrease.
	t.retired.Add(l.Traffic())
	t.entries[id] = LogEntry{State: LogOffline, Log: l, Reason: cause.Error(), BrokerEpoch: brokerEpoch()}
	t.sorted = nil
}

// MarkOpen replaces offline replicas with their resynced logs, all in one step.
func (t *LogTable) MarkOpen(logs map[ident.TopicPartition]*partition.Log) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, l := range logs {
		t.entries[id], t.sorted = LogEntry{State: LogOpen, Log: l}, nil
	}
}

// RemoveOpen removes a log that was dropped. If the resyncer has taken it offline meanwhile, the entry stays for
// RemoveOffline.
func (t *LogTable) RemoveOpen(id ident.TopicPartition, l *partition.Log) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.retired.Add(l.Traffic())
	if t.entries[id].State == LogOpen {
		delete(t.entries, id)
	}
	t.sorted = nil
}

// RemoveOffline removes an offline replica. If the resyncer has opened it meanwhile, the entry stays for RemoveOpen.
func (t *LogTable) RemoveOffline(id ident.TopicPartition) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.entries[id].State == LogOffline {
		delete(t.entries, id)
	}
}

// MarkDamaged records corruption that was found in an open log, so that the resyncer repairs it.
func (t *LogTable) MarkDamaged(l *partition.Log, err error) {
	if !l.Config().Replicated {
		return // there is nothing to resync from; only the reads that reach the corruption fail
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.damaged[l] == nil {
		l.MarkDamaged()
		t.damaged[l] = &LogDamage{Err: err}
	}
}

// DamagedLogs returns a new map of the logs that MarkDamaged has recorded.
func (t *LogTable) DamagedLogs() map[*partition.Log]*LogDamage {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return maps.Clone(t.damaged)
}

// ClearDamage removes the record of MarkDamaged.
func (t *LogTable) ClearDamage(l *partition.Log) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.damaged, l)
}

// CorruptReplicas lists the replicas that are offline or damaged.
func (t *LogTable) CorruptReplicas() (ids []ident.TopicPartition) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for id, e := range t.entries {
		if e.State == LogOffline {
			ids = append(ids, id)
		}
	}
	for l := range t.damaged {
		ids = append(ids, ReplicaID(l))
	}
	return ids
}
