package raftdump

import (
	"testing"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"chronik.dev/chronik/broker/cluster/raftlog"
	"chronik.dev/chronik/broker/metadata"
)

// TestJoinedMember checks that a new member is clean both before and after it receives its first snapshot.
func TestJoinedMember(t *testing.T) {
	l := newLab(t)
	data, err := metadata.New().Snapshot()
	must(t, err)
	l.log, err = raftlog.Join(l.options(), data)
	must(t, err)
	sound := func(commit uint64) {
		t.Helper()
		l.stop()
		sum, found, err := l.dir().Verify(true)
		must(t, err)
		for i := range found {
			t.Errorf("Verify of a sound member reports %s, want no finding", formatFinding(&found[i]))
		}
		if sum.Commit != commit || sum.Applied != commit || sum.Hash == "" {
			t.Errorf("Verify returned %+v, want index %d committed and applied, and a hash", sum, commit)
		}
		l.restart()
	}
	sound(0)
	l.meta.Apply(7, nil)
	data, err = l.meta.Snapshot()
	must(t, err)
	m := &raftpb.SnapshotMetadata{
		ConfState: &raftpb.ConfState{Voters: []uint64{1}, Learners: []uint64{l.id.MemberID}}, Index: new(uint64(7)),
		Term: new(uint64(3)),
	}
	must(t, l.log.Save(raft.Ready{
		HardState: &raftpb.HardState{Term: new(uint64(3)), Vote: new(uint64), Commit: new(uint64(7))},
		Snapshot:  &raftpb.Snapshot{Data: data, Metadata: m},
	}))
	sound(7)
	l.stop()
}
