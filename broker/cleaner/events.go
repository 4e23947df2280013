package cleaner

import (
	"log/slog"
	"sync"
	"time"

	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/loglimit"
)

// cleanerEvents logs and counts what retention and compaction remove.
type cleanerEvents struct {
	logger, limited *slog.Logger

	mu                        sync.Mutex
	offsets, bytes            map[string]uint64 // deleted by retention, by setting
	runs, failures, compacted uint64
}

func newCleanerEvents(logger *slog.Logger) *cleanerEvents {
	return &cleanerEvents{
		logger: logger, limited: loglimit.New(logger, node.MaxRepeatedLines),
		offsets: map[string]uint64{}, bytes: map[string]uint64{},
	}
}

// recordDeletion records a deletion by retention. These lines have no rate limit, because nothing else tells an
// operator afterwards why the records are gone.
func (e *cleanerEvents) recordDeletion(l *partition.Log, d partition.Deletion) {
	e.mu.Lock()
	e.offsets[d.Setting] += uint64(d.End - d.First)
	e.bytes[d.Setting] += uint64(d.Bytes)
	e.mu.Unlock()
	e.logger.Info("retention deleted records", "partition", l.Name(), "first_offset", d.First, "last_offset", d.End-1,
		"bytes", d.Bytes, "setting", d.Setting, "value", d.Limit)
}

func (e *cleanerEvents) recordCompaction(l *partition.Log, r partition.CompactResult, took time.Duration) {
	e.mu.Lock()
	e.runs++
	// A batch can grow when it is compressed again.
	e.compacted += uint64(max(r.BytesBefore-r.BytesAfter, 0))
	e.mu.Unlock()
	e.limited.Info("compacted a partition", "partition", l.Name(), "first_offset", r.First, "last_offset", r.End-1,
		"bytes_before", r.BytesBefore, "bytes_after", r.BytesAfter, "duration", took.Round(time.Millisecond))
}

func (e *cleanerEvents) countCompactionFailure() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.failures++
}

// Counts counts what retention and compaction have done.
type Counts struct {
	RetentionOffsets map[string]uint64 // deleted offsets, by setting
	RetentionBytes   map[string]uint64 // deleted bytes, by setting

	Compactions        uint64
	CompactionFailures uint64
	CompactedBytes     uint64 // removed by compaction
}

// Counts returns the counts since startup.
func (c *Cleaner) Counts() Counts {
	e := c.events
	e.mu.Lock()
	defer e.mu.Unlock()
	counts := Counts{
		RetentionOffsets: map[string]uint64{}, RetentionBytes: map[string]uint64{},
		Compactions: e.runs, CompactionFailures: e.failures, CompactedBytes: e.compacted,
	}
	for _, setting := range []string{partition.RetentionMs, partition.RetentionBytes} {
		counts.RetentionOffsets[setting] = e.offsets[setting]
		counts.RetentionBytes[setting] = e.bytes[setting]
	}
	return counts
}
