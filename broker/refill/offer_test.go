package refill

import (
	"errors"
	"testing"

	"chronik.dev/chronik/broker/storage/batch"
)

func TestCompareBatches(t *testing.T) {
	own := batch.Header{BaseOffset: 5, Count: 2, ProducerID: batch.NoProducerID, BaseTimestamp: 100, MaxTimestamp: 101}
	for name, c := range map[string]struct {
		change func(other *batch.Header)
		isFork bool
	}{
		"equal":  {func(*batch.Header) {}, false},
		"longer": {func(h *batch.Header) { h.Count, h.MaxTimestamp = 3, 102 }, false},
		"compacted": {func(h *batch.Header) {
			h.Attributes, h.BaseTimestamp = batch.FlagDeleteHorizon, 900
		}, false},
		"longer and earlier":  {func(h *batch.Header) { h.Count, h.BaseTimestamp = 3, 99 }, true},
		"another last time":   {func(h *batch.Header) { h.MaxTimestamp = 102 }, true},
		"another producer":    {func(h *batch.Header) { h.ProducerID = 7 }, true},
		"another base offset": {func(h *batch.Header) { h.BaseOffset = 4 }, true},
	} {
		other := own
		c.change(&other)
		if err := compareBatches(&own, &other, 6); errors.Is(err, ErrUnreadable) != c.isFork {
			t.Errorf("%s: the result is %v; want a fork: %v", name, err, c.isFork)
		}
	}
}
