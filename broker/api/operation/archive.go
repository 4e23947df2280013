package operation

import (
	"chronik.dev/chronik/internal/ident"
)

// TakeOver makes the cluster continue the archive in its store, whichever cluster wrote it. It has no arguments.
const TakeOver = "take-over"

// TakeOverResult describes the archive before the operation.
type TakeOverResult struct {
	URL       string `json:"url"`
	Needed    bool   `json:"needed"`               // false if the cluster is archiving, in which case nothing changes
	Stopped   string `json:"stopped,omitempty"`    // why archiving had stopped
	Manifest  uint64 `json:"manifest"`             // the number of the newest manifest; 0 if the store has none
	ClusterID string `json:"cluster_id,omitempty"` // of the cluster that wrote that manifest
	AgeMS     int64  `json:"age_ms"`               // of that manifest, by the store's clock
	// KeepsLogs means that the archive ends with the cluster's newest manifest, so that nothing is uploaded again.
	KeepsLogs bool `json:"keeps_logs,omitempty"`
	// LostHistory is the history that the store lacks, or that continues another copy of this cluster.
	LostHistory HistoryLosses `json:"lost_history,omitzero"`
	// Newer was archived after the last manifest that the cluster knows. LastPoint is the last point that has it.
	Newer     HistoryLosses `json:"newer,omitzero"`
	LastPoint uint64        `json:"last_point,omitempty"`
}

// CheckArchive makes the cluster read its whole archive in the background, and upload damaged partitions again. It has
// no arguments, and returns a CheckArchiveResult.
const CheckArchive = "check-archive"

// CheckArchiveResult names the archive that is being checked.
type CheckArchiveResult struct {
	URL string `json:"url"`
}

// SkipArchive lets partitions that wait for an unreadable archive continue without the records that only it has. It
// takes the partitions, and returns those of them that were waiting. Without apply it only checks that they exist.
const SkipArchive = "skip-archive"

// SkipArchivePartitions is the argument and the result of SkipArchive.
type SkipArchivePartitions struct {
	Partitions []ident.PartitionName `json:"partitions"`
}

// PlanProgress has no arguments, and returns the PlanReads of one node.
const PlanProgress = "plan-progress"

// PlanReads is how many listings, tables and blocks a node has read from an archive for the plans that it is making.
type PlanReads struct {
	Count int64 `json:"count"`
}
