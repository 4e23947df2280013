package timeline

import (
	"slices"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
)

func TestMirrorCommands(t *testing.T) {
	s := newStage(t, [3]int64{})
	s.propose(0, &metapb.SetMirror{Source: "kafka1:9092", SourceClusterId: "k", ForwardWrites: true})
	s.propose(0, &metapb.CreateTopic{
		Name: "orders", Id: ordersID, Partitions: []*metapb.Assignment{{}}, MirrorEpoch: 10_000,
	})
	s.propose(0, &metapb.CopyAccess{Acls: &metapb.ChangeAcls{Adds: []*metapb.Acl{{}, {}}}})
	s.propose(0, &metapb.RaiseMirrorEpoch{TopicId: ordersID, LeaderEpoch: 15_000})
	s.propose(0, &metapb.MoveGroups{Groups: []string{"billing"}})
	s.propose(0, &metapb.StopMirrorPartitions{TopicId: ordersID, Stops: []*metapb.MirrorStop{
		{Cause: uint32(metadata.Unreadable), Reason: "a text of the source"},
	}})
	s.propose(0, &metapb.SwitchMirror{TopicIds: [][]byte{ordersID}, State: uint32(metadata.WritingBack)})
	s.propose(0, &metapb.StopMirror{Reverted: true})
	want := []string{
		"the mirror of kafka1:9092 was started or changed, with forwarded writes",
		"the mirror created topic orders with 1 partition",
		"the mirror added 2 ACLs, removed 0 and changed 0 quotas",
		"the mirror raised the leader epochs of orders to 15000",
		"groups moved here from the mirror's source: billing",
		"the mirror stopped orders-0 (the source serves an invalid batch)",
		"mirrored topics were promoted with write-back: orders",
		"the mirror was reverted to its source",
	}
	if got, _ := s.texts(0, 1, 2); !slices.Equal(got, want) {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}
