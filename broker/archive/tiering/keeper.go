package tiering

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"
	"time"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/archivepb"
	"chronik.dev/chronik/broker/archive/archiver"
	"chronik.dev/chronik/broker/cluster/serving"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/tick"
	"chronik.dev/chronik/internal/waitlock"
)

// workers is how many partitions are uploaded at a time. The pool limits the memory of their packs.
const workers = 8

// Keeper maintains the histories of the partitions that its node leads.
type Keeper struct {
	*node.Parts
	leaders  *serving.LeaderLogs
	marks    *serving.RefillMarks
	archiver *archiver.Archiver // nil if the node has no archive
	now      func() time.Time
	health   health

	// Only Run and its workers use these fields.
	selection
	led     map[ident.TopicPartition]*progress
	pool    *archive.PackPool
	backoff putBackoff

	observedHead string // see observeCatalog
}

// progress is what a leader remembers of a partition during one leader epoch.
type progress struct {
	log    *partition.Log
	epoch  int32
	branch uint32
	// firstSeenMs has the segments whose timestamps were in the future, by their ends.
	firstSeenMs map[int64]int64
	uploadProgress
	undeleteProgress
	repairProgress
	eraseProgress
	unclaimedProgress
}

// New creates the keeper of a node. backup is nil if the node has no archive.
func New(
	p *node.Parts, leaders *serving.LeaderLogs, marks *serving.RefillMarks, backup *archiver.Archiver,
	now func() time.Time,
) *Keeper {
	return &Keeper{Parts: p, leaders: leaders, marks: marks, archiver: backup, now: now, pool: archive.NewPackPool()}
}

// Run does a round each second, and more while there is a backlog, until the node closes.
func (k *Keeper) Run() {
	ctx := k.Life.Draining()
	if k.archiver == nil {
		for tick.Sleep(ctx, tick.Until(archiver.DefaultTiming.Point)) {
			k.endUnusedHistories(ctx)
		}
		return
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { k.watchReplicas(ctx) })
	for hasBacklog := false; ctx.Err() == nil; hasBacklog = k.Life.IsReady() && k.runRound(ctx) {
		if !hasBacklog {
			tick.Sleep(ctx, tick.Until(k.archiver.Timing.Point))
		}
	}
}

// isUnused reports whether the history of a replica's partition may end, because it is empty and nothing extends it.
func isUnused(image *metadata.Image, t *metadata.Topic, l *partition.Log) bool {
	id := node.ReplicaID(l)
	h, exists := image.Archive.Histories[id]
	return exists && h.IsEmpty() && l.LocalStart() >= h.Start && !t.IsTiered() && !image.Archive.IsUndeleting(id)
}

// endUnusedHistories is the round of a node without an archive. Retention applies again when a history has ended.
func (k *Keeper) endUnusedHistories(ctx context.Context) {
	if !k.Life.IsReady() || len(k.Meta.Image().Archive.Histories) == 0 || !k.Deletions.MayDelete() {
		return
	}
	k.selectTopics(k.Meta.Image())
	command := &metapb.ChangeHistories{}
	for topic, l := range k.replicasOf(k.topics) {
		id := node.ReplicaID(l)
		if _, err := k.leaders.Lookup(topic, id.Partition); err != nil {
			continue
		}
		if start := k.image.Archive.Histories[id].Start; l.LocalStart() < start {
			l.DeleteRecords(start, func(int64, error) {})
		} else if isUnused(k.image, topic, l) && len(command.Changes) < metadata.MaxHistoryChanges {
			change := metadata.NewHistoryChange(metapb.HistoryChange_END, id, metadata.History{})
			change.LeaderEpoch = uint32(topic.Partitions[id.Partition].LeaderEpoch)
			command.Changes = append(command.Changes, change)
		}
	}
	if len(command.Changes) > 0 {
		_, _ = k.commit(ctx, command) // the next round repeats it after an error
	}
}

// needsHistory reports whether the closed segments of a topic go to the archive. The source of a mirror decides what
// its topics keep, and a write-back reads the local log.
func needsHistory(t *metadata.Topic) bool {
	isLinked := t.Mirror != nil && t.Mirror.State != metadata.Promoted && t.Mirror.State != metadata.Detached
	isRestoring := t.Feed != nil || (t.Hidden != nil && t.Hidden.Restoring)
	return t.IsTiered() && !t.Internal && !isLinked && !isRestoring
}

// selection has the topics of an image that have history, or need one.
type selection struct {
	image  *metadata.Image
	topics []*metadata.Topic
}

func (s *selection) selectTopics(image *metadata.Image) {
	if image == s.image {
		return
	}
	s.image = image
	s.topics = nil
	for _, t := range image.TopicsByID {
		if needsHistory(t) || image.HasHistory(t) {
			s.topics = append(s.topics, t)
		}
	}
}

// selectUnclaimed adds the topics of which only the archive knows a history to the selection.
func (k *Keeper) selectUnclaimed() {
	k.health.mu.Lock()
	defer k.health.mu.Unlock()
	for id := range k.health.unclaimed {
		if t := k.image.TopicsByID[id.TopicID]; t != nil && !slices.Contains(k.topics, t) {
			k.topics = append(k.topics, t)
		}
	}
}

