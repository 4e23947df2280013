package resync

import (
	"cmp"
	"errors"
	"fmt"

	"chronik.dev/chronik/broker/cluster/replica"
	"chronik.dev/chronik/broker/refill"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/broker/storage/salvage"
)

// describeOpenLog returns what a refill needs to know of an open log.
func (f *Refiller) describeOpenLog(task resyncTask, l *partition.Log) refill.Log {
	own := f.describeForRefill(task)
	own.Start = l.LocalStart()
	own.HighWatermark = l.HighWatermark()
	own.Epochs, own.End = l.Epochs()
	return own
}

// refillLog appends to the log of a leader that does not serve yet what the sources have after its end. It returns the
// offset after the last one that they know to have been used. It can be interrupted and repeated.
func (f *Refiller) refillLog(task resyncTask, l *partition.Log, logEpoch int32) (usedEnd int64, err error) {
	// Without a mark, no plan and no rollback has made the log due, so it continues as after any startup.
	mark := *cmp.Or(f.marks.Pending(task.id), new(datadir.StartupRefill()))
	if mark.HasHoles && len(task.Replicas) == 1 {
		if err := f.repairMarkedHoles(task, l, mark); err != nil {
			return 0, err
		}
	}
	own := f.describeOpenLog(task, l)
	own.MayContinue = true
	offer, err := f.findOffer(task, own)
	if err == nil && offer.Origin == refill.FromArchive && offer.Continues() {
		err = offer.CheckJoint(func(offset int64) []byte {
			raw, _ := l.Read(partition.ReadRequest{Offset: offset, UpTo: own.End, MaxBytes: 1, AtLeastOne: true})
			return raw
		})
	}
	if err != nil {
		return 0, err
	}
	f.replication.Manager().UnblockIf(task.id, replica.AbsentArchive)
	lastEpoch := int32(-1)
	if offer.Continues() {
		lastEpoch = logstate.EpochAt(offer.Epochs, offer.End)
	} else if own.End <= max(own.Start, offer.Start) && offer.UsedEpoch > logEpoch {
		lastEpoch = offer.UsedEpoch
	}
	w, err := l.BeginRefill(logEpoch, lastEpoch)
	if err != nil {
		return 0, err
	}
	if d := offer.Displaced; d.First < d.End {
		displaced := replica.Truncation{From: d.First, To: d.End, Unclean: true}
		if err := f.replication.SaveTruncated(l, displaced); err != nil {
			return 0, err
		}
	}
	if offer.Continues() || offer.Start > own.End {
		if err := f.appendOffer(task, l, w, offer, mark); err != nil {
			return 0, err
		}
	}
	if err := w.MoveLogStart(offer.Start); err != nil || len(task.Replicas) > 1 {
		return max(offer.UsedEnd, mark.UsedEnd), err
	}
	return 0, f.releaseOnlyReplica(task, l, w, mark, offer.UsedEnd)
}

// appendOffer makes the log end as the offer does.
func (f *Refiller) appendOffer(
	task resyncTask, l *partition.Log, w *partition.Refill, offer *refill.Offer, mark datadir.PendingRefill,
) error {
	f.progress.setCopying(true)
	if err := f.truncateForOffer(task, l, w, offer, mark); err != nil {
		return err
	}
	first := max(l.LogEnd(), offer.Start)
	for next := first; next < offer.End; {
		piece, err := offer.ReadPiece(next)
		if err != nil {
			return err
		}
		if piece.Missing {
			// Only a rebuild can pass over a hole, because it decides the transactions that may have ended there.
			mark.HasHoles = true
			return f.takeOffline(task, l, mark, fmt.Errorf("offset %d is damaged in %s", next, offer.Origin))
		}
		if err := cmp.Or(f.space.Admit(len(piece.Batches)), f.storage.WaitForWALSpace()); err != nil {
			return err
		}
		from := next
		if next == first {
			from, err = alignLog(l, w, piece, next)
		}
		if errors.Is(err, errInsideBatch) {
			return f.takeOffline(task, l, mark, err)
		} else if err != nil {
			return err
		}
		err = w.Append(partition.Excerpt{
			Batches: piece.Batches, End: piece.End, HighWatermark: offer.End,
			Epochs: logstate.TrimEpochs(offer.Epochs, next, piece.End),
		}, from)
		if err != nil {
			return err
		}
		next = piece.End
		f.progress.setShare(task.name, float64(next-first)/float64(offer.End-first))
	}
	if first >= offer.End {
		return w.StartAt(first) // all archived records were deleted, or are history
	}
	if err := w.Sync(offer.End); err != nil {
		return err
	}
	f.reportRefilled(task, offer.Origin, logstate.OffsetRange{First: first, End: offer.End}, "")
	return nil
}

