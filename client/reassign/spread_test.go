package reassign

import (
	"fmt"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
)

func anyPartition(kadm.PartitionDetail) bool { return true }

// TestSpread checks that a new node gets its share of the replicas, that a node that leaves loses all of them, and that
// a balanced assignment is left alone.
func TestSpread(t *testing.T) {
	topic := kadm.TopicDetail{Topic: "t", Partitions: kadm.PartitionDetails{}}
	for i := range int32(12) {
		topic.Partitions[i] = kadm.PartitionDetail{
			Topic: "t", Partition: i, Replicas: []int32{i%3 + 1, (i+1)%3 + 1, (i+2)%3 + 1},
		}
	}
	topics := stateOf(topic)
	if plan := Spread(topics, anyPartition, map[int32]string{1: "", 2: "", 3: ""}, 0); len(plan.Partitions) != 0 {
		t.Errorf("a balanced assignment was changed: %v", plan)
	}
	load := func(replicas int, ids ...int32) map[int32]int {
		nodes := map[int32]string{}
		for _, n := range ids {
			nodes[n] = ""
		}
		for _, p := range Spread(topics, anyPartition, nodes, replicas).Partitions {
			d := topic.Partitions[p.Partition]
			d.Replicas = p.Replicas
			topic.Partitions[p.Partition] = d
		}
		all, first := map[int32]int{}, map[int32]int{}
		for _, p := range topic.Partitions {
			first[p.Replicas[0]]++
			seen := map[int32]bool{}
			for _, r := range p.Replicas {
				all[r]++
				if seen[r] {
					t.Errorf("node %d has two replicas of partition %d", r, p.Partition)
				}
				seen[r] = true
			}
		}
		for _, n := range ids {
			if first[n] != 12/len(ids) {
				t.Errorf("of nodes %v, node %d is the preferred leader of %d partitions", ids, n, first[n])
			}
		}
		return all
	}
	if got := load(0, 1, 2, 3, 4); got[1] != 9 || got[2] != 9 || got[3] != 9 || got[4] != 9 {
		t.Errorf("with a fourth node: %v", got)
	}
	if got := load(0, 1, 3, 4); got[1] != 12 || got[2] != 0 || got[3] != 12 || got[4] != 12 {
		t.Errorf("without node 2: %v", got)
	}
	if got := load(1, 1, 3, 4); got[1] != 4 || got[3] != 4 || got[4] != 4 {
		t.Errorf("one replica: %v", got)
	}
	if got := load(2, 1, 2, 3, 4); got[1] != 6 || got[2] != 6 || got[3] != 6 || got[4] != 6 {
		t.Errorf("two replicas: %v", got)
	}
}

// TestSpreadOverRacks checks that a partition gets a replica in each rack before it gets two in one, even if another
// node has less load.
func TestSpreadOverRacks(t *testing.T) {
	topic := kadm.TopicDetail{Topic: "t", Partitions: kadm.PartitionDetails{}}
	for i := range int32(8) {
		topic.Partitions[i] = kadm.PartitionDetail{Topic: "t", Partition: i, Replicas: []int32{i%2 + 1}}
	}
	racks := map[int32]string{1: "a", 2: "a", 3: "b", 4: "b", 5: "a"}
	plan := Spread(stateOf(topic), anyPartition, racks, 2)
	if len(plan.Partitions) != 8 {
		t.Errorf("%d partitions get a second replica", len(plan.Partitions))
	}
	for _, p := range plan.Partitions {
		if len(p.Replicas) != 2 || racks[p.Replicas[0]] == racks[p.Replicas[1]] {
			t.Errorf("partition %d is on %v", p.Partition, p.Replicas)
		}
	}
}

// TestSpreadSharesEveryTopic checks that a large topic which sorts first does not use up the share of a new node.
func TestSpreadSharesEveryTopic(t *testing.T) {
	sizes := map[string]int32{"__consumer_offsets": 48, "orders": 12}
	for i := range 8 {
		sizes[fmt.Sprint("small", i)] = 1
	}
	st := stateOf(kadm.TopicDetail{Topic: "orders"})
	for name, size := range sizes {
		st.Topics[name] = kadm.TopicDetail{Topic: name, Partitions: kadm.PartitionDetails{}}
		for i := range size {
			st.Topics[name].Partitions[i] = kadm.PartitionDetail{
				Topic: name, Partition: i, Replicas: []int32{i%3 + 1, (i+1)%3 + 1, (i+2)%3 + 1},
			}
		}
	}
	nodes := map[int32]string{1: "", 2: "", 3: "", 4: ""}
	replicas, leaders := newTally(), newTally()
	for _, p := range Spread(st, anyPartition, nodes, 0).Partitions {
		if slices.Contains(p.Replicas, 4) {
			replicas.add(p.Topic, 4, 1)
		}
		leaders.add(p.Topic, p.Replicas[0], 1)
		st.Topics[p.Topic].Partitions[p.Partition] = kadm.PartitionDetail{
			Topic: p.Topic, Partition: p.Partition, Replicas: p.Replicas,
		}
	}
	if replicas.byTopic["orders"][4] != 9 || leaders.byTopic["orders"][4] != 3 || replicas.total[4] != 51 {
		t.Errorf("node 4 gets the replicas %v, and the leaders are %v", replicas, leaders)
	}
	if again := Spread(st, anyPartition, nodes, 0); len(again.Partitions) != 0 {
		t.Errorf("a second plan changes %v", again.Partitions)
	}
}

// Node 2 is cordoned and node 3 was removed, so node 4 can replace only one of them.
func TestSpreadLeavesRemovedNodeFirst(t *testing.T) {
	st := stateOf(kadm.TopicDetail{Topic: "t", Partitions: kadm.PartitionDetails{
		0: {Topic: "t", Replicas: []int32{2, 1, 3}},
	}})
	st.Brokers = kadm.BrokerDetails{{NodeID: 1}, {NodeID: 2}, {NodeID: 4}}
	plan := Spread(st, anyPartition, map[int32]string{1: "", 4: ""}, 0)
	if len(plan.Partitions) != 1 || slices.Contains(plan.Partitions[0].Replicas, 3) {
		t.Errorf("got the plan %+v, want one that leaves node 3", plan.Partitions)
	}
}
