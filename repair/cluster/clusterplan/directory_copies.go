package clusterplan

import (
	"cmp"
	"context"
	"encoding/hex"

	"chronik.dev/chronik/broker/api/stats"
	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/refill"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/holding"
	"chronik.dev/chronik/broker/storage/inventory"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/repair"
	"chronik.dev/chronik/repair/cluster/quorum"
)

// heldCopy is a copy of a partition, as a node reports it.
type heldCopy struct {
	holding.Replica
	State coordinatorState `json:"state,omitzero"`
}

// readHoldings describes the replicas in the directory as the steps of a request leave it.
func (d *directory) readHoldings(base vfs.FS, r *request) ([]*heldCopy, error) {
	drafted, err := d.draft(base, r)
	if err != nil {
		return nil, err
	}
	replicas, err := holding.ReadDirectory(drafted.after, d.path, r.Wanted, holdsState)
	return reportHoldings(r, replicas), err
}

// reportHoldings adds what must be read from the batches of the replicas.
func reportHoldings(r *request, replicas []*holding.Replica) []*heldCopy {
	copies := make([]*heldCopy, len(replicas))
	for i, replica := range replicas {
		if replica == nil {
			continue
		}
		if r.Wanted[i].HasRival {
			replica.AddFirstCRCs()
		}
		copies[i] = &heldCopy{Replica: *replica}
		if topic := r.Wanted[i].Topic; holdsState(topic) && !r.IsBrief {
			reader := &stateReader{topic: topic}
			_ = replica.Read(replica.Start, reader.add) // the loss of a damaged log is stated anyway
			copies[i].State = reader.finish(false)
		}
	}
	return copies
}

// archiveLocation identifies the archive of a cluster in a store; see archive.OpenForRepair.
type archiveLocation struct {
	ClusterID string `json:"cluster_id"`
	Head      string `json:"head"`
	// EndsAtHead means that the manifests after Head may be those of another branch, unless Writers explain them.
	EndsAtHead bool     `json:"ends_at_head,omitempty"`
	Writers    []string `json:"writers,omitempty"`
}

// lack is what the replicas of a partition have and lack together.
type lack struct {
	Topic string                      `json:"topic"`
	Log   refill.Log                  `json:"log"`
	Holes inventory.Offsets           `json:"holes,omitempty"`
	Open  []inventory.OpenTransaction `json:"open,omitempty"`
}

// offer is what a source outside the cluster has for a lack. Its State is that of the records after Keep.
type offer struct {
	heldCopy
	Keep int64 `json:"keep"` // see refill.Offer

	MissingHistory inventory.Offsets `json:"missing_history,omitempty"`
}

// openStore returns the store of the node's archive, or nil if its settings name none.
func (d *directory) openStore() (store.Store, error) {
	return repair.OpenArchiveStore(d.fs, d.path, d.settings, d.archive)
}

// openArchive returns nil if there is no archive, or if at is nil.
func (d *directory) openArchive(ctx context.Context, at *archiveLocation, resp *response) (*archive.Archive, error) {
	if at == nil {
		return nil, nil
	}
	s, err := d.openStore()
	if err != nil || s == nil {
		resp.LacksArchiveURL = true
		return nil, err
	}
	a, err := archive.OpenForRepair(ctx, s, at.ClusterID, at.Head)
	if a != nil && at.EndsAtHead && archive.IsUnknownManifest(at.Head, at.Writers, a.Head().GetName()) {
		if err := a.EndAt(ctx, at.Head); err != nil {
			return nil, err
		}
	}
	if a != nil {
		resp.Manifest = a.Highest
		resp.Head = a.Head().GetName()
		resp.IsForked = a.IsForked
		resp.Point = a.Summary().NewestWhole.Number
		a.OnDamage = func(damage archive.Damage) { resp.DamagedPack = damage.Object }
	}
	return a, err
}

