package tui

import (
	"testing"

	"chronik.dev/chronik/broker/api/stats"
)

func TestScopeOfListenerOnAllInterfaces(t *testing.T) {
	node := &stats.Snapshot{Kafka: ":9092 127.0.0.1:9093", Advertised: "db1:9092"}
	if got := (Selection{}).scope(node).Bootstrap; got != node.Advertised {
		t.Errorf("the bootstrap address of the scope is %q, want the advertised %q", got, node.Advertised)
	}
}
