package mirror

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/broker/storage/batch"
)

// A batch that comes back from the source counts as another client's write unless this leader has forwarded it, whether
// it arrives before or after the acknowledgement of the forward.
func TestOtherWrites(t *testing.T) {
	const none = 0
	for events, want := range map[string]int64{
		"fetch 10":                         110,
		"send, ack 10, fetch 10":           none,
		"send, fetch 10, ack 10":           none,
		"send, fetch 10, fetch 11, ack 11": 110,
		"send, ack 11, fetch 10, fetch 11": 110,
		"send, ack 10, fetch 10, fetch 11": 111,
		"send, ack 10, fetch 10, fetch 10": none, // the append is repeated
		"send, fetch 10, ack -1":           110,  // the outcome of the forward is unknown
		"fetch 9":                          unknownProducer,
		"fetch 9, send, ack 10, fetch 10":  unknownProducer,
		"send, fetch 10, ack 10, fetch 11": 111,
	} {
		o := otherWrites{liveFrom: 10}
		now := time.UnixMilli(1_000_000)
		for event := range strings.SplitSeq(events, ", ") {
			verb, number, _ := strings.Cut(event, " ")
			offset, _ := strconv.ParseInt(number, 10, 64) // send has no offset
			switch verb {
			case "send":
				o.isInFlight = true
			case "ack":
				o.settle(offset)
			case "fetch":
				o.observe(&batch.Header{BaseOffset: offset, ProducerID: 100 + offset}, now)
			}
		}
		if o.last.producer != want {
			t.Errorf("%s: the last other writer is %d, want %d", events, o.last.producer, want)
		}
	}
}
