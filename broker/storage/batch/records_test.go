package batch

import (
	"encoding/binary"
	"errors"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
)

// rawBatch builds a batch of count records around an uncompressed body, with a valid length and CRC.
func rawBatch(flags int16, count, lastDelta int32, body []byte) []byte {
	raw := append(make([]byte, HeaderSize), body...)
	be := binary.BigEndian
	be.PutUint32(raw[posLength:], uint32(len(raw)-lengthOverhead))
	raw[posMagic] = 2
	be.PutUint16(raw[posAttributes:], uint16(flags))
	be.PutUint32(raw[posLastDelta:], uint32(lastDelta))
	be.PutUint32(raw[posCount:], uint32(count))
	setCRC(raw)
	return raw
}

func TestMalformedRecords(t *testing.T) {
	rec := func(delta int64) []byte { return appendRecord(nil, 0, delta, nil, []byte("v"), nil) }
	head := func(size int64, rest ...byte) []byte { return append(binary.AppendVarint(nil, size), rest...) }
	varint := func(v int64) []byte { return binary.AppendVarint(nil, v) }
	control := func(key []byte) []byte { return appendRecord(nil, 0, 0, key, make([]byte, 6), nil) }
	for name, c := range map[string]struct {
		flags            int16
		count, lastDelta int32
		body             []byte
		want             Reason
	}{
		"good":                    {0, 2, 1, slices.Concat(rec(0), rec(1)), "ok"},
		"compacted":               {0, 2, 9, slices.Concat(rec(3), rec(9)), "ok"},
		"empty":                   {0, 0, 9, nil, "ok"},
		"same offset twice":       {0, 2, 1, slices.Concat(rec(1), rec(1)), BadDelta},
		"offsets fall":            {0, 2, 1, slices.Concat(rec(1), rec(0)), BadDelta},
		"offset past the last":    {0, 1, 0, rec(1), BadDelta},
		"negative offset":         {0, 1, 0, rec(-1), BadDelta},
		"offset beyond int32":     {0, 1, 1<<31 - 1, rec(1 << 32), BadRecord},
		"fewer than counted":      {0, 2, 1, appendRecord(nil, 0, 0, nil, make([]byte, 20), nil), BadRecord},
		"more than counted":       {0, 1, 1, slices.Concat(rec(0), rec(1)), BadTrailing},
		"count beyond the bytes":  {0, 1000, 999, rec(0), BadCount},
		"length past the end":     {0, 1, 0, head(100, 0, 0, 0, 1, 1, 0, 0, 0), BadRecord},
		"length too small":        {0, 1, 0, head(3, 0, 0, 0, 1, 1, 0), BadRecord},
		"length negative":         {0, 1, 0, head(-8, 0, 0, 0, 1, 1, 0), BadRecord},
		"length too large by one": {0, 1, 0, head(7, 0, 0, 0, 1, 1, 0, 0), BadRecord},
		"varint without end": {
			0, 1, 0, head(11, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff), BadRecord,
		},
		"key of -2 bytes":         {0, 1, 0, head(6, 0, 0, 0, 3, 1, 0), BadRecord},
		"value past the record":   {0, 1, 0, head(6, 0, 0, 0, 1, 20, 0), BadRecord},
		"null header key":         {0, 1, 0, head(8, 0, 0, 0, 1, 1, 2, 1, 1), BadRecord},
		"more headers than bytes": {0, 1, 0, head(8, 0, 0, 0, 1, 1, 6, 0, 0), BadRecord},
		"negative count of them":  {0, 1, 0, head(6, 0, 0, 0, 1, 1, 1), BadRecord},
		"huge key": {
			0, 1, 0, slices.Concat(head(15, 0, 0, 0), varint(1<<60), make([]byte, 3)), BadRecord,
		},
		"control record":           {FlagControl, 1, 0, control(make([]byte, 4)), "ok"},
		"control with a short key": {FlagControl, 1, 0, control(make([]byte, 3)), BadControl},
		"control without a key":    {FlagControl, 1, 0, control(nil), BadControl},
		"two control records": {
			FlagControl, 2, 1, slices.Concat(control(make([]byte, 4)),
				appendRecord(nil, 0, 1, make([]byte, 4), nil, nil)), BadControl,
		},
	} {
		raw := rawBatch(c.flags, c.count, c.lastDelta, c.body)
		if _, err := CheckStored(raw); err != nil {
			t.Errorf("%s: CheckStored: %v", name, err)
		}
		if err := CheckRecords(raw, testLimit); reasonOf(err) != c.want {
			t.Errorf("%s: %v, want %s", name, err, c.want)
		}
	}
	late := rawBatch(0, 1, 0, rec(0))
	binary.BigEndian.PutUint64(late[posMaxTimestamp:], 5)
	setCRC(late)
	if err := CheckRecords(late, testLimit); reasonOf(err) != BadTimestamp {
		t.Errorf("max timestamp above the records': %v", err)
	}
	h, err := FixMaxTimestamp(late, testLimit, nil)
	if err != nil || h.MaxTimestamp == 5 {
		t.Errorf("set right: %d, %v", h.MaxTimestamp, err)
	}
	if stored, err := Check(late); err != nil || stored != h || CheckRecords(late, testLimit) != nil {
		t.Errorf("set right: %+v, %v, %v", stored, err, CheckRecords(late, testLimit))
	}
}

