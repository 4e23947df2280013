package refill

import (
	"fmt"
	"math"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/rebuild"
	"chronik.dev/chronik/broker/storage/salvage"
)

// Offer is what the sources have for one log. It is not safe for concurrent use.
type Offer struct {
	Origin string // FromArchive or FromKafka, unless there is no source
	// Start is the local start after the refill. The records before it were deleted or are history, and are not lost.
	Start int64
	// The sources supply the offsets [First, End), unless they are damaged. First is above Start only in a compacted
	// log.
	First, End int64
	Epochs     []logstate.EpochEntry // of those offsets
	// Keep is the end of the log's own records that stay. Any later ones were never committed, or give way to history.
	Keep int64
	// Displaced has offsets before Start and Keep at which the log may have other records than its history.
	Displaced archive.Range
	// UsedEnd is the offset after the last one that a source knows to have been used.
	UsedEnd int64
	// UsedEpoch is the highest leader epoch that the archive knows. The files of an empty log do not show it.
	UsedEpoch int32
	// ReplacesLog means that the log must take all offered offsets, and not only those that it lacks.
	ReplacesLog bool

	sources  []salvage.Source
	removals []datadir.Removal
}

// Continues reports whether the offer reaches beyond the log's own records.
func (o *Offer) Continues() bool { return o.End > o.Keep }

// maxJointBatches limits how many batches CheckJoint examines, because each may cost a request to the store.
const maxJointBatches = 16

// CheckJoint compares the last plain batch that a log keeps with the source's batch at that offset. A cluster that has
// served after a rollback has used its leader epochs again, and a loss of metadata leaves no other sign of that. The
// error wraps ErrUnreadable, so the log waits until an operator does without the archive.
//
// readOwn returns the log's batch at an offset. A batch that it cannot read contradicts nothing. Neither does a
// transaction marker, because a repair may have written it.
func (o *Offer) CheckJoint(readOwn func(offset int64) []byte) error {
	whole := *o
	whole.First = o.Start
	offset := o.Keep - 1
	for i := 0; i < maxJointBatches && offset >= o.Start; i++ {
		own, isOwnPlain := parsePlain(readOwn(offset))
		if isOwnPlain && own.BaseOffset <= offset {
			piece, err := whole.ReadPiece(offset)
			if err != nil {
				return err
			}
			if other, isPlain := parsePlain(piece.Batches); isPlain && other.BaseOffset <= offset {
				return compareBatches(&own, &other, offset)
			}
			if own.BaseOffset < offset {
				offset = own.BaseOffset // the source may have a plain batch where the log's batch begins
				continue
			}
		}
		offset = min(offset, own.BaseOffset) - 1
	}
	return nil
}

// compareBatches returns the error of CheckJoint for two plain batches that have an offset in common.
func compareBatches(own, other *batch.Header, offset int64) error {
	// A batch that was cut keeps its first timestamp. A compaction may replace that one with a delete horizon.
	hasHorizon := (own.Attributes|other.Attributes)&batch.FlagDeleteHorizon != 0
	hasOtherStart := !hasHorizon && own.BaseTimestamp != other.BaseTimestamp
	hasOtherEnd := own.Count == other.Count && own.MaxTimestamp != other.MaxTimestamp
	if own.BaseOffset != other.BaseOffset || own.ProducerID != other.ProducerID || hasOtherStart || hasOtherEnd {
		return fmt.Errorf("%w as a continuation: it has another record at offset %d, so it is of another branch",
			ErrUnreadable, offset)
	}
	return nil
}

// parsePlain returns the header of the first batch. isPlain is false if a compaction or a repair may have written it.
func parsePlain(batches []byte) (h batch.Header, isPlain bool) {
	h, err := batch.Parse(batches)
	return h, err == nil && h.Count == h.LastOffsetDelta+1 && !h.IsControl() && !salvage.IsReplacement(&h)
}

// ReadPiece implements salvage.PieceReader. An error of the archive wraps ErrUnreadable.
func (o *Offer) ReadPiece(offset int64) (salvage.Piece, error) {
	missing := salvage.Piece{End: math.MaxInt64, Missing: true}
	if offset < o.First {
		missing.End = o.First
		return missing, nil
	}
	for _, s := range o.sources {
		if offset >= s.End {
			continue
		}
		piece, err := s.ReadPiece(offset)
		if err != nil {
			return piece, err
		}
		piece.End = min(piece.End, s.End)
		if !piece.Missing {
			piece, err = o.filterPiece(piece, offset)
		}
		if err != nil || !piece.Missing {
			return piece, err
		}
		missing.End = min(missing.End, piece.End)
	}
	return missing, nil
}

// filterPiece drops the batches after the end of a piece, and the records that an operator has removed.
func (o *Offer) filterPiece(piece salvage.Piece, offset int64) (salvage.Piece, error) {
	out := salvage.Piece{End: piece.End}
	err := batch.Each(piece.Batches, func(h batch.Header, raw []byte) (err error) {
		switch {
		case h.LastOffset() >= piece.End:
			out.End = min(out.End, h.BaseOffset)
		case len(o.removals) == 0:
			out.Batches = piece.Batches[:len(out.Batches)+len(raw)]
		default:
			raw, err = rebuild.ApplyRemovals(o.removals, h, raw)
			out.Batches = append(out.Batches, raw...)
		}
		return err
	})
	if out.End <= offset {
		return salvage.Piece{End: piece.End, Missing: true}, err
	}
	return out, err
}

// Coverage says what the sources have of a range of offsets.
type Coverage struct {
	Supplied, Missing []logstate.OffsetRange // ascending; neither has offsets before Offer.Start
	Fillers           []logstate.OffsetRange // see inventory.Copy
	Records           int64                  // without transaction markers
	NewestTimestamp   int64                  // in ms, or -1
}

// Read reads and checks the offsets [first, end).
func (o *Offer) Read(first, end int64) (Coverage, error) {
	c := Coverage{NewestTimestamp: batch.NoTimestamp}
	for next := max(first, o.Start); next < end; {
		piece, err := o.ReadPiece(next)
		if err != nil {
			return c, err
		}
		to := min(piece.End, end)
		if piece.Missing {
			c.Missing = logstate.AppendRange(c.Missing, next, to)
		} else {
			c.Supplied = logstate.AppendRange(c.Supplied, next, to)
		}
		_ = batch.Each(piece.Batches, func(h batch.Header, raw []byte) error { // ReadPiece has parsed them
			if salvage.IsReplacement(&h) {
				c.Fillers = logstate.AppendRange(c.Fillers, h.BaseOffset, h.LastOffset()+1)
			}
			if shared := min(h.LastOffset()+1, to) - max(h.BaseOffset, next); shared > 0 && !h.IsControl() {
				c.Records += min(int64(h.Count), shared)
				c.NewestTimestamp = max(c.NewestTimestamp, h.MaxTimestamp)
			}
			return nil
		})
		next = to
	}
	return c, nil
}
