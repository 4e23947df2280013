package condition

import (
	"strings"
	"testing"

	"chronik.dev/chronik/broker/metadata"
)

// imageWith returns metadata in which nodes 1 to 3 are running, node 4 is fenced, and topic t has the partitions.
func imageWith(partitions ...metadata.Partition) *metadata.Image {
	return &metadata.Image{
		Brokers: map[int32]*metadata.Broker{1: {}, 2: {}, 3: {}, 4: {Fenced: true}},
		Topics:  map[string]*metadata.Topic{"t": {Name: "t", Partitions: partitions}},
	}
}

func TestUnsyncedReplicas(t *testing.T) {
	image := imageWith(
		metadata.Partition{Replicas: []int32{1, 2}, ISR: []int32{1, 2}},
		metadata.Partition{Replicas: []int32{1, 2}, ISR: []int32{1}},
		metadata.Partition{Replicas: []int32{1, 2}, ISR: []int32{1}, Joining: []int32{2}},
		metadata.Partition{Replicas: []int32{1, 3}, ISR: []int32{1}},
	)
	if got := findUnsyncedReplicas(image, 2); len(got) != 1 || got[0].Count != 1 ||
		!strings.HasSuffix(got[0].Text, "ISR of t-1") {
		t.Errorf("node 2: %+v", got)
	}
	if got := findUnsyncedReplicas(image, 1); got != nil {
		t.Errorf("node 1: %+v", got)
	}
}

func TestStalledReassignments(t *testing.T) {
	ids := func(nodes ...int32) []int32 { return nodes }
	presence := func(node int32) Presence {
		return map[int32]Presence{1: Present, 2: Present, 3: DiskFull}[node]
	}
	for _, c := range []struct {
		leader               int32
		isr, target, joining []int32
		want                 string
	}{
		{1, ids(1), ids(1, 2), ids(2), ""},
		{1, ids(1), ids(1, 2, 4), ids(2), ""}, // two of the three target replicas are enough
		{1, ids(1), ids(1, 2, 4), ids(2, 4), "node 4 is down"},
		{1, ids(1, 2), ids(2, 4), ids(2), "node 4 is down"},
		{1, ids(1), ids(1, 3), ids(3), "the disk of node 3 is full"},
		{1, ids(1), ids(1, 5), ids(5), "node 5 was removed from the cluster"},
		{-1, ids(4), ids(2), ids(2), "there is no leader to copy from"},
	} {
		image := imageWith(metadata.Partition{
			Leader: c.leader, Replicas: append(ids(1, 4), c.joining...), ISR: c.isr, Target: c.target,
			Joining: c.joining,
		})
		got := findStalledReassignments(image, presence, func(string) int { return 2 })
		if (c.want == "") != (len(got) == 0) || (len(got) > 0 && (!strings.HasSuffix(got[0].Text, c.want) ||
			!strings.HasSuffix(got[0].Next.String(), "chronik partition reassign cancel t-0"))) {
			t.Errorf("case %+v: findStalledReassignments returned %+v, "+
				"want the reason %q (none if empty) and the step that cancels t-0", c, got, c.want)
		}
	}
}

// A reassignment that is already canceled must not get the advice to cancel it.
func TestStalledCancellation(t *testing.T) {
	presence := func(node int32) Presence {
		return map[int32]Presence{1: Present, 2: Present, 3: DiskFull}[node]
	}
	for node, want := range map[int32]string{
		3: "free disk space on node 3",
		4: "start node 4, or, if it is permanently lost, reassign the replicas of node 4: " +
			"chronik partition reassign plan --out plan.json",
		5: "reassign the replicas of node 5: chronik partition reassign plan --out plan.json",
	} {
		image := imageWith(metadata.Partition{
			Leader: 1, Replicas: []int32{1, node, 2}, ISR: []int32{1}, Target: []int32{1, node}, Joining: []int32{2},
		})
		got := findStalledReassignments(image, presence, func(string) int { return 2 })
		if len(got) != 1 || got[0].Next.String() != want {
			t.Errorf("node %d: %+v, want %q", node, got, want)
		}
	}
}

func TestDuplicateListeners(t *testing.T) {
	admin := metadata.Endpoint{Name: "admin", Host: "admin", Port: 9644}
	at := func(hosts ...string) []metadata.Endpoint {
		all := []metadata.Endpoint{admin}
		for _, host := range hosts {
			all = append(all, metadata.Endpoint{Host: host, Port: 9092})
		}
		return all
	}
	for name, c := range map[string]struct {
		first, second []metadata.Endpoint
		fenced        bool
		want          int
	}{
		"distinct":               {at("a"), at("b"), false, 0},
		"copied configuration":   {at("a"), at("a"), false, 1},
		"only loopback":          {at("127.0.0.1"), at("127.0.0.1"), false, 1},
		"an extra local address": {at("a", "localhost"), at("b", "localhost"), false, 0},
		"replaced node":          {at("a"), at("a"), true, 0},
	} {
		image := &metadata.Image{
			Brokers: map[int32]*metadata.Broker{1: {Listeners: c.first}, 2: {Listeners: c.second, Fenced: c.fenced}},
		}
		if got := findDuplicateAddresses(image, "admin"); len(got) != c.want {
			t.Errorf("%s: findDuplicateAddresses returned %+v, want %d problems", name, got, c.want)
		}
	}
}
