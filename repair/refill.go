package repair

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/refill"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/repair/executor"
	"chronik.dev/chronik/walinspect"
)

// A plan cannot hold the records that the archive has, so the node copies them. To find out which partitions that
// helps, the repair is first made on a second overlay, and its losses are compared with the sources. The real repair
// then treats those partitions as if they had another replica, and marks them in datadir.RefillFile.

// refilledLog is a partition that has lost records, and that a plan may leave to the node.
type refilledLog struct {
	refill.Log
	topic      string
	isArchived bool
	// hasDamagedBatches means that its checkpointed files are damaged, as opposed to only the WAL.
	hasDamagedBatches bool
	// hasLostEnd means that the log has had later records, although its files do not show that.
	hasLostEnd   bool
	usedEnd      int64
	losses       []finding.Loss // without a refill, until subtract has run
	refills      []executor.Refill
	transactions []executor.TruncatedTransaction // that a repair without a refill affects
}

func (l *refilledLog) name() string { return logstate.DirName(l.topic, l.ID.Partition) }

// readImage returns the metadata as the draft leaves it, or empty metadata if that is unusable.
func (d *Draft) readImage() *metadata.Image {
	defer d.FS.PauseReads()()
	if v, err := d.readRaft(); err == nil {
		return v.State.Image()
	}
	return metadata.New().Image()
}

// isArchived reports whether the metadata includes a topic with these settings in the archive.
func isArchived(image *metadata.Image, settings map[string]string) bool {
	return config.New().WithDynamic(image.BrokerConfigs[metadata.DefaultBroker], nil).Topic(settings).Archive
}

// openStore returns the store of the node's archive, or nil if it has none.
func (d *Draft) openStore() (s store.Store, err error) {
	if d.archive != nil {
		s, err = d.archive()
	}
	if s != nil || err != nil {
		return s, err
	}
	image := d.readImage()
	if (image.Archive.Head != "" && isArchived(image, nil)) || len(image.Archive.Histories) > 0 {
		return nil, errors.New("the node has an archive, but its chronik.archive.url is unknown")
	}
	return nil, nil
}

// openArchive is archive.OpenForRepair for the node's store.
func (d *Draft) openArchive(clusterID, head string) (*archive.Archive, error) {
	s, err := d.openStore()
	if s == nil || err != nil {
		return nil, err
	}
	return archive.OpenForRepair(context.Background(), store.WithRetry(s, storeRetry), clusterID, head)
}

// openOwnBranch is archive.OpenOwnBranch for the node's store.
func (d *Draft) openOwnBranch(image *metadata.Image) (*archive.Archive, error) {
	s, err := d.openStore()
	if s == nil || err != nil {
		return nil, err
	}
	return archive.OpenOwnBranch(context.Background(), store.WithRetry(s, storeRetry), image)
}

var storeRetry = store.Retry{Attempts: 4, Within: 5 * time.Second, Pause: 100 * time.Millisecond}

// hasSources reports whether anything outside the cluster may have records of the directory.
func (d *Draft) hasSources() bool {
	s, err := d.openStore()
	return s != nil || err != nil || !refill.NewSources(nil, d.base, d.Dir).IsEmpty()
}

