package raftdump

import "chronik.dev/chronik/broker/storage/finding"

// Rules lists the codes of the checks that compare one part of the Raft state with another.
// docs/internals/rules/raft.md explains each code.
var Rules = []finding.Code{
	finding.RaftIndexGap, finding.RaftCommit, finding.RaftTermOrder, finding.RaftEntry,
	finding.RaftHeadOrder, finding.RaftHardStateOld, finding.RaftHardStateTerm, finding.RaftVote,
	finding.RaftSnapshotMissing, finding.RaftSnapshotExtra, finding.RaftSnapshotTerm, finding.RaftSnapshotState,
	finding.RaftStateHash, finding.RaftConfState, finding.RaftMember, finding.RaftWALAhead,
	finding.RaftWALPartition, finding.RaftStart,
}
