package compare

import (
	"maps"
	"strings"
	"testing"

	"chronik.dev/chronik/bench/internal/rig"
)

// TestChartRows checks that the chart shows only the newest comparisons with Kafka on ordinary devices.
func TestChartRows(t *testing.T) {
	_, cells, err := readChart(strings.NewReader(`
{"Workload":"app","Metric":"records/s","Broker":"kafka","Nodes":3,"Ratio":{"Value":1}}
{"Workload":"app","Metric":"records/s","Broker":"kafka","Nodes":3,"Ratio":{"Value":2}}
{"Workload":"app","Metric":"records/s","Broker":"kafka","Nodes":3,"IsSlow":true,"Ratio":{"Value":3}}
{"Workload":"app","Metric":"records/s","Broker":"kafka-flush","Nodes":3,"Ratio":{"Value":4}}
{"Workload":"app@half","Metric":"CPU µs/record","Broker":"kafka","Nodes":3,"Ratio":{"Value":5}}
{"Workload":"app@half","Metric":"p99 latency, ms","Broker":"kafka","Nodes":3,"Ratio":{"Value":6}}`))
	want := map[chartCell]rig.Ratio{{"3 nodes, lz4", 0}: {Value: 2}, {"3 nodes, lz4", 2}: {Value: 6}}
	if err != nil || !maps.Equal(cells, want) {
		t.Errorf("readChart returned the cells %v, %v; want %v", cells, err, want)
	}
}
