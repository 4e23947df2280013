package brokertest

import (
	"testing"
	"time"
)

// A node that is cut off or powered off loses its leadership, and catches up when it returns.
func TestFaults(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]struct{ begin, end func(c *Cluster, n *Node) }{
		"power": {func(_ *Cluster, n *Node) { n.PowerOff() }, func(_ *Cluster, n *Node) { n.Start() }},
		"kill":  {func(_ *Cluster, n *Node) { n.Kill() }, func(_ *Cluster, n *Node) { n.Start() }},
		"stop":  {func(_ *Cluster, n *Node) { n.Stop() }, func(_ *Cluster, n *Node) { n.Start() }},
		"cut": {
			func(c *Cluster, n *Node) {
				Cut(n, c.Nodes[2])
				Cut(n, c.Nodes[3])
			},
			func(*Cluster, *Node) { Reconnect() },
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			Run(t, func(t *testing.T) {
				c := StartCluster(t, []int32{1, 2, 3})
				c.Nodes[1].CreateTopicOn("t", [][]int32{{1, 2, 3}})
				c.Produce("t")
				fault.begin(c, c.Nodes[1])
				time.Sleep(20 * time.Second)
				if leader, _ := c.Leader("t"); leader == c.Nodes[1] {
					t.Fatal("node 1 still leads")
				}
				if offset := c.Produce("t"); offset != 1 {
					t.Errorf("the second record has the offset %d", offset)
				}
				fault.end(c, c.Nodes[1])
				c.AwaitInSync("t")
			})
		})
	}
}