// TestBounded checks that a batch which expands more than 16 times is decoded again in the lanes, and any other
// batch once. Concurrency stays limited regardless of the number of callers.
func TestBounded(t *testing.T) {
	for _, c := range allCodecs {
		b := NewBuilder(c)
		b.Append(1000, nil, make([]byte, 4<<20), nil)
		b.Append(2000, nil, []byte("later"), nil)
		raw, err := b.Bytes(7, 0, -1, -1, -1)
		if err != nil {
			t.Fatal(err)
		}
		calls := 0
		if err := WithMemoryBound(raw, testLimit,
			func(limit int) error { calls++; return CheckRecords(raw, limit) }); err != nil {
			t.Errorf("%v: CheckRecords under WithMemoryBound returned %v, want no error", c, err)
		}
		if want := map[Codec]int{None: 1, Snappy: 2, Gzip: 3, LZ4: 3, Zstd: 3}[c]; calls != want {
			t.Errorf("%v: %d calls for %d bytes", c, calls, len(raw))
		}
		if r, found, err := FirstRecordSince(raw, testLimit, 7, 1001); err != nil || !found || r.Offset != 8 ||
			r.Timestamp != 2000 {
			t.Errorf("%v: FirstRecordSince for timestamp 1001 = %+v, %v, %v; want offset 8 with timestamp 2000",
				c, r, found, err)
		}
		if _, found, err := FirstRecordSince(raw, testLimit, 9, 0); err != nil || found {
			t.Errorf("%v: found a record past the end, %v", c, err)
		}
	}
	raw := sample(t, Zstd, 10)
	var inside, most atomic.Int64
	var all sync.WaitGroup
	for range 100 {
		all.Go(func() {
			_ = WithMemoryBound(raw, testLimit, func(int) error {
				if n := inside.Add(1); n > most.Load() {
					most.Store(n)
				}
				runtime.Gosched()
				inside.Add(-1)
				return nil
			})
		})
	}
	all.Wait()
	if n := most.Load(); n > int64(cap(decodeSlots)) {
		t.Errorf("%d at once, %d are allowed", n, cap(decodeSlots))
	}
}

func TestKRaftControlBatchMayHaveSeveralRecords(t *testing.T) {
	b := NewBuilder(None)
	b.SetFlags(FlagControl)
	for _, kind := range []byte{2, 5, 6} {
		b.Append(1, []byte{0, 0, 0, kind}, []byte{0, 0, 0}, nil)
	}
	raw, err := b.Bytes(0, 1, NoProducerID, NoProducerEpoch, NoSequence)
	if err == nil {
		err = CheckRecords(raw, 1<<20)
	}
	if err != nil {
		t.Error(err)
	}
}

// A very compressible batch is decoded while a much larger one occupies its lane. With one lane, this test deadlocks.
func TestLargeBatchDoesNotBlockSmallerOnes(t *testing.T) {
	raw := sample(t, Gzip, 1)
	decode := func(size int, meanwhile func() error) error {
		return WithMemoryBound(raw, 1<<30, func(limit int) error {
			if limit < size {
				return newError(TooLarge, 0, "too large")
			}
			return meanwhile()
		})
	}
	small := func() error { return decode(1<<20, func() error { return nil }) }
	if err := decode(100<<20, func() error { return decode(10<<20, small) }); err != nil {
		t.Error(err)
	}
}

// TestReusedBuffer checks that a large buffer from an earlier batch neither lifts the limit nor shows in the result.
func TestReusedBuffer(t *testing.T) {
	for _, c := range allCodecs {
		data := sample(t, c, 1300)[HeaderSize:]
		want := sample(t, None, 1300)[HeaderSize:]
		buf := slices.Repeat([]byte{0xee}, 1<<20)
		got, err := decompressor{limit: len(want)}.decompressInto(buf, c, data)
		if err != nil || !slices.Equal(got, want) || (&got[0] == &buf[0]) != (c != None) {
			t.Errorf("%s: got %d of %d bytes, or not in the buffer: %v", c, len(got), len(want), err)
		}
		if _, err := (decompressor{limit: len(want) - 1}).decompressInto(buf, c, data); reasonOf(err) != TooLarge {
			t.Errorf("%s: above the limit: %v", c, err)
		}
	}
}

// TestCheckLeavesEarlierBatchAlone checks that an uncompressed batch does not become the buffer for the next one.
func TestCheckLeavesEarlierBatchAlone(t *testing.T) {
	plain := append(make([]byte, 0, maxCheckBuffer), sample(t, None, 5000)...)
	b := NewBuilder(LZ4)
	b.Append(1, nil, []byte("another value"), nil)
	packed, err := b.Bytes(0, 0, NoProducerID, NoProducerEpoch, NoSequence)
	if err := errors.Join(err, CheckRecords(plain, testLimit), CheckRecords(packed, testLimit)); err != nil {
		t.Fatal(err)
	}
	if _, err := Check(plain); err != nil {
		t.Error(err)
	}
}
