package reassign

import (
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/internal/advice"
)

// TestCheckRemoval covers the checks that Apache Kafka does not make itself.
func TestCheckRemoval(t *testing.T) {
	meta := &kadm.Metadata{
		Brokers: kadm.BrokerDetails{{NodeID: 1}, {NodeID: 2}},
		Topics: kadm.TopicDetails{"t": {Topic: "t", Partitions: kadm.PartitionDetails{
			0: {Partition: 0, Replicas: []int32{1, 3}, ISR: []int32{1}},
			1: {Partition: 1, Replicas: []int32{1, 4}, ISR: []int32{4}},
			2: {Partition: 2, Replicas: []int32{5}},
		}}},
	}
	for _, c := range []struct {
		node  int32
		force bool
		want  string
	}{
		{1, true, "is running and has 2 replicas"}, {2, true, "is running;"},
		{3, false, "has replicas of t-0"}, {3, true, "<nil>"},
		{4, true, "only copy of acknowledged records of t-1"}, {5, true, "only copy of acknowledged records of t-2"},
		{6, false, "<nil>"},
	} {
		if got := fmt.Sprint(checkRemoval(advice.Scope{}, meta, c.node, c.force)); !strings.Contains(got, c.want) {
			t.Errorf("node %d, force %v: got %q, want %q", c.node, c.force, got, c.want)
		}
	}
}
