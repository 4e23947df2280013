package membership

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/node"
)

// retirement says which members of the quorum should not vote, because their nodes are drained. An operator may stop
// all drained nodes at once, and the remaining nodes must then still have a majority.
type retirement struct {
	members []uint64
	// ready is set if all other registered members are live and have caught up. Until then the retiring members keep
	// their votes, because the quorum may depend on them.
	ready bool
}

// planRetirement returns the members that should not vote. leader is the active controller, and dependable reports for
// each member whether it could take over a vote now.
func planRetirement(
	image *metadata.Image, conf *raftpb.ConfState, leader uint64, dependable map[uint64]bool,
) retirement {
	// The order decides which drained member keeps its vote below: the leader, then another voter, then a learner.
	members := slices.Concat(conf.GetVoters(), conf.GetLearners())
	if i := slices.Index(members, leader); i > 0 {
		members[0], members[i] = leader, members[0]
	}
	var drained, remaining []uint64
	for _, member := range members {
		if r := node.BrokerOfMember(image, member); r != nil && image.IsDrained(r.NodeID) {
			drained = append(drained, member)
		} else if r != nil {
			remaining = append(remaining, member)
		}
	}
	if len(drained) == 0 || len(remaining) == 0 {
		return retirement{}
	}
	isLive := func(member uint64) bool { return !node.BrokerOfMember(image, member).Fenced }
	// With an even number of other nodes, one drained node votes for as long as it runs. Two nodes and a third one that
	// only votes tolerate a failure, which two nodes alone do not.
	if i := slices.IndexFunc(drained, isLive); i >= 0 && len(remaining)%2 == 0 {
		remaining = append(remaining, drained[i])
		drained = slices.Delete(drained, i, i+1)
	}
	isUnready := func(member uint64) bool { return !isLive(member) || !dependable[member] }
	return retirement{members: drained, ready: !slices.ContainsFunc(remaining, isUnready)}
}

// exclude returns those of the members that do not retire.
func (r retirement) exclude(members []uint64) []uint64 {
	return slices.DeleteFunc(slices.Clone(members), func(m uint64) bool { return slices.Contains(r.members, m) })
}

// isDue reports whether a member must stop voting now.
func (r retirement) isDue(member uint64) bool { return r.ready && slices.Contains(r.members, member) }
