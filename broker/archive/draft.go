package archive

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/archive/archivepb"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/internal/ident"
)

// The reasons for which an upload is rejected. The uploader must then begin a new run.
var (
	// ErrFenced means that a later leader of the partition has uploaded.
	ErrFenced = errors.New("a later leader has uploaded the partition")
	// ErrNoBase means that the archive's log of the partition has nothing in common with the uploader's.
	ErrNoBase = errors.New("the partition needs a base")
	// ErrHole means that the upload begins after the offset at which the archive continues.
	ErrHole = errors.New("the upload does not continue the backed-up offsets")
)

// maxElapsed limits the running time that one manifest adds, so that an outage does not use up the window.
const maxElapsed = 5 * time.Minute

// Draft collects the changes for the next manifest. Its Catalog includes them at once. A writer that loses its role, or
// whose manifest is not accepted, discards the draft and creates a new one from the accepted head.
type Draft struct {
	*Catalog
	writer  string
	changes []*archivepb.Change

	unchangedUntil time.Time // for the next point
	retired        []Retired // since TakeRetired
}

// NewDraft returns a draft of the manifest that follows the head of c. It takes ownership of c.
func NewDraft(c *Catalog, writer string) *Draft { return &Draft{Catalog: c, writer: writer} }

// HasChanges reports whether the next manifest would change anything.
func (d *Draft) HasChanges() bool { return len(d.changes) > 0 }

// record applies a change that the draft has validated.
func (d *Draft) record(change *archivepb.Change) {
	if err := d.applyChange(change); err != nil {
		panic(fmt.Sprintf("archive: a draft produced an invalid change: %v", err))
	}
	d.changes = append(d.changes, change)
}

// AddPack adds a pack that is in the store, and the uploads in it. It returns nil, ErrFenced, ErrNoBase or ErrHole for
// each upload. pack is nil if the uploads have no rows, which is how a new leader reports that it has truncated its
// log.
//
// A run begins at or below CommonEnd, or at the log start if it is a base, and its uploads are added in order. If the
// uploader's log has diverged from the archive's, the archive's offsets above the common end are retired; older points
// keep them. Adding the same pack again has no effect.
func (d *Draft) AddPack(pack *archivepb.Pack, uploads []*archivepb.Upload) []error {
	results, before := make([]error, len(uploads)), len(d.changes)
	for i, u := range uploads {
		results[i] = d.addUpload(u)
	}
	if pack != nil && len(d.changes) > before && d.packs.index(pack.Name) < 0 {
		d.record(&archivepb.Change{Change: &archivepb.Change_AddPack{AddPack: pack}})
	}
	return results
}

func (d *Draft) addUpload(u *archivepb.Upload) error {
	id := u.Key.ID()
	p := d.partitions[id]
	// A new incarnation can begin with a lower leader epoch than its predecessor has reached.
	if u.LeaderEpoch < p.GetUploaderEpoch() && u.Incarnation == uploadedIncarnation(p) {
		return ErrFenced
	}
	common, hasCommon := d.CommonEnd(id, u.Incarnation, appendEpochs(nil, u.Epochs), u.LogEnd)
	isCurrentRun := false
	for _, s := range p.GetCurrent() {
		isCurrentRun = isCurrentRun || s.Run == u.Run
	}
	switch {
	case isCurrentRun && u.LeaderEpoch == p.UploaderEpoch:
		// The log of a leader only grows. Its epochs are not compared again, because retention may have removed them.
		common = rangeOf(p.Current).End
	case u.Base:
		return d.addToBase(p, u, common)
	case !hasCommon:
		return ErrNoBase
	}
	if u.First > common {
		return ErrHole
	}
	if common < rangeOf(p.Current).End {
		d.noteRetired(p, common)
		truncation := &archivepb.Truncation{Key: u.Key, Offset: common, LeaderEpoch: u.LeaderEpoch}
		d.record(&archivepb.Change{Change: &archivepb.Change_Truncate{Truncate: truncation}})
	}
	if u.End > common || u.LeaderEpoch > p.UploaderEpoch {
		d.record(&archivepb.Change{Change: &archivepb.Change_Extend{Extend: newExtension(u, common)}})
	}
	return nil
}

