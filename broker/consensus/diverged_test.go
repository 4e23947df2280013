package consensus

import (
	"errors"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metapb"
	"chronik.dev/chronik/broker/vfs"
)

// A rolled-back voter and a lagging one elect a leader while the third is down. The third has committed entries that
// the leader lacks, and stops instead of continuing with another state.
func TestDiverged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t)
		intact := g.leader()
		others := slices.DeleteFunc(slices.Clone(members[:]), func(id uint64) bool { return id == intact })
		restored, lagging := others[0], others[1]
		g.agree()
		older := g.disks[restored].CrashMode(rand.New(rand.NewPCG(1, 2)), vfs.None)
		g.stop(lagging)
		p := metadata.NewProposer([16]byte{1})
		for range 3 {
			mustPropose(t, g.nodes[intact], encode(t, p, &metapb.AllocateProducerIds{Count: 1}))
		}
		g.stop(intact)
		g.stop(restored)
		g.disks[restored] = older
		g.start(restored, false)
		g.start(lagging, false)
		mustPropose(t, g.nodes[g.leader()], encode(t, p, &metapb.AllocateProducerIds{Count: 7}))
		g.start(intact, false)
		<-g.nodes[intact].Failed()
		if err := g.nodes[intact].Err(); !errors.Is(err, ErrDiverged) {
			t.Errorf("it stopped with %v", err)
		}
		g.call(func() { delete(g.nodes, intact) })
		g.end()
	})
}
