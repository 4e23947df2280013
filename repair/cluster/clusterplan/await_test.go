package clusterplan

import (
	"testing"
	"testing/synctest"
	"time"

	"chronik.dev/chronik/broker/api/stats"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/vfs"
)

func TestStallPatienceFollowsTheReplicaLag(t *testing.T) {
	n := &node{status: &status{}}
	n.Service = &stats.Service{Stalled: []stats.StalledPartition{{}}}
	for _, test := range []struct {
		maxLagMs string
		patience time.Duration
	}{{"1000", 45 * time.Second}, {"30000", 75 * time.Second}, {"120000", 255 * time.Second}} {
		synctest.Test(t, func(t *testing.T) {
			cfg := config.New()
			if err := cfg.Set("replica.lag.time.max.ms", test.maxLagMs, config.Flag, ""); err != nil {
				t.Fatal(err)
			}
			a := &application{Cluster: NewAgent(AgentOptions{FS: vfs.Empty, Config: cfg}).cluster}
			w := a.newWait(&datadir.StagedRecovery{})
			for _, waited := range []time.Duration{test.patience, test.patience + time.Second} {
				w.stalledSince = time.Now().Add(-waited)
				if _, err := w.describeUnserved([]*node{n}); (err != nil) != (waited > test.patience) {
					t.Errorf("with a lag of %s ms, describeUnserved after %s returned %v; want an error only after %s",
						test.maxLagMs, waited, err, test.patience)
				}
			}
		})
	}
}

// The application must not wait for the replicas of such a node to catch up.
func TestLostNodeWithoutAddress(t *testing.T) {
	for nodes, want := range map[string]bool{"aa": true, "aa-": false} {
		if got := newTestPlanner(nodes, Choice{Lost: []int32{3}}).goal("").HasLostNodes; got != want {
			t.Errorf("with the nodes %s, HasLostNodes is %v; want %v", nodes, got, want)
		}
	}
}