// replicasOf returns the open replicas that this node has of the given topics.
func (k *Keeper) replicasOf(topics []*metadata.Topic) iter.Seq2[*metadata.Topic, *partition.Log] {
	return func(yield func(*metadata.Topic, *partition.Log) bool) {
		for _, t := range topics {
			for index := range int32(len(t.Partitions)) {
				l := k.Logs.OpenLog(ident.TopicPartition{TopicID: t.ID, Partition: index})
				if l != nil && !yield(t, l) {
					return
				}
			}
		}
	}
}

// round is one pass over the partitions.
type round struct {
	*Keeper
	ctx      context.Context
	deadline time.Time // after which no further pack is begun
	// These functions run at most once, for the first partition that needs them.
	openBackup      func() (*archive.Archive, error)
	confirmDropping func() (struct{}, error)
}

// runRound reports whether the round has left work that the next one can do at once.
func (k *Keeper) runRound(ctx context.Context) (hasBacklog bool) {
	headErr := k.archiver.ReadHead(ctx)
	k.selectTopics(k.Meta.Image())
	k.observeCatalog()
	k.selectUnclaimed()
	if len(k.topics) == 0 {
		k.led = nil
		k.pool.Shrink(0)
		k.health.recordRound(nil, nil)
		return false
	}
	// The archiver reports these failures.
	if headErr != nil || !k.archiver.MayWrite() {
		return false
	}
	r := &round{Keeper: k, ctx: ctx, deadline: time.Now().Add(4 * k.archiver.Timing.Point)}
	r.openBackup = runOnce(r.cloneArchive)
	r.confirmDropping = runOnce(func() (struct{}, error) { return struct{}{}, r.checkDropping() })
	tasks, ok := r.listTasks()
	if !ok {
		return false
	}
	r.runTasks(tasks)
	var changes []*metapb.HistoryChange
	var err error
	isIdle := true
	for _, t := range tasks {
		changes = append(changes, t.changes...)
		hasBacklog = hasBacklog || t.hasBacklog
		isIdle = isIdle && len(t.uploaded) == 0
		if err == nil && t.err != nil && t.log.Err() == nil {
			err = fmt.Errorf("%s: %w", t.log.Name(), t.err)
		}
	}
	if isIdle && !hasBacklog {
		k.pool.Shrink(0)
	}
	err = cmp.Or(k.archiver.ChangeHistories(ctx, changes), err)
	if ctx.Err() == nil && k.health.recordRound(tasks, err) {
		k.Logger.Warn("records cannot be moved to the archive; retrying", "error", err)
	}
	return hasBacklog && err == nil
}

// runOnce is sync.OnceValues for a function that waits for the network.
func runOnce[T any](run func() (T, error)) func() (T, error) {
	var mu waitlock.Mutex
	once := sync.OnceValues(run)
	return func() (T, error) {
		mu.Lock()
		defer mu.Unlock()
		return once()
	}
}

func (r *round) cloneArchive() (*archive.Archive, error) {
	a := &archive.Archive{Catalog: archive.NewCatalog(), Store: r.archiver.Store}
	r.archiver.ViewCatalogs(func(head, _ *archive.Catalog) { a.Catalog = head.Clone() })
	if a.Number() == 0 {
		return nil, errors.New("the newest manifest has not been read")
	}
	// Every pack is missing from a store that is not the archive, and that is no loss.
	return a, r.archiver.CheckOwnership(r.ctx)
}

// task is the work on one partition in one round.
type task struct {
	*round
	*progress
	id       ident.TopicPartition
	topic    *metadata.Topic
	settings config.Topic
	state    metadata.History
	exists   bool // the metadata has the state

	head, confirmed archive.History     // as of the two newest manifests
	position        *archivepb.Position // at the newest point
	backup          archive.Extent
	damage          []*archivepb.Damage      // of the whole archive
	checks          uint64                   // likewise
	unlisted        []*archivepb.HistoryPack // the uploads that a manifest may still list
	awaitsCopies    bool                     // some of them are of a repair or an undelete

	changes    []*metapb.HistoryChange
	hasBacklog bool
	err        error
}

