package stats

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/ident"
)

// NodeState says what the process of a node is doing.
type NodeState string

// The states of a process, and those of a node about which nothing is known.
const (
	StateServing    NodeState = "serving"  // it is ready, and follows an active controller
	StateStarting   NodeState = "starting" // it is reading its data directory
	StateWaiting    NodeState = "waiting"  // for other nodes
	StateStopped    NodeState = "stopped"  // it cannot start, or no process runs on the directory
	StateInRecovery NodeState = "in recovery"
	StateSilent     NodeState = "no response"
)

// NodeRow describes a node without relying on a quorum. `top`, `cluster status`, `doctor` and `recover` print it.
type NodeRow struct {
	Node    int32     `json:"node_id"` // -1 if unknown
	Address string    `json:"address"` // of its peer listener, or the path of its directory
	State   NodeState `json:"state"`
	Reason  string    `json:"reason,omitempty"` // what it waits for, or why it has stopped or does not respond
	Raft    string    `json:"raft"`
	WAL     string    `json:"wal"`
	Damage  string    `json:"damage"` // the codes of doctor, or "none" or "unknown"

	Kafka   []string `json:"kafka,omitempty"`   // the configured addresses of its listeners
	Process string   `json:"process,omitempty"` // random for each process
	// ClusterID is empty if the node's directory has no identity.
	ClusterID string `json:"cluster_id,omitempty"`
	// IsRejected means that a silent node runs, but that a certificate keeps it from responding.
	IsRejected bool `json:"certificate_rejected,omitempty"`
	// Admin is the URL of its admin endpoint, if it has one at a fixed port.
	Admin string `json:"admin,omitempty"`
}

// NodeRowHeaders are the titles of NodeRow.Cells.
var NodeRowHeaders = []string{"NODE", "STATE", "RAFT STATE", "WAL", "DAMAGE"}

// Cells returns the row as text.
func (r *NodeRow) Cells() []string {
	return []string{r.Name(), string(r.State), r.Raft, r.WAL, r.Damage}
}

// Name returns the node's ID, or its address if the ID is unknown.
func (r *NodeRow) Name() string {
	if r.Node < 0 {
		return r.Address
	}
	return strconv.Itoa(int(r.Node))
}

// ArchiveWait begins the Reason of a node whose startup waits for its store.
const ArchiveWait = "the archive: "

// AnyServes reports whether one of the nodes follows an active controller.
func AnyServes(rows []NodeRow) bool {
	return slices.ContainsFunc(rows, func(r NodeRow) bool { return r.State == StateServing })
}

// DescribeOutage returns the problem of a cluster in which no node serves. recoverCommand plans its recovery.
func DescribeOutage(rows []NodeRow, recoverCommand advice.Step) condition.Condition {
	text := "no node serves clients, because the cluster has no active controller"
	var silent []int32
	for _, r := range rows {
		switch r.State {
		case StateSilent:
			silent = append(silent, r.Node)
		case StateInRecovery:
			text = fmt.Sprintf("no node serves clients during a recovery; node %s: %s", r.Name(), r.Reason)
		case StateWaiting:
			if strings.HasPrefix(r.Reason, ArchiveWait) {
				text = fmt.Sprintf("no node serves clients, because node %s waits for %s", r.Name(), r.Reason)
				next := recoverCommand.Because("%s", condition.UnreadArchiveStep.Reason())
				return condition.New(condition.NoQuorum, condition.ClusterWide, 1, next, "%s", text)
			}
		}
	}
	next := recoverCommand
	if slices.ContainsFunc(rows, func(r NodeRow) bool { return r.IsRejected }) {
		next = condition.TrustStep
	} else if slices.Contains(silent, -1) {
		next = next.Because("%s", condition.RestoreQuorumStep(nil).Reason())
	} else if len(silent) > 0 {
		next = next.Because("%s", condition.RestoreQuorumStep(silent).Reason())
	}
	return condition.New(condition.NoQuorum, condition.ClusterWide, 1, next, "%s", text)
}

// Process is what the process of a node knows without reading its data directory.
type Process struct {
	State  NodeState `json:"state"`
	Reason string    `json:"reason,omitempty"`
	// PeerAddress is the advertised address of its peer listener.
	PeerAddress string `json:"peer_address,omitempty"`
	// These are set while the broker is open.
	ClusterID    string           `json:"cluster_id,omitempty"`
	Peers        map[int32]string `json:"peers,omitempty"` // the peer address of each registered node
	LastIndex    uint64           `json:"last_index,omitempty"`
	LastTerm     uint64           `json:"last_term,omitempty"`
	IsController bool             `json:"controller,omitempty"`
	IsDiverged   bool             `json:"diverged,omitempty"` // it knows that the cluster has two branches
	// RecoveryEpoch and RecoveryID identify the latest recovery of the controller quorum.
	RecoveryEpoch uint32 `json:"recovery_epoch,omitempty"`
	RecoveryID    string `json:"recovery_id,omitempty"`
	// Service is set in StateServing.
	Service *Service `json:"service,omitempty"`
}

// Service says what keeps the partitions of a cluster from serving, as far as one node knows.
type Service struct {
	// Unserved lists the partitions without a leader, and those that this node leads but does not serve.
	Unserved    []ident.PartitionName `json:"unserved"`
	Stalled     []StalledPartition    `json:"stalled"`
	UnderMinISR int                   `json:"under_min_isr"`
	Offline     []ident.PartitionName `json:"offline"` // the replicas of this node that are offline
	IsLoading   bool                  `json:"loading"` // a coordinator has not read its state yet
	// Unrepairable lists the replicas of this node whose damage neither other replicas nor an election can repair.
	Unrepairable     []ident.PartitionName `json:"unrepairable"`
	IsDeletionOnHold bool                  `json:"deletion_on_hold"`
	NextLSN          uint64                `json:"next_lsn"` // of this node's WAL
	// LacksFollowers lists those of Unserved whose high watermark cannot advance, because too few replicas are running.
	LacksFollowers []ident.PartitionName `json:"lacks_followers,omitempty"`
	// AwaitsArchive lists the partitions that wait for an archive which this node cannot read. No election helps them.
	AwaitsArchive []ident.PartitionName `json:"awaits_archive,omitempty"`
	// Unfenced has the sorted IDs of the nodes that the metadata still takes to be serving.
	Unfenced []int32 `json:"unfenced,omitempty"`
}

// NeedsRepair reports whether a node serves, but has files that only a repair plan can fix. s may be nil.
func (s *Service) NeedsRepair() bool { return s != nil && len(s.Unrepairable) > 0 }

// StalledPartition is a partition that continues after an unclean election.
type StalledPartition struct {
	ident.PartitionName
	WaitsFor []int32 `json:"waits_for"` // the nodes that may have the missing records
	// LacksWitness means that no running replica can show where the acknowledged records have ended.
	LacksWitness bool `json:"no_witness,omitempty"`
	// HasNoCandidate means that no running node has a replica, so that an election fails.
	HasNoCandidate bool `json:"no_candidate,omitempty"`
}

// LogEnd is the end of a replica, or the offset up to which a leader shares its records.
type LogEnd struct {
	TopicID   string `json:"topic_id"` // hexadecimal
	Partition int32  `json:"partition"`
	Epoch     int32  `json:"epoch"`
	Offset    int64  `json:"offset"`
}
