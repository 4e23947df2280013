// Package followup stores the part of an accepted recovery plan that only running nodes can do: unclean elections,
// skipping used offsets, aborting hanging transactions, and continuing the backup. The file outlasts the command and a
// restart, so a plan for stopped directories needs no second one. docs/internals/format/repair.md specifies it.
package followup

import (
	"encoding/json"
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"time"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/inventory"
	"chronik.dev/chronik/broker/storage/outcome"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
)

// The names of the file in repairs/. A staged one has no effect.
const (
	activeFile = "follow-up.json"
	stagedFile = "follow-up-staged.json"
)

const maxFileBytes = 256 << 20

// Work is the content of the file.
type Work struct {
	Plan    string    `json:"plan"`
	Attempt string    `json:"attempt"`
	Created time.Time `json:"created"`
	Nodes   []int32   `json:"nodes"`          // those that serve after the plan
	Lost    []int32   `json:"lost,omitempty"` // those that the operator has declared lost
	// Partitions are those in which the operator has accepted an unclean election.
	Partitions []inventory.Promise `json:"partitions,omitempty"`
	// ArchiveManifest is the number of the manifest after which the cluster takes its archive over, or 0.
	ArchiveManifest uint64 `json:"archiveManifest,omitempty"`
	WithoutArchive  bool   `json:"withoutArchive,omitempty"`
	// DropsBranch means that the operator has chosen one of two branches. The archive may have followed the other.
	DropsBranch bool `json:"dropsBranch,omitempty"`
	// Repairs has the IDs of this node's repair plans. The undo of one withdraws the work.
	Repairs []string `json:"repairs,omitempty"`
	// Epoch is the recovery epoch in which the cluster continues, or 0 if it has none or that is unknown.
	Epoch uint32 `json:"epoch,omitempty"`
	// Claims has what the plan keeps, which the nodes compare with what they serve.
	Claims []outcome.Claim `json:"claims,omitempty"`
}

// HasTasks reports whether the nodes have more to do than to check the claims.
func (w *Work) HasTasks() bool {
	return len(w.Partitions) > 0 || w.ArchiveManifest > 0 || w.WithoutArchive
}

// IsNewerThan reports whether the work replaces that of another plan.
func (w *Work) IsNewerThan(other *Work) bool {
	if w.Epoch != other.Epoch && w.Epoch != 0 && other.Epoch != 0 {
		return w.Epoch > other.Epoch
	}
	return w.Created.After(other.Created)
}

// Succeed makes the work of a new plan the successor of an unfinished one.
func (w *Work) Succeed(earlier *Work) {
	// The two plans may come from hosts with different clocks.
	w.Epoch = max(w.Epoch, earlier.Epoch)
	if !w.Created.After(earlier.Created) {
		w.Created = earlier.Created.Add(time.Millisecond)
	}
	// The earlier claims still hold, except where the new plan has counted again.
	isCounted := map[ident.TopicPartition]bool{}
	for _, p := range w.Partitions {
		isCounted[p.ID()] = true
	}
	isInherited := map[ident.TopicPartition]bool{}
	var inherited []outcome.Claim
	for _, c := range earlier.Claims {
		if id := c.ID(); !isCounted[id] && !isInherited[id] {
			isInherited[id] = true // only the oldest claim of a partition stays, which bounds their number
			inherited = append(inherited, c)
		}
	}
	w.Claims = append(inherited, w.Claims...)
	if !w.HasTasks() {
		w.Partitions = earlier.Partitions
		w.WithoutArchive = earlier.WithoutArchive
		w.ArchiveManifest = earlier.ArchiveManifest
		w.DropsBranch = earlier.DropsBranch
		w.Lost = slices.Compact(slices.Sorted(slices.Values(slices.Concat(w.Lost, earlier.Lost))))
		w.Lost = slices.DeleteFunc(w.Lost, func(id int32) bool { return slices.Contains(w.Nodes, id) })
		w.Nodes = slices.Concat(w.Nodes, w.listAwaited(earlier))
	}
}

