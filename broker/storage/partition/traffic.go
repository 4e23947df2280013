package partition

import "sync/atomic"

// trafficCounters record how clients use a log. The atomic fields need no lock, so that fetches do not contend for
// Log.mu.
type trafficCounters struct {
	producedRecords, producedBytes uint64 // guarded by Log.mu
	fetchedRecords, fetchedBytes   atomic.Uint64

	sendfileFailed atomic.Bool           // see DisableSendfile
	corruptOffset  atomic.Pointer[int64] // see CorruptBatch
	cachedUntil    atomic.Int64          // bulk writes use the page cache until this time; see pageCachePeriodMs
}

// Traffic counts what clients have produced to and fetched from a partition since it was opened. It excludes the node's
// own writes. Bytes are those of the stored batches.
type Traffic struct {
	// Produced records are counted when they can be acknowledged. Duplicates are not counted.
	ProducedRecords, ProducedBytes uint64
	// A fetch that starts inside a batch counts the entire batch.
	FetchedRecords, FetchedBytes uint64
}

// Traffic returns the counts since the log was opened.
func (l *Log) Traffic() Traffic {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.trafficLocked()
}

func (l *Log) trafficLocked() Traffic {
	return Traffic{l.producedRecords, l.producedBytes, l.fetchedRecords.Load(), l.fetchedBytes.Load()}
}

// CountFetched records that batches of this log were sent to a client.
func (l *Log) CountFetched(records, bytes int) {
	l.fetchedRecords.Add(uint64(records))
	l.fetchedBytes.Add(uint64(bytes))
	if a := l.env.Activity; a != nil {
		a.fetchedRecords.Add(uint64(records))
		a.fetchedBytes.Add(uint64(bytes))
	}
}

func (l *Log) countProducedLocked(records, bytes uint64) {
	l.producedRecords += records
	l.producedBytes += bytes
	if a := l.env.Activity; a != nil {
		a.producedRecords.Add(records)
		a.producedBytes.Add(bytes)
	}
}
