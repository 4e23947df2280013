package groupstate

import (
	"testing"

	"chronik.dev/chronik/client/kafkatext"
)

func TestGroupPartition(t *testing.T) {
	at := func(n int64) *int64 { return &n }
	for _, c := range []struct {
		committed, start, end *int64
		lag                   int64 // -1 if unknown
		note                  string
	}{
		{at(4), at(0), at(10), 6, ""},
		{at(10), at(10), at(10), 0, ""},
		{nil, at(0), at(10), 10, "no committed offset"},
		{nil, at(7), at(10), 3, "no committed offset"},
		{at(4), at(7), at(10), 6, "3 records deleted before being consumed"},
		{at(12), at(4), at(10), 6, "committed 2 past the end"},
		{at(4), nil, nil, -1, "the partition does not exist or has no leader"},
	} {
		g := &Group{}
		g.addPartition(&PartitionOffset{Committed: c.committed, Start: c.start, End: c.end})
		got := int64(-1)
		if p := g.Partitions[0]; p.Lag != nil {
			got = *p.Lag
		}
		if got != c.lag || g.Lag != max(c.lag, 0) || g.Partitions[0].Note != c.note {
			t.Errorf("%s of %s to %s: lag %d, sum %d, note %q", kafkatext.Offset(c.committed),
				kafkatext.Offset(c.start), kafkatext.Offset(c.end), got, g.Lag, g.Partitions[0].Note)
		}
	}
}