// listTasks returns a task for each partition that this node leads. ok is false if the catalog is not that of
// the head in the metadata.
func (r *round) listTasks() (tasks map[ident.TopicPartition]*task, ok bool) {
	// The uploads are read before the catalog, so that a pack which is being listed is found in one of them.
	unlisted := r.archiver.UnlistedHistory()
	previous := r.led
	r.led = map[ident.TopicPartition]*progress{}
	tasks = map[ident.TopicPartition]*task{}
	for topic, l := range r.replicasOf(r.topics) {
		id := node.ReplicaID(l)
		assigned, p := &topic.Partitions[id.Partition], previous[id]
		if assigned.Leader != r.NodeID {
			continue
		}
		t := &task{round: r, id: id, topic: topic, settings: r.Meta.Config().Topic(topic.Configs)}
		t.state, t.exists = r.image.Archive.Histories[id]
		branch := t.state.Branches.CurrentID()
		if p == nil || p.log != l || p.epoch != assigned.LeaderEpoch || p.branch != branch {
			p = &progress{log: l, epoch: assigned.LeaderEpoch, branch: branch}
		} else if !t.exists {
			p = &progress{log: l, epoch: p.epoch, unclaimedProgress: p.unclaimedProgress}
		}
		r.led[id] = p
		t.progress = p
		if _, err := r.leaders.Lookup(topic, id.Partition); err == nil {
			tasks[id] = t
		}
	}
	for _, u := range unlisted {
		if t := tasks[u.Key.ID()]; t != nil {
			t.unlisted = append(t.unlisted, u.Pack)
			t.awaitsCopies = t.awaitsCopies || !slices.Contains(t.uploaded, u.Pack)
		}
	}
	r.archiver.ViewCatalogs(func(head, confirmed *archive.Catalog) {
		ok = head.Head().GetName() == r.image.Archive.Head && r.image.Archive.Writer() != ""
		summary := head.Summary()
		for id, t := range tasks {
			t.head = head.History(id)
			t.confirmed = confirmed.History(id)
			t.position = head.Position(id)
			t.backup = head.Extent(id, t.topic.Index)
			t.damage, t.checks = summary.Damage, summary.Checks
		}
	})
	return tasks, ok
}

// runTasks runs the tasks in random order, so that each gets its turn before the deadline of some round.
func (r *round) runTasks(tasks map[ident.TopicPartition]*task) {
	queue := make(chan *task, len(tasks))
	for _, t := range tasks {
		queue <- t
	}
	close(queue)
	var wg sync.WaitGroup
	for range min(workers, len(tasks)) {
		wg.Go(func() {
			for t := range queue {
				t.err = t.run()
			}
		})
	}
	wg.Wait()
}

func (t *task) run() error {
	isNeeded := needsHistory(t.topic) || t.image.Archive.IsUndeleting(t.id)
	_, isEnding := t.image.Archive.EndedHistories[t.id]
	listed := archive.Range{First: t.head.State.GetStart(), End: t.head.State.GetEnd()}
	switch {
	case !t.exists && isEnding:
		return nil
	case !t.exists && listed.First < listed.End:
		// The start of a new history would release its packs, and new uploads would replace them.
		err := t.releaseUnclaimed(listed)
		if isNeeded {
			return err
		}
		return nil
	case !t.exists && isNeeded:
		return t.begin()
	case !t.exists:
		return nil
	case t.log.LocalStart() < t.state.Start:
		// A deletion was committed, and has not reached this replica.
		t.log.DeleteRecords(t.state.Start, func(int64, error) {})
		return nil
	case isUnused(t.image, t.topic, t.log):
		if t.Deletions.MayDelete() {
			t.propose(metapb.HistoryChange_END, metadata.History{})
		}
		return nil
	}
	segments := t.listSegments()
	return cmp.Or(t.repair(), t.dropLocal(segments), t.undelete(), t.recoverDiscarded(), t.eraseDeleted(),
		t.upload(segments))
}

// begin gives the partition an empty history.
func (t *task) begin() error {
	if t.settings.Compact && !t.image.Archive.IsUndeleting(t.id) {
		return errors.New("a compacted topic cannot be tiered; change its cleanup.policy or remote.storage.enable")
	}
	// An earlier leader may have deleted more, and the points do not go back below that.
	start := max(t.log.LocalStart(), min(t.backup.DeletedBelow, t.log.HighWatermark()))
	t.propose(metapb.HistoryChange_BEGIN, metadata.History{Start: start})
	return nil
}

// propose adds a change to the command at the end of the round.
func (t *task) propose(kind metapb.HistoryChange_Kind, h metadata.History) {
	change := metadata.NewHistoryChange(kind, t.id, h)
	change.LeaderEpoch = uint32(t.epoch)
	t.changes = append(t.changes, change)
}

// isOutOfTime reports whether the rest of the work must wait for the next round.
func (t *task) isOutOfTime() bool {
	t.hasBacklog = time.Now().After(t.deadline)
	return t.hasBacklog
}

// listedUpTo returns the offset up to which the two newest manifests both have a range.
func (t *task) listedUpTo(r archive.Range) int64 { return min(t.head.Reach(r), t.confirmed.Reach(r)) }

// putPack uploads a builder's pack.
func (t *task) putPack(ctx context.Context, builder *archive.HistoryBuilder) (*archivepb.HistoryPack, error) {
	if err := t.backoff.check(); err != nil {
		return nil, err
	}
	pack, err := builder.Put(ctx, t.archiver.Store, t.archiver.KeyIDs()[0], t.branch)
	t.backoff.record(err)
	return pack, err
}

// listPack has the next manifest list a pack.
func (t *task) listPack(pack *archivepb.HistoryPack, isRepair bool) {
	t.awaitsCopies = t.awaitsCopies || !slices.Contains(t.uploaded, pack)
	t.archiver.ListHistory(t.image.Archive.Writer(),
		&archivepb.HistoryUpload{Key: archivepb.NewKey(t.id), Pack: pack, LeaderEpoch: t.epoch, Repair: isRepair})
}
