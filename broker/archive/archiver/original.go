package archiver

import (
	"cmp"
	"context"
	"fmt"
	"sync"

	"chronik.dev/chronik/broker/archive/archiver/archiverpb"
	"chronik.dev/chronik/broker/startup"
	"chronik.dev/chronik/internal/advice"
)

// MayWrite reports whether this node may put objects of its own accord. A writer asks it for uploads only after it has
// compared the cluster with the archive. Until then, the archive may be that of an original or of a later branch.
func (a *Archiver) MayWrite() bool { return a.isCompared.Load() && a.Status().Stopped == "" }

// checkOriginal asks the voters where they run. It returns a StopError if the cluster may be a copy of the one that
// owns the archive.
func (w *writer) checkOriginal(ctx context.Context) error {
	head, voters := w.Image().Archive.Head, w.Voters()
	if head == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, w.Timing.Failover/3)
	defer cancel()
	request := &archiverpb.Request{Body: &archiverpb.Request_Place{Place: &archiverpb.Place{Head: head}}}
	responses, errs := make([]*archiverpb.Response, len(voters)), make([]error, len(voters))
	var calls sync.WaitGroup
	for i, id := range voters {
		calls.Go(func() { responses[i], errs[i] = w.call(ctx, id, request) })
	}
	calls.Wait()
	var moves []string
	var silent, stayed int
	for i, r := range responses {
		switch {
		case errs[i] != nil:
			silent++
		case r.GetMove() != "":
			moves = append(moves, r.GetMove())
		case r.GetKnowsPlace():
			stayed++
		default:
			// A voter that has only just joined says nothing about the cluster, because a copy can grow too.
		}
	}
	e := startup.Evidence{Voters: len(moves) + stayed + silent, MovedVoters: len(moves)}
	if startup.Decide(e).Has(startup.CopiedCluster) {
		return &StopError{
			Reason: moves[0] + ", so this cluster may be a copy, and the archive that of its original",
			Next: "if this is a copy beside its original, give it its own chronik.archive.url first; then continue " +
				"the backup with " + advice.Command("archive take-over").Switch("--apply").Line(),
			mayBeCopy: true,
		}
	}
	// A copy must not pass because its voters respond late.
	if len(moves) > 0 && stayed == 0 {
		return fmt.Errorf("%s, and no other voter says whether it has moved too: %w", moves[0], cmp.Or(errs...))
	}
	return nil
}
