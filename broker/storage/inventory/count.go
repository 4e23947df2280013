package inventory

import (
	"cmp"
	"math"
	"slices"
	"time"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/internal/ident"
)

// Partition says what a recovery keeps and loses of one partition.
type Partition struct {
	ident.PartitionName
	TopicID     string `json:"topic_id,omitempty"`
	Kept        int64  `json:"kept"`         // from all places
	FromArchive int64  `json:"from_archive"` // the part of Kept that no replica has
	FromKafka   int64  `json:"from_kafka,omitempty"`
	InHistory   int64  `json:"in_history,omitempty"` // the part of Kept that lies below the local start
	// MissingHistory has the offsets below the local start whose packs the store lacks. A plan does not discard them.
	MissingHistory Offsets `json:"missing_history,omitempty"`
	// Lost has the offsets that are known to be gone. After a divergence, other records may have some of them.
	Lost        Offsets `json:"lost"`
	LostRecords int64   `json:"lost_records"` // the size of Lost, without the offsets of known markers
	// UnknownFrom is the offset from which further acknowledged records may be missing. It is nil if the end is proven.
	UnknownFrom *int64    `json:"unknown_from,omitempty"`
	Cause       string    `json:"cause,omitempty"`
	NewestKept  time.Time `json:"newest_kept,omitzero"`
	KeptEnd     int64     `json:"kept_end"` // the offset after the last one that is kept
	// UsedEnd is the offset after the last one that a record has had, or that a group has passed.
	UsedEnd int64         `json:"used_end"`
	Groups  []GroupEffect `json:"groups,omitempty"`

	// Last is the copy with which the kept log ends.
	Last *Copy `json:"-"`
}

// GroupEffect is what the loss of a partition means for a group.
type GroupEffect struct {
	Position
	Misses  int64 `json:"misses"` // the lost offsets that it had not consumed
	IsAhead bool  `json:"ahead"`  // it has consumed past the kept records
}

// Records returns the number of lost records, or finding.LossUnknown.
func (p *Partition) Records() int64 {
	if p.UnknownFrom != nil {
		return finding.LossUnknown
	}
	return p.LostRecords
}

// MayLose reports whether the partition loses offsets, or may lose some.
func (p *Partition) MayLose() bool { return p.UnknownFrom != nil || len(p.Lost) > 0 }

// IsAffected reports whether the replicas lack anything, or may lack it.
func (p *Partition) IsAffected() bool {
	return p.MayLose() || p.FromArchive+p.FromKafka > 0 || len(p.MissingHistory) > 0
}

// maxGroupLead limits the offsets that a partition skips for the sake of a group.
const maxGroupLead = math.MaxInt32

// counter is the state of Count.
type counter struct {
	copies  []Copy
	log     *Copy // the copy whose history continues
	start   int64
	kept    Offsets
	history History
}

// Count decides what becomes of a partition.
func Count(s Stock) Partition {
	c := &counter{log: &Copy{Node: -1}, history: s.History}
	for _, one := range s.Copies {
		c.copies = append(c.copies, one.trimmed())
	}
	c.chooseLog()
	p := Partition{PartitionName: s.PartitionName, TopicID: s.TopicID, Cause: s.Cause}
	c.takeFrom(OnReplica)
	p.FromKafka = c.takeFrom(InKafkaFiles)
	p.FromArchive = c.takeFrom(InArchive)
	p.Kept = slices.Clone(c.kept).Minus(c.log.Skipped).Len()
	p.KeptEnd = max(c.log.End, c.start)
	p.Last = c.log
	if p.Kept > 0 {
		p.NewestKept = c.log.Newest
	}
	if !s.History.IsUnread {
		p.MissingHistory = s.History.Missing.Within(0, c.start-1)
		p.InHistory = max(0, min(c.start, s.History.End)-s.History.Start-p.MissingHistory.Len())
		p.Kept += p.InHistory
	}
	end := c.findLost(&p, s.PromisedEnd)
	if s.MayHaveContinued || !c.isEndProven() {
		p.UnknownFrom = &end
	}
	p.addGroups(s.Positions)
	return p
}

func (c *counter) copiesIn(place Place) (all []*Copy) {
	for i := range c.copies {
		if c.copies[i].Place == place {
			all = append(all, &c.copies[i])
		}
	}
	return all
}

// chooseLog chooses the replica that leads after an unclean election, and the log start offset.
func (c *counter) chooseLog() {
	for i, other := range c.copiesIn(OnReplica) {
		if i == 0 || other.IsBetterThan(c.log) {
			c.log = other
		}
	}
	c.start = max(c.log.Start, c.history.Start)
	for _, other := range slices.Concat(c.copiesIn(OnReplica), c.copiesIn(InArchive)) {
		if !c.log.IsLeading && c.agreesWith(other) {
			c.start = max(c.start, other.Start)
		}
	}
}