// findRefills fills d.refilled, and returns all partitions that lose records without a refill.
func (d *Draft) findRefills() ([]*refilledLog, error) {
	if !d.hasSources() {
		return nil, nil
	}
	defer d.FS.PauseReads()()
	trial := *d
	trial.FS = vfs.NewOverlay(d.FS)
	trial.plan = &executor.Plan{Verb: d.plan.Verb, DirectoryID: d.plan.DirectoryID}
	if err := trial.repairNode(); err != nil {
		return nil, err
	}
	image := trial.readImage()
	damaged, err := trial.listDamagedLogs(image)
	if err != nil || len(damaged) == 0 {
		return nil, err
	}
	opened, unreadable := d.openOwnBranch(image)
	sources := refill.NewSources(opened, d.base, d.Dir)
	marks := datadir.ReadRefills(d.base, d.Dir)
	d.refilled = map[string]*refilledLog{}
	for _, l := range damaged {
		isHelped, err := l.subtract(sources)
		if errors.Is(err, refill.ErrUnreadable) {
			unreadable = err
			sources = refill.NewSources(nil, d.base, d.Dir)
		} else if err != nil {
			return nil, err
		}
		if unreadable != nil && l.isArchived {
			d.plan.ArchiveError = unreadable.Error()
			isHelped = true
		}
		// A node that has failed with the same consent would fail again.
		old := marks[l.ID].Pending
		next := l.mark(old)
		hasFailed := old != nil && old.HasFailed && old.AcceptsEnd == next.AcceptsEnd &&
			old.AcceptsHoles == next.AcceptsHoles
			// The exception is an archive that has all known records now, because a missing object was put back.
		isCovered := unreadable == nil && !l.hasKnownLoss()
		needsRefill := isHelped || l.hasLostEnd
		maySucceed := !hasFailed || isCovered
		if needsRefill && maySucceed {
			d.refilled[l.name()] = l
		}
	}
	return damaged, nil
}

// listDamagedLogs describes what is left of the partitions in which a finished draft loses records, or may.
func (d *Draft) listDamagedLogs(image *metadata.Image) (damaged []*refilledLog, _ error) {
	losses, isAnyUnproven := map[string][]finding.Loss{}, d.truncatesUnidentified || d.rollback != nil
	for _, l := range d.plan.Loss {
		if l.What == finding.Records && l.MayBeDurable() {
			losses[l.Name()] = append(losses[l.Name()], l)
			isAnyUnproven = isAnyUnproven || l.Topic == ""
		}
	}
	failed := datadir.ReadRefills(d.base, d.Dir)
	maps.DeleteFunc(failed, func(_ ident.TopicPartition, r datadir.Refill) bool {
		return r.Pending == nil || !r.Pending.HasFailed
	})
	if len(losses)+len(failed) == 0 && !isAnyUnproven {
		return nil, nil
	}
	before := map[ident.TopicPartition]logstate.State{}
	if checkpoint, _, err := logstate.LoadCheckpoint(d.base, d.Dir, d.DirID); err == nil {
		for _, st := range checkpoint.Partitions {
			before[ident.TopicPartition{TopicID: st.ID, Partition: st.Partition}] = st
		}
	}
	after, _, err := walinspect.ReadRecoveredStates(d.FS, d.Dir, d.DirID)
	if err != nil {
		return nil, err
	}
	for _, t := range image.TopicsByID {
		for index := range int32(len(t.Partitions)) {
			l := &refilledLog{
				Log: refill.NewLog(image, t, index, false), topic: t.Name,
				losses: losses[logstate.DirName(t.Name, index)], hasLostEnd: d.rollback != nil,
			}
			st, isLocal := after[l.ID]
			// Intact files do not show what a failed refill was to append.
			mark, hasFailed := failed[l.ID]
			if hasFailed && len(l.losses) == 0 {
				l.hasLostEnd = true
				l.usedEnd = mark.Pending.UsedEnd
			}
			// A single node has every partition, including one of which nothing is left.
			isOnThisNode := isLocal || len(image.Brokers) == 1
			isUnproven := hasFailed || (isAnyUnproven && isOnThisNode)
			if l.IsFed || (len(l.losses) == 0 && !isUnproven) {
				continue
			}
			if l.hasLostEnd {
				l.losses = append(l.losses, l.unknownLossFrom(st.End))
			}
			l.IsCompacted = LogConfig(image, t.Name).Compact
			l.isArchived = t.Internal || isArchived(image, t.Configs)
			l.transactions = slices.Clone(d.plan.Transactions)
			l.transactions = slices.DeleteFunc(l.transactions, func(x executor.TruncatedTransaction) bool {
				return x.Topic != t.Name || x.Partition != index
			})
			l.setRemains(before[l.ID], st)
			damaged = append(damaged, l)
		}
	}
	slices.SortFunc(damaged, func(a, b *refilledLog) int {
		return cmp.Or(cmp.Compare(a.topic, b.topic), cmp.Compare(a.ID.Partition, b.ID.Partition))
	})
	return damaged, nil
}

