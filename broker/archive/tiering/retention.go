package tiering

import (
	"context"
	"math"
	"path"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/archivepb"
	"chronik.dev/chronik/broker/cluster/serving"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/ident"
)

// limits are the settings of a retention. A negative one is no limit.
type limits struct{ ms, bytes, nowMs int64 }

func (l limits) isExpired(s partition.SegmentInfo) bool {
	return l.ms >= 0 && s.NewestTimestamp >= 0 && l.nowMs-s.NewestTimestamp > l.ms
}

// selectExcess returns a deletion for each of the oldest segments that exceed the limits and end at or before an
// offset.
func (l limits) selectExcess(segments []partition.SegmentInfo, upTo int64) (excess []partition.Deletion) {
	var rest int64
	for _, s := range segments {
		rest += s.Bytes
	}
	selected := 0
	for _, s := range segments {
		if s.IsActive || s.End > upTo {
			break
		}
		rest -= s.Bytes
		d := partition.Deletion{First: s.First, End: s.End, Bytes: s.Bytes, Setting: partition.RetentionMs, Limit: l.ms}
		// As in Kafka, a segment is removed for size only if the rest still has at least the limit.
		isTooLarge := l.bytes >= 0 && rest >= l.bytes
		if isTooLarge {
			d.Setting = partition.RetentionBytes
			d.Limit = l.bytes
		}
		excess = append(excess, d)
		// A range without records goes together with the next one.
		if isTooLarge || l.isExpired(s) {
			selected = len(excess)
		} else if !s.IsEmpty {
			break
		}
	}
	return excess[:selected]
}

// FindExpiredEnd returns the offset up to which a retention would delete the records of any replica, including its
// archived offsets. It returns false if the age or the size of those is unknown. It makes no request.
func (k *Keeper) FindExpiredEnd(l *partition.Log, retentionMs, retentionBytes, nowMs int64) (end int64, isKnown bool) {
	id, all := node.ReplicaID(l), l.Segments()
	if h, exists := k.Meta.Image().Archive.Histories[id]; exists {
		remote := archive.Range{First: h.Start, End: min(h.End, l.LocalStart())}
		index, err := k.archiver.HistoryIndex(id)
		if err != nil || index.Reach(remote) < remote.End ||
			slices.ContainsFunc(index.Within(remote), hasOnlyUndatedRecords) {
			return 0, false
		}
		all = joinParts(index, remote, nil, all)
	}
	total := limits{retentionMs, retentionBytes, nowMs}
	n := len(total.selectExcess(all, math.MaxInt64))
	if n < len(all) && all[n].IsActive && total.isExpired(all[n]) {
		n++ // it is rolled, and the next pass deletes it
	}
	if n == 0 {
		return 0, true
	}
	return all[n-1].End, true
}

// Governs reports whether the metadata holds the start of a log, so that only the Keeper may delete its records.
func (k *Keeper) Governs(id ident.TopicPartition) bool {
	image := k.Meta.Image()
	t := image.TopicsByID[id.TopicID]
	return t != nil && (needsHistory(t) || image.Archive.HasHistory(id))
}

// ApplyRetention is partition.Log.ApplyRetention for logs that the Keeper governs. It calls report for each deletion.
func (k *Keeper) ApplyRetention(
	logs []*partition.Log, nowMs int64, byTime bool, report func(*partition.Log, partition.Deletion),
) {
	uploadTimes := k.readUploadTimes(logs, nowMs)
	for part := range slices.Chunk(logs, metadata.MaxHistoryChanges) {
		image, command := k.Meta.Image(), &metapb.ChangeHistories{}
		var due []*partition.Log
		var deletions []partition.Deletion
		for _, l := range part {
			// A hold may have begun while the store was responding.
			if !k.Deletions.MayApplyRetention(node.ReplicaID(l).TopicID, nowMs) {
				continue
			}
			if d, ok := k.findExpired(image, l, uploadTimes, nowMs, byTime); ok {
				command.Changes = append(command.Changes, newDeletion(image, node.ReplicaID(l), d.End))
				due = append(due, l)
				deletions = append(deletions, d)
			}
		}
		if len(due) == 0 {
			continue
		}
		// The start is committed before the replica changes. In the other order, a crash would leave a history whose
		// start lies below records that neither the replica nor the archive has. A deposed leader deletes nothing,
		// because its change is rejected.
		result, err := k.commit(k.Life.Draining(), command)
		for i, l := range due {
			if err == nil && !slices.Contains(result.Rejected, uint32(i)) {
				l.DeleteRecords(deletions[i].End, func(int64, error) {}) // Run repeats it after an error
				report(l, deletions[i])
			}
		}
	}
}

