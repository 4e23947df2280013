package node

import (
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
)

// TestAppliedDeletions checks that a deletion is remembered after the metadata has dropped it, whether it arrived as a
// command or in a snapshot.
func TestAppliedDeletions(t *testing.T) {
	id, proposer := [16]byte{7}, metadata.NewProposer([16]byte{1})
	fromLog, fromSnapshot := newStateMachine(), newStateMachine()
	apply := func(m stateMachine, command proto.Message) {
		data, err := proposer.Encode(0, command)
		if err := errors.Join(err, m.ApplyNext(m.Image().Index+1, [][]byte{data})[0].Err); err != nil {
			t.Fatal(err)
		}
	}
	apply(fromLog, &metapb.RegisterBroker{NodeId: 1, Incarnation: id[:]})
	apply(fromLog, &metapb.CreateTopic{Name: "t", Id: id[:], Partitions: []*metapb.Assignment{{Replicas: []int32{1}}}})
	beforeDeletion := fromLog.Image()
	apply(fromLog, &metapb.DeleteTopic{Id: id[:]})
	snapshot, err := fromLog.Snapshot()
	if err := errors.Join(err, fromSnapshot.Restore(snapshot)); err != nil {
		t.Fatal(err)
	}
	for name, m := range map[string]stateMachine{"log": fromLog, "snapshot": fromSnapshot} {
		apply(m, &metapb.TopicDropped{NodeId: 1, Id: id[:]})
		if len(m.Image().Deleted) > 0 || m.deletions.upTo(m.Image())[id] == nil {
			t.Errorf("%s: the deletion is not remembered", name)
		}
		if len(m.deletions.upTo(beforeDeletion)) > 0 {
			t.Errorf("%s: the deletion counts for an earlier image", name)
		}
	}
}
