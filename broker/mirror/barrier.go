package mirror

import (
	"maps"
	"time"

	"chronik.dev/chronik/internal/ident"
)

// barrierLimit is how long one partition may hold up the offsets of all groups.
const barrierLimit = time.Minute

// barrier decides when group offsets that were read from the source may be committed here.
//
// An application commits an offset after it has written its output. The offsets are read first, and the source's ends
// afterwards, so that output is below those ends. Once the last stable offsets here have reached them everywhere, no
// input counts as consumed whose output is missing.
type barrier struct {
	holders map[ident.TopicPartition]holder
}

// holder is a partition that has not reached the source's end.
type holder struct {
	since  time.Time
	target endSample // for a partition that is left out: the end by which it can show that it has caught up
}

// position is how far a partition has been copied.
type position struct {
	ident.TopicPartition
	Stable, Committed int64
	IsStopped         bool
}

// check reports whether the offsets that were read before ends may be committed. An end of -1 is unknown, and so is a
// position that is missing. leftOut are the partitions that no longer hold the offsets up.
func (b *barrier) check(
	ends map[ident.TopicPartition]int64, positions map[ident.TopicPartition]position, now time.Time,
) (isPassed bool, leftOut []ident.TopicPartition) {
	if b.holders == nil {
		b.holders = map[ident.TopicPartition]holder{}
	}
	maps.DeleteFunc(b.holders, func(id ident.TopicPartition, _ holder) bool { _, ok := ends[id]; return !ok })
	isPassed = true
	for id, end := range ends {
		p, isKnown := positions[id]
		h, isHolding := b.holders[id]
		switch {
		case isKnown && p.IsStopped:
			leftOut = append(leftOut, id)
		case isKnown && end >= 0 && p.Stable >= end:
			delete(b.holders, id)
		case !isHolding:
			b.holders[id], isPassed = holder{since: now}, false
		case now.Sub(h.since) < barrierLimit:
			isPassed = false
		case isKnown && now.Sub(h.target.at) < maxLag && p.Stable >= h.target.end:
			// Under load the partition never reaches the newest end in time, but it has reached a recent one.
			b.holders[id], isPassed = holder{since: now}, false
		default:
			if end >= 0 && now.Sub(h.target.at) >= maxLag {
				b.holders[id] = holder{h.since, endSample{end, now}}
			}
			leftOut = append(leftOut, id)
		}
	}
	return isPassed, leftOut
}
