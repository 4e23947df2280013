package logread

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/client/session"
)

// fakeLog is a partition that responds to fetches as a leader does.
type fakeLog struct {
	t          testing.TB
	batches    [][]byte
	start, end int64
	stable     int64 // 0 means the end
	aborted    []kmsg.FetchResponseTopicPartitionAbortedTransaction
	perFetch   int // batches in a response; 0 means all
	err        error
}

// add appends a batch. A producer above 0 makes it transactional.
func (l *fakeLog) add(producer int64, values ...string) *fakeLog {
	b := batch.NewBuilder(batch.None)
	for _, v := range values {
		value := []byte(v)
		if v == "null" {
			value = nil
		}
		b.Append(1000+l.end+int64(b.Len()), []byte("k"), value, nil)
	}
	if producer > 0 {
		b.SetFlags(batch.FlagTransactional)
	}
	raw, err := b.Bytes(l.end, 0, producer, 0, 0)
	if err != nil {
		l.t.Fatal(err)
	}
	l.batches = append(l.batches, raw)
	l.end += int64(len(values))
	return l
}

func (l *fakeLog) mark(producer int64, commit bool) *fakeLog {
	raw := batch.Marker{Commit: commit}.Encode(1000+l.end, producer, 0)
	batch.SetBaseOffset(raw, l.end)
	l.batches = append(l.batches, raw)
	l.end++
	return l
}

func (l *fakeLog) fetch(offset int64, committed bool) (*kmsg.FetchResponseTopicPartition, error) {
	response := &kmsg.FetchResponseTopicPartition{HighWatermark: l.end}
	if committed {
		response.AbortedTransactions = l.aborted
	}
	count := 0
	for _, raw := range l.batches {
		h, _ := batch.Parse(raw)
		switch {
		case h.LastOffset() < offset || (committed && l.stable > 0 && h.BaseOffset >= l.stable):
		case l.perFetch > 0 && count == l.perFetch:
			response.RecordBatches = append(response.RecordBatches, raw[:len(raw)-1]...) // as Apache Kafka may
			return response, l.err
		default:
			response.RecordBatches = append(response.RecordBatches, raw...)
			count++
		}
	}
	return response, l.err
}

// read reads from an offset of each log, or from its end if the offset is negative.
func read(req Request, offset int64, logs ...*fakeLog) (Page, error) {
	req.Topic = "t"
	req.Limit = cmp.Or(req.Limit, 100)
	req.MaxBytes = 16
	bounds := map[int32]session.OffsetRange{}
	for i, l := range logs {
		at := session.OffsetRange{Start: l.start, End: l.end, Offset: offset}
		if offset < 0 {
			at.Offset = l.end
		}
		bounds[int32(i)] = at
	}
	r := &reader{Request: req}
	r.fetch = func(p int32, at int64, committed bool) (*kmsg.FetchResponseTopicPartition, error) {
		return logs[p].fetch(at, committed)
	}
	return r.readPage(context.Background(), bounds)
}

func expectRecords(t *testing.T, want string, req Request, offset int64, logs ...*fakeLog) Page {
	t.Helper()
	page, err := read(req, offset, logs...)
	var got []string
	for _, r := range page.Records {
		text := string(r.Value)
		if r.IsMarker {
			text = "marker"
		}
		got = append(got, strings.TrimSuffix(fmt.Sprintf("%d:%s:%s", r.Offset, text, r.Outcome), ":"))
	}
	if err != nil || strings.Join(got, " ") != want {
		t.Errorf("got %v, %v; want %s", got, err, want)
	}
	return page
}

