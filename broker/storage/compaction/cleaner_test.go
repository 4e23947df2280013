package compaction

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"chronik.dev/chronik/broker/storage/batch"
)

// TestKeys compares the table with a map and fills it. Ten slots must hold nine keys, and a full table must still
// accept newer records of known keys.
func TestKeys(t *testing.T) {
	k, want := NewOffsetMap(1000*SlotSize, math.MaxInt32), map[string]int64{}
	rng := rand.New(rand.NewPCG(1, 2))
	for offset := range int64(5000) {
		key := fmt.Sprint(rng.IntN(1000))
		_, known := want[key]
		switch took := k.Put([]byte(key), offset); {
		case took:
			want[key] = offset
		case known || len(want) < 890:
			t.Fatalf("offset %d of key %s is rejected with %d keys, known %v", offset, key, len(want), known)
		}
	}
	for n := range 1000 {
		key := fmt.Sprint(n)
		offset, known := want[key]
		if got := k.LatestOffset([]byte(key)); (known && got != offset) || (!known && got != -1) {
			t.Errorf("key %s: %d, want %d, %v", key, got, offset, known)
		}
	}
	if len(want) > 900 {
		t.Errorf("%d keys in 1000 slots", len(want))
	}
}

// step is one run of the cleaner over a batch.
type step struct {
	now, copied int64
	left        bool
	horizon     int64 // 0: none
}

// TestHorizons checks that tombstones and markers are retained for delete.retention.ms after the first cleaning,
// regardless of their timestamps, and until all replicas have them.
func TestHorizons(t *testing.T) {
	b := batch.NewBuilder(batch.LZ4)
	b.Append(5, []byte("k"), nil, []batch.RecordHeader{{Key: "h"}})
	b.Append(3, []byte("other"), nil, nil)
	tombstones, err := b.Bytes(40, 2, -1, -1, -1)
	if err != nil {
		t.Fatal(err)
	}
	marker := batch.Marker{Commit: true, CoordinatorEpoch: 7}.Encode(5, 9, 1)
	batch.SetBaseOffset(marker, 41)
	for name, raw := range map[string][]byte{"tombstones": tombstones, "a marker": marker} {
		before := records(t, raw)
		for i, s := range []step{
			{now: 1000, copied: 100, left: true, horizon: 1500},
			{now: 1499, copied: 100, left: true, horizon: 1500},
			{now: 1500, copied: 40, left: true, horizon: 1500},
			{now: 1500, copied: 100},
		} {
			h, err := batch.CheckStored(raw)
			if err != nil {
				t.Fatal(err)
			}
			c := New(Rules{
				OffsetMap: NewOffsetMap(1<<10, 9), CleanEnd: 50, Now: s.now, DeleteRetention: 500,
				MinReplicaEnd:   s.copied,
				DecompressLimit: 1 << 20,
			})
			out, err := c.CleanBatch(&h, raw)
			if err != nil || (out != nil) != s.left {
				t.Fatalf("%s, run %d: %d bytes, %v", name, i, len(out), err)
			}
			if out == nil {
				if c.TombstoneHorizon != 42 {
					t.Errorf("%s: gone below %d", name, c.TombstoneHorizon)
				}
				continue
			}
			if h, err = batch.CheckStored(out); err != nil || batch.CheckRecords(out, 1<<20) != nil {
				t.Fatalf("%s, run %d: the cleaned batch is invalid: CheckStored = %v, CheckRecords = %v",
					name, i, err, batch.CheckRecords(out, 1<<20))
			}
			if at, set := h.DeleteHorizon(); !set || at != s.horizon ||
				h.LeaderEpoch != int32(map[bool]int{true: 2, false: -1}[name == "tombstones"]) {
				t.Errorf("%s, run %d: %+v", name, i, h)
			}
			if got := records(t, out); !slices.Equal(got, before) {
				t.Errorf("%s, run %d: %v, want %v", name, i, got, before)
			}
			raw = out
		}
	}
}

// TestMarkerOutlivesItsRecords cleans a committed transaction whose record stays, wherever in the log it begins.
func TestMarkerOutlivesItsRecords(t *testing.T) {
	const producer = 9
	for _, first := range []int64{0, 1, 40} {
		b := batch.NewBuilder(batch.None)
		b.SetFlags(batch.FlagTransactional)
		b.Append(5, []byte("k"), []byte("v"), nil)
		data, err := b.Bytes(first, 2, producer, 1, 0)
		if err != nil {
			t.Fatal(err)
		}
		marker := batch.Marker{Commit: true}.Encode(5, producer, 1)
		batch.SetBaseOffset(marker, first+1)
		c := New(Rules{
			OffsetMap: NewOffsetMap(1<<10, 9), CleanEnd: 50, Now: 1000, MinReplicaEnd: 50, DecompressLimit: 1 << 20,
		})
		for _, raw := range [][]byte{data, marker} {
			h, err := batch.CheckStored(raw)
			if err != nil {
				t.Fatal(err)
			}
			// A changed marker has a delete horizon, after which it would be removed.
			if out, err := c.CleanBatch(&h, raw); err != nil || !slices.Equal(out, raw) {
				t.Errorf("the batch at offset %d of a transaction from %d was changed (%v)", h.BaseOffset, first, err)
			}
		}
	}
}

func records(t *testing.T, raw []byte) (out []string) {
	t.Helper()
	if err := batch.Records(raw, 1<<20, func(r batch.Record) error {
		out = append(out, fmt.Sprintf("%+v", r))
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	return out
}
