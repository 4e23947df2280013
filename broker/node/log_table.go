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
	activity partition.Activity

	mu      sync.RWMutex
	open    map[ident.TopicPartition]*partition.Log
	offline map[ident.TopicPartition]LogEntry // has no key of open
	version uint64                            // counts the removals from open
	added   []*partition.Log                  // the additions to open since the last removal
	sorted  []*partition.Log                  // the cached result of OpenLogs; nil after a change of the open logs
	// damaged holds the logs in which a read has found corruption, until the resyncer stops them. It is keyed by log
	// and not by replica, because a slow read can report on a log that has been dropped or replaced since.
	damaged map[*partition.Log]*LogDamage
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
	return &LogTable{
		open: map[ident.TopicPartition]*partition.Log{}, offline: map[ident.TopicPartition]LogEntry{},
		damaged: map[*partition.Log]*LogDamage{},
	}
}

// ReplicaID returns the key of a log, in the log table and in the replica manager.
func ReplicaID(l *partition.Log) ident.TopicPartition {
	id := l.Identity()
	return ident.TopicPartition{TopicID: id.ID, Partition: id.Partition}
}

// Entry returns the entry of a replica, or the zero value.
func (t *LogTable) Entry(id ident.TopicPartition) LogEntry {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if l := t.open[id]; l != nil {
		return LogEntry{State: LogOpen, Log: l}
	}
	return t.offline[id]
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
	// The keys are copied, because a comparison that reads them from thousands of logs mostly waits for memory.
	type keyed struct {
		index int32
		log   *partition.Log
	}
	byTopic := map[string][]keyed{}
	for id, l := range t.open {
		topic := l.Identity().Topic
		byTopic[topic] = append(byTopic[topic], keyed{id.Partition, l})
	}
	// The list goes into a new slice, because callers may still iterate over the previous one without the lock.
	t.sorted = make([]*partition.Log, 0, len(t.open))
	for _, topic := range slices.Sorted(maps.Keys(byTopic)) {
		slices.SortFunc(byTopic[topic], func(x, y keyed) int { return cmp.Compare(x.index, y.index) })
		for _, k := range byTopic[topic] {
			t.sorted = append(t.sorted, k.log)
		}
	}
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
	t.mu.RLock()
	defer t.mu.RUnlock()
	return maps.Clone(t.open)
}

// OpenLogsOf returns a new map of the open logs of some topics.
func (t *LogTable) OpenLogsOf(topics []*metadata.Topic) map[ident.TopicPartition]*partition.Log {
	logs := map[ident.TopicPartition]*partition.Log{}
	for _, topic := range topics {
		for index := range int32(len(topic.Partitions)) {
			id := ident.TopicPartition{TopicID: topic.ID, Partition: index}
			if l := t.OpenLog(id); l != nil {
				logs[id] = l
			}
		}
	}
	return logs
}

// SelectOpen returns the open logs that match. It calls match with the table's read lock held.
func (t *LogTable) SelectOpen(
	match func(ident.TopicPartition, *partition.Log) bool,
) map[ident.TopicPartition]*partition.Log {
	t.mu.RLock()
	defer t.mu.RUnlock()
	selected := map[ident.TopicPartition]*partition.Log{}
	for id, l := range t.open {
		if match(id, l) {
			selected[id] = l
		}
	}
	return selected
}

// OfflineEntries returns a new map of all offline replicas.
func (t *LogTable) OfflineEntries() map[ident.TopicPartition]LogEntry {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return maps.Clone(t.offline)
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
		if l := t.open[ident.TopicPartition{TopicID: topic.ID, Partition: index}]; l == nil || l.Err() != nil {
			if unserved == nil {
				unserved = map[int32]bool{}
			}
			unserved[index] = true
		}
	}
	return unserved
}

// Activity returns the value for partition.Env.Activity.
func (t *LogTable) Activity() *partition.Activity { return &t.activity }

func (t *LogTable) addOpenLocked(id ident.TopicPartition, l *partition.Log) {
	delete(t.offline, id)
	if t.open[id] != nil {
		t.removeOpenLocked(id)
	}
	t.open[id] = l
	t.sorted = nil
	t.added = append(t.added, l)
}

func (t *LogTable) removeOpenLocked(id ident.TopicPartition) {
	delete(t.open, id)
	t.sorted, t.added = nil, nil
	t.version++
}

// AddOpen adds a log that was recovered or created.
func (t *LogTable) AddOpen(id ident.TopicPartition, l *partition.Log) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.addOpenLocked(id, l)
}

// AddOffline adds a replica that recovery could not open.
func (t *LogTable) AddOffline(id ident.TopicPartition, reason string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.offline[id] = LogEntry{State: LogOffline, Reason: reason}
}

// MarkOffline takes a failed log out of service in one step, so that the reconciler never finds the partition missing
// and creates it again. A resync must wait for a registration after brokerEpoch: until then the leader may still count
// this replica as in sync. The epoch is read under the lock, so that no registration can commit unnoticed in between.
func (t *LogTable) MarkOffline(id ident.TopicPartition, l *partition.Log, cause error, brokerEpoch func() int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.offline[id] = LogEntry{State: LogOffline, Log: l, Reason: cause.Error(), BrokerEpoch: brokerEpoch()}
	t.removeOpenLocked(id)
}

// MarkOpen replaces offline replicas with their resynced logs, all in one step.
func (t *LogTable) MarkOpen(logs map[ident.TopicPartition]*partition.Log) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, l := range logs {
		t.addOpenLocked(id, l)
	}
}

// RemoveOpen removes a log that was dropped. If the resyncer has taken it offline meanwhile, the entry stays for
// RemoveOffline.
func (t *LogTable) RemoveOpen(id ident.TopicPartition) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.removeOpenLocked(id)
}

// RemoveOffline removes an offline replica. If the resyncer has opened it meanwhile, the entry stays for RemoveOpen.
func (t *LogTable) RemoveOffline(id ident.TopicPartition) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.offline, id)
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
	ids = slices.Collect(maps.Keys(t.offline))
	for l := range t.damaged {
		ids = append(ids, ReplicaID(l))
	}
	return ids
}