func hasOnlyUndatedRecords(p *archivepb.HistoryPack) bool {
	return p.NewestTimestamp < 0 && p.RowsPosition > batch.HeaderSize
}

// readUploadTimes returns the times of packs by their names, for the logs that have a pack without timestamps. Such a
// pack ages from its upload. If the store does not respond, the time is missing and the pack stays.
func (k *Keeper) readUploadTimes(logs []*partition.Log, nowMs int64) map[string]int64 {
	if k.archiver == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(k.Life.Draining(), node.ReconcileTimeout)
	defer cancel()
	// The ages come from the store's clock alone, which may differ from the node's.
	readClock := sync.OnceValues(func() (time.Time, error) { return k.archiver.Store.Now(ctx) })
	times := map[string]int64{}
	for _, l := range logs {
		id := node.ReplicaID(l)
		_, p := node.PartitionByID(k.Meta.Image(), id)
		if p == nil || p.Leader != k.NodeID || l.Config().RetentionMs < 0 {
			continue
		}
		index, _ := k.archiver.HistoryIndex(id) // after an error, it has no packs
		i := slices.IndexFunc(index.Packs, hasOnlyUndatedRecords)
		if i < 0 {
			continue
		}
		storeTime, err := readClock()
		if err != nil {
			break
		}
		entries, _ := k.archiver.Store.List(ctx, path.Dir(index.Packs[i].Name)+"/") // the next pass tries again
		for _, e := range entries {
			times[e.Name] = nowMs - storeTime.Sub(e.Modified).Milliseconds()
		}
	}
	return times
}

func (k *Keeper) commit(ctx context.Context, command *metapb.ChangeHistories) (metadata.Result, error) {
	ctx, cancel := context.WithTimeout(ctx, node.ReconcileTimeout)
	defer cancel()
	return k.Meta.Commit(ctx, command)
}

// newDeletion returns the change that raises the start of a partition which this node leads in an image.
func newDeletion(image *metadata.Image, id ident.TopicPartition, start int64) *metapb.HistoryChange {
	change := metadata.NewHistoryChange(metapb.HistoryChange_DELETE, id, metadata.History{Start: start})
	change.LeaderEpoch = uint32(image.TopicsByID[id.TopicID].Partitions[id.Partition].LeaderEpoch)
	return change
}

// findExpired returns what retention deletes of a partition's history and segments together.
func (k *Keeper) findExpired(
	image *metadata.Image, l *partition.Log, uploadTimes map[string]int64, nowMs int64, byTime bool,
) (d partition.Deletion, ok bool) {
	id, cfg := node.ReplicaID(l), l.Config()
	topic := image.TopicsByID[id.TopicID]
	if topic == nil || !cfg.Delete || image.Archive.IsUndeleting(id) || k.archiver == nil {
		return d, false
	}
	led, err := k.leaders.Lookup(topic, id.Partition)
	if err != nil || led.Whole().CheckStart() != nil {
		return d, false
	}
	remote := led.Whole().Remote()
	index, _ := k.archiver.HistoryIndex(id) // after an error, it has no packs
	segments := l.Segments()
	// If the replica and its history do not join, one of them is changing, and their sizes cannot be added up. The next
	// pass tries again.
	if l.LocalStart() != remote.End || led.Whole().LogStart() > remote.End {
		return d, false
	}
	all := joinParts(index, remote, uploadTimes, segments)
	total := limits{cfg.RetentionMs, cfg.RetentionBytes, k.Deletions.ExpiryTime(nowMs, cfg.RetentionMs)}
	if !byTime {
		total.ms = -1
	}
	// The age and the size of the offsets in a hole are unknown.
	upTo := index.Reach(remote)
	if upTo == remote.End {
		upTo = max(upTo, min(l.HighWatermark(), k.archiver.Limits(l).Delete))
	}
	excess := total.selectExcess(all, upTo)
	if n := len(excess); n < len(all) && all[n].IsActive && total.isExpired(all[n]) {
		l.RollBefore(all[n].End) // as in Kafka, the next pass deletes it
	}
	for _, part := range excess {
		part.First = excess[0].First
		part.Bytes += d.Bytes
		d = part
	}
	return d, len(excess) > 0
}

