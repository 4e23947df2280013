package metadata

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/internal/ident"
)

func TestHistoryChanges(t *testing.T) {
	state, proposer, id := New(), NewProposer([16]byte{1}), ident.TopicPartition{TopicID: [16]byte{7}}
	apply := func(command proto.Message) Result {
		t.Helper()
		data, _ := proposer.Encode(0, command)
		r := state.Apply(state.Image().Index+1, data)
		data, _ = state.Snapshot()
		if err := state.Restore(data); err != nil || r.Err != nil {
			t.Fatalf("applying %v returned %v, and restoring the next snapshot %v; want no errors", command, r.Err, err)
		}
		return r
	}
	apply(&metapb.RaiseFormat{Format: metapb.HistoryFormat})
	apply(&metapb.RegisterBroker{
		NodeId: 1, Incarnation: id.TopicID[:], Directory: id.TopicID[:], Member: 1, Format: metapb.HistoryFormat,
	})
	apply(&metapb.CreateTopic{Name: "t", Id: id.TopicID[:], Partitions: []*metapb.Assignment{{Replicas: []int32{1}}}})
	var none [2]int64
	for _, step := range []struct {
		name        string
		kind        metapb.HistoryChange_Kind
		given, want [2]int64 // the start and the end
		epoch       uint32
	}{
		{"no history is needed", metapb.HistoryChange_BEGIN, [2]int64{10}, none, 0},
		{"request", metapb.HistoryChange_REQUEST_UNDELETE, [2]int64{3}, none, 0},
		{"begin", metapb.HistoryChange_BEGIN, [2]int64{10}, [2]int64{10, 10}, 0},
		{"a second beginning", metapb.HistoryChange_BEGIN, [2]int64{12}, [2]int64{10, 10}, 0},
		{"an undelete needs the history", metapb.HistoryChange_END, none, [2]int64{10, 10}, 0},
		{"undelete with a hole", metapb.HistoryChange_UNDELETE, [2]int64{3, 9}, [2]int64{10, 10}, 0},
		{"only what was requested", metapb.HistoryChange_UNDELETE, [2]int64{0, 10}, [2]int64{3, 10}, 0},
		{"another leader epoch", metapb.HistoryChange_EXTEND, [2]int64{10, 20}, [2]int64{3, 10}, 1},
		{"extension with a hole", metapb.HistoryChange_EXTEND, [2]int64{11, 20}, [2]int64{3, 10}, 0},
		{"extend", metapb.HistoryChange_EXTEND, [2]int64{10, 20}, [2]int64{3, 20}, 0},
		{"it has records", metapb.HistoryChange_END, none, [2]int64{3, 20}, 0},
		{"request again", metapb.HistoryChange_REQUEST_UNDELETE, none, [2]int64{3, 20}, 0},
		{"a start above the end", metapb.HistoryChange_DELETE, [2]int64{25}, [2]int64{25, 25}, 0},
		{"the request was cancelled", metapb.HistoryChange_UNDELETE, [2]int64{0, 25}, [2]int64{25, 25}, 0},
		{"end", metapb.HistoryChange_END, none, none, 0},
		{"request after the end", metapb.HistoryChange_REQUEST_UNDELETE, none, none, 0},
		{"no manifest has the end", metapb.HistoryChange_BEGIN, [2]int64{25}, none, 0},
		{"forget", metapb.HistoryChange_FORGET, none, none, 0},
		{"begin again", metapb.HistoryChange_BEGIN, [2]int64{25}, [2]int64{25, 25}, 0},
	} {
		change := NewHistoryChange(step.kind, id, History{Start: step.given[0], End: step.given[1]})
		change.LeaderEpoch = step.epoch
		apply(&metapb.ChangeHistories{Changes: []*metapb.HistoryChange{change}})
		if h := state.Image().Archive.Histories[id]; [2]int64{h.Start, h.End} != step.want {
			t.Fatalf("%s: the history is %+v, want %v", step.name, h, step.want)
		}
	}
	apply(&metapb.DeleteTopic{Id: id.TopicID[:]})
	if a := state.Image().Archive; a.HasHistory(id) || !a.EndedHistories[id] {
		t.Errorf("after a purge: %+v", a)
	}
}
