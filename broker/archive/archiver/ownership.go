package archiver

import (
	"context"
	"errors"
	"fmt"
	"slices"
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

// StopError means that the store does not hold this cluster's archive, or that another cluster writes to it. The writer
// does not write until that has changed, or until an operator takes the archive over.
type StopError struct {
	Reason, Next string
	lacksHead    bool
	isDisplaced  bool // another cluster has continued the archive
	mayBeCopy    bool // most voters have moved
}

func (e *StopError) Error() string { return e.Reason }

var (
	takeOverCommand = advice.Command("archive take-over").Line()
	// An empty location would lose the history too, which the take-over finds without manifests.
	beginAgain = "move the directories manifests/, metadata/ and packs/ out of the store, and run " + takeOverCommand
)

func foreignManifest(m archive.ListedManifest) error {
	return &StopError{
		Reason: fmt.Sprintf("the archive has manifest %d, which this cluster did not write: another cluster or a copy "+
			"of this one uses the same chronik.archive.url, or this cluster was rolled back", m.Number),
		Next: "give each cluster its own URL; after a rollback, both branches are kept; to list the archive's newer " +
			"records, and how to restore them, run " + takeOverCommand,
		isDisplaced: true,
	}
}

// unusableHead returns why a new writer cannot load the catalog.
func unusableHead(err error) *StopError {
	if errors.Is(err, store.ErrKey) {
		return &StopError{
			Reason: "the archive cannot be read: " + err.Error(),
			Next:   "set chronik.archive.key.file to its key; if the key is lost, " + beginAgain,
		}
	} else if errors.Is(err, store.ErrOffline) {
		return &StopError{Reason: "the archive cannot be read: " + err.Error(), Next: store.OfflineAdvice}
	}
	return &StopError{
		Reason: "the archive cannot be continued: " + err.Error(),
		Next: "put the object back; to continue without the points that were archived from that manifest on, run " +
			takeOverCommand,
	}
}

// openToAdopt returns the archive in a store. That of an empty store has an empty catalog.
func openToAdopt(ctx context.Context, s store.Store) (*archive.Archive, error) {
	a, err := archive.OpenToContinue(ctx, s)
	switch {
	case errors.Is(err, archive.ErrNoArchive):
		return &archive.Archive{Catalog: archive.NewCatalog(), Store: s}, nil
	case archive.IsWithheld(err):
		stop := unusableHead(err)
		return nil, fmt.Errorf("%w; %s", stop, stop.Next)
	case archive.IsDamage(err):
		return nil, fmt.Errorf("%w; put the objects back, or %s", err, beginAgain)
	}
	return a, err
}

// headOf returns the head that the metadata records, or nil.
func headOf(state *metadata.Archive) *archivepb.Reference {
	if state.Head == "" {
		return nil
	}
	return &archivepb.Reference{Name: state.Head, Sha256: state.HeadSHA256}
}

// checkBeforeWriting is checkSuccession for a new writer, which must also find manifests far after its head.
func checkBeforeWriting(ctx context.Context, s store.Store, state *metadata.Archive) error {
	newest, err := archive.NewestManifests(ctx, s)
	if err != nil {
		return err
	}
	if state.Head == "" && len(newest) > 0 && archive.IsUnknownManifest("", state.Writers, newest[0].Name) {
		return &StopError{
			Reason: fmt.Sprintf("the archive has manifest %d, which this cluster did not write: its metadata knows no "+
				"backup", newest[0].Number),
			Next: "if this cluster should have other data, stop it, and mount its data directories; otherwise give " +
				"it its own chronik.archive.url, or make it continue the archive with " + takeOverCommand,
			isDisplaced: true,
		}
	}
	if number, _, _ := archive.ParseManifestName(state.Head); len(newest) > 0 && newest[0].Number > number+1 {
		return foreignManifest(newest[0])
	}
	return checkSuccession(ctx, s, state.Head, "", state.Writers)
}

// checkBeginning returns a StopError if a new archive would forget history. That takes a loss of the metadata, and a
// store that has lost its manifests or is not mounted.
func (w *writer) checkBeginning(ctx context.Context) error {
	stored, err := archive.ListHistory(ctx, w.Store)
	if err != nil {
		return err
	}
	image := w.Image()
	for _, t := range image.TopicsByID {
		for i := range int32(len(t.Partitions)) {
			id := ident.TopicPartition{TopicID: t.ID, Partition: i}
			isMarked := w.HadHistory != nil && w.HadHistory(id) && !image.Archive.HasHistory(id)
			if len(stored[id]) > 0 || isMarked {
				return &StopError{
					Reason: fmt.Sprintf("topic %s had archived offsets, but the store has no manifest", t.ClientName()),
					Next: "check chronik.archive.url and that a directory is mounted; to continue with what the " +
						"store has, run " + takeOverCommand,
				}
			}
		}
	}
	return nil
}

// checkSuccession returns a StopError unless the store has the head, and only the given writers have written the next
// manifest, and none follows that. Of two clusters that write the next manifest at the same time, at least one sees the
// other's. written is the manifest that the caller has just put, which the listing must have too, or "".
func checkSuccession(ctx context.Context, s store.Store, head, written string, writers []string) error {
	number, _, _ := archive.ParseManifestName(head)
	listed, err := archive.ListManifests(ctx, s, number, number+2)
	if err != nil {
		return err
	}
	hasHead, hasWritten := head == "", written == ""
	for _, m := range listed {
		hasHead, hasWritten = hasHead || m.Name == head, hasWritten || m.Name == written
		if archive.IsUnknownManifest(head, writers, m.Name) {
			return foreignManifest(m)
		}
	}
	if !hasHead {
		return &StopError{
			Reason: fmt.Sprintf("the store lacks %s, the newest manifest of this cluster", head),
			Next: "check that chronik.archive.url is the same on all nodes and that a directory is mounted; after " +
				"a move, copy the remaining objects; to continue with what the store has, run " + takeOverCommand,
			lacksHead: true,
		}
	}
	if !hasWritten {
		return fmt.Errorf("the store does not list %s after its write; check that its file system is mounted", written)
	}
	return nil
}

// Adopt makes the archive in a store the cluster's own, and returns the number of the new head. It writes a manifest
// after the newest one, with the changes of prepare, and commits it. An empty store gets its first manifest.
//
// A take-over prepares with Draft.TakeOver, and a restored cluster with Draft.Revive. The cluster's writer continues
// from the new head by itself.
//
// If manifests are damaged, the changes follow the last usable one instead. Readers begin at the highest number in the
// store, so Adopt then adds empty manifests until the new chain is longer than the damaged one.
func Adopt(
	ctx context.Context, s store.Store, clusterID string, window time.Duration,
	commit func(context.Context, proto.Message) error, prepare func(*archive.Draft),
) (uint64, error) {
	a, err := openToAdopt(ctx, s)
	if err != nil {
		return 0, err
	}
	id, parent := archive.NewWriterID(), ""
	draft := archive.NewDraft(a.Catalog, id)
	prepare(draft)
	for draft.Number() <= a.Highest {
		sealed, err := draft.Seal(clusterID, 0, window)
		if err == nil {
			err = s.Put(ctx, sealed.Reference.Name, sealed.Data)
		}
		if err != nil {
			return 0, err
		}
		parent = draft.Head().GetName()
		draft.Commit(sealed)
	}
	head := draft.Head()
	err = checkSuccession(ctx, s, parent, head.Name, []string{id})
	if _, isStopped := errors.AsType[*StopError](err); isStopped {
		return 0, errors.New("another cluster is still writing to the archive; stop it, and try again")
	} else if err != nil {
		return 0, err
	}
	return draft.Number(), commit(ctx, &metapb.SetArchiveHead{Head: head.Name, Sha256: head.Sha256, Adopt: true})
}

// TakeOver asks the writer to continue the archive that the store holds, although this cluster did not write its newest
// manifest, or one of the newest is damaged. The points that are restorable stay so. Every partition is uploaded again,
// unless the archive ends with the cluster's head. Nothing changes without apply, or if archiving has not stopped.
// acceptLoss is the number of offsets of history that the take-over loses, or KeepLostHistory.
func (a *Archiver) TakeOver(ctx context.Context, apply bool, acceptLoss int64) (*archiverpb.TakenOver, error) {
	node := a.Controller()
	if node < 0 {
		return nil, errors.New("the cluster has no active controller")
	}
	body := &archiverpb.TakeOver{Apply: apply, AcceptLoss: acceptLoss}
	request := &archiverpb.Request{Body: &archiverpb.Request_TakeOver{TakeOver: body}}
	response, err := a.call(ctx, node, request)
	return response.GetTakenOver(), err
}

// takeOver plans a take-over while its caller waits. Once it has begun to apply the plan, only ctx ends it.
func (w *writer) takeOver(
	ctx, caller context.Context, stop *StopError, r *archiverpb.TakeOver,
) (*archiverpb.TakenOver, error) {
	result := &archiverpb.TakenOver{Needed: true, Stopped: stop.Reason, MayBeCopy: stop.mayBeCopy}
	a, err := openToAdopt(ctx, w.Store)
	if err == nil && a.Highest > 0 {
		var now time.Time
		now, err = w.Store.Now(ctx)
		result.Manifest, result.ClusterId, result.AgeMs = a.Highest, a.ClusterID(), now.Sub(a.Modified).Milliseconds()
	}
	if err != nil {
		return nil, err
	}
	image, all := w.currentPositions(ctx)
	planning, cancel := context.WithCancel(ctx)
	defer cancel()
	if r.AcceptLoss != KeepLostHistory { // a recovery asks again until the take-over is done
		defer context.AfterFunc(caller, cancel)()
	}
	histories, err := w.planHistories(planning, a, image, all)
	if err != nil {
		return nil, explainWithheld(image, err)
	}
	result.LostHistory = histories.listLosses()
	result.KeepsLogs = a.Highest == a.Number() && endsWithHead(a.Catalog, image)
	// A recovery has compared the logs with the archive, and has stated its own loss.
	if r.AcceptLoss != KeepLostHistory {
		result.LastPoint = a.Summary().Newest.Number
		if result.Newer, err = histories.findNewer(ctx); err != nil {
			return nil, err
		}
	}
	switch lost := histories.countLost(); {
	case !r.Apply:
		return result, nil
	case r.AcceptLoss == lost:
		if err := histories.putFillers(ctx, w.unconfirmed, w.KeyIDs()[0]); err != nil {
			return nil, err
		}
	case r.AcceptLoss != KeepLostHistory:
		return nil, fmt.Errorf("the take-over loses %d offsets that only the archive had; run %s to see them", lost,
			takeOverCommand)
	}
	if err := w.commitHistories(ctx, histories); err != nil {
		return nil, err
	}
	w.withdrawClaims(ctx, "")
	var retired []archive.Retired
	prepare := prepareTakeOver(histories, all, &retired)
	head, err := Adopt(ctx, w.Store, image.ClusterID, w.points.window(), w.Commit, prepare)
	if err != nil {
		return nil, err
	}
	w.reportRetired(retired)
	w.reportNewer(slices.DeleteFunc(slices.Clone(result.Newer), func(r *archiverpb.NewerRange) bool {
		return slices.ContainsFunc(retired, func(x archive.Retired) bool {
			return x.ID == r.Key.ID() && x.First <= r.First
		})
	}), result.LastPoint)
	w.health.record(writing, nil)
	w.Logger.Warn("an operator has made this cluster take the archive over", "manifest", head,
		"previous cluster", result.ClusterId)
	return result, nil
}
