package broker

import (
	"bytes"
	"context"
	"encoding/json"

	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/node"
)

// operationHandler runs one operation of the private API. Without apply it must change nothing.
type operationHandler func(ctx context.Context, arguments []byte, apply bool) (result any, err error)

// operationHandlers returns the operations of the private API by name.
func (b *Broker) operationHandlers() map[string]operationHandler {
	return map[string]operationHandler{
		operation.TakeOver:        typedOperation(b.takeOverArchive),
		operation.CheckArchive:    typedOperation(b.checkArchive),
		operation.DiscardHistory:  typedOperation(b.keeper.DiscardHistory),
		operation.PlanProgress:    typedOperation(b.countPlanReads),
		operation.SkipArchive:     typedOperation(b.skipArchive),
		operation.PreviewDeletion: typedOperation(b.previewDeletion),
		operation.ResumeDeletion:  typedOperation(b.resumeDeletion),
		operation.ListDeleted:     typedOperation(b.listDeleted),
		operation.UndeleteTopic:   typedOperation(b.undeleteTopic),
		operation.UndeleteGroup:   typedOperation(b.undeleteGroup),
		operation.PurgeTopic:      typedOperation(b.purgeTopics),
		operation.RestoreTopic:    typedOperation(b.restoreTopic),
		operation.CheckRoom:       typedOperation(b.checkRestoreRoom),
		operation.RestoreStatus:   typedOperation(b.restoreStatus),
		operation.FinishRestore:   typedOperation(b.finishRestore),
		operation.CarryGroups:     typedOperation(b.carryGroups),
		operation.ShareRecords:    typedOperation(b.shares.ListRecords),
		operation.WatchedGroups:   typedOperation(b.listWatchedGroups),
		operation.ForecastDisk:    typedOperation(b.forecastDisk),
		operation.CancelRestore:   typedOperation(b.cancelRestore),
		operation.StartMirror:     typedOperation(b.mirror.Start),
		operation.MirrorStatus:    typedOperation(b.mirror.Status),
		operation.VerifyMirror:    typedOperation(b.mirror.Verify),
		operation.PromoteMirror:   typedOperation(b.mirror.Promote),
		operation.RevertMirror:    typedOperation(b.mirror.Revert),
		operation.StopMirror:      typedOperation(b.mirror.Stop),

		operation.ListDeletedRecords: typedOperation(b.listDeletedRecords),
		operation.UndeleteRecords:    typedOperation(b.undeleteRecords),
	}
}

// typedOperation decodes the arguments of an operation. It rejects unknown fields, because ignoring an argument of a
// newer command line would do something that the operator has not asked for.
func typedOperation[A, R any](run func(ctx context.Context, arguments A, apply bool) (R, error)) operationHandler {
	return func(ctx context.Context, encoded []byte, apply bool) (any, error) {
		var arguments A
		decoder := json.NewDecoder(bytes.NewReader(encoded))
		decoder.DisallowUnknownFields()
		if err := decoder.Decode(&arguments); err != nil {
			return nil, node.Errorf(kerr.InvalidRequest, "this release cannot read the arguments of the operation: %v", err)
		}
		return run(ctx, arguments, apply)
	}
}

// Operate runs an operation of the private API on current metadata, and returns its result as JSON.
func (b *Broker) Operate(ctx context.Context, req *operation.Request) ([]byte, error) {
	handler := b.operationHandlers()[req.Name]
	if handler == nil {
		return nil, node.Errorf(kerr.UnsupportedVersion, "node %d does not know the operation %.100q; upgrade it",
			b.env.NodeID, req.Name)
	}
	if err := b.AwaitCurrentMetadata(ctx); err != nil {
		return nil, err
	}
	if operation.ReadsArchive(req.Name) {
		var end func()
		ctx, end = b.planReads.Begin(ctx)
		defer end()
	}
	return handler.run(ctx, req)
}

// RunOperation runs an operation that another part of the node implements, and returns its result as JSON.
func RunOperation[A, R any](
	ctx context.Context, req *operation.Request, run func(ctx context.Context, arguments A, apply bool) (R, error),
) ([]byte, error) {
	return typedOperation(run).run(ctx, req)
}

func (h operationHandler) run(ctx context.Context, req *operation.Request) ([]byte, error) {
	result, err := h(ctx, req.Arguments, req.Apply)
	if err != nil {
		return nil, node.AsError(err)
	}
	return json.Marshal(result)
}

// resumeDeletion implements operation.ResumeDeletion.
func (b *Broker) resumeDeletion(ctx context.Context, _ struct{}, apply bool) (operation.DeletionHold, error) {
	hold := operation.DeletionHold{Reason: b.deletions.HoldReason()}
	for _, c := range b.findUnknownHistories() {
		hold.UnknownHistory = c.Text
	}
	if !apply || hold.Reason == "" {
		return hold, nil
	}
	return hold, b.deletions.EndHold(ctx)
}
