// Package quorum plans the recovery of a cluster in which a majority of the voters is lost, or has damaged Raft state.
// The remaining nodes cannot commit anything, and no node may override that on its own.
//
// Collect reads the directory of each stopped survivor: what is left of its Raft state, and the offsets of its
// partitions. Assess decides whether the survivors need a recovery. New combines them into a Recovery, which consists
// of the metadata from the most up-to-date Raft log, completed from the other logs, with the lost members removed.
// Package repair applies the Recovery to each survivor's directory, and Recovery.Check verifies the result. Survivors
// and recoveries are passed between machines as checksummed files.
//
// The package never writes to a data directory, and it refuses to override a majority that still exists. It reports the
// possible loss for each partition. If no replica in the ISR survived, the surviving replica with the most data becomes
// the leader, and the loss is reported as unknown.
package quorum

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/raftdump"
)

// Member identifies a member of the controller quorum.
type Member struct {
	Node      int32  `json:"node"`                // node ID, or -1 if unknown
	Member    ID     `json:"member"`              // Raft member ID
	Directory string `json:"directory,omitempty"` // hexadecimal ID of its data directory, if known
}

// String formats the member like "node 7 (member a1)".
func (m Member) String() string {
	if m.Node < 0 {
		return "member " + m.Member.String()
	}
	if m.Member == 0 {
		return fmt.Sprintf("node %d", m.Node)
	}
	return fmt.Sprintf("node %d (member %s)", m.Node, m.Member)
}

// ID is a Raft member ID. Its JSON form is a hexadecimal string.
type ID uint64

// String returns the ID in hexadecimal.
func (id ID) String() string { return strconv.FormatUint(uint64(id), 16) }