// listAwaited returns the nodes of an earlier plan that have neither taken part in this one nor been declared lost.
func (w *Work) listAwaited(earlier *Work) []int32 {
	return slices.DeleteFunc(slices.Clone(earlier.Nodes), func(id int32) bool {
		return id < 0 || slices.Contains(w.Nodes, id) || slices.Contains(w.Lost, id)
	})
}

// IndexPromises returns the elements of Partitions by their IDs.
func (w *Work) IndexPromises() map[ident.TopicPartition]inventory.Promise {
	byID := map[ident.TopicPartition]inventory.Promise{}
	for _, p := range w.Partitions {
		byID[p.ID()] = p
	}
	return byID
}

// inherit adds the parts of an unfinished plan that a later one does not see.
func (w *Work) inherit(earlier *Work) {
	// The loss of metadata that has stopped the backup is no longer visible.
	if w.ArchiveManifest == 0 && !w.WithoutArchive {
		w.ArchiveManifest = earlier.ArchiveManifest
		w.DropsBranch = earlier.DropsBranch
	}
	// Neither are the records of a node that has not started yet.
	awaited := w.listAwaited(earlier)
	if len(awaited) == 0 {
		return
	}
	own := w.IndexPromises()
	rest := slices.DeleteFunc(slices.Clone(earlier.Partitions), func(p inventory.Promise) bool {
		_, isReplaced := own[p.ID()]
		return isReplaced
	})
	if len(rest) > 0 {
		w.Nodes = slices.Concat(w.Nodes, awaited)
		w.Partitions = slices.Concat(w.Partitions, rest)
		slices.SortFunc(w.Partitions, func(a, b inventory.Promise) int { return a.Compare(b.PartitionName) })
	}
}

// Remainder is the part of the work that a node has not done yet.
type Remainder struct {
	Repairing []ident.PartitionName `json:"repairing,omitempty"` // its damaged replicas
	Other     string                `json:"other,omitempty"`     // a phrase
}

// File is the file of one data directory.
type File struct {
	FS  vfs.FS
	Dir string
}

func (f File) path(name string) string { return filepath.Join(f.Dir, datadir.RepairsDir, name) }

// Exists reports whether the directory may have work. It reads nothing.
func (f File) Exists() bool {
	exists, _ := vfs.Exists(f.FS, f.path(activeFile))
	return exists
}

// Read returns the work, or nil if there is none. A damaged file accepts no loss, so partitions wait for a new plan.
func (f File) Read() *Work {
	w := &Work{}
	data, err := vfs.ReadFile(f.FS, f.path(activeFile), maxFileBytes)
	if err != nil || json.Unmarshal(data, w) != nil {
		return nil
	}
	for _, id := range w.Repairs {
		if r, err := datadir.ReadRepair(f.FS, f.path(""), id); err == nil && r.State == datadir.RepairUndone {
			return nil
		}
	}
	return w
}

// Stage stores the work of a plan that is not committed yet.
func (f File) Stage(w Work) error { return f.write(stagedFile, w) }

// Write stores the work of a committed plan.
func (f File) Write(w Work) error { return f.write(activeFile, w) }

func (f File) write(name string, w Work) error {
	if earlier := f.Read(); earlier != nil {
		w.inherit(earlier)
	}
	data, err := json.Marshal(w)
	if err != nil {
		return err
	}
	if err := vfs.MkdirAll(f.FS, f.path("")); err != nil {
		return err
	}
	return vfs.WriteFile(f.FS, f.path(name), append(data, '\n'))
}

// Activate makes the staged work, if there is any, the current one.
func (f File) Activate() error { return f.sync(f.FS.Rename(f.path(stagedFile), f.path(activeFile))) }

// Unstage removes the staged work, if there is any.
func (f File) Unstage() error { return f.sync(f.FS.Remove(f.path(stagedFile))) }

// Remove removes the current work, if there is any.
func (f File) Remove() error { return f.sync(f.FS.Remove(f.path(activeFile))) }

// sync makes a change of a name durable. err is the result of that change.
func (f File) sync(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return f.FS.SyncDir(f.path(""))
}
