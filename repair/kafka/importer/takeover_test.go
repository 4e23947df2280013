package importer

import (
	"fmt"
	"strings"
	"testing"

	"chronik.dev/chronik/walinspect/kafka/kraft"
)

func TestRegisteredBrokers(t *testing.T) {
	for _, c := range []struct {
		replicas []int32
		isFenced bool
		want     string // the end of the error
	}{
		{[]int32{1}, true, "<nil>"},
		{[]int32{1}, false, "unregister --bootstrap-server HOST:PORT --id 2"},
		{[]int32{1, 2}, true, "has the brokers [1 2]"},
	} {
		im := &importer{cluster: newCluster(), report: &Report{}, dirs: []*logDir{{broker: 1}}}
		im.cluster.Brokers = map[int32]*kraft.Broker{1: {}, 2: {Fenced: c.isFenced}}
		topic := &kraft.Topic{Partitions: []kraft.Partition{{Replicas: c.replicas}}}
		err := im.checkRegisteredBrokers(map[string]*sourceTopic{"orders": {Topic: topic}})
		if !strings.HasSuffix(fmt.Sprint(err), c.want) {
			t.Errorf("case %+v: checkRegisteredBrokers returned %v, want it to end in %q", c, err, c.want)
		}
	}
}
