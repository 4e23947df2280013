package recordcopy

import (
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

// The table forgets keys, which is harmless unless a record is older than one of them.
func TestSecondTableDecidesAboutSuspects(t *testing.T) {
	fill := func(only map[uint64]bool) *keyTable {
		keys := newKeyTable(only, true)
		add := func(key string, partition int32, timeMs int64) {
			if err := keys.add(outgoing{&kgo.Record{Key: []byte(key)}, origin{partition, 0, timeMs}}); err != nil {
				t.Fatal(err)
			}
		}
		for i := range int64(2*recentKeys + 1) {
			add(fmt.Sprint(i), 0, i)
		}
		add("7", 1, 6)
		add("8", 1, 9)
		return keys
	}
	first := fill(nil)
	if !first.isPartial || len(first.suspects) != 2 {
		t.Fatalf("the first table has %d suspects, want the two late keys", len(first.suspects))
	}
	if second := fill(first.suspects); second.reordered.count() != 1 || len(second.uses) != 2 {
		t.Errorf("the second table has %d keys, of which %d are reordered; want 2 and 1", len(second.uses),
			second.reordered.count())
	}
}
