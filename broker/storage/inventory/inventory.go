// Package inventory answers the one question of a recovery: which records still exist, and where?
//
// A copy says which offsets of a partition can be read in one place, and in which leader epochs. A witness, such as a
// checkpoint or a high watermark, says only that offsets were used. Count turns both into what is kept, what is copied
// from where, and what is lost. Every tool states a loss through it, and prints it with Loss.Describe.
//
// The package reads no file. It counts offsets, so its numbers include transaction markers, and records that compaction
// has removed.
package inventory

import (
	"slices"
	"time"

	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/internal/ident"
)

// Place is where a copy is.
type Place string

// The places.
const (
	OnReplica    Place = "replica" // in the files and the WAL of a node that stays in service
	InArchive    Place = "archive"
	InKafkaFiles Place = "kafka" // that a takeover has left on the volume
	// SetAside is a replica whose files leave service, or whose leader overwrites it.
	SetAside Place = "set-aside"
)

// Copy is what one place has of a partition. Its JSON travels between nodes.
type Copy struct {
	Place  Place                 `json:"place"`
	Node   int32                 `json:"node"`
	Epochs []logstate.EpochEntry `json:"epochs,omitempty"`
	// FirstCRCs has the CRC of the first batch of some epochs. Two histories can use one epoch for different records.
	FirstCRCs map[int32]uint32 `json:"first_crcs,omitempty"`
	// The offsets [Start, End) can be read, except for Holes. Those before Start were deleted, or are history.
	Start int64  `json:"start,omitempty"`
	End   int64  `json:"end,omitempty"`
	Holes []Hole `json:"holes,omitempty"`
	// Skipped are offsets that an earlier recovery is known to have filled with empty batches.
	Skipped Offsets `json:"skipped,omitempty"`
	// Newest is the timestamp of its last record, or zero if that is unknown.
	Newest time.Time `json:"newest,omitzero"`
	// Open lists the transactions that have no marker at End.
	Open []OpenTransaction `json:"open,omitempty"`

	// These are the witnesses. Both are lower bounds.
	Expected      int64 `json:"expected,omitempty"` // the log end before any damage
	HighWatermark int64 `json:"high_watermark,omitempty"`

	// ProvesEnd means that the replica was in the ISR, and that Expected is exact.
	ProvesEnd bool `json:"proves_end,omitempty"`
	// IsLeading means that the replica serves clients. Its log continues, and no other copy can extend it.
	IsLeading bool `json:"leading,omitempty"`
}

// TimeOf returns the time of a record's timestamp. It is zero if there is none, or if JSON cannot express it, because a
// producer may send any number.
func TimeOf(ms int64) time.Time {
	const year9999 = 253_370_764_800_000
	if ms <= 0 || ms >= year9999 {
		return time.Time{}
	}
	return time.UnixMilli(ms).UTC()
}

// Hole is a range that a copy has lost.
type Hole struct {
	Range
	Markers int64 `json:"markers,omitempty"` // how many of its offsets are known not to have held records
}

// OpenTransaction is a transaction that has records in a partition, and no marker.
type OpenTransaction struct {
	Producer int64 `json:"producer_id"`
	First    int64 `json:"first_offset"`
	Epoch    int16 `json:"producer_epoch,omitempty"` // only in Copy.Open
}

// IsSame reports whether two values describe the same transaction of a partition.
func (t OpenTransaction) IsSame(other OpenTransaction) bool {
	return t.Producer == other.Producer && t.First == other.First
}

// Position is how far a group has consumed a partition. A group can commit any number, so this proves no loss.
type Position struct {
	Group  string `json:"group"`
	Offset int64  `json:"offset"` // the one after the last that it has committed or finished
}

// History is the range of offsets that clients read from the archive. It is a copy of those below the local start, and
// its end is a witness. The zero value is that of a partition without history.
type History struct {
	Start, End int64
	IsUnread   bool    // an operator does without the archive, so it is only a witness
	Missing    Offsets // those whose packs the store lacks
}

// Stock is everything that is known about one partition.
type Stock struct {
	ident.PartitionName
	TopicID   string // hexadecimal
	Copies    []Copy
	Positions []Position
	History   History
	// Cause is a clause that says what has happened to the replicas, such as "node 1 has lost its WAL".
	Cause string
	// MayHaveContinued means that records may have been acknowledged of which none of the copies knows.
	MayHaveContinued bool
	// PromisedEnd is the log end that an unfinished plan has counted, or 0.
	PromisedEnd int64
}

// readable returns the offsets that the copy has in [from, to).
func (c *Copy) readable(from, to int64) Offsets {
	offsets := Offsets{}.With(max(from, c.Start), min(to, c.End)-1)
	for _, h := range c.Holes {
		offsets = offsets.Without(h.First, h.Last)
	}
	return offsets
}

// trimmed returns the copy without the holes at its end, and without the epochs in which it has no offset.
func (c Copy) trimmed() Copy {
	c.Expected = max(c.Expected, c.End)
	for _, h := range c.Holes {
		c.Expected = max(c.Expected, h.Last+1)
	}
	offsets := c.readable(c.Start, c.End)
	c.End = c.Start
	if n := len(offsets); n > 0 {
		c.End = offsets[n-1].Last + 1
	}
	c.Epochs = logstate.TrimEpochs(c.Epochs, 0, c.Expected)
	return c
}

// lastEpoch returns the leader epoch of the last offset that the copy has had, or -1.
func (c *Copy) lastEpoch() int32 { return logstate.EpochAt(c.Epochs, c.Expected-1) }

// sharedEnd returns the offset at which two copies diverge, or one of them ends. Deleted offsets count as shared.
func (c *Copy) sharedEnd(other *Copy) int64 {
	mine := logstate.TrimEpochs(c.Epochs, 0, c.End)
	theirs := logstate.TrimEpochs(other.Epochs, 0, other.End)
	start := max(c.Start, other.Start)
	theirEnd := other.End
	for i, e := range theirs {
		j := slices.IndexFunc(mine, func(own logstate.EpochEntry) bool { return own.Epoch == e.Epoch })
		if j < 0 {
			continue
		}
		own, others := c.FirstCRCs[e.Epoch], other.FirstCRCs[e.Epoch]
		if own != 0 && others != 0 && own != others && min(e.Start, mine[j].Start) >= start {
			theirs = theirs[:i]
			theirEnd = e.Start
			break
		}
	}
	if len(theirs) == 0 {
		return start
	}
	offset, _ := logstate.CommonEnd(mine, c.End, theirs, theirEnd)
	return max(start, offset)
}
