package broker

import (
	"strings"
	"testing"

	"chronik.dev/chronik/broker/cluster/peer"
)

// Of two nodes, only the first votes. When it loses its disk, the other node explains why it cannot rejoin and what the
// operator can do.
func TestLostVote(t *testing.T) {
	t.Parallel()
	m := newCluster(t, 1, 2)
	m.await("one voter", func() bool {
		c := m.nodes[2].meta.RaftStatus().ConfState
		return len(c.GetVoters()) == 1 && len(c.GetVotersOutgoing()) == 0 && m.nodes[2].meta.RaftStatus().Leader != 0
	})
	id := m.nodes[1].Identity()
	m.powerOff(1)
	m.await("no leader", func() bool {
		// A learner has no election timeout. If a delayed heartbeat arrives after the transport has reported the
		// leader's exit, only another report makes the learner forget that leader.
		m.nodes[2].meta.Raft().ReportProcessExit(id.MemberID)
		return m.nodes[2].meta.RaftStatus().Leader == 0
	})
	for _, c := range []struct {
		from peer.Node
		want string
	}{
		{peer.Node{ID: 1, Member: 99, Directory: [16]byte{9}}, "chronik recover collect"},
		{peer.Node{ID: 1, Member: 99, Directory: id.DirectoryID}, "chronik recover collect"}, // it has lost only raft/
		{peer.Node{ID: 3, Member: 99, Directory: [16]byte{9}}, "at the moment"},
	} {
		response, err := m.nodes[2].membership.HandleJoin(t.Context(), c.from)
		if err != nil || !strings.Contains(response.GetRefusal(), c.want) {
			t.Errorf("%+v: %q, %v; want %q", c.from, response.GetRefusal(), err, c.want)
		}
	}
}
