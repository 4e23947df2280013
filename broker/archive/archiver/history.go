package archiver

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/archivepb"
	"chronik.dev/chronik/broker/archive/archiver/archiverpb"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/ident"
)

// maxHistoryUploads keeps a response within the limit for messages between nodes.
const maxHistoryUploads = 2000

// historyExchange holds what the nodes tell each other about histories. Its lock precedes that of the headReader.
type historyExchange struct {
	mu sync.Mutex
	// unlisted has the packs of this node that no manifest lists yet. They are reported only to the writer under which
	// they were written, because a take-over may have moved the archive since.
	unlisted []*archivepb.HistoryUpload
	writer   string
	lowDisks map[int32]time.Time // when each node last reported a low disk
}

// ViewCatalogs calls visit with the catalogs as of the two newest manifests, unless no head has been read yet. visit
// must not block, and may keep only histories and positions.
func (a *Archiver) ViewCatalogs(visit func(head, confirmed *archive.Catalog)) { a.heads.view(visit) }

// ReadHead reads the head that the metadata records, if it is new.
func (a *Archiver) ReadHead(ctx context.Context) error { return a.heads.catchUp(ctx) }

// CheckOwnership returns an error unless the store has this cluster's head, and no other cluster has continued it.
func (a *Archiver) CheckOwnership(ctx context.Context) error {
	for {
		state := a.Image().Archive
		err := checkBeforeWriting(ctx, a.Store, state)
		if _, isStopped := errors.AsType[*StopError](err); !isStopped || a.Image().Archive == state {
			return err
		}
	}
}

// KeyIDs is store.KeyIDs for the node's archive.
func (a *Archiver) KeyIDs() []uint64 { return store.KeyIDs(a.bare) }

// HistoryIndex returns the history packs of a partition. a may be nil. It makes no request.
func (a *Archiver) HistoryIndex(id ident.TopicPartition) (h archive.History, err error) {
	if a == nil {
		return h, errors.New("this node has no chronik.archive.url")
	}
	err = errors.New("this node has not read the newest manifest yet")
	a.heads.view(func(head, _ *archive.Catalog) { h, err = head.History(id), nil })
	return h, err
}

// hasKeyOf reports whether an object is a listed history pack that was encrypted with a key of this node.
func (a *Archiver) hasKeyOf(name string) bool {
	id, offsets, ok := archive.ParseHistoryName(name)
	if !ok {
		return false
	}
	h, _ := a.HistoryIndex(id) // after an error, it has no packs
	return slices.ContainsFunc(h.Within(offsets), func(p *archivepb.HistoryPack) bool {
		return p.Name == name && slices.Contains(a.KeyIDs(), p.KeyId)
	})
}

// ListHistory has the next manifest list a history pack. writer is the archive's writer from before the pack's upload.
func (a *Archiver) ListHistory(writer string, u *archivepb.HistoryUpload) {
	x := &a.histories
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.writer != writer {
		x.writer = writer
		x.unlisted = nil
	}
	x.unlisted = append(x.unlisted, u)
}

// UnlistedHistory returns the uploads of ListHistory that a manifest may still list.
func (a *Archiver) UnlistedHistory() []*archivepb.HistoryUpload {
	x := &a.histories
	x.mu.Lock()
	defer x.mu.Unlock()
	image := a.Image()
	a.heads.view(func(head, _ *archive.Catalog) {
		x.unlisted = slices.DeleteFunc(x.unlisted, func(u *archivepb.HistoryUpload) bool {
			return x.writer != image.Archive.Writer() || !isFromLeader(image, u) || head.ListsHistory(u)
		})
	})
	return slices.Clone(x.unlisted)
}

// forgetUnlisted makes the leaders write the packs again that no manifest lists yet.
func (x *historyExchange) forgetUnlisted() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.unlisted = nil
}

// DeleteHistoryStep returns the command that deletes the records of an existing partition before an offset.
func DeleteHistoryStep(image *metadata.Image, id ident.TopicPartition, before int64) advice.Step {
	return advice.Command("topic delete-records", image.TopicsByID[id.TopicID].ClientName()).
		Flag("--partition", id.Partition).Flag("--before", before)
}

