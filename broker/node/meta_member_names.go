package node

import (
	"strings"

	"go.etcd.io/raft/v3/raftpb"

	"chronik.dev/chronik/broker/cluster/peer"
)

// NodeOfMember returns the ID of the node that runs a Raft member. ok is false if this node does not know it.
func (m *MetaClient) NodeOfMember(member uint64) (node int32, ok bool) {
	if member == m.Dir.Identity().MemberID {
		return m.NodeID, true
	}
	if r := BrokerOfMember(m.Image(), member); r != nil {
		return r.NodeID, true
	}
	// A node that is joining has connected before it registers.
	if m.Network != nil {
		return m.Network.NodeOfMember(member)
	}
	return -1, false
}

// DescribeQuorumChange returns a change of the quorum as text, such as "add voter node 2 (member a1)".
func (m *MetaClient) DescribeQuorumChange(change *raftpb.ConfChangeV2) string {
	verbs := map[raftpb.ConfChangeType]string{
		raftpb.ConfChangeAddNode: "add voter ", raftpb.ConfChangeAddLearnerNode: "add learner ",
		raftpb.ConfChangeRemoveNode: "remove ",
	}
	var steps []string
	for _, c := range change.GetChanges() {
		steps = append(steps, verbs[c.GetType()]+peer.DescribeMember(c.GetNodeId(), m.NodeOfMember))
	}
	return strings.Join(steps, ", ")
}
