package mirror

import (
	"slices"
	"time"

	"chronik.dev/chronik/broker/storage/batch"
)

// unknownProducer stands for the writer of a batch that an earlier leader may have forwarded.
const unknownProducer = -2

// otherWrites finds the batches of a partition that have reached the source without being forwarded by this leader. A
// forwarded batch can come back before the source has acknowledged it, or after.
type otherWrites struct {
	// liveFrom is the source's end when this leader first saw it, or -1. Only the timestamps of earlier batches tell
	// when they were written.
	liveFrom   int64
	seenEnd    int64         // the end of the batches that have been observed
	forwarded  []int64       // base offsets that the source has acknowledged, and that have not come back
	isInFlight bool          // a batch has been sent, and its offset is unknown
	undecided  []sourceWrite // that came back while isInFlight was set
	last       sourceWrite   // the newest write of another client
}

// sourceWrite is a batch that was written to the source.
type sourceWrite struct {
	base, producer int64
	at             time.Time
}

// observe records a batch that has been fetched, or that was in the log before this node became its leader.
func (o *otherWrites) observe(h *batch.Header, now time.Time) {
	w := sourceWrite{h.BaseOffset, h.ProducerID, now}
	if h.BaseOffset < o.seenEnd {
		return // its append has failed, and is being repeated
	}
	o.seenEnd = h.LastOffset() + 1
	isForwarded := slices.Contains(o.forwarded, h.BaseOffset)
	o.forwarded = slices.DeleteFunc(o.forwarded, func(base int64) bool { return base <= h.BaseOffset })
	switch {
	case isForwarded:
	case o.liveFrom < 0 || h.BaseOffset < o.liveFrom:
		if stamp := time.UnixMilli(h.MaxTimestamp); stamp.Before(now) {
			w.at = stamp
		}
		w.producer = unknownProducer
		o.note(w)
	case o.isInFlight:
		o.undecided = append(o.undecided, w)
	default:
		o.note(w)
	}
}

func (o *otherWrites) note(w sourceWrite) {
	if !w.at.Before(o.last.at) {
		o.last = w
	}
}

// settle records the outcome of the batch in flight: its base offset, or -1 if that stays unknown.
func (o *otherWrites) settle(base int64) {
	for _, w := range o.undecided {
		if w.base != base {
			o.note(w)
		}
	}
	if base >= o.seenEnd {
		o.forwarded = append(o.forwarded, base)
	}
	o.isInFlight, o.undecided = false, o.undecided[:0]
}
