package batch

import (
	"math/rand/v2"
	"reflect"
	"testing"
)

// The fast path accepts only what readRecord accepts, with the same result.
func TestSmallRecordEqualsGeneralPath(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	field := func() []byte { return nullableBytes(make([]byte, 70), []int{-1, 0, 1, 2, 70}[rng.IntN(5)]) }
	for range 100_000 {
		headers := make([]RecordHeader, rng.IntN(3))
		for i := range headers {
			headers[i] = RecordHeader{Key: string(field()), Value: field()}
		}
		b := appendRecord(nil, (rng.Int64N(1<<14)-1<<13)>>rng.IntN(10), rng.Int64N(200), field(), field(), headers)
		changes := rng.IntN(3)
		for range changes {
			b[rng.IntN(len(b))] = byte(rng.IntN(256) >> rng.IntN(8))
			b = append(b, 0, 0)[:len(b)-1+rng.IntN(3)]
		}
		h := &Header{BaseOffset: 7, BaseTimestamp: 1000, MaxTimestamp: 5}
		h.Attributes = FlagLogAppendTime * int16(rng.IntN(2))
		general := cursor{b: b, keepsHeaders: rng.IntN(2) == 0, record: Record{Key: b, Value: b, Headers: headers}}
		fast := general
		want, err := general.readRecord(h)
		got, ok := fast.readSmallRecord(h)
		switch {
		case ok && (err != nil || got != want || !reflect.DeepEqual(fast, general)):
			t.Fatalf("%x: got %+v, want %+v, %v", b, fast, general, err)
		case !ok && fast.pos != 0:
			t.Fatalf("%x: the cursor has moved", b)
		case !ok && changes == 0 && !fast.keepsHeaders:
			t.Fatalf("%x: a small record was left to readRecord", b)
		}
	}
}
