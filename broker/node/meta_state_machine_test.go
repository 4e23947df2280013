package node

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// TestExpiredWaitLeavesReconcilerIdle matters because an idle node lets such a wait expire every second, and a round of
// the reconciler visits every partition.
func TestExpiredWaitLeavesReconcilerIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newStateMachine()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if m.awaitIndex(ctx, 1) == nil {
			t.Fatal("the wait succeeds although nothing was applied")
		}
		synctest.Wait()
		if len(m.changed) > 0 {
			t.Error("the reconciler was woken")
		}
	})
}
