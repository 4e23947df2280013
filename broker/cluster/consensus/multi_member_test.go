package consensus

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// TestSlowDisks makes every write and fsync take 300 ms while the members take snapshots. No heartbeat may be late, and
// the leader must not change.
func TestSlowDisks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t)
		leader := g.leader()
		term := g.nodes[leader].Status().Term
		for _, disk := range g.disks {
			disk.SetHook(func(op vfstest.Op) {
				if op.Kind == vfstest.OpSync || op.Kind == vfstest.OpWrite {
					time.Sleep(300 * time.Millisecond)
				}
			})
		}
		g.mu.Lock()
		g.maxHeartbeatGap = 0
		g.mu.Unlock()
		var clients sync.WaitGroup
		for client := range byte(8) {
			clients.Go(func() {
				p := metadata.NewProposer([16]byte{1, client})
				for range 10 {
					mustPropose(t, g.nodes[leader], encode(t, p, &metapb.AllocateProducerIds{Count: 1}))
				}
			})
		}
		clients.Wait()
		for id, n := range g.nodes {
			if st := n.Status(); st.Leader != leader || st.Term != term || st.Snapshots == 0 {
				t.Errorf("member %x sees leader %x in term %d after %d snapshots; it was %x in term %d", id, st.Leader,
					st.Term, st.Snapshots, leader, term)
			}
		}
		g.mu.Lock()
		// Time is virtual, so this limit is exact.
		if g.maxHeartbeatGap > 100*time.Millisecond {
			t.Errorf("%v passed between two heartbeats", g.maxHeartbeatGap)
		}
		g.mu.Unlock()
		time.Sleep(time.Minute) // let the disks finish their remaining work
		g.waitConverged()
		g.shutDown()
	})
}

// TestForgetLeader stops the leader and reports that to the others. One of them must be elected within a second. A
// false report about a live leader must have no effect.
func TestForgetLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t)
		for range 6 {
			first := g.leader()
			term := g.nodes[first].Status().Term
			for id, n := range g.nodes {
				if id != first {
					n.ReportProcessExit(first)
					break
				}
			}
			time.Sleep(5 * time.Second)
			if st := g.nodes[first].Status(); st.Leader != first || st.Term != term {
				t.Errorf("a false alarm ended the leadership of %x: %x leads in term %d after %d", first, st.Leader,
					st.Term, term)
			}
			g.stop(first)
			for _, n := range g.nodes {
				n.ReportProcessExit(first)
			}
			time.Sleep(time.Second)
			for id, n := range g.nodes {
				if st := n.Status(); st.Leader == 0 || st.Leader == first {
					t.Errorf("member %x has the leader %x a second after %x stopped", id, st.Leader, first)
				}
			}
			g.start(first, false)
		}
		g.waitConverged()
		g.shutDown()
	})
}

func TestTransferLeadership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t)
		for _, id := range members {
			from := g.leader()
			if err := g.nodes[from].TransferLeadership(t.Context(), id); err != nil {
				t.Fatal(err)
			}
			if got := g.leader(); got != id {
				t.Errorf("%x leads, not %x", got, id)
			}
		}
		leader := members[2]
		if err := g.nodes[leader].TransferLeadership(t.Context(), 0x99); err == nil {
			t.Error("leadership was transferred to a node that is not a member")
		}
		var other *NotLeaderError
		if err := g.nodes[members[0]].TransferLeadership(t.Context(), members[1]); !errors.As(err, &other) ||
			other.Leader != leader {
			t.Errorf("transfer requested on a follower: %v", err)
		}
		g.shutDown()
	})
}

// TestMembers checks that the leader knows which members have caught up and which do not respond.
func TestMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t)
		leader := g.leader()
		gone := memberOtherThan(leader)
		g.stop(gone)
		time.Sleep(10 * time.Second)
		mustPropose(t, g.nodes[leader],
			encode(t, metadata.NewProposer([16]byte{1}), &metapb.AllocateProducerIds{Count: 1}))
		time.Sleep(time.Second)
		last := g.nodes[leader].Status().LastIndex
		all, err := g.nodes[leader].Members(t.Context())
		if err != nil || len(all) != 3 {
			t.Fatalf("Members = %+v, %v; want three", all, err)
		}
		for _, m := range all {
			if here := m.ID != gone; m.Active != here || (m.Match == last) != here || m.Learner {
				t.Errorf("%+v, the log ends at %d", m, last)
			}
		}
		for id, n := range g.nodes {
			if all, err := n.Members(t.Context()); id != leader && (len(all) != 0 || err != nil) {
				t.Errorf("a follower knows the members %+v, %v", all, err)
			}
		}
		g.shutDown()
	})
}

