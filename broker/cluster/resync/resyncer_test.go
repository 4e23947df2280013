package resync_test

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/broker/brokertest"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/recovery"
	"chronik.dev/chronik/internal/ident"
)

// TestScripts damages the replicas of the topic "t", which are on the nodes 1, 2 and 3, or with two-replicas on the
// first two. The steps are:
//
//	start KEY=VALUE...         starts the cluster, and creates the topic with these settings
//	write                      appends records
//	corrupt node=N KEY         flips a bit of a record in the node's segment file
//	read node=N                reads the node's replica, as a consumer would
//	stop|restart node=N        shuts a node down cleanly, and starts it
//	state                      prints the ISR, and each node's obstacles and resyncs, without reading a log
//	records                    prints every replica
//	park node=N lsn=L          creates an empty file of parked frames
//	parked node=N              lists those files
//	elect-unclean              accepts a loss
func TestScripts(t *testing.T) {
	brokertest.RunScripts(t, func(t *testing.T) func(brokertest.Step) string { return (&script{t: t}).run })
}

type script struct {
	t       *testing.T
	cluster *brokertest.Cluster
}

func (s *script) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *script) run(step brokertest.Step) (text string) {
	if step.Verb == "start" {
		s.cluster = brokertest.StartCluster(s.t, []int32{1, 2, 3}, "chronik.checkpoint.interval.ms=1000",
			"min.insync.replicas=1", "log.cleaner.backoff.ms=1000", "auto.leader.rebalance.enable=false")
		replicas := []int32{1, 2, 3}
		if slices.Contains(step.Words, "two-replicas") {
			replicas = replicas[:2]
		}
		s.cluster.Nodes[1].CreateTopicOn("t", [][]int32{replicas}, step.Pairs...)
		return ""
	}
	n := s.cluster.Nodes[int32(step.Int("node", 1))]
	switch step.Verb {
	case "write":
		leader, _ := s.cluster.Leader("t")
		leader.Write("t", time.Now(), 0, step.Records...)
	case "corrupt":
		s.corrupt(n, step.Words[0])
	case "read":
		return n.Records("t")
	case "stop":
		n.Stop()
	case "restart":
		n.Stop()
		n.Start()
	case "elect-unclean":
		s.must(n.ElectLeaders(s.t.Context(), []ident.PartitionName{{Topic: "t"}}, true)[0])
	case "records":
		for _, n := range s.cluster.Running() {
			text += fmt.Sprintf("node %d: %s\n", n.NodeID(), n.Records("t"))
		}
	case "park":
		name := fmt.Sprintf("held.t-0.%x.%d", n.Image().Topics["t"].ID[:4], step.Int("lsn", 1))
		_, err := datadir.SaveEvidence(n.Disk, brokertest.DataDir, name, []byte("CHRHELD1"))
		s.must(err)
	case "parked":
		files, err := recovery.ParkedFiles(n.Disk, brokertest.DataDir, logstate.Identity{ID: n.Image().Topics["t"].ID})
		s.must(err)
		for _, f := range files {
			text += fmt.Sprintf("LSN %d, resynced: %v\n", f.First, f.IsResynced())
		}
	case "state":
		return s.describeState()
	default:
		s.t.Fatalf("unknown step %q", step.Verb)
	}
	return text
}

func (s *script) corrupt(n *brokertest.Node, key string) {
	for _, name := range n.Disk.Files() {
		if !strings.Contains(name, "topics/t-0/") || !strings.HasSuffix(name, ".log") {
			continue
		}
		content, err := n.Disk.Bytes(name)
		s.must(err)
		if at := bytes.Index(content, []byte(key)); at >= 0 {
			s.must(n.Disk.Flip(name, int64(at), 1))
			return
		}
	}
	s.t.Fatalf("no segment file has the key %s", key)
}

func (s *script) describeState() string {
	var out strings.Builder
	p := s.cluster.Running()[0].Image().Topics["t"].Partitions[0]
	fmt.Fprintf(&out, "leader %d, ISR %v\n", p.Leader, p.ISR)
	for _, n := range s.cluster.Running() {
		for _, blocked := range n.BlockedReplicas() {
			fmt.Fprintf(&out, "node %d is blocked: %s\n", n.NodeID(), blocked.Obstacle)
		}
		_, err := datadir.ReadIncidents(n.Disk, brokertest.DataDir, func(i datadir.Incident) {
			switch i.Class {
			case datadir.Repaired:
				fmt.Fprintf(&out, "node %d was resynced up to offset %d, and keeps the damaged files: %v\n", n.NodeID(),
					i.FirstOffset, i.Evidence != "")
			case datadir.Truncated:
				fmt.Fprintf(&out, "node %d has lost the offsets %d to %d\n", n.NodeID(), i.FirstOffset, i.LastOffset)
			}
		})
		s.must(err)
	}
	return out.String()
}
