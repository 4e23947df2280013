package brokertest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"

	"chronik.dev/chronik/internal/vfs/vfstest"
)

// Cluster is a set of nodes that have each other in chronik.peers.
type Cluster struct {
	Nodes map[int32]*Node // by node ID, including those that are down
	// Settings are the KEY=VALUE pairs of all nodes. Those of a node take precedence.
	Settings []string

	t testing.TB
}

// NewCluster returns nodes with empty disks, and does not start them. They are powered off when the test ends.
func NewCluster(t testing.TB, ids []int32, settings ...string) *Cluster {
	c := &Cluster{Nodes: map[int32]*Node{}, Settings: slices.Clone(settings), t: t}
	for _, id := range ids {
		c.Add(id)
	}
	return c
}

// StartCluster starts a new cluster, and returns when all of its nodes are live voters.
func StartCluster(t testing.TB, ids []int32, settings ...string) *Cluster {
	t.Helper()
	c := NewCluster(t, ids, settings...)
	c.Start(ids...)
	c.AwaitVoters(len(ids))
	return c
}

// Add adds a node with an empty disk, and does not start it.
func (c *Cluster) Add(id int32) *Node {
	n := newNode(c.t, uint64(id), []string{fmt.Sprint("node.id=", id)})
	n.cluster = c
	n.PeerAddress() // reserves the ports in real time, so that they are released after the node has ended
	c.t.Cleanup(n.PowerOff)
	c.Nodes[id] = n
	return n
}

// sharedSettings returns the settings of every node of the cluster, or none for a single node.
func (c *Cluster) sharedSettings() []string {
	if c == nil {
		return nil
	}
	return append([]string{c.PeersSetting()}, c.Settings...)
}

// PeersSetting returns chronik.peers with the addresses of all nodes, as KEY=VALUE.
func (c *Cluster) PeersSetting() string {
	var addresses []string
	for _, id := range slices.Sorted(maps.Keys(c.Nodes)) {
		addresses = append(addresses, c.Nodes[id].PeerAddress())
	}
	return "chronik.peers=" + strings.Join(addresses, ",")
}

// Start starts nodes concurrently, and returns when they are ready.
func (c *Cluster) Start(ids ...int32) {
	c.t.Helper()
	if err := c.TryStart(c.t.Context(), ids...); err != nil {
		c.t.Fatal(err)
	}
}

// TryStart is like Start, but returns the errors of the nodes.
func (c *Cluster) TryStart(ctx context.Context, ids ...int32) error {
	errs := make([]error, len(ids))
	var starting sync.WaitGroup
	for i, id := range ids {
		starting.Go(func() {
			if err := c.Nodes[id].TryStart(ctx); err != nil {
				errs[i] = fmt.Errorf("node %d: %w", id, err)
			}
		})
	}
	starting.Wait()
	return errors.Join(errs...)
}

// StartOn is like Start, but first gives each of the nodes a disk.
func (c *Cluster) StartOn(disks map[int32]*vfstest.Mem) {
	c.t.Helper()
	for id, disk := range disks {
		c.Nodes[id].Disk = disk
	}
	c.Start(slices.Collect(maps.Keys(disks))...)
}

// StartLater starts a node on a disk in the background. The test must not use the node until wait has returned.
func (c *Cluster) StartLater(ctx context.Context, id int32, disk *vfstest.Mem) (wait func() error) {
	n := c.Nodes[id]
	n.Disk = disk
	done := make(chan error, 1)
	go func() { done <- n.TryStart(ctx) }()
	wait = sync.OnceValue(func() error { return <-done })
	c.t.Cleanup(func() { _ = wait() }) // the test may leave a node that is still waiting
	return wait
}

// PowerOff cuts the power of a node, and returns what is left of its disk.
func (c *Cluster) PowerOff(id int32) *vfstest.Mem {
	c.Nodes[id].PowerOff()
	return c.Nodes[id].Disk
}

// Running returns the nodes that are running, ordered by node ID.
func (c *Cluster) Running() (nodes []*Node) {
	for _, id := range slices.Sorted(maps.Keys(c.Nodes)) {
		if n := c.Nodes[id]; n.IsRunning() {
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// Await is like the function Await.
func (c *Cluster) Await(what string, holds func() bool) {
	c.t.Helper()
	Await(c.t, what, holds)
}

// AwaitAll waits until a condition holds on every running node.
func (c *Cluster) AwaitAll(what string, holds func(n *Node) bool) {
	c.t.Helper()
	Await(c.t, what, func() bool {
		return !slices.ContainsFunc(c.Running(), func(n *Node) bool { return !holds(n) })
	})
}

// AwaitVoters waits until every running node knows of that many voters, and of no other running node as fenced.
func (c *Cluster) AwaitVoters(count int) {
	c.t.Helper()
	c.AwaitAll(fmt.Sprint(count, " voters"), func(n *Node) bool {
		quorum := n.Raft().ConfState
		return len(quorum.GetVoters()) == count && len(quorum.GetVotersOutgoing()) == 0 &&
			n.Image().LiveBrokers() >= len(c.Running())
	})
}

// Without returns a view of the cluster that lacks a node, for the methods that wait.
func (c *Cluster) Without(id int32) *Cluster {
	others := &Cluster{Nodes: maps.Clone(c.Nodes), t: c.t}
	delete(others.Nodes, id)
	return others
}
