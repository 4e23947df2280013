package scenarios

import (
	"testing"
	"time"

	"chronik.dev/chronik/test/sim/world"
)

// TestLateSurvivorIsFound starts a survivor after the others are ready. Neither their chronik.peers nor the rebuilt
// metadata has its address.
func TestLateSurvivorIsFound(t *testing.T) {
	runIncident(t, func(in *incident) {
		in.crash()
		for _, m := range in.Machines {
			in.remove(m, "raft")
			m.Settings = []string{"chronik.peers=" + in.node(1).Address(world.PeerPort)}
		}
		in.isOffline = true
		_, apply := in.plan(in.recoverLine())
		in.w.Must(in.typeIn(apply).Err())
		for _, m := range in.Machines {
			m.Start()
			time.Sleep(15 * time.Second)
		}
		in.AwaitHealthy()
		in.checkRecords()
	})
}