func TestOutcomes(t *testing.T) {
	l := &fakeLog{t: t, stable: 6, aborted: []kmsg.FetchResponseTopicPartitionAbortedTransaction{{ProducerID: 1}}}
	l.add(1, "a").add(2, "b").mark(1, false).add(1, "c").mark(2, true).mark(1, true)
	l.add(3, "d").add(-1, "e").add(1, "f").mark(1, true)
	const stable = "0:a:aborted 1:b:committed 2:marker:aborted 3:c:committed 4:marker:committed 5:marker:committed "
	expectRecords(t, stable+"6:d:open 7:e 8:f:committed 9:marker:committed", Request{}, 0, l)
	// The response ends before the markers, so only the list of aborted transactions tells the outcome.
	l.perFetch = 4
	expectRecords(t, "0:a:aborted 1:b:committed 2:marker:aborted 3:c:committed", Request{Limit: 4}, 0, l)
	l.perFetch = 1
	expectRecords(t, "0:a:aborted 1:b:committed", Request{Limit: 2}, 0, l)
	expectRecords(t, "6:d:unknown", Request{Limit: 1}, 6, l)
}

func TestCompactedGaps(t *testing.T) {
	l := (&fakeLog{t: t}).add(-1, "a", "b")
	l.end = 1_000_000
	l.add(-1, "c")
	l.end = 2_000_000 // the last offsets have no batch
	page := expectRecords(t, "1:b 1000000:c", Request{Backward: true, Limit: 2}, -1, l)
	expectRecords(t, "0:a", Request{Backward: true, Ranges: page.Ranges}, 0, l)
	if page := expectRecords(t, "1000000:c", Request{}, 2, l); page.HasMore {
		t.Errorf("the end was not reached: %+v", page.Ranges)
	}
}

func TestOffsetsOutOfRange(t *testing.T) {
	l := (&fakeLog{t: t, start: 2}).add(-1, "a", "b", "c")
	notes := slices.Concat(expectRecords(t, "2:c", Request{}, 0, l).Notes, expectRecords(t, "", Request{}, 9, l).Notes)
	if want := "[offset 0 of t-0 has been deleted; the log starts at 2 offset 9 of t-0 does not exist; the log ends " +
		"at 3]"; fmt.Sprint(notes) != want {
		t.Errorf("reading outside the log gives the notes %q, want %s", notes, want)
	}
}

func TestEmptyAndFailingPartitions(t *testing.T) {
	denied := (&fakeLog{t: t, err: kerr.TopicAuthorizationFailed}).add(-1, "secret")
	page := expectRecords(t, "0:a", Request{}, 0, &fakeLog{}, denied, (&fakeLog{t: t}).add(-1, "a"))
	if page.Failed != 1 || page.HasMore || len(page.Notes) != 1 {
		t.Errorf("with one denied partition, the page is %+v, want 1 failure, 1 note and no further page", page)
	}
	if _, err := read(Request{}, 0, denied); !errors.Is(err, kerr.TopicAuthorizationFailed) {
		t.Errorf("a denied read: %v", err)
	}
	corrupt := (&fakeLog{t: t}).add(-1, "a").add(-1, "b")
	corrupt.batches[1][batch.HeaderSize+1]++
	page = expectRecords(t, "0:a", Request{}, 0, corrupt)
	if !strings.Contains(fmt.Sprint(page.Notes), "from offset 1: the next batch is corrupt") {
		t.Errorf("reading a corrupt batch gives the notes %q, want one about corruption from offset 1", page.Notes)
	}
}

// A search sees whole records, keeps only their beginning, and ends where the log ended when it began.
func TestSearch(t *testing.T) {
	huge := strings.Repeat("x", 3<<20) + "needle"
	l := (&fakeLog{t: t}).add(-1, "null", huge, "hay", "needle")
	filter, err := (&Criteria{Values: []string{"needle"}}).Compile()
	if err != nil {
		t.Fatal(err)
	}
	req := Request{Filter: filter, Limit: 1}
	var found []*Record
	for more := true; more; l.add(-1, "a later needle") {
		page, err := read(req, 0, l)
		if err != nil {
			t.Fatal(err)
		}
		found = append(found, page.Records...)
		req.Ranges = page.Ranges
		more = page.HasMore
	}
	if len(found) != 2 || found[0].ValueSize != len(huge) || cap(found[0].Value) > 64 || found[1].Offset != 3 {
		t.Errorf("found %d records", len(found))
	}
	if page, _ := read(Request{}, 0, l); page.Records[0].Value != nil {
		t.Error("a tombstone must stay null")
	}
}
