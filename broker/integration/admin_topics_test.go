package integration

import (
	"fmt"
	"slices"
	"testing"

	. "chronik.dev/chronik/broker"

	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/metadata"
)

// TestManyTopicsInOneRequest creates and deletes more topics than fit into one batch of proposals, through a node that
// forwards them to the active controller.
func TestManyTopicsInOneRequest(t *testing.T) { simulate(t, testManyTopicsInOneRequest) }

func testManyTopicsInOneRequest(t *testing.T) {
	const count = 2*metadata.DedupWindow + 2
	m := newCluster(t, 1, 2, 3)
	m.AwaitVoters(3)
	follower, _ := m.follower()
	n := m.Nodes[follower]
	var specs []TopicSpec
	for i := range count {
		specs = append(specs, TopicSpec{Name: fmt.Sprint("topic.", i), Partitions: 1, ReplicationFactor: 1})
	}
	specs = slices.Insert(specs, 5, TopicSpec{Name: "topic_0", Partitions: 1, ReplicationFactor: 1})
	var ids [][16]byte
	replicas := map[int32]int{}
	for i, r := range n.CreateTopics(t.Context(), specs, false) {
		switch {
		case i == 5:
			if !hasCode(r.Err, kerr.InvalidTopicException) {
				t.Errorf("a name that collides with an earlier one in the request: %v", r.Err)
			}
			ids = append(ids, [16]byte{1})
		case r.Err != nil || r.Topic.Name != specs[i].Name:
			t.Fatalf("CreateTopics returned %+v at position %d, want topic %s without an error", r, i, specs[i].Name)
		default:
			ids = append(ids, r.Topic.ID)
			replicas[r.Topic.Partitions[0].Replicas[0]]++
		}
	}
	if replicas[1] != count/3 || replicas[2] != count/3 || replicas[3] != count/3 {
		t.Errorf("the replicas are not balanced: %v", replicas)
	}
	for i, err := range n.DeleteTopics(t.Context(), ids) {
		if (i == 5) != (err != nil) {
			t.Errorf("delete %s: %v", specs[i].Name, err)
		}
	}
	m.Await("every node has reported its drops", func() bool {
		return len(n.Image().Topics)+len(n.Image().Deleted) == 0
	})
}
