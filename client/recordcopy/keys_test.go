package recordcopy

import (
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

// The table forgets keys, which is harmless unless a record is older than one of them.
func TestRecentKeysKnowWhenTheyAreTooFew(t *testing.T) {
	for _, keepsAll := range []bool{false, true} {
		keys := newKeyTable(keepsAll, true)
		add := func(key string, partition int32, timeMs int64) {
			if err := keys.add(outgoing{&kgo.Record{Key: []byte(key)}, origin{partition, 0, timeMs}}); err != nil {
				t.Fatal(err)
			}
		}
		for i := range int64(2*recentKeys + 1) {
			add(fmt.Sprint(i), 0, i)
		}
		if keys.isUndecided || keys.isPartial == keepsAll {
			t.Errorf("with keepsAll=%v, rising timestamps leave the table undecided (%v) or partial (%v)", keepsAll,
				keys.isUndecided, keys.isPartial)
		}
		add("7", 1, 6)
		if isFound := keys.reordered.count() == 1; isFound != keepsAll || keys.isUndecided == keepsAll {
			t.Errorf("with keepsAll=%v, an older record of an early key is found (%v) or undecided (%v)", keepsAll,
				isFound, keys.isUndecided)
		}
	}
}