// addToBase adds an upload to a base that is not complete yet. common is the end of what the current log has in common
// with the uploader's, or 0.
func (d *Draft) addToBase(p *archivepb.Partition, u *archivepb.Upload, common int64) error {
	first := u.First
	if base := p.GetBase(); base != nil && base.Run == u.Run {
		if u.First > base.End {
			return ErrHole
		}
		first = base.End
	}
	e := newExtension(u, first)
	// The base must reach the end of the log that it replaces. Followers may have compacted up to there, and one of
	// them could otherwise become the leader and continue the base with a log that lacks a tombstone.
	e.Base, e.Complete, e.CleanedUpTo = true, e.Span.End >= max(u.CleanedUpTo, common), u.CleanedUpTo
	if e.Complete && !d.HasOtherIncarnation(u.Key.ID(), u.Incarnation) {
		// The leader has deleted the records before its base, so they are not lost.
		start := u.First
		if p.GetBase().GetRun() == u.Run {
			start = p.Base.First
		}
		d.noteRetired(p, max(common, start))
	}
	d.record(&archivepb.Change{Change: &archivepb.Change_Extend{Extend: e}})
	return nil
}

// Retired is a range of committed offsets that an upload has taken out of a partition's current log.
type Retired struct {
	ID ident.TopicPartition
	Range
	LastPoint uint64 // no later point has them
}

// noteRetired notes that the current log of a partition is about to lose its offsets from first on.
func (d *Draft) noteRetired(p *archivepb.Partition, first int64) {
	if lost := undeletedFrom(p, first); lost.First < lost.End {
		d.retired = append(d.retired, Retired{p.Key.ID(), lost, d.newestPoint()})
	}
}

// undeletedFrom returns the offsets of a current log from first on that the partition has not deleted. p may be nil.
func undeletedFrom(p *archivepb.Partition, first int64) Range {
	if len(p.GetCurrent()) == 0 {
		return Range{}
	}
	r := rangeOf(p.Current)
	r.First = max(r.First, first, p.MinStart)
	return r
}

// FindLacking returns the offsets of the current log that a leader lacks and has not deleted. Its uploads are going to
// retire them. own and epochs describe its log. The result may be empty.
func (c *Catalog) FindLacking(
	id ident.TopicPartition, incarnation uint64, epochs []logstate.EpochEntry, own Range,
) Range {
	common, _ := c.CommonEnd(id, incarnation, epochs, own.End)
	return undeletedFrom(c.entryOf(id, incarnation), max(common, own.First))
}

// RetiredBeyond returns what the current logs have beyond the ends that the leaders report. A take-over retires that.
func (d *Draft) RetiredBeyond(positions map[ident.TopicPartition]*archivepb.Position) []Retired {
	for _, id := range sortedIDs(d.partitions) {
		if p := positions[id]; p != nil && !p.Incomplete && !p.Excluded {
			d.noteRetired(d.partitions[id], p.End)
		}
	}
	return d.TakeRetired()
}

// TakeRetired returns what the uploads have retired since the last call.
func (d *Draft) TakeRetired() []Retired {
	retired := d.retired
	d.retired = nil
	return retired
}

// newExtension returns the extension with the offsets of an upload from first on.
func newExtension(u *archivepb.Upload, first int64) *archivepb.Extension {
	span := &archivepb.Span{
		Run: u.Run, First: first, End: max(u.End, first), Epochs: u.Epochs, Incarnation: u.Incarnation,
	}
	return &archivepb.Extension{
		Key: u.Key, Span: clipSpan(span, span.First, span.End), LeaderEpoch: u.LeaderEpoch, Bytes: u.Bytes,
	}
}

// ConfirmNewest notes that the cluster was still in the state of the newest point at a time. The next point records
// that, so that an idle time is not taken for a gap.
func (d *Draft) ConfirmNewest(at time.Time) { d.unchangedUntil = at }

// AddPoint adds a point with the positions of all partitions that exist at it. A position that the catalog does not
// cover is cut down to what the archive has, and makes the point partial; so does one that is marked Incomplete.
// Points must be added in the order in which they were taken.
func (d *Draft) AddPoint(
	at time.Time, metadata *archivepb.Reference, positions map[ident.TopicPartition]*archivepb.Position,
) Point {
	point := &archivepb.Point{TimeMs: at.UnixMilli()}
	// After a fork, the newest point may be that of another cluster, of which the writer knows nothing.
	point.UnchangedUntilMs = d.state.Newest.GetTimeMs()
	if d.newestPoint() > 0 && d.pendingFork() == nil {
		point.UnchangedUntilMs = max(point.UnchangedUntilMs, d.unchangedUntil.UnixMilli())
	}
	d.unchangedUntil = time.Time{}
	if n := len(d.state.Metadata); n == 0 || d.state.Metadata[n-1].Object.Name != metadata.Name {
		point.Metadata = metadata
	}
	moved, removed := map[ident.TopicPartition]*archivepb.Position{}, map[ident.TopicPartition]bool{}
	for id, position := range positions {
		recorded := d.recordedPosition(position)
		recorded.CompactedBelow = d.compactedBelow(recorded, position.CompactedBelow)
		// A removal retires the log, and is applied before the new position.
		if isSuperseded(d.partitions[id], position.Incarnation) {
			removed[id] = true
		}
		if removed[id] || !proto.Equal(recorded, d.partitions[id].GetPosition()) {
			moved[id] = recorded
		}
	}
	for id, p := range d.partitions {
		if p.Position != nil && positions[id] == nil {
			removed[id] = true
		}
	}
	for _, id := range sortedIDs(moved) {
		point.Moved = append(point.Moved, moved[id])
	}
	for _, id := range sortedIDs(removed) {
		point.Removed = append(point.Removed, archivepb.NewKey(id))
	}
	d.record(&archivepb.Change{Change: &archivepb.Change_Point{Point: point}})
	return pointOf(d.state.Newest)
}

