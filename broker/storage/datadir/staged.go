package datadir

import (
	"path/filepath"

	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
)

// StagedFile, in repairs/, holds the node's part in the latest plan of `chronik recover`.
const StagedFile = "recovery.json"

// RecoveryKeyFile holds a secret for a moment. A command that can read it may apply a recovery through the node.
const RecoveryKeyFile = "recovery-key" + vfs.TempSuffix

// AdminKeyFile holds a secret while a secured node without an admin token runs. A command that can read it may use the
// node's admin endpoint.
const AdminKeyFile = "admin-key" + vfs.TempSuffix

// Decision is what has become of a staged recovery. One node, the decider, stores each decision first, and the others
// copy it.
type Decision string

// The decisions. Each of them commits the recovery, except Undecided and Cancel.
const (
	Undecided Decision = ""
	Cancel    Decision = "cancel"
	Hold      Decision = "hold"  // apply the repairs, and wait for Start or Undo
	Start     Decision = "start" // apply the repairs, and start the node
	Undo      Decision = "undo"  // revert the repairs, and start the node
)

// MayFollow reports whether a decision may replace another one.
func (d Decision) MayFollow(earlier Decision) bool {
	return d != Undecided && (earlier == Undecided || (earlier == Hold && (d == Start || d == Undo)))
}

// IsCommit reports whether the decision has committed the recovery.
func (d Decision) IsCommit() bool { return d != Undecided && d != Cancel }

// StagedRecovery is the content of StagedFile.
type StagedRecovery struct {
	Plan    string  `json:"plan"`    // the digest that the operator has approved
	Attempt string  `json:"attempt"` // random for each time that a plan is staged
	Decider int32   `json:"decider"` // the decider's node ID, or -1 if that is unknown
	Decides bool    `json:"decides"` // this node is the decider
	Nodes   []int32 `json:"nodes"`   // the nodes that serve after the recovery
	// HasLostNodes means that the recovery continues without nodes that have not been replaced yet.
	HasLostNodes bool `json:"hasLostNodes,omitempty"`
	// Epoch is the recovery epoch that the plan begins, or 0 if it leaves the controller quorum alone.
	Epoch uint32 `json:"epoch,omitempty"`
	// AbandonedEpoch is the Epoch of an earlier attempt that was dropped without its decider, which may have committed.
	AbandonedEpoch uint32 `json:"abandonedEpoch,omitempty"`
	// MayLose lists the partitions whose loss the operator has accepted.
	MayLose []ident.PartitionName `json:"mayLose,omitempty"`
	Repairs []string              `json:"repairs"` // the IDs of this node's repair plans, in order

	Decision Decision `json:"decision"`
	// Finished is the last decision that the node has carried out.
	Finished Decision `json:"finished"`
	// Failure says why the repairs could not be applied to a directory that had changed since they were staged.
	Failure string `json:"failure,omitempty"`
}

// maxStaged limits StagedFile, in bytes.
const maxStaged = 256 << 20

// IsPending reports whether the node must not start yet. r may be nil.
func (r *StagedRecovery) IsPending() bool {
	return r != nil && (r.Decision == Undecided || r.Decision == Hold || r.Finished != r.Decision)
}

// PossiblyBegunEpoch returns the highest recovery epoch that another node may have begun without this one.
// r may be nil.
func (r *StagedRecovery) PossiblyBegunEpoch() uint32 {
	switch {
	case r == nil:
		return 0
	case r.IsPending() && r.Decision != Cancel && (!r.Decides || r.Decision != Undecided):
		return max(r.Epoch, r.AbandonedEpoch)
	}
	return r.AbandonedEpoch
}

// ReadStaged returns the staged recovery of a data directory, or nil if it has none. A file that cannot be read counts
// as none: the node then starts in its old recovery epoch, and the others exclude it if they have begun a new one.
func ReadStaged(fsys vfs.FS, path string) *StagedRecovery {
	r := &StagedRecovery{}
	found, err := readJSON(fsys, filepath.Join(path, RepairsDir, StagedFile), maxStaged, r)
	if !found || err != nil || r.Attempt == "" {
		return nil
	}
	return r
}

// WriteStaged stores a staged recovery atomically and durably. repairs/ must exist.
func WriteStaged(fsys vfs.FS, path string, r *StagedRecovery) error {
	return writeMarker(fsys, filepath.Join(path, RepairsDir), StagedFile, r)
}
