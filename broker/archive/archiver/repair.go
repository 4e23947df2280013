package archiver

import (
	"context"
	"fmt"
	"slices"
	"time"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/broker/storage/salvage"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/tick"
)

// damageCheckInterval limits the checks that a failing refill causes, because each of them reads the whole archive.
const damageCheckInterval = 24 * time.Hour

// OpenForRepair is archive.OpenForRepair for this node.
func (a *Archiver) OpenForRepair(ctx context.Context) (*archive.Archive, error) {
	opened, err := a.openNewest(ctx)
	if opened != nil {
		opened.OnDamage = func(archive.Damage) { a.NoteDamage() }
	}
	return opened, err
}

// NoteDamage causes a check of the archive, after a read has found records missing.
func (a *Archiver) NoteDamage() { a.hasMetDamage.Store(true) }

// checkAfterDamage requests a check of the archive if a refill has met a damaged pack. The status then reports the
// damage, and the leaders upload again what they still have.
func (a *Archiver) checkAfterDamage(ctx context.Context) {
	if a.hasMetDamage.Load() && a.Check(ctx) == nil {
		tick.Sleep(ctx, damageCheckInterval)
		a.hasMetDamage.Store(false)
	}
}

// openNewest reads no manifest if the node has the store's newest one.
func (a *Archiver) openNewest(ctx context.Context) (*archive.Archive, error) {
	image := a.Image()
	if image.Archive.IsAbandoned {
		own, err := archive.LoadCatalog(ctx, a.Store, headOf(image.Archive))
		if err != nil {
			return nil, err
		}
		return &archive.Archive{Catalog: own, Store: a.Store}, nil
	}
	newest, err := archive.NewestManifests(ctx, a.Store)
	if err != nil {
		return nil, err
	}
	var known *archive.Catalog
	a.heads.view(func(head, _ *archive.Catalog) {
		isHead := func(m archive.ListedManifest) bool { return m.Name == image.Archive.Head }
		if head.Head().GetName() == image.Archive.Head && slices.ContainsFunc(newest, isHead) {
			known = head.Clone()
		}
	})
	if known != nil {
		return &archive.Archive{Catalog: known, Store: a.Store}, nil
	}
	return archive.OpenBranch(ctx, a.Store, image, a.MayHaveForked(image.Archive))
}

// Removals knows the partitions from which an operator has removed records. Such a partition is uploaded again, so that
// no repair brings the records back.
type Removals interface {
	NeedsBase(id ident.TopicPartition) bool
	MarkBased(id ident.TopicPartition)
}

// Lacking is a range of backed-up offsets that a leader serves without.
type Lacking struct {
	ID ident.TopicPartition
	archive.Range
	LastEpoch int32 // the leader epoch of the last of them
}

// appendLacking adds what the log of a new leader lacks.
func (l *ledLog) appendLacking(all []Lacking, c *archive.Catalog) []Lacking {
	s := &l.state
	r := c.FindLacking(l.id, l.incarnation, s.Epochs, archive.Range{First: s.First, End: s.End})
	// An empty log retires nothing, so each of its leaders would report the same records again.
	if r.First >= r.End || (s.First == s.End && c.HasContinuedEmpty(l.id)) {
		return all
	}
	archived, _ := c.Log(l.id, l.incarnation)
	lastEpoch := logstate.EpochAt(archived.Epochs, r.End-1)
	if lastEpoch > s.LeaderEpoch {
		return all // a later leader has replaced this one
	}
	if l.hasSkipped(r.First) {
		return all
	}
	return append(all, Lacking{l.id, r, lastEpoch})
}

// hasSkipped reports whether the log has a filler at an offset. Only a leader that knew of the loss writes one.
func (l *ledLog) hasSkipped(offset int64) bool {
	raw, err := l.log.Read(partition.ReadRequest{
		Offset: offset, UpTo: l.state.End, MaxBytes: 1, AtLeastOne: true, Deleted: true,
	})
	if err != nil {
		return false
	}
	h, err := batch.Parse(raw)
	return err == nil && salvage.IsReplacement(&h)
}

// reportRetired records an incident for each range of committed offsets that has left the archive's current logs.
func (w *writer) reportRetired(retired []archive.Retired) {
	image := w.Image()
	for _, r := range retired {
		t := image.TopicsByID[r.ID.TopicID]
		if t == nil {
			continue
		}
		name := logstate.DirName(t.Name, r.ID.Partition)
		next := condition.ArchiveStatusStep
		if !t.Internal && t.Hidden == nil {
			next = operation.RestoreBeside(t.Name, r.LastPoint)
		}
		w.Incident(partition.Incident{
			Class: "archive-retired", Partition: name, Next: next.Line(),
			Message: fmt.Sprintf("the leader of %s lacks the backed-up offsets %d to %d, so the archive continues "+
				"without them; no point after %d has them", name, r.First, r.End-1, r.LastPoint),
		})
	}
}

// endsWithHead reports whether the newest manifest of a catalog is the head of a cluster.
func endsWithHead(c *archive.Catalog, image *metadata.Image) bool {
	return image.Archive.Head != "" && c.Head().GetName() == image.Archive.Head
}

// prepareTakeOver returns the changes of a take-over. After a recovery, a partition that does not serve yet keeps its
// archived log, from which it is going to be refilled. The changes set retired to what the leaders lack.
func prepareTakeOver(histories *historyTakeOver, all positions, retired *[]archive.Retired) func(*archive.Draft) {
	image := histories.image
	return func(d *archive.Draft) {
		histories.relist(d)
		// The leaders continue the logs as after any restart, and report what they lack.
		if endsWithHead(d.Catalog, image) {
			d.ForkInPlace()
			return
		}
		if d.ClusterID() == image.ClusterID {
			*retired = d.RetiredBeyond(all)
		}
		d.TakeOverExcept(func(id ident.TopicPartition) bool {
			return d.ClusterID() == image.ClusterID && all[id].GetIncomplete() &&
				image.TopicsByID[id.TopicID].Mirror == nil
		})
	}
}

// currentPositions asks all leaders for their positions.
func (w *writer) currentPositions(ctx context.Context) (*metadata.Image, positions) {
	w.points.take(ctx)
	w.points.mu.Lock()
	defer w.points.mu.Unlock()
	image := w.Image()
	all, _ := w.points.assembleLocked(image)
	return image, all
}
