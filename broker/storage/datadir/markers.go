package datadir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"chronik.dev/chronik/internal/vfs"
)

// Marker files record what a node has learned about itself and must still know after a restart. Each holds one JSON
// object, and exists only while its condition lasts. docs/internals/format/identity.md describes them.
const (
	ExcludedFile     = "excluded.json"
	MemberFile       = "member.json"
	RolledBackFile   = "rolled-back.json"
	ClockPauseFile   = "clock-pause.json"
	DeletionHoldFile = "deletion-hold.json"
	RefillFile       = "refill.json"
	UndecidedFile    = "undecided.json"
	ArchiveHomeFile  = "archive-home.json"
	CleanStopFile    = "clean-stop.json"

	UnfinishedCopyFile = "unfinished-copy.json" // written by the offline tools; see BeginCopy
)

// maxMarker limits a marker file, in bytes.
const maxMarker = 64 << 10

// Exclusion is the content of ExcludedFile: the directory must not take part in its cluster.
type Exclusion struct {
	Reason string `json:"reason"` // with the next step
	// RecoveryEpoch identifies the recovery of the controller quorum that dropped the node. The exclusion ends if that
	// recovery is applied to the directory. It is 0 if the directory is a copy of one that was in use.
	RecoveryEpoch uint32 `json:"recoveryEpoch,omitempty"`
}

// Member is the content of MemberFile: the directory belongs to a cluster of several nodes.
type Member struct {
	OtherNodes []int32 `json:"otherNodes"`
	// Addresses has the peer addresses of those nodes and of former ones, by node ID. Earlier releases do not write it.
	Addresses map[int32]string `json:"addresses,omitempty"`
	// RecoveryEpoch is the highest one that the node has known. A recovery after the loss of raft/ must exceed it.
	RecoveryEpoch uint32 `json:"recoveryEpoch,omitempty"`
	Starts        Starts `json:"starts,omitempty"`
}

// OtherAddresses returns the known addresses of OtherNodes.
func (m Member) OtherAddresses() (addresses []string) {
	for _, id := range m.OtherNodes {
		if address := m.Addresses[id]; address != "" {
			addresses = append(addresses, address)
		}
	}
	return addresses
}

// Rollback is the content of RolledBackFile: the directory is older than what its node had acknowledged.
type Rollback struct {
	Reason string `json:"reason"`
	Raft   bool   `json:"raft"` // raft/ is affected, so the member must not vote
	// OnlyRaft means that the other files are newer than raft/, and that no node knows a later end of the WAL.
	OnlyRaft bool `json:"onlyRaft,omitempty"`
	// RecoveryEpoch is that of the metadata in raft/. A later recovery of the controller quorum replaces raft/, and the
	// field Raft then no longer applies.
	RecoveryEpoch uint32 `json:"recoveryEpoch,omitempty"`
}

// ArchiveHome is the content of ArchiveHomeFile: the place from which the node has used its archive.
type ArchiveHome struct {
	Store     string `json:"store"` // a digest of chronik.archive.url
	Directory string `json:"directory"`
	BirthNS   int64  `json:"birthNs,omitempty"`  // of this file; see vfs.FileID
	Hostname  string `json:"hostname,omitempty"` // of the machine
	Host      string `json:"host,omitempty"`     // of the advertised peer address, if it is a name
	// IsProvisional means that the node has joined a cluster that may be a copy, and has not seen a new head since.
	IsProvisional bool `json:"provisional,omitempty"`
}

// WriteArchiveHome replaces ArchiveHomeFile, and sets BirthNS to that of the new file. A node does that at every start,
// so that a restore changes the file even if it copies into the same directory.
func (d *Dir) WriteArchiveHome(home ArchiveHome) error {
	return writeIdentified(d.fsys, d.Path(ArchiveHomeFile), func(id vfs.FileID) any {
		home.BirthNS = id.BirthNS
		return home
	})
}

// writeIdentified durably replaces a marker file whose content depends on the ID of that very file.
func writeIdentified(fsys vfs.FS, name string, content func(vfs.FileID) any) error {
	return vfs.WriteFileWith(fsys, name, func(f vfs.File) error {
		id, err := vfs.Identify(fsys, name+vfs.TempSuffix)
		if err != nil {
			return err
		}
		data, err := json.Marshal(content(id))
		if err == nil {
			_, err = f.WriteAt(append(data, '\n'), 0)
		}
		return err
	})
}

// ReadMarker decodes a marker file of the directory at path into v, and reports whether the file exists.
func ReadMarker(fsys vfs.FS, path, name string, v any) (bool, error) {
	return readJSON(fsys, filepath.Join(path, name), maxMarker, v)
}

func readJSON(fsys vfs.FS, file string, limit int64, v any) (bool, error) {
	data, err := vfs.ReadFile(fsys, file, limit)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err == nil {
		err = json.Unmarshal(data, v)
	}
	if err != nil {
		return true, fmt.Errorf("read %s: %w", file, err)
	}
	return true, nil
}

// SetMarker writes a marker file atomically and durably.
func (d *Dir) SetMarker(name string, v any) error { return writeMarker(d.fsys, d.path, name, v) }

func writeMarker(fsys vfs.FS, path, name string, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return vfs.WriteFile(fsys, filepath.Join(path, name), append(data, '\n'))
}

// ClearMarker durably removes a marker file, if it exists.
func (d *Dir) ClearMarker(name string) error { return removeMarker(d.fsys, d.path, name) }

func removeMarker(fsys vfs.FS, path, name string) error {
	if err := fsys.Remove(filepath.Join(path, name)); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return fsys.SyncDir(path)
}

// IsMarker reports whether name is that of a marker file.
func IsMarker(name string) bool {
	return name == ExcludedFile || name == MemberFile || name == RolledBackFile || name == ClockPauseFile ||
		name == DeletionHoldFile || name == UnfinishedCopyFile || name == RefillFile || name == UnsharedFile ||
		name == UndecidedFile || name == ArchiveHomeFile || name == CleanStopFile
}
