package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/archivepb"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/startup"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/tick"
)

// If all nodes go back to snapshots, their disks agree with each other, and only the archive knows better. A node
// therefore asks its store before it registers. This file gathers that evidence.

// archiveQuery asks for the store's newest manifest while the node recovers its directory.
type archiveQuery struct {
	listing   atomic.Pointer[archiveListing] // the result of the latest attempt
	attempted chan struct{}                  // closed after the first attempt
	cancel    context.CancelFunc
	isAwaited atomic.Bool // the startup waits for the store
	hasPlan   atomic.Bool // a plan has replaced the comparison, and has stated the loss
}

type archiveListing struct {
	newest string // the name of a manifest, or empty
	err    error
}

var (
	errStoreSilent = errors.New("the store has not responded")
	errStoreEmpty  = errors.New("the store has no manifest; check that its file system is mounted")
)

// startArchiveQuery asks until the store responds, because a host that boots may get its network or its mounts late.
func (b *Broker) startArchiveQuery() {
	if b.archiver == nil {
		return
	}
	ctx, cancel := context.WithCancel(b.life.Alive())
	q := &archiveQuery{attempted: make(chan struct{}), cancel: cancel}
	q.listing.Store(&archiveListing{err: errStoreSilent})
	b.archiveQuery = q
	ask := func() {
		listed, err := archive.NewestManifests(ctx, b.archiver.Store)
		listing := &archiveListing{err: err}
		if len(listed) > 0 {
			listing.newest = listed[0].Name
		}
		q.listing.Store(listing)
	}
	go func() {
		ask()
		close(q.attempted)
		for q.listing.Load().newest == "" && tick.Sleep(ctx, rollbackPause) {
			ask()
		}
	}()
}

// awaitListing returns the latest result. It waits a moment for the first one.
func (q *archiveQuery) awaitListing(ctx context.Context) *archiveListing {
	select {
	case <-q.attempted:
	case <-time.After(rollbackPause):
	case <-ctx.Done():
	}
	return q.listing.Load()
}

// archiveFinding is the result of one comparison with the archive.
type archiveFinding struct {
	state  startup.Archive
	detail string // the evidence, or why there is none
}

const laterArchive = "the archive is newer than the disks of all nodes"

var foundLaterArchive = archiveFinding{startup.HasLaterMetadata, laterArchive}

// comparisonTimeout limits the first attempt to read the manifests and the catalog of a store that responds.
const comparisonTimeout = 10 * time.Second

