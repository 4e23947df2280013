package metadata

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/internal/ident"
)

func TestArchiveState(t *testing.T) {
	state, proposer := New(), NewProposer([16]byte{1})
	expect := func(command proto.Message, accepted bool) *Archive {
		t.Helper()
		data, err := proposer.Encode(0, command)
		if err != nil {
			t.Fatal(err)
		}
		if r := state.Apply(state.Image().Index+1, data); (r.Err == nil) != accepted {
			t.Fatalf("applying %T %v returned %v; want it to be accepted: %v", command, command, r.Err, accepted)
		}
		// Every state survives a snapshot.
		if data, err = state.Snapshot(); err == nil {
			err = state.Restore(data)
		}
		if err != nil {
			t.Fatal(err)
		}
		return state.Image().Archive
	}
	head := func(writer, name string, closed ...*metapb.ArchiveGap) *metapb.SetArchiveHead {
		return &metapb.SetArchiveHead{Writer: writer, Head: name, Sha256: make([]byte, 32), ClosedGaps: closed}
	}
	expect(&metapb.BeginArchiveWriter{Writer: "early"}, false)
	expect(&metapb.RaiseFormat{Format: metapb.BackupFormat}, true)
	expect(head("", "1"), false)
	expect(&metapb.BeginArchiveWriter{Writer: "deposed", NodeId: 1}, true)
	expect(&metapb.BeginArchiveWriter{Writer: "current", NodeId: 2}, true)
	if a := expect(head("deposed", "1"), false); !slices.Equal(a.Writers, []string{"deposed", "current"}) {
		t.Errorf("the writers are %v", a.Writers)
	}
	if a := expect(head("current", "1"), true); a.Head != "1" || len(a.Writers) != 1 || a.WriterNode != 2 {
		t.Errorf("after a head: %+v", a)
	}

	id := ident.TopicPartition{TopicID: [16]byte{7}}
	expect(&metapb.RegisterBroker{
		NodeId: 1, Incarnation: id.TopicID[:], Directory: id.TopicID[:], Member: 1, Format: metapb.BackupFormat,
	}, true)
	expect(&metapb.CreateTopic{
		Name: "t", Id: id.TopicID[:], Partitions: []*metapb.Assignment{{Replicas: []int32{1}}},
	}, true)
	gap := func(end int64) *metapb.ArchiveGap { return &metapb.ArchiveGap{TopicId: id.TopicID[:], End: end} }
	expect(&metapb.AddArchiveGaps{Gaps: []*metapb.ArchiveGap{gap(20), gap(10)}}, true)
	if a := expect(head("current", "2", gap(10)), true); a.Gaps[id] != 20 {
		t.Errorf("a gap that has grown was closed: %+v", a)
	}
	if a := expect(head("current", "3", gap(20)), true); len(a.Gaps) != 0 || a.GapCount != 1 {
		t.Errorf("after the gap has closed: %+v", a)
	}

	adopted := head("", "9")
	adopted.Adopt = true
	expect(adopted, true)
	expect(head("current", "4"), false)
}
