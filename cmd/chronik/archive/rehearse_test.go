package archive

import (
	"testing"

	"chronik.dev/chronik/broker/archive/restore"
	"chronik.dev/chronik/broker/storage/batch"
)

// The plan has the offsets from 2 up to 10, and the archive knows that those up to 20 were used.
func TestRehearsalRejectsWrongRestore(t *testing.T) {
	const leaderEpoch = 7
	for name, c := range map[string]struct {
		start, stableEnd int64
		skipFrom         int64 // the first offset of an empty batch that ends the log
		skipEpoch        int32
		isRight          bool
	}{
		"the leader skips the later offsets": {2, 20, 10, leaderEpoch, true},
		"the restore has added a marker":     {2, 20, 11, leaderEpoch, true},
		"the archived log ends with a skip":  {2, 20, 5, leaderEpoch - 1, true},
		"the skip hides missing records":     {2, 20, 9, leaderEpoch, false},
		"the first record is missing":        {3, 20, 10, leaderEpoch, false},
		"a transaction is open":              {2, 8, 10, leaderEpoch, false},
	} {
		raw, err := batch.Empty(c.skipFrom, 19, c.skipEpoch)
		if err != nil {
			t.Fatal(err)
		}
		h, _ := batch.Parse(raw) // it was just encoded
		got := restoredOffsets{start: c.start, filledEnd: 20, stableEnd: c.stableEnd, end: 20}
		got.addBatch(&h, leaderEpoch)
		if err := got.check(&restore.Partition{LocalStart: 2, End: 10, UsedEnd: 20}); (err == nil) != c.isRight {
			t.Errorf("%s: the check returns %v, but the restore is right: %v", name, err, c.isRight)
		}
	}
}
