package integration

import (
	"encoding/json"
	"testing"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/brokertest"
)

// The operations of the private API.
var (
	cancelRestore    = bindOperation[operation.HiddenTopics](operation.CancelRestore)
	carryGroups      = bindOperation[operation.Carried](operation.CarryGroups)
	checkArchive     = bindOperation[operation.CheckArchiveResult](operation.CheckArchive)
	checkRestoreRoom = bindOperation[operation.Room](operation.CheckRoom)
	finishRestore    = bindOperation[operation.Revealed](operation.FinishRestore)
	previewDeletion  = bindOperation[operation.DeletionPreview](operation.PreviewDeletion)
	purgeTopics      = bindOperation[operation.HiddenTopics](operation.PurgeTopic)
	restoreStatus    = bindOperation[operation.FillProgress](operation.RestoreStatus)
	restoreTopic     = bindOperation[operation.RestorePlan](operation.RestoreTopic)
	resumeDeletion   = bindOperation[operation.DeletionHold](operation.ResumeDeletion)
	takeOverArchive  = bindOperation[operation.TakeOverResult](operation.TakeOver)
	undeleteTopic    = bindOperation[operation.Revealed](operation.UndeleteTopic)
)

// bindOperation returns a function that runs an operation on a node, and decodes its result.
func bindOperation[R any](name string) func(testing.TB, *brokertest.Node, any, bool) (R, error) {
	return func(t testing.TB, n *brokertest.Node, arguments any, apply bool) (result R, err error) {
		encoded, err := json.Marshal(arguments)
		if err != nil {
			return result, err
		}
		encoded, err = n.Operate(t.Context(), &operation.Request{Name: name, Apply: apply, Arguments: encoded})
		if err != nil {
			return result, err
		}
		err = json.Unmarshal(encoded, &result)
		return result, err
	}
}
