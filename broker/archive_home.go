package broker

import (
	"fmt"
	"sync/atomic"

	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/startup"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/tick"
)

// A node whose directory may be a copy says so to the writer of the archive, until its cluster commits a new head. That
// takes a majority of voters that have not moved, or a take-over by an operator.

// archiveHome is what the startup has learned from datadir.ArchiveHomeFile.
type archiveHome struct {
	startup.Place
	// head is that of the cluster when a node that may be a copy was admitted. It is nil before that.
	head atomic.Pointer[string]
}

// confirmPlace records the place of an admitted node, unless the cluster has yet to confirm it. The metadata must be
// current, because an older head that the node catches up with would look like a new one.
func (b *Broker) confirmPlace() {
	head := b.Image().Archive.Head
	if b.home.Recorded != b.home.Now && (!b.home.Move.MayBeCopy() || head == "") {
		b.recordPlace()
	}
	b.home.head.Store(&head)
}

// watchArchiveHome records the place of a node that may be a copy, once its cluster has continued the archive.
func (b *Broker) watchArchiveHome() {
	// The last look follows the shutdown, which commits a head too.
	for isRunning := b.home.Move.MayBeCopy(); isRunning; {
		isRunning = tick.Sleep(b.life.Alive(), rollbackPause)
		if b.describeMove(b.Image().Archive.Head) == "" {
			b.recordPlace()
			return
		}
	}
}

func (b *Broker) recordPlace() {
	if err := b.env.Dir.SetMarker(datadir.ArchiveHomeFile, b.home.Now); err != nil {
		b.env.Logger.Warn("cannot record the place from which the node uses its archive", "error", err)
	}
}

// describeMove returns why this node may belong to a copy of the cluster that has committed a head, or "".
func (b *Broker) describeMove(head string) string {
	if own := b.home.head.Load(); !b.home.Move.MayBeCopy() || (own != nil && *own != head) {
		return ""
	}
	return fmt.Sprintf("the data directory of node %d %s", b.env.NodeID, b.home.DescribeMove())
}

// listVoters returns the node IDs of the voters, with -1 for one that is unknown.
func (b *Broker) listVoters() (nodes []int32) {
	for _, member := range node.AllVoters(b.meta.Raft().Status().ConfState) {
		id, _ := b.meta.NodeOfMember(member)
		nodes = append(nodes, id)
	}
	return nodes
}