// joinParts describes the packs of the remote offsets as segments, followed by the local ones. A pack or a segment that
// reaches across the local start counts with one byte, so that no record counts twice and none is deleted early.
func joinParts(
	index archive.History, remote archive.Range, uploadTimes map[string]int64, segments []partition.SegmentInfo,
) (all []partition.SegmentInfo) {
	for _, p := range index.Within(remote) {
		s := partition.SegmentInfo{
			First: max(p.First, remote.First), End: min(p.End, remote.End), Bytes: p.Bytes,
			NewestTimestamp: p.NewestTimestamp, IsEmpty: p.NewestTimestamp < 0 && !hasOnlyUndatedRecords(p),
		}
		if uploaded, ok := uploadTimes[p.Name]; ok && hasOnlyUndatedRecords(p) {
			s.NewestTimestamp = uploaded
		}
		if p.End > remote.End {
			s.Bytes = 1
		}
		all = append(all, s)
	}
	for _, s := range segments {
		if s.IsPartial && len(all) > 0 {
			s.Bytes = 1
		}
		all = append(all, s)
	}
	return all
}

// DeleteRecords is partition.Log.DeleteRecords for any partition that this node leads. upTo must not be -1.
func (k *Keeper) DeleteRecords(ctx context.Context, l serving.LeaderLog, upTo int64, done func(int64, error)) {
	finish := func(localStart int64, err error) {
		if err != nil || !k.Governs(l.ID()) {
			done(localStart, err)
			return
		}
		// A history may have begun meanwhile, at the earlier local start.
		go func() {
			err := k.commitStart(ctx, l, upTo)
			done(l.Whole().LogStart(), err)
		}()
	}
	// After a loss of metadata, Governs may not know of the history. A deletion in the replica alone would be
	// acknowledged, and its records would return with the take-over of the archive.
	if err := l.Whole().CheckStart(); err != nil {
		done(-1, err)
		return
	}
	if !k.Governs(l.ID()) || upTo < 0 || upTo > l.HighWatermark() {
		l.DeleteRecords(upTo, finish)
		return
	}
	go func() {
		if err := k.commitStart(ctx, l, upTo); err != nil {
			done(-1, err)
			return
		}
		l.DeleteRecords(upTo, finish)
	}()
}

// commitStart raises the start of a history, unless it is at least that high.
func (k *Keeper) commitStart(ctx context.Context, l serving.LeaderLog, start int64) error {
	if start <= l.Whole().LogStart() {
		return nil
	}
	image := k.Meta.Image()
	deposed := node.Errorf(kerr.NotLeaderForPartition, "%s has a new leader epoch", l.Name())
	_, p := node.PartitionByID(image, l.ID())
	if p == nil || p.Leader != k.NodeID || p.LeaderEpoch > l.Epoch {
		return deposed
	}
	command := &metapb.ChangeHistories{Changes: []*metapb.HistoryChange{newDeletion(image, l.ID(), start)}}
	result, err := k.commit(ctx, command)
	if len(result.Rejected) > 0 {
		return deposed
	}
	return err
}