// findOffers answers opOffers.
func (d *directory) findOffers(ctx context.Context, r *request, resp *response) error {
	a, err := d.openArchive(ctx, r.Archive, resp)
	if err != nil {
		return err
	}
	sources := refill.NewSources(a, d.fs, d.path)
	resp.Offers = make([]*offer, len(r.Lacks))
	for i := 0; i < len(r.Lacks) && !sources.IsEmpty(); i++ {
		source, err := sources.Offer(ctx, r.Lacks[i].Log)
		if err != nil {
			return err
		}
		if source.Origin == "" {
			continue
		}
		resp.Offers[i] = describeOffer(source)
		if r.IsBrief {
			continue
		}
		if err := resp.Offers[i].read(source, &r.Lacks[i]); err != nil {
			return err
		}
		l := r.Lacks[i].Log
		if resp.Offers[i].MissingHistory, err = refill.FindMissingHistory(ctx, a, l.ID, l.History); err != nil {
			return err
		}
	}
	return nil
}

func describeOffer(source *refill.Offer) *offer {
	o := &offer{Keep: source.Keep}
	o.Copy = inventory.Copy{
		Place: inventory.InArchive, Node: -1, Epochs: source.Epochs, Start: source.Start, End: source.End,
		HighWatermark: source.UsedEnd,
	}
	if source.Origin == refill.FromKafka {
		o.Place = inventory.InKafkaFiles
	}
	if source.First > source.Start {
		o.Holes = append(o.Holes, holding.NewHole(source.Start, source.First))
	}
	return o
}

// read reads the batches that the node would copy, so that the plan promises none that is damaged.
func (o *offer) read(source *refill.Offer, l *lack) error {
	for _, hole := range l.Holes.Within(inventory.Range{First: source.First, End: min(source.Keep, source.End)}) {
		coverage, err := source.Read(hole.First, hole.End)
		if err != nil {
			return err
		}
		for _, filler := range coverage.Fillers {
			o.Fillers = o.Fillers.With(inventory.Range(filler))
		}
		for _, missing := range coverage.Missing {
			o.Holes = append(o.Holes, inventory.Hole{Range: inventory.Range(missing)})
		}
	}
	o.Open = where(l.Open, func(t inventory.OpenTransaction) bool { return t.First < source.Keep })
	reader := &stateReader{topic: l.Topic}
	missing, err := holding.ReadPieces(source, max(source.Keep, source.First), source.End,
		func(h *batch.Header, raw []byte) bool { return o.Observe(h, raw) && reader.add(h, raw) })
	o.Holes = append(o.Holes, missing...)
	o.State = reader.finish(true)
	return err
}

// listArchived answers opArchived.
func (d *directory) listArchived(ctx context.Context, r *request, resp *response) error {
	a, err := d.openArchive(ctx, r.Archive, resp)
	if err != nil || a == nil {
		return err
	}
	newest, err := a.GetNewestMetadata(ctx)
	if err != nil {
		return err
	}
	for _, t := range newest.GetTopics() {
		for index, p := range t.Partitions {
			replica := quorum.Replica{
				Topic: t.Name, TopicID: hex.EncodeToString(t.Id), Partition: int32(index), Epoch: -1,
				RaftIndex: max(p.Index, t.Index), Problem: "only the archive has it",
			}
			extent := a.Extent(inventory.ParseID(replica.TopicID, replica.Partition), 0)
			replica.HighestEpoch = extent.LastEpoch
			resp.Archived = append(resp.Archived, replica)
			resp.Ends = append(resp.Ends, stats.LogEnd{
				TopicID: replica.TopicID, Partition: replica.Partition, Epoch: extent.LastEpoch, Offset: extent.UsedEnd,
			})
		}
	}
	if resp.KnownMetadata, err = a.ReadKnownMetadata(ctx); err != nil {
		return err
	}
	resp.ArchivedTopics, err = refill.ListArchivedTopics(ctx, a)
	return err
}

// watchArchive answers opWatchArchive.
func (d *directory) watchArchive(ctx context.Context, r *request, resp *response) error {
	s, err := d.openStore()
	if s != nil && err == nil {
		resp.IsArchiveWritten, err = archive.WatchForWriter(ctx, s, cmp.Or(r.Silence, archive.BusySilence))
	}
	return err
}

// findArchiveOwner answers opArchiveOwner.
func (d *directory) findArchiveOwner(ctx context.Context) (string, error) {
	s, err := d.openStore()
	if err != nil {
		return "", err
	}
	return repair.FindArchivedClusterID(ctx, s, d.fs, d.path), nil
}
