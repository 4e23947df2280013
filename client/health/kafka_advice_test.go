package health

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/ident"
)

// TestKafkaAdvice checks the steps of the status, and those of the problems, which `top` shows.
func TestKafkaAdvice(t *testing.T) {
	forbidden := regexp.MustCompile(`--unclean|empty|format|is lost|chronik\.|init-config|add-node|DIR DIR|catching up`)
	up, down := NodeStatus{ID: 2, Reachable: true}, NodeStatus{ID: 2, Role: roleDown, Replicas: 1, unregistered: true}
	orders := []ident.PartitionName{{Topic: "orders"}}
	for name, c := range map[string]struct {
		status    Status
		second    NodeStatus
		partition kadm.PartitionDetail
		want      string
	}{
		"last ISR member stopped": {
			Status{Offline: orders}, down, kadm.PartitionDetail{Leader: -1},
			`(?s)note: only if .*--unclean.*deleted.*next: orders-0 waits for node 2.*problem: start node 2 again`,
		},
		"only replica is down": {
			Status{Offline: orders}, down, kadm.PartitionDetail{Leader: -1, Replicas: []int32{2}, ISR: []int32{2}},
			`(?s)gets a new ID.*note: only if .*gone for good.*the ID 2.*no records`,
		},
		"ISR is down": {
			Status{Offline: orders}, down, kadm.PartitionDetail{Leader: -1, ISR: []int32{2}},
			`note: only if .*--unclean`,
		},
		"no complete replica": {Status{Offline: orders}, up, kadm.PartitionDetail{Leader: -1}, `doctor --live DIR`},
		"log directory failed": {
			Status{UnderReplicated: orders}, up, kadm.PartitionDetail{Leader: 1, OfflineReplicas: []int32{2}},
			`next: a log directory is offline on node 2`,
		},
		"no quorum": {Status{Controller: -1}, down, kadm.PartitionDetail{}, `problem: start the controllers`},
		"separate clusters": {
			Status{SeparateClusters: []SeparateCluster{{ID: "a"}, {ID: "b"}}}, up, kadm.PartitionDetail{},
			`keep all their directories`,
		},
	} {
		st := &c.status
		st.isKafka = true
		st.Nodes = []NodeStatus{{ID: 1, Reachable: true}, c.second}
		if c.partition.Replicas == nil {
			c.partition.Replicas = []int32{1, 2}
		}
		sv := &survey{}
		sv.meta.Topics = kadm.TopicDetails{"orders": {Partitions: kadm.PartitionDetails{0: c.partition}}}
		st.applyRules(sv)
		st.advise(&sv.meta)
		problems := ""
		for _, p := range st.Problems {
			problems += fmt.Sprintf("\nproblem: %s", p.Next)
		}
		text := strings.Join(st.Lines(), "\n") + problems
		steps := strings.Join(advice.Strings(st.Next), "\n") + problems
		if forbidden.MatchString(steps) || !regexp.MustCompile(c.want).MatchString(text) {
			t.Errorf("%s: the status is\n%s\nwant a match of %q, and no step that matches %q",
				name, text, c.want, forbidden)
		}
	}
}

func TestOffsetsTopicNeedsMoreBrokers(t *testing.T) {
	settings := &kmsg.DescribeConfigsResponse{Resources: []kmsg.DescribeConfigsResponseResource{{
		Configs: []kmsg.DescribeConfigsResponseResourceConfig{{Name: offsetsFactorKey, Value: new("3")}},
	}}}
	for brokers, works := range map[int]bool{1: false, 3: true} {
		st := &Status{isKafka: true, reported: assessOffsetsFactor(settings, brokers)}
		st.applyRules(&survey{})
		text := strings.Join(st.Lines(), "\n")
		if (st.Verdict == Healthy) != works || strings.Contains(text, "no consumer group") == works {
			t.Errorf("%d brokers: %s: %s", brokers, st.Verdict, text)
		}
	}
}
