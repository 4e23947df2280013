package archive

import (
	"context"
	"errors"
	"fmt"

	"chronik.dev/chronik/broker/archive/archivepb"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/internal/ident"
)

// OpenForRepair opens the archive from which a cluster may refill its logs. head names the manifest that the cluster's
// metadata records, and may be outdated or empty after a recovery. clusterID is empty if it is unknown.
//
// The result is nil only if the store has responded and the cluster has no archive. A store that lacks the head is an
// error, because it may be a directory that is not mounted.
func OpenForRepair(ctx context.Context, s store.Store, clusterID, head string) (*Archive, error) {
	a, err := OpenToContinue(ctx, s)
	number, _, _ := ParseManifestName(head)
	switch {
	case errors.Is(err, ErrNoArchive) && head == "":
		return nil, nil
	case errors.Is(err, ErrNoArchive), err == nil && a.Highest < number:
		return nil, fmt.Errorf("the store lacks manifest %d of this cluster; check that its file system is mounted",
			number)
	case err != nil:
		return nil, err
	case a.Number() == 0:
		return nil, a.noUsableManifest()
	}
	isForeign := clusterID != "" && a.ClusterID() != clusterID
	if isForeign && head == "" {
		return nil, nil
	}
	if !isForeign && (head == "" || a.Number() <= number || len(a.state.Forks) == 0) {
		return a, nil
	}
	// After a fork, the same offsets and leader epochs can name the records of a restored cluster or of a copy.
	own, err := LoadCatalog(ctx, s, &archivepb.Reference{Name: head})
	if err != nil {
		return nil, err
	}
	if isForeign || a.lastFork() > own.lastFork() {
		a.Catalog = own
		a.IsForked = !isForeign
	}
	return a, nil
}

// OpenOwnBranch is OpenForRepair for the records of a cluster with the given metadata. If the cluster may have forked,
// the result has nothing of the other branch.
func OpenOwnBranch(ctx context.Context, s store.Store, image *metadata.Image) (*Archive, error) {
	return OpenBranch(ctx, s, image, image.Archive.MayHaveForked())
}

// OpenBranch is OpenOwnBranch for a caller that knows better than the metadata whether the cluster may have forked.
func OpenBranch(ctx context.Context, s store.Store, image *metadata.Image, mayHaveForked bool) (*Archive, error) {
	state := image.Archive
	a, err := OpenForRepair(ctx, s, image.ClusterID, state.Head)
	if a != nil && mayHaveForked && IsUnknownManifest(state.Head, state.Writers, a.Head().GetName()) {
		if err := a.EndAt(ctx, state.Head); err != nil {
			return nil, err
		}
	}
	return a, err
}

// EndAt makes the archive ignore the manifests after a head, which may be empty.
func (a *Archive) EndAt(ctx context.Context, head string) (err error) {
	if head == "" {
		a.Catalog = NewCatalog()
	} else {
		a.Catalog, err = LoadCatalog(ctx, a.Store, &archivepb.Reference{Name: head})
	}
	return err
}

// lastFork returns the first point of the newest fork, or 0.
func (c *Catalog) lastFork() uint64 {
	if n := len(c.state.Forks); n > 0 {
		return c.state.Forks[n-1].FirstPoint
	}
	return 0
}

// HasContinuedEmpty reports whether the newest point shows that a later leader has served a partition without any of
// its archived records. An empty log uploads nothing, so those records are not retired yet.
func (c *Catalog) HasContinuedEmpty(id ident.TopicPartition) bool {
	p := c.partitions[id]
	at := p.GetPosition()
	if at == nil || at.Incomplete || at.Excluded || at.Start < at.End || len(p.Current) == 0 {
		return false
	}
	end := rangeOf(p.Current).End
	return at.End < end && at.LeaderEpoch > logstate.EpochAt(epochsOf(p.Current), end-1)
}

// Extent is what a catalog says about the records of one partition.
type Extent struct {
	// Range has the offsets of the current log that the partition has not deleted.
	Range
	// DeletedBelow is the log start offset that a point proves. It is below First if the archive lacks older records.
	DeletedBelow int64
	Epochs       []logstate.EpochEntry
	// LastEpoch is the last of Epochs or, without records, the partition's leader epoch at the newest point.
	LastEpoch int32
	// CleanedUpTo is the offset below which the log may lack tombstones.
	CleanedUpTo int64
	// UsedEnd is the offset after the last one that is known to have been committed. It is at least End.
	UsedEnd int64
	// UploaderEpoch is the leader epoch of the last upload, or 0 if there has been none since a fork.
	UploaderEpoch int32
}

// Extent describes a partition without a request. The zero value means that the archive knows nothing of it. The
// incarnation 0 matches any.
func (c *Catalog) Extent(id ident.TopicPartition, incarnation uint64) (e Extent) {
	p := c.entryOf(id, incarnation)
	// Until a fork has a point, the positions are those of the history that it has left.
	if at := p.GetPosition(); at != nil && !c.IsForking() && IsSameIncarnation(at.Incarnation, incarnation) {
		e.UsedEnd = max(at.End, at.KnownEnd)
		e.LastEpoch = at.LeaderEpoch
		if !at.Incomplete && !at.Excluded {
			e.Range = Range{First: at.Start, End: at.Start}
			e.DeletedBelow = at.Start
		}
	}
	if len(p.GetCurrent()) == 0 {
		return e
	}
	archived := rangeOf(p.Current)
	e.First = max(archived.First, p.MinStart)
	e.DeletedBelow = max(min(e.DeletedBelow, e.First), p.MinStart)
	e.End = max(archived.End, e.First)
	e.CleanedUpTo = p.MinEnd
	e.UploaderEpoch = p.UploaderEpoch
	e.UsedEnd = max(e.UsedEnd, e.End)
	if e.First < e.End {
		e.Epochs = logstate.TrimEpochs(epochsOf(p.Current), e.First, e.End)
		e.LastEpoch = logstate.EpochAt(e.Epochs, e.End-1)
	}
	return e
}