// keepArchivedLog returns an excluded position with the offsets of the partition's current log instead.
func keepArchivedLog(p *archivepb.Partition, excluded *archivepb.Position) *archivepb.Position {
	archived := rangeOf(p.Current)
	return &archivepb.Position{
		Key: excluded.Key, Start: min(max(archived.First, p.MinStart), archived.End), End: archived.End,
		EndEpoch: logstate.EpochAt(epochsOf(p.Current), archived.End-1), LeaderEpoch: excluded.LeaderEpoch,
		Incarnation: excluded.Incarnation, History: excluded.History,
	}
}

// recordedPosition returns a position as a point records it, with only offsets that the archive has.
func (d *Draft) recordedPosition(position *archivepb.Position) *archivepb.Position {
	p := d.entryOf(position.Key.ID(), position.Incarnation)
	out := &archivepb.Position{
		Key: position.Key, Start: effectiveStart(p, position), End: position.End, EndEpoch: position.EndEpoch,
		LeaderEpoch: position.LeaderEpoch, Excluded: position.Excluded, Incarnation: position.Incarnation,
		History: position.History,
	}
	// An exclusion retires the archived log, which may be the last copy of a partition without a leader.
	if position.Excluded && position.Incomplete && len(p.GetCurrent()) > 0 {
		if kept := keepArchivedLog(p, out); d.Covers(kept) {
			kept.KnownEnd = max(position.End, position.KnownEnd)
			return kept
		}
	}
	if position.Excluded || d.Covers(position) {
		return out
	}
	out.Incomplete, out.KnownEnd = true, max(position.End, position.KnownEnd)
	if len(p.GetCurrent()) > 0 {
		archived, epochs := rangeOf(p.Current), epochsOf(p.Current)
		start, end := max(out.Start, archived.First), archived.End
		// If the two logs have diverged, the end of the position may lie inside one of the archive's batches.
		if position.End < end && logstate.EpochAt(epochs, position.End-1) == position.EndEpoch {
			end = position.End
		}
		lastEpoch := position.EndEpoch
		// A partition whose leader has not reported may have had more records than its position says.
		if position.Incomplete {
			end, lastEpoch = max(end, p.MinEnd), max(lastEpoch, position.LeaderEpoch)
		}
		// The point must not get records that a later leader has written.
		if i := slices.IndexFunc(epochs, func(e logstate.EpochEntry) bool { return e.Epoch > lastEpoch }); i >= 0 {
			end = min(end, epochs[i].Start)
		}
		if start < min(end, position.End) {
			out.Start, out.End, out.EndEpoch = start, end, logstate.EpochAt(epochs, end-1)
			return out
		}
	}
	// The archive has none of the records. The partition is restored empty, and does not use its offsets again.
	out.Start = out.End
	return out
}

// compactedBelow returns how far a partition is compacted at a new point. A leader may have forgotten what it has
// compacted, so the offset of the previous point counts too, unless the archive's log was replaced since.
func (d *Draft) compactedBelow(at *archivepb.Position, reported int64) int64 {
	p := d.entryOf(at.Key.ID(), at.Incarnation)
	if len(p.GetCurrent()) > 0 && p.Current[0].FirstPoint <= d.newestPoint() {
		reported = max(reported, p.Position.GetCompactedBelow())
	}
	if below := min(reported, at.End); below > at.Start {
		return below
	}
	return 0
}

// TakeOver retires the current log of every partition, so that each needs a new base. Older points are not affected.
func (d *Draft) TakeOver() { d.TakeOverExcept(func(ident.TopicPartition) bool { return false }) }