// MarshalText implements encoding.TextMarshaler.
func (id ID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (id *ID) UnmarshalText(b []byte) error {
	n, err := strconv.ParseUint(string(b), 16, 64)
	if err != nil {
		return fmt.Errorf("member ID %.40q is not a hexadecimal number", b)
	}
	*id = ID(n)
	return nil
}

// Survivor is the state that Collect read from one data directory.
type Survivor struct {
	Path      string    `json:"path"` // at the time of collection
	ClusterID string    `json:"cluster"`
	Read      time.Time `json:"read"`
	Member
	Raft       *RaftState `json:"group"`             // nil if the Raft state is damaged
	Problem    string     `json:"problem,omitempty"` // why Raft is nil
	Partitions []Replica  `json:"partitions"`        // ordered by topic and partition number

	// Rollback is set if the node has learned that this directory is older than what it had acknowledged.
	Rollback *datadir.Rollback `json:"rollback,omitempty"`
	// Diverged is set if the node has stopped itself because other nodes elected a leader that lacks entries which it
	// has committed.
	Diverged bool `json:"diverged,omitempty"`

	// PossiblyBegunEpoch is a recovery epoch that another node may have begun, with a plan that is staged on this one.
	PossiblyBegunEpoch uint32 `json:"doubtful_epoch,omitempty"`
	// KnownEpoch is the highest recovery epoch that the node has known, even if its Raft state is lost.
	KnownEpoch uint32 `json:"known_epoch,omitempty"`

	// Remains is what can be read of damaged Raft state.
	Remains *RaftState `json:"remains,omitempty"`
	// Stale means that the files in raft/ are intact, but older than the partitions.
	Stale bool `json:"stale,omitempty"`
	// Consumed is what the positions of groups prove about the topics. It is collected only if Raft is nil.
	Consumed raftdump.PartitionCounts `json:"consumed,omitempty"`
	// OtherNodes are the other nodes of the cluster, according to a file outside raft/.
	OtherNodes []int32 `json:"other_nodes,omitempty"`
	// PeerIndexes has the Raft index that each other node is known to have reached, by the ID of its directory.
	PeerIndexes map[string]uint64 `json:"peer_indexes,omitempty"`
	// PeerLSNs is the same for the WAL. LSN is the end of this node's WAL, or 0 if that is unknown.
	PeerLSNs map[string]uint64 `json:"peer_lsns,omitempty"`
	LSN      uint64            `json:"lsn,omitempty"`
	// Starts has the end of this node's WAL at its recent starts.
	Starts datadir.Starts `json:"starts,omitempty"`
	// ArchivedTopics are the topics that have history in the archive. A planner adds them to the best survivor.
	ArchivedTopics []metadata.ArchivedTopic `json:"-"`
	// Archived is the result of Assessment.CompareWithArchive, which a planner adds likewise.
	Archived raftdump.ArchivedMetadata `json:"-"`
	// AbandonsArchive means that an operator has rolled the node back on purpose, or has chosen its branch.
	AbandonsArchive bool `json:"-"`
	// Diagnosis is what `chronik doctor` says about this directory alone. This package does not interpret it.
	Diagnosis json.RawMessage `json:"diagnosis,omitempty"`
}

// Log returns the survivor's Raft state, whether it is intact or not. It is nil for damaged state in the file of a
// release that did not collect it.
func (s *Survivor) Log() *RaftState { return cmp.Or(s.Raft, s.Remains) }

// Brief returns the survivor without the parts that only a plan needs. They are large, and include credentials.
func (s Survivor) Brief() Survivor {
	s.Raft = s.Raft.brief()
	s.Remains = s.Remains.brief()
	s.Diagnosis = nil
	return s
}

// RaftState is one member's view of the controller quorum.
type RaftState struct {
	Term       uint64 `json:"term"`
	Vote       ID     `json:"vote"`
	Commit     uint64 `json:"commit"`
	Last       uint64 `json:"last_index"`
	LastTerm   uint64 `json:"last_term"`
	Highest    uint64 `json:"highest_index"` // the highest index anywhere on the disk
	Voters     []ID   `json:"voters"`        // from the newest configuration, even if uncommitted
	Outgoing   []ID   `json:"outgoing,omitempty"`
	Learners   []ID   `json:"learners,omitempty"`
	Epoch      uint32 `json:"recovery_epoch"`        // number of earlier recoveries
	RecoveryID string `json:"recovery_id,omitempty"` // of the latest of them
	Hash       string `json:"metadata_hash"`         // hash of Metadata
	Metadata   []byte `json:"metadata"`              // a snapshot of the metadata after the last entry

	// Intact has the snapshots and the entries, with which the logs of several survivors complete each other.
	Intact *raftdump.IntactLog `json:"history,omitempty"`
	// MetadataLost means that no snapshot is usable, so that the members and the recovery epoch are unknown.
	MetadataLost bool `json:"metadata_lost,omitempty"`
}

func (g *RaftState) brief() *RaftState {
	if g == nil {
		return nil
	}
	brief := *g
	brief.Metadata = nil
	brief.Intact = nil
	return &brief
}

func (g *RaftState) setMembers(conf *raftpb.ConfState) {
	g.Voters = convertIDs[ID](conf.GetVoters())
	g.Outgoing = convertIDs[ID](conf.GetVotersOutgoing())
	g.Learners = convertIDs[ID](slices.Concat(conf.GetLearners(), conf.GetLearnersNext()))
}

func (g *RaftState) allMembers() []ID { return slices.Concat(g.Voters, g.Outgoing, g.Learners) }

func convertIDs[To, From ~uint64](ids []From) (out []To) {
	for _, id := range ids {
		out = append(out, To(id))
	}
	return out
}

// intactLog returns a copy of Intact. Files of earlier releases have only the metadata after the last entry.
func (g *RaftState) intactLog() *raftdump.IntactLog {
	if g.Intact != nil {
		h := *g.Intact
		h.Bases = slices.Clone(h.Bases)
		h.Entries = slices.Clone(h.Entries)
		return &h
	}
	conf := &raftpb.ConfState{
		Voters:         convertIDs[uint64](g.Voters),
		VotersOutgoing: convertIDs[uint64](g.Outgoing),
		Learners:       convertIDs[uint64](g.Learners),
	}
	return &raftdump.IntactLog{
		Bases:  []raftdump.Base{{Index: g.Last, Conf: conf, Data: g.Metadata}},
		Commit: g.Commit, Last: g.Last, LastTerm: g.LastTerm, Highest: g.Last,
	}
}

// Replica is a survivor's replica of a partition.
type Replica struct {
	Topic         string `json:"topic"`
	TopicID       string `json:"topic_id"`
	Partition     int32  `json:"partition"`
	LogStart      int64  `json:"log_start"`
	End           int64  `json:"end"`            // log end offset
	Epoch         int32  `json:"leader_epoch"`   // leader epoch of its last records
	HighWatermark int64  `json:"high_watermark"` // as it was last stored, so a lower bound
	Problem       string `json:"problem,omitempty"`
	RaftIndex     uint64 `json:"raft_index,omitempty"` // of the entry that created the partition
	// HighestEpoch is the highest leader epoch that the replica has known, even if it has no records of it.
	HighestEpoch int32 `json:"highest_epoch,omitempty"`
	// Epochs is missing in the files of earlier releases.
	Epochs []logstate.EpochEntry `json:"epochs,omitempty"`
}

// partitionKey identifies a partition.
type partitionKey struct {
	topic     string // hexadecimal topic ID
	partition int32
}

func (c *Replica) key() partitionKey { return partitionKey{c.TopicID, c.Partition} }
