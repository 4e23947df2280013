package restore

import (
	"math"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/storage/batch"
)

// TestFindSplit describes each partition by its batches: r is a record, c a commit marker and a an abort marker, and
// the digit is the producer's epoch. The point is at the bar, and a tilde lets ten seconds pass.
func TestFindSplit(t *testing.T) {
	const is, mayBe = "a transaction of producer 7 is split: ", "a transaction of producer 7 may be split: "
	const parts = "committed in a-0 at offset 1, but aborted or missing in b-0 from offset 0"
	for _, c := range []struct{ name, a, b, want string }{
		{"whole", "r0 c1 | r1 c2", "r0 c1 | r1 c2", ""},
		{"open in both", "r0 | c1", "r0 | c1", ""},
		{"aborted", "r0 a1 |", "r0 | a1", ""},
		{"marker is late", "r0 c1 |", "r0 | c1", is + parts},
		{"records are late", "r0 c1 |", "| r0 c1", is + parts},
		{"marker never arrives", "r0 c1 |", "r0 |", is + parts},
		{"next transaction", "r0 c1 |", "r1 | c2", ""},
		{"next transaction is open", "r0 c1 |", "r1 |", ""},
		{"equal epochs", "r0 c0 |", "r0 | c0", mayBe + parts},
		{"equal epochs, much later", "r0 c0 |", "r0 | ~ c0", ""},
		{"one partition", "r0 c0 r0 | c0", "|", ""},
	} {
		search := splitSearch{}
		addBatches(t, search, "a-0", c.a)
		addBatches(t, search, "b-0", c.b)
		got := ""
		if split, found := findSplit(7, search[7]); found {
			got = split.String()
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func addBatches(t *testing.T, search splitSearch, partition, batches string) {
	offset, timeMS, isAtPoint := int64(0), int64(1_000_000), true
	for word := range strings.FieldsSeq(batches) {
		switch word {
		case "|":
			isAtPoint = false
			continue
		case "~":
			timeMS += 10_000
			continue
		}
		builder := batch.NewBuilder(batch.None)
		switch word[0] {
		case 'r':
			builder.SetFlags(batch.FlagTransactional)
			builder.Append(timeMS, nil, []byte("value"), nil)
		case 'a':
			builder.SetFlags(batch.FlagTransactional | batch.FlagControl)
			builder.Append(timeMS, []byte{0, 0, 0, 0}, make([]byte, 6), nil)
		case 'c':
			builder.SetFlags(batch.FlagTransactional | batch.FlagControl)
			builder.Append(timeMS, []byte{0, 0, 0, 1}, make([]byte, 6), nil)
		}
		raw, err := builder.Bytes(offset, 0, 7, int16(word[1]-'0'), 0)
		if err == nil {
			err = search.add(partition, raw, isAtPoint, math.MaxInt32)
		}
		if err != nil {
			t.Fatal(err)
		}
		offset++
	}
}
