package recovery

import (
	"slices"
	"testing"

	"chronik.dev/chronik/internal/vfs/vfstest"
)

// TestLostPages restarts after the fsync of a checkpoint has failed, without a power loss. The page cache still serves
// data that never reached the disk, and considers it clean. Whatever the next checkpoint includes must survive a later
// power loss.
func TestLostPages(t *testing.T) {
	for _, how := range []vfstest.SyncFailure{vfstest.StillDirty, vfstest.CleanButLost, vfstest.RevertedToDisk} {
		n := newNode(t)
		l := n.create("orders", 1)
		n.produce(l, 3, "a")
		n.checkpoint()
		n.fs = n.fs.Kill()
		disk := vfstest.NewFaulty(n.fs)
		n.disk = disk
		if err := n.boot(false); err != nil {
			t.Fatal(err)
		}
		l = n.logs["orders-0"]
		n.produce(l, 5, "b")
		want := n.read(l)
		if err := l.Flush(); err != nil {
			t.Fatal(err)
		}
		disk.Inject(vfstest.Fault{Op: vfstest.OpSyncFS, Sync: how})
		if err := n.result.Checkpointer.Run(); err == nil {
			t.Fatal("the checkpoint did not hit the injected fault")
		}
		n.fs, n.disk = n.fs.Kill(), nil
		if err := n.boot(false); err != nil {
			t.Fatal(err)
		}
		n.checkpoint()
		n.crash(vfstest.None)
		if err := n.boot(false); err != nil {
			t.Fatalf("fsync fault %v: the startup after the crash failed: %v", how, err)
		}
		if got := n.read(n.logs["orders-0"]); !slices.Equal(got, want) {
			t.Fatalf("%v: after the loss of power %v, acknowledged %v", how, got, want)
		}
	}
}
