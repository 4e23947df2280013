package recordcopy

import "testing"

// A broker compresses a batch with the codec of its topic, and then checks its size again.
func TestBatchesLeaveRoomForTheCodec(t *testing.T) {
	const limit = 2 << 20
	limits := newLimits(map[string]string{"max.message.bytes": "2097152", "compression.type": "snappy"}, false)
	if got := limits.chooseBatchBytes(2000); limits.addGrowth(got) > defaultBatchBytes {
		t.Errorf("small records fill batches of %d bytes, which may grow beyond the usual size", got)
	}
	if got := limits.chooseBatchBytes(limit / 4 * 3); got != limit/4*3 {
		t.Errorf("a large record gets a batch of %d bytes, want its own size", got)
	}
	if got := limits.addGrowth(limit); got <= limits.batchBytes {
		t.Errorf("a record of the limit's size counts as %d bytes, want more than the limit", got)
	}
}
