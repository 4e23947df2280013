package recovery

import (
	"fmt"
	"testing"

	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// TestCheckTruncations compares Check with Boot for a WAL that has several truncations after the checkpoint.
func TestCheckTruncations(t *testing.T) {
	for mode, name := range map[vfstest.Mode]string{vfstest.None: "unsynced writes lost", vfstest.All: "all there"} {
		for _, tos := range [][]int64{{4}, {4, 8}, {4, 2}, {6, 20, 12, 8, 14}, {2, 12, 0, 14}} { // rising and falling
			t.Run(fmt.Sprint(name, tos), func(t *testing.T) {
				n := newNode(t)
				l := n.create("orders", 7)
				n.produce(l, 3, "a")
				n.checkpoint()
				for i, to := range tos {
					n.produce(l, 10*i, string(rune('b'+i)))
					if err := l.Truncate(to); err != nil {
						t.Fatal(err)
					}
				}
				n.produce(l, len(tos)%3, "z")
				n.crash(mode)
				var outcomes []Outcome
				report, err := Check(CheckOptions{
					FS: n.fs, Dir: root, Partition: func(o Outcome) { outcomes = append(outcomes, o) },
				})
				if err != nil || len(outcomes) != 1 || outcomes[0].Status != OK {
					text, _ := report.JSON()
					t.Fatalf("after the truncations to %v, Check returned %v with the outcomes %+v, want one that is "+
						"OK:\n%s", tos, err, outcomes, text)
				}
				if err := n.boot(false); err != nil {
					t.Fatal(err)
				}
				l = n.logs[logstate.DirName("orders", 0)]
				if got := n.read(l); outcomes[0].End != l.LogEnd() || len(got) != int(l.LogEnd()) {
					t.Errorf("Check says that it ends at %d, Boot at %d: %v", outcomes[0].End, l.LogEnd(), got)
				}
			})
		}
	}
}
