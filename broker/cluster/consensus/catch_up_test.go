package consensus

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chronik.dev/chronik/broker/cluster/raftlog"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
)

// TestAwayForLong checks that a follower that has missed 10,000 commands catches up by snapshot while clients keep
// proposing. Its newest snapshot is then truncated, or has a bit flipped. The follower must start from the previous
// snapshot, report that, and converge again.
func TestAwayForLong(t *testing.T) {
	if testing.Short() {
		t.Skip("long scenario")
	}
	const away = 10_000
	synctest.Test(t, func(t *testing.T) {
		g := emptyGroup(t)
		tracker := &restoreTracker{}
		g.newMachine, g.snapshotEntries, g.skipDurabilityCheck = func() StateMachine {
			return tracker.track(metadata.New())
		}, 1000, true
		g.bootstrap()
		leader := g.leader()
		follower := memberOtherThan(leader)
		number := byte(0)
		load := func(commands int) *sync.WaitGroup {
			clients, to := &sync.WaitGroup{}, g.nodes[leader]
			for range 10 {
				number++
				p := metadata.NewProposer([16]byte{1, number})
				clients.Go(func() {
					for range commands / 10 {
						mustPropose(t, to, encode(t, p, &metapb.AllocateProducerIds{Count: 1}))
						time.Sleep(time.Millisecond)
					}
				})
			}
			return clients
		}
		had := g.nodes[follower].Status().Applied
		g.stop(follower)
		load(away).Wait()
		if first := g.nodes[leader].Status().FirstIndex; first <= had+1 {
			t.Fatalf("the leader's log starts at %d, so a member at index %d needs no snapshot", first, had)
		}
		clients := load(2500)
		g.start(follower, false)
		clients.Wait()
		g.waitConverged()
		if st := g.nodes[follower].Status(); st.SnapshotIndex <= had {
			t.Fatalf("it caught up without a snapshot: %s, the newest is of index %d", formatStatus(st),
				st.SnapshotIndex)
		}
		for _, how := range []string{"torn", "flipped"} {
			g.stop(follower)
			before, newest := g.damageSnapshot(follower, how)
			g.start(follower, false)
			r := g.nodes[follower].Report()
			if !strings.Contains(strings.Join(r.Notices, "\n"), newest.Name) || tracker.last != before.Index {
				t.Errorf("%s: started from the snapshot at %d, not %d; notices %q", how, tracker.last, before.Index,
					r.Notices)
			}
			load(2500).Wait()
			g.waitConverged()
		}
		g.shutDown()
	})
}

// restoreTracker records the index of the snapshot that the most recently started member restored.
type restoreTracker struct{ last uint64 }

// trackedState is a state machine that reports its first Restore to a restoreTracker.
type trackedState struct {
	*metadata.State
	tracker  *restoreTracker
	restored bool
}

func (b *restoreTracker) track(s *metadata.State) StateMachine {
	return &trackedState{State: s, tracker: b}
}

func (b *trackedState) Restore(data []byte) error {
	err := b.State.Restore(data)
	if !b.restored {
		b.restored, b.tracker.last = true, b.Image().Index
	}
	return err
}

// damageSnapshot damages the newest snapshot of a stopped member. It returns that snapshot and the previous one.
func (g *group) damageSnapshot(id uint64, how string) (before, newest raftlog.SnapshotFile) {
	g.t.Helper()
	r, err := raftlog.Inspect(raftlog.Options{FS: g.disks[id], Dir: testDir, DirID: [16]byte{9}})
	if err != nil || len(r.Snapshots) < 2 {
		g.t.Fatalf("snapshots %+v, %v", r, err)
	}
	newest, before = r.Snapshots[0], r.Snapshots[1]
	name := fmt.Sprintf("%s/snapshots/%s", testDir, newest.Name)
	if how == "flipped" {
		err = g.disks[id].Flip(name, newest.Size/2, 4)
	} else if data, bad := g.disks[id].Bytes(name); bad == nil {
		err = g.disks[id].SetBytes(name, data[:len(data)/2])
	} else {
		err = bad
	}
	if err != nil {
		g.t.Fatal(err)
	}
	return before, newest
}
