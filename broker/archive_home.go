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
// takes a majority of voters that have not moved, or a take-over by an operator. A node without a record of its place
// may have joined a copy, so it does not vouch for its cluster before that head. It records its place as provisional at
// once, because a copy of its own directory must be noticed from then on.

// archiveHome is what the startup has learned from datadir.ArchiveHomeFile.
type archiveHome struct {
	startup.Place
	// head is that of the cluster when the node was admitted. It is nil before that.
	head atomic.Pointer[string]
}

func (h *archiveHome) needsConfirmation() bool {
	return h.Move.MayBeCopy() || !h.IsRecorded() || h.Recorded.IsProvisional
}

// isUnconfirmed reports whether the place still waits for its confirmation, in a cluster that has committed a head.
func (h *archiveHome) isUnconfirmed(head string) bool {
	own := h.head.Load()
	return h.needsConfirmation() && (own == nil || (*own != "" && *own == head))
}

// confirmPlace records the place of an admitted node, unless the cluster has yet to confirm it. The metadata must be
// current, because an older head that the node catches up with would look like a new one.
func (b *Broker) confirmPlace() {
	head := b.Image().Archive.Head
	switch {
	case !b.home.needsConfirmation() || head == "":
		b.recordPlace(b.home.Now)
	case !b.home.Move.MayBeCopy():
		provisional := b.home.Now
		provisional.IsProvisional = true
		b.recordPlace(provisional)
	}
	b.home.head.Store(&head)
}

// watchArchiveHome records a place that needs a confirmation, once the cluster has continued the archive.
func (b *Broker) watchArchiveHome() {
	// The last look follows the shutdown, which commits a head too.
	for isRunning := b.home.needsConfirmation(); isRunning; {
		isRunning = tick.Sleep(b.life.Alive(), rollbackPause)
		if !b.home.isUnconfirmed(b.Image().Archive.Head) {
			b.recordPlace(b.home.Now)
			return
		}
	}
}

func (b *Broker) recordPlace(place datadir.ArchiveHome) {
	if err := b.env.Dir.WriteArchiveHome(place); err != nil {
		b.env.Logger.Warn("cannot record the place from which the node uses its archive", "error", err)
	}
}

// describeMove implements archiver.Options.DescribeMove.
func (b *Broker) describeMove(head string) (move string, isKnown bool) {
	switch {
	case !b.home.isUnconfirmed(head):
		return "", true
	case !b.home.Move.MayBeCopy():
		return "", false
	}
	return fmt.Sprintf("the data directory of node %d %s", b.env.NodeID, b.home.DescribeMove()), true
}

// listVoters returns the node IDs of the voters, with -1 for one that is unknown.
func (b *Broker) listVoters() (nodes []int32) {
	for _, member := range node.AllVoters(b.meta.Raft().Status().ConfState) {
		id, _ := b.meta.NodeOfMember(member)
		nodes = append(nodes, id)
	}
	return nodes
}
