package segment

import (
	"strings"
	"testing"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// txnLog adds the batches of producers 1 to 4. Producer 1 commits offsets 0 to 2, producer 2 aborts offsets 1 to 3,
// producer 3 has only a marker, and producer 4 has an open transaction.
func txnLog(t *testing.T, c *TxnCheck) {
	t.Helper()
	at := int64(0)
	add := func(raw []byte) {
		batch.SetBaseOffset(raw, at)
		h, err := batch.Parse(raw)
		if err != nil {
			t.Fatal(err)
		}
		c.Add(&h, raw)
		at++
	}
	data := func(producer int64) {
		b := batch.NewBuilder(batch.None)
		b.SetFlags(batch.FlagTransactional)
		b.Append(1, nil, []byte("v"), nil)
		raw, err := b.Bytes(0, 0, producer, 0, 0)
		if err != nil {
			t.Fatal(err)
		}
		add(raw)
	}
	data(1)
	data(2)
	add(batch.Marker{Commit: true}.Encode(1, 1, 0))
	add(batch.Marker{}.Encode(1, 2, 0))
	add(batch.Marker{}.Encode(1, 3, 0))
	data(4)
}

func TestTxnCheck(t *testing.T) {
	right := AbortedTxn{ProducerID: 2, FirstOffset: 1, LastOffset: 3, LastStableOffset: 4}
	markerOnly := AbortedTxn{ProducerID: 3, FirstOffset: 1, LastOffset: 4, LastStableOffset: 5}
	for _, c := range []struct {
		name  string
		files []AbortedTxn
		want  string // of the only finding; empty: none
	}{
		{"right", []AbortedTxn{right}, ""},
		{"an entry for a marker without records", []AbortedTxn{right, markerOnly}, ""},
		{"earlier records were cleaned away", []AbortedTxn{{2, 0, 3, 4}}, ""},
		{"missing", nil, "the aborted transaction of producer 2 from offset 1 to 3 is not listed"},
		{"too short", []AbortedTxn{{2, 2, 3, 4}}, "is not listed"},
		{"a committed one", []AbortedTxn{{1, 0, 2, 3}, right}, "the marker at 2 is a commit"},
	} {
		mem := vfstest.NewMem(1)
		if err := vfs.WriteFile(mem, TxnIndex.Name(0), EncodeAbortedTxns(c.files)); err != nil {
			t.Fatal(err)
		}
		check := NewTxnCheck(mem, "", []int64{0, 10})
		txnLog(t, check)
		var found []string
		check.ReportDifferences(6, func(f finding.Finding) { found = append(found, f.Evidence) })
		if (c.want == "" && len(found) > 0) ||
			(c.want != "" && (len(found) != 1 || !strings.Contains(found[0], c.want))) {
			t.Errorf("%s: the check reports %q, want one finding with %q (none if that is empty)",
				c.name, found, c.want)
		}
		if open := check.OpenProducers(6); len(open) != 1 || open[0] != 4 {
			t.Errorf("open are %v", open)
		}
		if derived := check.Aborted(6); len(derived) != 1 || len(derived[0]) != 1 || derived[0][0] != right {
			t.Errorf("derived: %v", derived)
		}
	}
}