// isFromLeader reports whether an upload is of the partition's current leader epoch, and its history still exists.
func isFromLeader(image *metadata.Image, u *archivepb.HistoryUpload) bool {
	id := u.Key.ID()
	return image.Archive.HasHistory(id) &&
		image.TopicsByID[id.TopicID].Partitions[id.Partition].LeaderEpoch == u.LeaderEpoch
}

// ReportLowDisk tells the other nodes that this one needs space, and waits briefly for that.
func (a *Archiver) ReportLowDisk(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, a.Timing.Point)
	defer cancel()
	request := &archiverpb.Request{Body: &archiverpb.Request_LowDisk{LowDisk: &archiverpb.LowDisk{Node: a.NodeID}}}
	var wg sync.WaitGroup
	for _, node := range liveNodes(a.Image()) {
		wg.Go(func() { _, _ = a.call(ctx, node, request) }) // the report is repeated while the disk is low
	}
	wg.Wait()
}

func (x *historyExchange) noteLowDisk(node int32) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.lowDisks[node] = time.Now()
}

// HasLowDisk reports whether a node, which may be this one, has recently called ReportLowDisk.
func (a *Archiver) HasLowDisk(node int32) bool {
	a.histories.mu.Lock()
	defer a.histories.mu.Unlock()
	return time.Since(a.histories.lowDisks[node]) < 2*a.Timing.Manifest
}

// historyStateIn returns the history of a partition as a point records it, or nil.
func historyStateIn(image *metadata.Image, id ident.TopicPartition) *archivepb.HistoryState {
	h, exists := image.Archive.Histories[id]
	if !exists {
		return nil
	}
	return archive.EncodeHistoryState(h, image.Archive.IsUndeleting(id))
}

func isSameHistory(a, b *archivepb.HistoryState) bool { return a == b || proto.Equal(a, b) }

// addHistoryUploads lists the history packs of a node.
func (s *session) addHistoryUploads(uploads []*archivepb.HistoryUpload) {
	for _, u := range uploads {
		if isFromLeader(s.Image(), u) && s.draft.AddHistory(u) {
			s.hasNews = true
		}
	}
}

// endHistories adds the histories that have ended to the draft. A point that still has one would cancel its end, so
// they wait for the points that were taken before image.
func (s *session) endHistories(image *metadata.Image) {
	for id, isPurged := range image.Archive.EndedHistories {
		if !s.ended[id] && !s.points.queue.hasHistory(id) && s.consumed[id].GetHistory() == nil {
			s.draft.EndHistory(id, isPurged)
			s.ended[id] = true
		}
	}
}

// forgetEndedHistories removes the ends that the head records from the metadata.
func (s *session) forgetEndedHistories(ctx context.Context) error {
	var changes []*metapb.HistoryChange
	for id := range s.ended {
		changes = append(changes, metadata.NewHistoryChange(metapb.HistoryChange_FORGET, id, metadata.History{}))
	}
	clear(s.ended)
	return s.ChangeHistories(ctx, changes)
}

// ChangeHistories commits any number of changes, and ignores their rejections.
func (a *Archiver) ChangeHistories(ctx context.Context, changes []*metapb.HistoryChange) (err error) {
	for part := range slices.Chunk(changes, metadata.MaxHistoryChanges) {
		err = cmp.Or(err, a.Commit(ctx, &metapb.ChangeHistories{Changes: part}))
	}
	return err
}

// mayPrune reports whether the archive may drop what has left the window. An undelete may need those records.
func (a *Archiver) mayPrune() bool { return a.MayDelete() && len(a.Image().Archive.Undeletes) == 0 }

// pruneHistories drops the history packs that were released a window ago.
func (s *session) pruneHistories() {
	if s.mayPrune() {
		state := s.Image().Archive
		s.draft.PruneHistories(func(id ident.TopicPartition) int64 { return state.LogStart(id, math.MaxInt64) })
	}
}