// askArchive compares the node with the archive once. It returns with current metadata, and fails only if ctx ends.
func (b *Broker) askArchive(ctx context.Context, timeout time.Duration) (found archiveFinding, _ error) {
	if err := b.awaitCurrentMetadata(ctx); err != nil {
		return found, err
	}
	q, work := b.archiveQuery, b.ReadFollowUp()
	// A plan has compared the nodes with the archive, or has the consent to do without it.
	if q != nil && work != nil && (work.ArchiveManifest > 0 || work.WithoutArchive) {
		q.hasPlan.Store(true)
		return found, nil
	}
	switch image := b.Image(); {
	case image.Archive.IsRolledBack():
		return foundLaterArchive, nil
	case !image.Archive.FollowsHead() || image.Restore != nil:
		// After a departure or during a restore, later manifests may be of a branch that the cluster has left.
		return found, nil
	case q == nil:
		return archiveFinding{startup.Unconfigured, "chronik.archive.url is not set"}, nil
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	found, cause := b.compareWithArchive(limited, q.awaitListing(ctx))
	if cause != nil {
		found = archiveFinding{startup.Silent, cause.Error()}
	} else if found.state == startup.Agrees {
		found = b.findShortLog(limited)
	}
	// Another node may have marked the metadata meanwhile, with an entry that hides the evidence from this one.
	err := b.awaitCurrentMetadata(ctx)
	if b.Image().Archive.IsRolledBack() {
		found = foundLaterArchive
	} else if b.Image().Archive.HasDeparted && found.state != startup.HasLaterLogs {
		found = archiveFinding{}
	}
	return found, err
}

// compareWithArchive compares the node with the newest manifests. An error says why that is not possible.
func (b *Broker) compareWithArchive(ctx context.Context, l *archiveListing) (found archiveFinding, _ error) {
	switch {
	case l.err != nil:
		return found, l.err
	case l.newest == "" && !b.home.IsStoreNew():
		return found, errStoreEmpty
	}
	number, _, _ := archive.ParseManifestName(l.newest)
	ownNumber, _, _ := archive.ParseManifestName(b.startupImage.Archive.Head)
	if number <= ownNumber {
		return found, nil
	}
	// The metadata is read after the store, so a cluster that is writing has at most one manifest to commit.
	if err := b.awaitCurrentMetadata(ctx); err != nil {
		return found, err
	}
	switch {
	case archive.IsAhead(b.Image().Archive, l.newest):
		// The manifest of another cluster says nothing about the offsets of this one, whose backup stops.
		m, err := archive.GetManifest(ctx, b.archiver.Store, &archivepb.Reference{Name: l.newest})
		if err != nil || m.ClusterId == b.ClusterID() {
			return foundLaterArchive, nil
		}
		return found, nil
	case ownNumber == 0 || b.Image().Archive.HasDeparted:
		return found, nil // this node has just joined, or another one serves
	}
	unseen, err := b.readManifests(ctx, ownNumber+1, min(number, ownNumber+maxUnseenManifests))
	if err != nil {
		return found, err
	}
	return b.compareWithManifests(ctx, unseen)
}

// maxUnseenManifests covers two minutes of a busy cluster. The checkpoints of the other nodes reveal a longer rollback.
const maxUnseenManifests = 24

// readManifests reads a range of manifests concurrently, and leaves out the damaged ones.
func (b *Broker) readManifests(ctx context.Context, first, last uint64) ([]archive.Manifest, error) {
	listed, err := archive.ListManifests(ctx, b.archiver.Store, first, last)
	if err != nil {
		return nil, err
	}
	all, errs := make([]archive.Manifest, len(listed)), make([]error, len(listed))
	var reads sync.WaitGroup
	for i, entry := range listed {
		reads.Go(func() {
			all[i], errs[i] = archive.GetManifest(ctx, b.archiver.Store, &archivepb.Reference{Name: entry.Name})
		})
	}
	reads.Wait()
	isForeign := func(m archive.Manifest) bool { return m.GetClusterId() != b.ClusterID() }
	return slices.DeleteFunc(all, isForeign), cmp.Or(slices.DeleteFunc(errs, archive.IsCertainDamage)...)
}

// compareWithManifests examines the manifests after this node's own head, which its absence or an ordinary crash can
// also explain.
func (b *Broker) compareWithManifests(ctx context.Context, unseen []archive.Manifest) (found archiveFinding, _ error) {
	marks := datadir.ReadRefills(b.env.FS, b.env.Dir.Path())
	head, _, _ := archive.ParseManifestName(b.Image().Archive.Head)
	var uncommitted *archivepb.Reference // the newest metadata after the cluster's head
	var lacking uint64                   // a manifest with records that this node lacks
	for _, m := range unseen {
		for _, change := range m.Changes {
			if m.Number > head {
				uncommitted = cmp.Or(change.GetPoint().GetMetadata(), uncommitted)
			}
			if upload := change.GetExtend(); upload != nil && b.lacksUpload(upload, marks) {
				lacking = m.Number
			}
		}
	}
	if uncommitted != nil {
		archived, err := archive.GetMetadata(ctx, b.archiver.Store, uncommitted)
		if err != nil && !archive.IsCertainDamage(err) {
			return found, err
		}
		if err == nil && archived.Index > b.Image().LastCommand {
			return foundLaterArchive, nil
		}
	}
	switch {
	case lacking == 0:
		return found, nil
	case len(b.Image().Brokers) <= 1:
		return foundLaterArchive, nil
	}
	evidence := fmt.Sprintf("manifest %d of the archive has records that this node lacks", lacking)
	return archiveFinding{startup.HasLaterLogs, evidence}, nil
}

// lacksUpload reports whether a replica in the ISR lacks archived records, and nothing but a rollback explains that.
func (b *Broker) lacksUpload(upload *archivepb.Extension, marks datadir.Refills) bool {
	id := upload.Key.ID()
	t, p := node.PartitionByID(b.Image(), id)
	if p == nil || t.Mirror != nil || !slices.Contains(p.ISR, b.env.NodeID) {
		return false
	}
	if marks[id].Pending != nil || len(marks[id].Removals) > 0 || p.UncleanEpoch > upload.LeaderEpoch {
		return false
	}
	if l := b.logs.OpenLog(id); l != nil {
		return l.LogEnd() < upload.Span.GetEnd()
	}
	// The reconciler has yet to open a partition whose creation this node has only now learned of.
	return p.Index > b.meta.RecoveredIndex() && upload.Span.GetEnd() > 0
}
