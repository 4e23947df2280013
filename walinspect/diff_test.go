package walinspect

import (
	"fmt"
	"slices"
	"testing"

	"chronik.dev/chronik/broker/storage/batch"
)

// batchOfValues builds a batch with the given values, starting at the offset first.
func batchOfValues(t *testing.T, epoch int32, codec batch.Codec, first int64, values ...string) []byte {
	t.Helper()
	b := batch.NewBuilder(codec)
	for _, v := range values {
		b.Append(1000, []byte("k"), []byte(v), nil)
	}
	raw, err := b.Bytes(first, epoch, batch.NoProducerID, -1, -1)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// TestDiffer checks that batching and compression are ignored, and that contents and leader epochs are compared.
func TestDiffer(t *testing.T) {
	one := [][]byte{batchOfValues(t, 1, batch.None, 0, "a", "b", "c"), batchOfValues(t, 2, batch.None, 3, "d", "e")}
	empty, err := batch.Empty(5, 9, 2)
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		other [][]byte
		want  []string
	}{
		"the same": {one, nil},
		"other batches": {
			[][]byte{
				batchOfValues(t, 1, batch.Gzip, 0, "a"), batchOfValues(t, 1, batch.None, 1, "b", "c"),
				batchOfValues(t, 2, batch.None, 3, "d"), batchOfValues(t, 2, batch.None, 4, "e"),
			}, nil,
		},
		"cleaned": {
			[][]byte{batchOfValues(t, 1, batch.None, 1, "b", "c"), batchOfValues(t, 2, batch.None, 4, "e")},
			[]string{"only a 0-0", "only a 3-3"},
		},
		"an end of another time": {
			[][]byte{one[0], batchOfValues(t, 1, batch.None, 3, "d", "x", "y")},
			[]string{"epoch 3-3", "content 4-4", "only b 5-5"},
		},
		"an empty batch at the end": {[][]byte{one[0], one[1], empty}, []string{"log end 5-9"}},
		"nothing":                   {nil, []string{"only a 0-2", "only a 3-4"}},
	} {
		for _, swapped := range []bool{false, true} {
			var got []string
			d := &differ{a: cursorOver(one), b: cursorOver(c.other), sum: &DiffSummary{},
				emit: func(r *Difference) error {
					got = append(got, fmt.Sprintf("%s %d-%d", r.Kind, r.First, r.Last))
					return nil
				}}
			want := slices.Clone(c.want)
			if swapped {
				d.a, d.b = d.b, d.a
				for i, w := range want {
					if w[:5] == "only " {
						want[i] = "only " + string(rune('a'+'b'-w[5])) + w[6:]
					}
				}
			}
			if err := d.run(); err != nil || !slices.Equal(got, want) {
				t.Errorf("%s, turned %v: %q, want %q; %v", name, swapped, got, want, err)
			}
		}
	}
}

// TestDifferencesEndAtEqualBatches checks that a range of differences does not span a batch that both replicas have.
func TestDifferencesEndAtEqualBatches(t *testing.T) {
	var all [][]byte
	for offset := range int64(3) {
		all = append(all, batchOfValues(t, 1, batch.None, offset, "v"))
	}
	var got []string
	d := &differ{a: cursorOver(all), b: cursorOver(all[1:2]), sum: &DiffSummary{}, emit: func(r *Difference) error {
		got = append(got, fmt.Sprintf("%d-%d", r.First, r.Last))
		return nil
	}}
	if err := d.run(); err != nil || !slices.Equal(got, []string{"0-0", "2-2"}) {
		t.Errorf("differences %q, %v", got, err)
	}
}

// TestDifferenceIsCommitted checks that one replica's high watermark is enough, if that replica has the record.
func TestDifferenceIsCommitted(t *testing.T) {
	x, y := [][]byte{batchOfValues(t, 1, batch.None, 0, "x")}, [][]byte{batchOfValues(t, 2, batch.None, 0, "y")}
	for _, c := range []struct {
		b                      [][]byte
		watermarkA, watermarkB int64
		want                   int
	}{
		{y, 0, 0, 0}, {y, 1, 0, 1}, {y, 0, 1, 1}, {y, 1, 1, 1}, {nil, 0, 0, 0}, {nil, 1, 0, 1},
	} {
		d := &differ{a: cursorOver(x), b: cursorOver(c.b), sum: &DiffSummary{}}
		d.emit = func(*Difference) error { return nil }
		d.a.highWatermark, d.b.highWatermark = c.watermarkA, c.watermarkB
		if err := d.run(); err != nil || d.sum.Differences != 1 || d.sum.Committed != c.want {
			t.Errorf("high watermarks %d and %d, %d batches in b: %+v, %v", c.watermarkA, c.watermarkB, len(c.b), d.sum,
				err)
		}
	}
}

// cursorOver returns a cursor over the given batches.
func cursorOver(batches [][]byte) *diffCursor {
	s := &diffCursor{replica: &replica{topic: "t"}, next: func() (h batch.Header, raw []byte, more bool) {
		if len(batches) == 0 {
			return h, nil, false
		}
		raw, batches = batches[0], batches[1:]
		h, err := batch.Parse(raw)
		return h, raw, err == nil
	}}
	s.advance()
	return s
}