// IsBetterThan reports whether a replica leads in place of the best one so far.
func (c *Copy) IsBetterThan(best *Copy) bool {
	shared := best.sharedEnd(c)
	switch {
	case best.IsLeading || c.IsLeading:
		return !best.IsLeading
	case best.End > shared && c.End > shared:
		return best.HighWatermark <= shared && c.lastEpoch() > best.lastEpoch()
	}
	return c.End > best.End
}

// agreesWith reports whether one of a copy and the continuing log is a prefix of the other.
func (c *counter) agreesWith(other *Copy) bool {
	return c.log.sharedEnd(other) >= min(c.log.End, other.End)
}

// takeFrom keeps what the copies in a place add to the log, and returns the number of those offsets.
func (c *counter) takeFrom(place Place) int64 {
	before := c.kept.Len()
	for _, other := range c.copiesIn(place) {
		if other.End > c.log.End && c.agreesWith(other) && !c.log.IsLeading {
			c.log = other
		}
		end := c.log.End
		if other != c.log {
			end = c.log.sharedEnd(other)
		}
		c.kept = c.kept.Union(other.readable(c.start, end))
	}
	return c.kept.Len() - before
}

// findLost compares the witnesses with what is kept. It returns the offset up to which they reach.
func (c *counter) findLost(p *Partition, promisedEnd int64) (end int64) {
	end = max(p.KeptEnd, c.log.Expected, c.history.End, promisedEnd)
	var diverged Offsets
	for i := range c.copies {
		other := &c.copies[i]
		// The other copies of a partition that takes writes may have been read later than its leader.
		if c.log.IsLeading && other.Place != SetAside {
			continue
		}
		p.UsedEnd = max(p.UsedEnd, other.Expected, other.HighWatermark)
		from := max(c.start, c.log.sharedEnd(other))
		switch {
		case other.Place == SetAside:
			// A damaged copy still knows the epochs of the records that it has lost.
			undamaged := *other
			undamaged.End = other.Expected
			from = max(from, c.log.sharedEnd(&undamaged))
			if len(other.Epochs) == 0 {
				from = max(from, c.log.End)
			}
			diverged = diverged.With(from, max(other.Expected, other.HighWatermark)-1)
			if !c.log.IsLeading {
				end = max(end, other.Expected, other.HighWatermark)
			}
		case other != c.log && !c.agreesWith(other):
			diverged = diverged.With(from, other.HighWatermark-1)
			end = max(end, other.HighWatermark)
		case len(other.Epochs) > 0 && other.lastEpoch() < c.log.lastEpoch() && !other.ProvesEnd:
			// A former leader may have had records that were never committed.
			end = max(end, other.HighWatermark)
		default:
			end = max(end, other.Expected, other.HighWatermark)
		}
	}
	p.UsedEnd = max(p.UsedEnd, end)
	p.Lost = Offsets{}.With(c.start, end-1).Minus(c.kept).Union(diverged)
	p.LostRecords = p.Lost.Len() - c.countMarkers(p.Lost)
	return end
}

// countMarkers returns how many of some offsets are known to have held markers. Replicas may know of the same ones.
func (c *counter) countMarkers(lost Offsets) (most int64) {
	for i := range c.copies {
		markers := int64(0)
		for _, h := range c.copies[i].Holes {
			if lost.Contains(h.First, h.Last) {
				markers += h.Markers
			}
		}
		most = max(most, markers)
	}
	return most
}

// isEndProven reports whether a replica shows where the acknowledged records end. One that has never reached an offset
// which another copy knows to be committed has gone back in time, and proves nothing.
func (c *counter) isEndProven() bool {
	committed := c.history.End
	for i := range c.copies {
		committed = max(committed, c.copies[i].HighWatermark)
	}
	return c.log.IsLeading || slices.ContainsFunc(c.copies, func(other Copy) bool {
		return other.ProvesEnd && other.Expected >= committed
	})
}

// addGroups adds the groups that the loss affects, and raises UsedEnd to their positions.
func (p *Partition) addGroups(positions []Position) {
	if !p.MayLose() {
		return
	}
	// The highest position of each group counts.
	positions = slices.SortedFunc(slices.Values(positions), func(a, b Position) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(b.Offset, a.Offset))
	})
	limit := p.UsedEnd + maxGroupLead
	for _, at := range slices.CompactFunc(positions, func(a, b Position) bool { return a.Group == b.Group }) {
		g := GroupEffect{Position: at, Misses: p.Lost.Within(at.Offset, math.MaxInt64).Len()}
		g.IsAhead = at.Offset > p.KeptEnd && !p.Last.IsLeading
		if g.IsAhead && at.Offset <= limit {
			p.UsedEnd = max(p.UsedEnd, at.Offset)
		}
		if g.IsAhead || g.Misses > 0 {
			p.Groups = append(p.Groups, g)
		}
	}
}
