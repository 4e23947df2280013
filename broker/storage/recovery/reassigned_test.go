package recovery

import (
	"slices"
	"testing"

	"chronik.dev/chronik/internal/vfs/vfstest"
)

// TestDroppedAndBack reassigns a replica away and back, so that the same topic ID and partition are dropped and opened
// again. Only the frames before the last drop are ignored, whichever directories survived the crash.
func TestDroppedAndBack(t *testing.T) {
	for _, mode := range []vfstest.Mode{vfstest.None, vfstest.All} {
		for _, listed := range []bool{false, true} {
			n := newNode(t)
			l := n.create("t", 7)
			n.produce(l, 2, "old")
			if listed {
				n.checkpoint()
			}
			for _, v := range []string{"older", "new"} {
				dir, err := l.Drop(9)
				if err != nil {
					t.Fatal(err)
				}
				n.result.Checkpointer.DeleteAfterCheckpoint(dir)
				l = n.create("t", 7)
				n.produce(l, 3, v)
			}
			want := n.read(l)
			n.crash(mode)
			for range 2 {
				if err := n.boot(false); err != nil {
					t.Fatal(err)
				}
				if got := n.read(n.logs["t-0"]); !slices.Equal(got, want) || len(n.result.Report.Moved) > 0 {
					t.Fatalf("listed %v: %v, acknowledged %v; moved %v", listed, got, want, n.result.Report.Moved)
				}
				n.checkpoint()
				if infos, err := n.fs.ReadDir(root + "/topics"); err != nil || len(infos) != 1 {
					t.Fatalf("listed %v: after the checkpoint, topics/ lists %v, %v; want one directory",
						listed, infos, err)
				}
				n.crash(mode)
			}
		}
	}
}