// TestMemberStaysActive checks that a member is active for a whole election timeout after its last response. Raft's own
// flag is cleared at fixed intervals, so a caller with the same period could find it cleared every time.
func TestMemberStaysActive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t)
		leader := g.leader()
		quiet := memberOtherThan(leader)
		for range 10 { // each round begins at another point of raft's interval
			time.Sleep(1600 * time.Millisecond)
			g.call(func() { g.cut[quiet] = true })
			time.Sleep(500 * time.Millisecond)
			all, err := g.nodes[leader].Members(t.Context())
			if err != nil || len(all) != 3 || slices.ContainsFunc(all, func(m Member) bool { return !m.Active }) {
				t.Errorf("half an election timeout after the last response: %+v, %v", all, err)
			}
			g.call(func() { g.cut[quiet] = false })
		}
		g.shutDown()
	})
}

// TestReadIndex checks that a read on any member sees every command that was acknowledged before it, and that a
// partitioned leader serves no read.
func TestReadIndex(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t)
		leader := g.leader()
		p := metadata.NewProposer([16]byte{1})
		for range 20 {
			r := mustPropose(t, g.nodes[leader], encode(t, p, &metapb.AllocateProducerIds{Count: 1}))
			var askers sync.WaitGroup
			for id, n := range g.nodes {
				for range 3 {
					askers.Go(func() {
						if index, err := n.ReadIndex(t.Context()); err != nil || index < r.Index ||
							n.Status().Applied < index {
							t.Errorf("member %x read at %d, has applied %d, after %d was acknowledged: %v", id, index,
								n.Status().Applied, r.Index, err)
						}
					})
				}
			}
			askers.Wait()
		}
		g.call(func() { g.cut[leader] = true })
		// The timeout ends before the leader steps down.
		short, cancel := context.WithTimeout(t.Context(), 700*time.Millisecond)
		defer cancel()
		if index, err := g.nodes[leader].ReadIndex(short); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a leader that is cut off reads at %d, %v", index, err)
		}
		late := make(chan error, 1)
		go func() {
			_, err := g.nodes[leader].ReadIndex(t.Context())
			late <- err
		}()
		time.Sleep(time.Minute)
		select {
		case err := <-late:
			t.Errorf("it read after a minute: %v", err)
		default:
		}
		g.call(func() { g.cut[leader] = false })
		if err := <-late; err != nil {
			t.Errorf("connected again: %v", err)
		}
		g.waitConverged()
		g.shutDown()
	})
}

// TestForgetLeaderSlowDisks stops the leader while every write and fsync takes 100 ms. The first candidate must win,
// without a competing election.
func TestForgetLeaderSlowDisks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t)
		first := g.leader()
		for _, disk := range g.disks {
			disk.SetHook(func(op vfstest.Op) {
				if op.Kind == vfstest.OpSync || op.Kind == vfstest.OpWrite {
					time.Sleep(100 * time.Millisecond)
				}
			})
		}
		term := g.nodes[first].Status().Term
		g.stop(first)
		for _, n := range g.nodes {
			n.ReportProcessExit(first)
		}
		next := g.leader()
		if got := g.nodes[next].Status().Term; got != term+1 {
			t.Errorf("it took %d elections", got-term)
		}
		g.shutDown()
	})
}

// TestChangesOnASlowDisk requests membership changes while the previous one is still being written to the leader's
// disk.
func TestChangesOnASlowDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t)
		leader := g.leader()
		g.disks[leader].SetHook(func(op vfstest.Op) {
			if op.Kind == vfstest.OpSync {
				time.Sleep(100 * time.Millisecond)
			}
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var wg sync.WaitGroup
		for _, id := range []uint64{0xd4, 0xe5, 0xf6} {
			wg.Go(func() {
				add := []*raftpb.ConfChangeSingle{{Type: raftpb.ConfChangeAddLearnerNode.Enum(), NodeId: &id}}
				if err := g.nodes[leader].Reconfigure(ctx, &raftpb.ConfChangeV2{Changes: add}); err != nil {
					t.Errorf("learner %x: %v", id, err)
				}
			})
			time.Sleep(10 * time.Millisecond)
		}
		wg.Wait()
		g.shutDown()
	})
}

// TestElectionOnSlowDisks checks that a leader is elected even if storing a vote takes longer than the election
// timeout.
func TestElectionOnSlowDisks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGroup(t)
		for _, disk := range g.disks {
			disk.SetHook(func(op vfstest.Op) {
				if op.Kind == vfstest.OpSync {
					time.Sleep(2 * time.Second)
				}
			})
		}
		first := g.leader()
		g.stop(first)
		time.Sleep(2 * time.Minute)
		g.leader()
		g.shutDown()
	})
}