// setRemains derives what is left of a log from its checkpointed state, which may be the zero value, and from its state
// after a repair that has replaced the losses.
func (l *refilledLog) setRemains(before, after logstate.State) {
	slices.SortFunc(l.losses, func(a, b finding.Loss) int { return cmp.Compare(a.First, b.First) })
	l.Start = after.LogStart
	l.End = after.End
	for _, loss := range slices.Backward(l.losses) {
		l.Start = min(l.Start, loss.First)
		l.usedEnd = max(l.usedEnd, loss.First, loss.Last+1)
		if loss.Count == finding.LossUnknown || loss.Last+1 >= l.End {
			l.End = min(l.End, loss.First)
		} else {
			l.HasHoles = true
		}
	}
	l.Start = max(l.Start, before.LogStart)
	l.End = max(l.End, l.Start)
	l.HighWatermark = l.End
	l.MayContinue = true
	// The repair may have guessed the leader epochs of its empty batches.
	for _, e := range after.Epochs {
		if before.End <= e.Start && e.Start < l.End {
			before.BeginEpoch(e.Epoch, e.Start)
		}
	}
	l.Epochs = before.Epochs
}

// subtract replaces the losses by those that remain after a refill. It reports whether a source changes the outcome.
func (l *refilledLog) subtract(sources *refill.Sources) (isHelped bool, err error) {
	offer, err := sources.Offer(context.Background(), l.Log)
	if err != nil {
		return false, err
	}
	usedEnd := max(l.usedEnd, l.End, offer.End, offer.UsedEnd)
	tail := finding.Loss{
		What: finding.Records, Topic: l.topic, TopicID: ident.Hex(l.ID.TopicID), Partition: l.ID.Partition,
		First: l.End, Last: usedEnd - 1, Count: usedEnd - l.End, Acknowledged: finding.AckYes,
	}
	var holes, unknown, remaining []finding.Loss
	for _, loss := range l.losses {
		switch {
		case loss.Count == finding.LossUnknown:
			loss.First = usedEnd
			unknown = []finding.Loss{loss}
		case loss.Last < l.End:
			holes = append(holes, loss)
		default:
			tail.Acknowledged = loss.Acknowledged
		}
	}
	var refills []executor.Refill
	for _, loss := range append(holes, tail) {
		c, err := offer.Read(loss.First, loss.Last+1)
		if err != nil {
			return false, err
		}
		for _, r := range c.Missing {
			rest := loss
			rest.First = r.First
			rest.Last = r.Last()
			rest.Count = min(loss.Count, r.Len())
			remaining = append(remaining, rest)
		}
		for _, r := range c.Supplied {
			part := c
			if len(c.Supplied) > 1 {
				part, err = offer.Read(r.First, r.End)
				if err != nil {
					return false, err
				}
			}
			refills = append(refills, executor.Refill{
				Topic: l.topic, TopicID: tail.TopicID, Partition: l.ID.Partition, First: r.First, Last: r.Last(),
				Records: part.Records, From: offer.Origin, NewestTimestamp: part.NewestTimestamp,
			})
		}
	}
	isHelped = len(refills) > 0 || offer.Start > l.Start || offer.UsedEnd > max(l.usedEnd, l.End)
	l.losses = append(remaining, unknown...)
	l.refills = refills
	l.usedEnd = usedEnd
	return isHelped, nil
}

// hasKnownLoss reports whether offsets are known to stay lost.
func (l *refilledLog) hasKnownLoss() bool {
	return slices.ContainsFunc(l.losses, func(loss finding.Loss) bool { return loss.Count != finding.LossUnknown })
}

