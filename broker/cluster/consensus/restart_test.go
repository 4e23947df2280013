package consensus

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/internal/vfs/vfstest"
	"chronik.dev/chronik/raftdump"
)

// TestRestart stops one, two or all members, cleanly or by power loss. Term, vote, commit index, voters, log and state
// must be the same before the stop, on the disk, and after the restart. The members are partitioned meanwhile, so that
// nothing new is committed.
func TestRestart(t *testing.T) {
	for _, power := range []bool{false, true} {
		for count := 1; count <= len(members); count++ {
			if testing.Short() && count < len(members) {
				continue
			}
			t.Run(fmt.Sprintf("%d members, power lost %v", count, power), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					g := newGroup(t)
					p := metadata.NewProposer([16]byte{1})
					for range 30 { // enough for a snapshot
						mustPropose(t, g.nodes[g.leader()], encode(t, p, &metapb.AllocateProducerIds{Count: 1}))
					}
					g.waitConverged()
					g.call(func() {
						for _, id := range members {
							g.cut[id] = true
						}
					})
					gone := members[:count]
					before := map[uint64]durableState{}
					for _, id := range gone {
						before[id] = g.onlineState(id)
						left := g.disks[id].CrashMode(rand.New(rand.NewPCG(id, 2)), vfstest.None)
						g.stop(id)
						if power {
							g.disks[id] = left
						}
					}
					for _, id := range gone {
						if got := g.offlineState(id); got != before[id] {
							t.Errorf("member %x had\n%+v, its disk has\n%+v", id, before[id], got)
						}
					}
					for _, id := range gone {
						g.start(id, false)
						if got := g.onlineState(id); got != before[id] {
							t.Errorf("member %x had\n%+v, and has\n%+v", id, before[id], got)
						}
					}
					g.call(func() { clear(g.cut) })
					mustPropose(t, g.nodes[g.leader()], encode(t, p, &metapb.AllocateProducerIds{Count: 1}))
					g.waitConverged()
					g.shutDown()
				})
			})
		}
	}
}

// TestForgot restores an older disk of a member. The member must stop with ErrLogRolledBack before raft panics, and the
// others must continue.
func TestForgot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t)
		leader := g.leader()
		follower := memberOtherThan(leader)
		older := g.disks[follower].CrashMode(rand.New(rand.NewPCG(1, 2)), vfstest.None)
		p := metadata.NewProposer([16]byte{1})
		for range 5 {
			mustPropose(t, g.nodes[leader], encode(t, p, &metapb.AllocateProducerIds{Count: 1}))
		}
		g.waitConverged()
		g.stop(follower)
		g.disks[follower] = older
		g.start(follower, false)
		<-g.nodes[follower].Failed()
		if err := g.nodes[follower].Err(); !errors.Is(err, ErrLogRolledBack) {
			t.Errorf("it stopped with %v", err)
		}
		g.call(func() { delete(g.nodes, follower) })
		mustPropose(t, g.nodes[leader], encode(t, p, &metapb.AllocateProducerIds{Count: 1}))
		g.shutDown()
	})
}

// durableState is what a member must still have after a restart.
type durableState struct {
	term, vote, commit, last uint64
	voters, state            string // state is the applied index and the hash
}

// onlineState returns the state of a running member.
func (g *group) onlineState(id uint64) durableState {
	g.t.Helper()
	st := g.nodes[id].Status()
	return durableState{
		st.Term, st.Vote, st.Commit, st.LastIndex, fmt.Sprint(slices.Sorted(slices.Values(st.ConfState.GetVoters()))),
		stateHash(g.t, g.nodes[id]),
	}
}

// offlineState returns the state that `chronik raft` reads from the disk of a stopped member.
func (g *group) offlineState(id uint64) durableState {
	g.t.Helper()
	d, err := raftdump.Open(raftdump.Options{FS: g.disks[id], Path: testDir})
	if err != nil {
		g.t.Fatal(err)
	}
	v, found, err := d.Verify(true)
	if err != nil {
		g.t.Fatal(err)
	}
	for _, f := range found {
		if raftdump.PreventsStartup(&f) {
			g.t.Errorf("member %x: %+v", id, f)
		}
	}
	hard, err := d.HardState()
	if err != nil {
		g.t.Fatal(err)
	}
	return durableState{
		v.Term, v.Vote, v.Commit, v.Last, fmt.Sprint(slices.Sorted(slices.Values(hard.Voters))),
		fmt.Sprintf("%d:%s", v.Applied, v.Hash),
	}
}