// TakeOverExcept is like TakeOver, but keeps the current logs of some partitions.
func (d *Draft) TakeOverExcept(keeps func(ident.TopicPartition) bool) {
	restart := &archivepb.Restart{}
	for _, id := range sortedIDs(d.partitions) {
		if p := d.partitions[id]; len(p.Current) > 0 && keeps(id) {
			kept := &archivepb.Partition{
				Key: p.Key, Current: p.Current, MinStart: p.MinStart, MinEnd: p.MinEnd, Bytes: p.Bytes,
			}
			restart.Partitions = append(restart.Partitions, proto.CloneOf(kept))
		}
	}
	d.record(&archivepb.Change{Change: &archivepb.Change_Restart{Restart: restart}})
}

// ForkInPlace records a fork, but keeps every current log. It is for a cluster whose own head the draft follows.
func (d *Draft) ForkInPlace() {
	incarnations := map[ident.TopicPartition]uint64{}
	for id, p := range d.partitions {
		incarnations[id] = incarnationOf(p)
	}
	// A log that waits for a base needs one anyway, and a restart would forget that.
	d.TakeOverExcept(func(id ident.TopicPartition) bool { return !d.partitions[id].WantsBase })
	for _, id := range sortedIDs(incarnations) {
		if len(d.partitions[id].GetCurrent()) > 0 && incarnations[id] != 0 {
			d.setIncarnation(id, incarnations[id])
		}
	}
}

// Revive makes the logs of a restored point the current ones, so that the restored cluster need not upload them again.
// The snapshot must be of this archive.
func (d *Draft) Revive(s *Snapshot) {
	restart := &archivepb.Restart{RestoredPoint: s.Number}
	topics := topicsByID(s.Metadata)
	for _, id := range sortedIDs(s.Positions) {
		position := s.Positions[id]
		want := Range{First: position.Start, End: position.End}
		// The spans include the deleted records, so that those can be undeleted.
		spans := s.listSpans(d.Catalog, id)
		// A restore writes the internal topics again, so their archived logs must never refill the new ones.
		if len(spans) == 0 || spans[0].First > want.First || topics[id.TopicID].GetInternal() {
			continue
		}
		// How far the base of that time was compacted is no longer known, but the point itself is a valid end.
		restart.Partitions = append(restart.Partitions,
			&archivepb.Partition{Key: position.Key, Current: spans, MinStart: want.First, MinEnd: want.End})
	}
	d.record(&archivepb.Change{Change: &archivepb.Change_Restart{Restart: restart}})
	d.reviveHistories(s)
}

// AddMaintenance adds a change that a Maintainer has produced. It drops a replacement of packs that are no longer in
// the catalog; the next check finds the new packs as orphans.
func (d *Draft) AddMaintenance(change *archivepb.Change) {
	if r := change.GetReplace(); r == nil || d.packs.index(r.Old...) >= 0 {
		d.record(change)
	}
}

// Sealed is an encoded manifest.
type Sealed struct {
	Reference *archivepb.Reference
	Data      []byte
	manifest  *archivepb.Manifest
}

// Seal encodes the next manifest under a new name. It does not change the draft: after a failed PUT, the writer may add
// more and seal again. elapsed is the time since the previous manifest on a monotonic clock. window is the longest
// chronik.archive.retention.ms of any node.
func (d *Draft) Seal(clusterID string, elapsed, window time.Duration) (Sealed, error) {
	m := &archivepb.Manifest{
		Number: d.Number() + 1, Parent: d.head, ClusterId: clusterID, Writer: d.writer, Changes: d.changes,
		ElapsedMs: min(elapsed, maxElapsed).Milliseconds(), WindowMs: window.Milliseconds(),
	}
	if m.Number%fullEvery == 0 {
		after := Catalog{state: d.fullState()}
		after.advanceTime(m.ElapsedMs, m.WindowMs)
		m.State = after.state
		for _, id := range sortedIDs(d.histories) {
			m.State.Histories = append(m.State.Histories, d.histories[id])
		}
	}
	data, err := appendMessage(nil, manifestMagic, m)
	if err == nil && d.state.HasHadHistory {
		data = withVersion(data, historyVersion)
	}
	if err == nil && m.State != nil {
		data, err = addPacksToEnvelope(data, &d.packs)
	}
	if err != nil {
		return Sealed{}, err
	}
	m.State = nil
	return Sealed{newReference(newManifestName(m.Number, d.writer), data), data, m}, nil
}

// Commit makes a sealed manifest the head, and begins the draft of the next one. Nothing may have been added to the
// draft since Seal.
func (d *Draft) Commit(s Sealed) {
	if len(d.changes) != len(s.manifest.Changes) || s.manifest.Parent != d.head {
		panic("archive: a draft was changed between Seal and Commit")
	}
	d.advanceTime(s.manifest.ElapsedMs, s.manifest.WindowMs)
	d.setHead(s.Reference, s.manifest.ClusterId)
	d.changes = nil
}
