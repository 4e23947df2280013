package node

import (
	"maps"
	"slices"

	"chronik.dev/chronik/broker/storage/partition"
)

// LogScan gives a periodic task the logs that it must examine, so that idle ones cost it nothing. One goroutine may use
// it.
type LogScan struct {
	table   *LogTable
	version uint64 // of the table in the last round
	added   int    // the length of LogTable.added in the last round
	period  uint64 // see partition.Activity.ChangedSince
	revisit map[*partition.Log]bool
}

// NewScan returns a scan whose first round has all open logs.
func (t *LogTable) NewScan() *LogScan { return &LogScan{table: t} }

// Next begins a round. It returns the open logs that are new, have changed or were passed to Revisit since the previous
// one. If a log was removed, it returns all open logs and sets isComplete.
func (s *LogScan) Next() (logs []*partition.Log, isComplete bool) {
	t, due := s.table, s.revisit
	s.revisit = map[*partition.Log]bool{}
	logs, s.period = t.activity.ChangedSince(s.period)
	t.mu.RLock()
	defer t.mu.RUnlock()
	if due == nil || s.version != t.version {
		s.version, s.added = t.version, len(t.added)
		return slices.Collect(maps.Values(t.open)), true
	}
	logs, s.added = append(logs, t.added[s.added:]...), len(t.added)
	for _, l := range logs {
		if t.open[ReplicaID(l)] == l {
			due[l] = true
		}
	}
	return slices.Collect(maps.Keys(due)), false
}

// Revisit includes a log of this round in the next one, even if it does not change.
func (s *LogScan) Revisit(l *partition.Log) { s.revisit[l] = true }
