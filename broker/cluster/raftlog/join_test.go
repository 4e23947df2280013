package raftlog

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"chronik.dev/chronik/internal/vfs/vfstest"
)

// crashesDuring returns the disks that a power loss would leave at each disk operation of fn. The disk has a pace.
func crashesDuring(disk *vfstest.Mem, rng *rand.Rand, fn func()) (left []*vfstest.Mem) {
	disk.SetHook(func(vfstest.Op) {
		left = append(left, disk.CrashClone(rng))
	})
	fn()
	disk.SetHook(nil)
	return append(left, disk.CrashMode(rng, vfstest.None))
}

// TestJoin simulates power loss during Join and while the leader's first snapshot is saved. The member must have either
// no configuration or the leader's.
func TestJoin(t *testing.T) { synctest.Test(t, testJoin) }

func testJoin(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	disk := vfstest.NewMem(1)
	disk.SetPace(1)
	var s *Storage
	join := func(disk *vfstest.Mem) {
		var err error
		if s, err = Join(testOptions(disk), []byte("nothing")); err != nil {
			t.Fatal(err)
		}
	}
	state := func(when string) (voters int, data string) {
		t.Helper()
		first, _ := s.FirstIndex()
		last, _ := s.LastIndex()
		snap, err := s.Snapshot()
		index := snap.GetMetadata().GetIndex()
		_, conf, _ := s.InitialState()
		if err != nil || first != index+1 || last != index {
			t.Errorf("%s: snapshot %d, entries %d to %d, %v", when, index, first, last, err)
		}
		return len(conf.GetVoters()), string(snap.GetData())
	}
	crashes := crashesDuring(disk, rng, func() { join(disk) })
	joined := disk.CrashMode(rng, vfstest.None)
	mustClose(t, s)
	for _, left := range crashes {
		// An interrupted join starts over.
		join(left)
		if voters, data := state("joined again"); voters != 0 || data != "nothing" {
			t.Errorf("joined again with %d voters and %q", voters, data)
		}
		mustClose(t, s)
	}
	s, _ = mustOpen(t, joined)
	mustClose(t, s)
	join(disk)
	snap := &raftpb.Snapshot{Data: []byte("everything"), Metadata: &raftpb.SnapshotMetadata{
		ConfState: &raftpb.ConfState{Voters: []uint64{1}, Learners: []uint64{2}}, Index: new(uint64(9)),
		Term: new(uint64(3))}}
	var err error
	crashes = crashesDuring(disk, rng, func() {
		err = s.Save(raft.Ready{HardState: newHardState(3, 0, 9), Snapshot: snap})
	})
	if err != nil {
		t.Fatal(err)
	}
	mustClose(t, s)
	before, after := 0, 0
	for _, left := range crashes {
		s, _ = mustOpen(t, left)
		switch voters, data := state("installed"); {
		case voters == 0 && data == "nothing":
			before++
		case voters == 1 && data == "everything":
			after++
		default:
			t.Errorf("%d voters and %q", voters, data)
		}
		mustClose(t, s)
	}
	if before == 0 || after == 0 {
		t.Errorf("%d crashes before the snapshot, %d after it", before, after)
	}
}
