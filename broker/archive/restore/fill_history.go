package restore

import (
	"math"
	"slices"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/internal/ident"
)

// start returns the offset at which the log begins.
func (l *fedLog) start() int64 {
	if l.plan.Source.KeepsHistory {
		return l.part.LocalStart
	}
	return l.part.Start
}

// lackedHistory returns the offsets of history that have yet to be fed.
func (l *fedLog) lackedHistory() archive.Range {
	return archive.Range{First: max(l.start(), l.next), End: l.part.LocalStart}
}

// feedHistories feeds the history that goes onto the disks. The last batch of a history may reach into the local part,
// so the ranges in want then begin after it.
func (f *filler) feedHistories(want map[ident.TopicPartition]archive.Range) {
	var lacking []*fedLog
	for _, l := range f.logs {
		if r := l.lackedHistory(); r.First < r.End {
			lacking = append(lacking, l)
		}
	}
	f.runStep(func(queue func(*fedLog, func() error) error) error {
		for _, l := range lacking {
			if err := queue(l, l.feedHistory); err != nil {
				return err
			}
		}
		return nil
	})
	for _, l := range lacking {
		r := want[l.Source]
		r.First = max(r.First, l.next)
		want[l.Source] = r
	}
}

func (l *fedLog) feedHistory() error {
	return l.plan.ReadHistory(l.ctx, l.part, l.next, func(b archive.Block) error {
		if standsForLoss(b) {
			return nil // the next call of advanceTo fills the offsets
		}
		b.End = endOfBatches(b)
		return l.feedBlock(b)
	})
}

// raiseEpochs returns a block in which no leader epoch is below an earlier one, or below floor. It changes the batches
// in place. A recovery without the archive may have begun the epochs of an empty replica again, after its history.
func raiseEpochs(b archive.Block, floor int32) archive.Block {
	var epochs []logstate.EpochEntry
	for _, e := range b.Epochs {
		e.Epoch = max(e.Epoch, floor)
		if len(epochs) == 0 || e.Epoch > epochs[len(epochs)-1].Epoch {
			epochs = append(epochs, e)
		}
	}
	b.Epochs = epochs
	_ = batch.Each(b.Batches, func(h batch.Header, raw []byte) error { // the log reports malformed batches
		if h.LeaderEpoch < floor {
			batch.SetLeaderEpoch(raw, floor)
		}
		floor = max(floor, h.LeaderEpoch)
		return nil
	})
	return b
}

// standsForLoss reports whether a block only takes the place of lost offsets, among which markers may have been.
func standsForLoss(b archive.Block) bool {
	h, err := batch.Parse(b.Batches)
	return len(b.Batches) == 0 || (err == nil && h.Count == 0 && h.ProducerID < 0 && h.LastOffset()+1 >= b.End)
}

// advanceTo makes the log end at an offset, unless it is longer. An empty log starts there. Any other log lacks offsets
// of its history, which empty batches take.
func (l *fedLog) advanceTo(offset int64) error {
	if l.next >= offset {
		return nil
	}
	if l.next <= l.start() {
		l.next = offset
		return l.Log.FeedStart(offset, l.plan.Source.LeaderEpoch)
	}
	epoch := l.Log.EpochAt(l.next - 1)
	if err := l.endInterruptedTransactions(offset, epoch); err != nil || l.next == offset {
		return err
	}
	empty, err := encodeEmptyBatches(archive.Range{First: l.next, End: offset}, epoch)
	if err != nil {
		return err
	}
	return l.feed(partition.Excerpt{Batches: empty, End: offset})
}

// endInterruptedTransactions writes the markers that may have been among the lost offsets before end. Otherwise the
// producer's next marker would decide their records. History has no open transaction, and lists the aborted ones.
func (l *fedLog) endInterruptedTransactions(end int64, epoch int32) error {
	var aborts, commits [][]byte
	for _, producer := range l.Log.ProducersInTxn() {
		b, err := l.plan.readHistoryBlock(l.ctx, l.part, producer.TxnStart)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(b.Aborted, func(t segment.AbortedTxn) bool {
			return l.producerID(t.ProducerID) == producer.ID && t.FirstOffset <= b.First
		})
		raw := batch.Marker{Commit: i < 0}.Encode(l.plan.Source.PointTimeMS, producer.ID, producer.Epoch)
		if i < 0 {
			commits = append(commits, raw)
		} else if b.Aborted[i].LastOffset < end {
			aborts = append(aborts, raw)
		}
	}
	// The aborts always fit, because their markers had offsets here. A commit may not have had one.
	markers := slices.Concat(aborts, commits)
	for _, raw := range markers[:min(int64(len(markers)), end-l.next)] {
		batch.SetBaseOffset(raw, l.next)
		batch.SetLeaderEpoch(raw, epoch)
		if err := l.feed(partition.Excerpt{Batches: raw, End: l.next + 1}); err != nil {
			return err
		}
	}
	return nil
}

// encodeEmptyBatches returns batches without records that take a range of offsets.
func encodeEmptyBatches(r archive.Range, epoch int32) (batches []byte, _ error) {
	for first := r.First; first < r.End; first += math.MaxInt32 {
		raw, err := batch.Empty(first, min(r.End, first+math.MaxInt32)-1, epoch)
		if err != nil {
			return nil, err
		}
		batches = append(batches, raw...)
	}
	return batches, nil
}
