package scenarios

import (
	"testing"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

// The repair draws a new cluster ID each time that it is planned, which must not make the plan stale.
func TestRecoverSingleNodeWithoutClusterID(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 1, waitSetting)
		in.crash()
		in.remove(in.node(1), "raft", "identity.*")
		in.restart()
		w.Must(checkContains(in.recover(""), "the cluster gets a new one"))
		in.checkRecords()
	})
}
