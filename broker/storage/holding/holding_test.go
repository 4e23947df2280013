package holding

import (
	"encoding/json"
	"math"
	"slices"
	"testing"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/inventory"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/salvage"
)

// pieces is a source with an empty batch at each offset that is true.
type pieces []bool

func (p pieces) ReadPiece(offset int64) (salvage.Piece, error) {
	if !p[offset] {
		return salvage.Piece{End: offset + 1, Missing: true}, nil
	}
	raw, err := batch.Empty(offset, offset, 0)
	return salvage.Piece{Batches: raw, End: offset + 1}, err
}

func TestSkippedOffsetsAreNotKept(t *testing.T) {
	source := pieces{true, false, true, true}
	r := &Replica{Copy: inventory.Copy{Place: inventory.OnReplica, End: 4, IsInISR: true, IsEndKnown: true}}
	r.Epochs = []logstate.EpochEntry{{Epoch: 1, Start: 3}}
	r.readFrom(source)
	r.AddFirstCRCs()
	var err error
	r.Holes, err = ReadPieces(source, 0, r.End, r.Observe)
	p := inventory.Resolve(inventory.Evidence{Copies: []inventory.Copy{r.Copy}}, inventory.Consent{})
	if err != nil || p.Kept != 2 || !slices.Equal(p.Lost, inventory.Offsets{{First: 1, End: 2}}) {
		t.Fatalf("ReadPieces returned %v, and Resolve %+v; want no error, Kept 2, and only offset 1 lost", err, p)
	}
}

func TestObserveIgnoresAbsurdTimestamps(t *testing.T) {
	var r Replica
	for _, ms := range []int64{5000, -1, math.MaxInt64} {
		r.Observe(&batch.Header{MaxTimestamp: ms}, nil)
	}
	if _, err := json.Marshal(r); err != nil || r.Newest.UnixMilli() != 5000 {
		t.Fatalf("the newest timestamp is %d ms, and json.Marshal returned %v; want 5000 ms and no error",
			r.Newest.UnixMilli(), err)
	}
}

func TestInterruptionKeepsItsJSON(t *testing.T) {
	const want = `{"producer_id":7,"first_offset":1,"hole":{"first":4,"last":5}}`
	value := Interruption{inventory.OpenTransaction{Producer: 7, First: 1}, NewHole(4, 6)}
	got, err := json.Marshal(value)
	if err != nil || string(got) != want {
		t.Errorf("got %s and the error %v, want %s", got, err, want)
	}
	var decoded Interruption
	err = json.Unmarshal([]byte(want), &decoded)
	if err != nil || decoded != value {
		t.Errorf("decoded %+v with the error %v, want %+v", decoded, err, value)
	}
}
