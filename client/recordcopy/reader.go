package recordcopy

import (
	"cmp"
	"container/heap"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/client/logread"
	"chronik.dev/chronik/client/schemas"
)

const (
	// bufferBytes is the memory for the records that wait in all partitions. Each has room for at least one.
	bufferBytes    = 64 << 20
	recordOverhead = 250 // the bytes of the structure for a record
)

// cursor is the position in one partition of the source.
type cursor struct {
	partition int32
	unread    spans
	waiting   []*kgo.Record // selected, and not yet returned
	lastRead  *kgo.Record
}

// byTime is a heap of the cursors with waiting records. The first has the oldest.
type byTime []*cursor

func (h byTime) Len() int      { return len(h) }
func (h byTime) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *byTime) Push(c any)   { *h = append(*h, c.(*cursor)) }

func (h byTime) Less(i, j int) bool {
	order := h[i].waiting[0].Timestamp.Compare(h[j].waiting[0].Timestamp)
	return cmp.Or(order, cmp.Compare(h[i].partition, h[j].partition)) < 0
}

func (h *byTime) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}

// mergingReader returns the selected records of all partitions, by time as far as the order within each allows. A key
// may be in several partitions of the source, and its newest record must still come last.
type mergingReader struct {
	*Copy
	scanner *logread.Scanner
	cursors []*cursor
	ready   byTime
	pending []*cursor   // not in ready, because their next record may not have been read
	current *kgo.Record // the record that was returned last

	read, total int64 // offsets
	holes       int64 // offsets without a record or a marker
	skipped     int64
	undecided   logread.Undecided
	copied      map[*relative]int64 // the selected records that a relative has copied
	doubts      *doubts             // collects them, unless it is nil
}

func (c *Copy) newReader() *mergingReader {
	r := &mergingReader{
		Copy: c, scanner: logread.NewScanner(c.Source.Session, c.Source.detail), copied: map[*relative]int64{},
	}
	for _, number := range slices.Sorted(maps.Keys(c.plan.wanted)) {
		done := c.plan.earlier.Partitions[number].Covered.union(c.plan.missing[number])
		unread := done.missingIn(c.plan.wanted[number])
		r.cursors = append(r.cursors, &cursor{partition: number, unread: unread})
		r.total += unread.count()
	}
	r.pending = slices.Clone(r.cursors)
	return r
}

// next returns nil at the end. It calls show after each fetch.
func (r *mergingReader) next(show func(done, total int64)) (*kgo.Record, error) {
	for _, c := range r.pending {
		for len(c.waiting) == 0 && len(c.unread) > 0 {
			if err := r.fill(c); err != nil {
				return nil, err
			}
			show(r.read, r.total)
		}
		if len(c.waiting) > 0 {
			heap.Push(&r.ready, c)
		}
	}
	r.pending = r.pending[:0]
	if len(r.ready) == 0 {
		return nil, nil
	}
	c := heap.Pop(&r.ready).(*cursor)
	r.pending = append(r.pending, c)
	r.current = c.waiting[0]
	c.waiting[0] = nil
	c.waiting = c.waiting[1:]
	return r.current, nil
}

// fill makes one fetch.
func (r *mergingReader) fill(c *cursor) error {
	room := bufferBytes / len(r.cursors)
	var failure error
	unread := &c.unread[0]
	next, err := r.scanner.Scan(c.partition, unread.First, unread.End, func(record *logread.Record) bool {
		c.lastRead = &record.Record
		r.holes--
		var isSelected bool
		if isSelected, failure = r.selects(record); isSelected {
			c.waiting = append(c.waiting, &kgo.Record{
				Partition: c.partition, Offset: record.Offset, Timestamp: record.Timestamp, Key: record.Key,
				Value: record.Value, Headers: record.Headers, LeaderEpoch: record.LeaderEpoch,
			})
			room -= recordOverhead + sizeOf(&record.Record)
		}
		return failure == nil && room > 0
	})
	if errors.Is(err, kerr.OffsetOutOfRange) {
		return r.skipDeleted(c, err)
	}
	if err := cmp.Or(failure, err); err != nil {
		return err
	}
	r.read += next - unread.First
	r.holes += next - unread.First
	unread.First = next
	if next >= unread.End {
		c.unread = c.unread[1:]
	}
	return nil
}

// skipDeleted continues at the log start if retention has passed a cursor, and otherwise returns the error of the
// fetch.
func (r *mergingReader) skipDeleted(c *cursor, failure error) error {
	logs, err := r.Source.listLogs(false, c.partition)
	deleted := c.unread.within(span{0, logs[c.partition].First})
	if err != nil || len(deleted) == 0 {
		return failure
	}
	r.read += deleted.count()
	c.unread = c.unread.within(span{deleted.end(), c.unread.end()})
	r.plan.missing[c.partition] = r.plan.missing[c.partition].union(deleted)
	r.noteMissing()
	return nil
}

// selects reports whether a record is copied. A record that is not counts as covered, so a doubt is an error.
func (r *mergingReader) selects(record *logread.Record) (bool, error) {
	switch {
	case record.IsMarker || record.Outcome == logread.Aborted:
		return false, nil
	case record.Outcome != "" && record.Outcome != logread.Committed:
		return false, fmt.Errorf("the leader of %s-%d does not know yet whether offset %d is committed; run the "+
			"command again", record.Topic, record.Partition, record.Offset)
	}
	decoded, err := r.decode(record)
	if err != nil {
		return false, err
	}
	if isMatch, err := r.filter.Matches(&record.Record, &decoded, &r.undecided); !isMatch {
		r.skipped++
		return false, err
	}
	copier, isSure := r.plan.findCopier(record, &decoded)
	switch {
	case isSure:
		r.copied[copier]++
	case r.plan.omitted[place{record.Partition, record.Offset}]:
		return false, nil
	case copier != nil && r.doubts != nil:
		r.doubts.add(record, copier)
	}
	return !isSure, nil
}

// decode returns the decoded key and value for the filters.
func (c *Copy) decode(record *logread.Record) (decoded schemas.Record, err error) {
	if c.Decoder == nil {
		return decoded, nil
	}
	ctx, cancel := c.Source.FreshContext()
	defer cancel()
	decoded = c.Decoder.Decode(ctx, &record.Record)
	for _, f := range []*schemas.Field{&decoded.DecodedKey, &decoded.DecodedValue} {
		if f.Is(schemas.Pending) || f.Is(schemas.Unavailable) {
			return decoded, fmt.Errorf("cannot decode offset %d of %s-%d for the filters: %w", record.Offset,
				record.Topic, record.Partition, f.Failure)
		}
	}
	return decoded, nil
}

// yieldUpcoming yields the last record that next has returned, and those that wait.
func (r *mergingReader) yieldUpcoming(yield func(*kgo.Record) bool) {
	const perPartition = 64
	if !yield(r.current) {
		return
	}
	for _, c := range r.cursors {
		for _, record := range c.waiting[:min(len(c.waiting), perPartition)] {
			if !yield(record) {
				return
			}
		}
	}
}

// passed returns the offsets of the run that are before the next record of a partition.
func (r *mergingReader) passed(c *cursor) span {
	passed := r.plan.wanted[c.partition]
	if len(c.waiting) > 0 {
		passed.End = c.waiting[0].Offset
	} else if len(c.unread) > 0 {
		passed.End = c.unread[0].First
	}
	return passed
}

func (r *mergingReader) isDone() bool {
	return !slices.ContainsFunc(r.cursors, func(c *cursor) bool { return len(c.waiting) > 0 || len(c.unread) > 0 })
}