// mark returns what the node must know of the log. old is the mark of an earlier plan, or nil.
func (l *refilledLog) mark(old *datadir.PendingRefill) *datadir.PendingRefill {
	old = cmp.Or(old, &datadir.PendingRefill{})
	return &datadir.PendingRefill{
		HasHoles: old.HasHoles || l.hasDamagedBatches, Start: max(old.Start, l.Start),
		UsedEnd: max(old.UsedEnd, l.usedEnd), AcceptsHoles: old.AcceptsHoles || l.hasKnownLoss(),
		AcceptsEnd: old.AcceptsEnd || len(l.losses) > 0, IsEndUnknown: old.IsEndUnknown,
		IsOfStartup: old.IsOfStartup && len(l.losses) == 0,
	}
}

// markRefills hands the partitions in d.refilled to the node, and states what they lose nevertheless. damaged is the
// result of findRefills.
func (d *Draft) markRefills(damaged []*refilledLog) error {
	if len(damaged) == 0 {
		return nil
	}
	d.plan.Loss = slices.DeleteFunc(d.plan.Loss, func(l finding.Loss) bool {
		return d.refilled[l.Name()] != nil && l.MayBeDurable()
	})
	marks := datadir.ReadRefills(d.FS, d.Dir)
	var lossy []string
	for _, l := range damaged {
		entry := marks[l.ID]
		if d.refilled[l.name()] == nil {
			entry.Pending = entry.Pending.AfterRepair() // this plan replaces the lost records itself
			marks[l.ID] = entry
			continue
		}
		entry.Pending = l.mark(entry.Pending)
		marks[l.ID] = entry
		d.plan.Refills = append(d.plan.Refills, l.refills...)
		d.AddLoss(l.losses...)
		if len(l.losses) > 0 {
			lossy = append(lossy, l.name())
		}
		if l.hasKnownLoss() && l.HasHoles {
			d.plan.Transactions = append(d.plan.Transactions, l.transactions...)
		}
	}
	if len(lossy) > 0 {
		d.RequireAcceptLoss("the node may not get all records of %s back", humanize.FirstFew(lossy, maxDamageLines))
	}
	d.summarizeRefills()
	return datadir.WriteRefills(d.FS, d.Dir, marks)
}

func (d *Draft) summarizeRefills() {
	for i, r := range d.plan.Refills {
		if i == maxDamageLines {
			d.AddSummary("the node also copies %s", humanize.Count(len(d.plan.Refills)-i, "further range"))
			break
		}
		d.AddSummary("%s: the node copies offsets %d to %d from %s when it starts",
			logstate.DirName(r.Topic, r.Partition), r.First, r.Last, r.From)
	}
	if d.plan.ArchiveError != "" {
		d.AddSummary("the archive may have some of the lost records, and the node asks it before it serves them; "+
			"this plan could not read it: %s", d.plan.ArchiveError)
	}
}

// recordRemovals keeps a refill from bringing back the plan's loss, which an operator removes on purpose. It
// returns ErrRefused if a history has some of those records.
func (d *Draft) recordRemovals(isTruncation bool) error {
	if err := d.checkLossAboveHistory(); err != nil {
		return err
	}
	if isTruncation && !d.hasSources() {
		return nil // only removed records can also return from the WAL
	}
	image, marks := d.readImage(), datadir.ReadRefills(d.FS, d.Dir)
	for _, l := range d.plan.Loss {
		t := image.StoredTopic(l.Topic)
		if t == nil || ident.Hex(t.ID) != l.TopicID || int(l.Partition) >= len(t.Partitions) {
			continue
		}
		id := ident.TopicPartition{TopicID: t.ID, Partition: l.Partition}
		entry := marks[id]
		entry.Removals = append(entry.Removals, datadir.Removal{
			First: l.First, Last: l.Last, Epoch: t.Partitions[l.Partition].LeaderEpoch, IsTruncation: isTruncation,
		})
		if isTruncation && entry.Pending != nil {
			entry.Pending.UsedEnd = min(entry.Pending.UsedEnd, l.First)
		}
		marks[id] = entry
	}
	return datadir.WriteRefills(d.FS, d.Dir, marks)
}