// truncateForOffer removes the records that the offer replaces, or that the partition has deleted since.
func (f *Refiller) truncateForOffer(
	task resyncTask, l *partition.Log, w *partition.Refill, offer *refill.Offer, mark datadir.PendingRefill,
) error {
	ends, to := l.Offsets(), offer.Keep
	if offer.ReplacesLog {
		// Until the rebuilt log is complete, the old files are the only local copy of committed records.
		return f.takeOffline(task, l, mark, errors.New("the archive has compacted records that the log lacks"))
	}
	// The records that give way may have been acknowledged, so their copy is durable before the truncation.
	if to < ends.End {
		tail := replica.Truncation{From: to, To: ends.End, Unclean: true}
		if err := f.replication.SaveTruncated(l, tail); err != nil {
			return err
		}
	}
	if to <= offer.Start {
		to = ends.Start
	}
	return w.Truncate(to)
}

// alignLog prepares the log for a piece that was read at an offset, and returns the log end.
func alignLog(l *partition.Log, w *partition.Refill, piece salvage.Piece, offset int64) (end int64, err error) {
	// Batches are copied whole, so the log begins below its start if that lies inside a batch.
	h, parseErr := batch.Parse(piece.Batches)
	if parseErr == nil {
		offset = min(offset, h.BaseOffset)
	}
	switch end = l.LogEnd(); {
	case end < offset:
		return offset, w.StartAt(offset)
	case end == offset:
		return end, nil
	}
	return end, errInsideBatch
}

// errInsideBatch means that the log ends inside the batch with which it would continue.
var errInsideBatch = errors.New("the log ends inside an archived batch")

// releaseOnlyReplica skips the offsets of the records that stay lost, and lets the log serve. The replica manager does
// that for a replicated partition.
func (f *Refiller) releaseOnlyReplica(
	task resyncTask, l *partition.Log, w *partition.Refill, mark datadir.PendingRefill, usedEnd int64,
) error {
	// The mark is read again, because the node may have noticed a rollback during the refill.
	own := replica.Summary{Node: f.NodeID, Start: l.LocalStart()}
	if f.marks.IsEndUnknown(task.id) {
		own.State = replica.RolledBack
	}
	if f.marks.Undecided.IsUncounted(task.id) {
		own.Report = replica.ReportedUnprovenEnd
	}
	own.Epochs, own.End = l.Epochs()
	assignment, survey := f.surveyOnlyReplica(task, own, &mark)
	survey.Used = usedEnd
	d := replica.Decide(assignment, survey)
	if d.Action != replica.Lead {
		f.replication.Manager().BlockElected(task.id, task.LeaderEpoch, task.name, &survey, d)
		return errResyncWaiting
	}
	if d.UsedEnd > d.End && l.Config().SkipsLostOffsets() {
		if err := cmp.Or(w.SkipTo(d.UsedEnd), w.Sync(d.UsedEnd)); err != nil {
			return err
		}
		f.logSkip(task, d.End, d.UsedEnd)
	}
	f.recordConsent(task, d)
	f.marks.MarkChecked(task.id, task.UncleanEpoch)
	if task.topic.Internal {
		f.meta.WakeReconciler() // it loads the coordinators
	}
	return nil
}

// takeOffline hands a log to the resyncer, which rebuilds it. It returns errResyncWaiting if it has done so.
func (f *Refiller) takeOffline(task resyncTask, l *partition.Log, mark datadir.PendingRefill, cause error) error {
	// The resyncer takes the log's state from the last checkpoint.
	if err := f.checkpoint(); err != nil {
		return err
	}
	// The mark is stored before the log stops, so that the rebuild has its consent after a crash too.
	f.marks.SetPending(task.id, mark)
	f.marks.Store()
	l.TakeOffline(cause)
	return errResyncWaiting
}

// checkpoint takes a checkpoint. Any error other than a full disk fails the node.
func (f *Refiller) checkpoint() error {
	err := f.storage.Checkpoint()
	if err != nil && !errors.Is(err, partition.ErrNoSpace) {
		f.life.Fail(err)
	}
	return err
}
