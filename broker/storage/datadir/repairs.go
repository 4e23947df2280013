package datadir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"time"

	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/vfs"
)

// RepairsDir holds one directory per repair that was applied or begun (docs/internals/format/repair.md).
const RepairsDir = "repairs"

// UnfinishedDir exists in a log directory of Apache Kafka while a repair changes it. Kafka knows nothing of repairs,
// but does not start with a subdirectory that is not named like a partition.
const UnfinishedDir = "chronik-unfinished"

// Names in the directory of a repair.
const (
	RepairStatusBase = "status"    // state file
	RepairUndoFile   = "undo.json" // the inverse plan, written before the first change
)

// RepairStatusVersion is the version of the body of a repair's status.
const RepairStatusVersion = 1

// RepairStatusKind is the state file kind of a repair's status.
var RepairStatusKind = [4]byte{'R', 'P', 'R', 'S'}

// ErrRepairInterrupted means that a repair was interrupted. The directory is in an intermediate state, and only that
// repair may modify it.
var ErrRepairInterrupted = errors.New("a repair was interrupted")

// RepairState is the progress of a repair.
type RepairState string

// The states of a repair. In RepairApplying and RepairUndoing the directory is in an intermediate state.
const (
	RepairPreparing  RepairState = "preparing"  // evidence is being copied; nothing is changed
	RepairApplying   RepairState = "applying"   // some steps may have been applied
	RepairApplied    RepairState = "applied"    // all steps were applied
	RepairUndoing    RepairState = "undoing"    // some steps may have been undone
	RepairUndone     RepairState = "undone"     // all steps were undone
	RepairUnreadable RepairState = "unreadable" // no copy of the status can be read
)

// InProgress reports whether the directory is, or may be, in an intermediate state.
func (s RepairState) InProgress() bool {
	return s == RepairApplying || s == RepairUndoing || s == RepairUnreadable
}

// Repair is the status of one repair.
type Repair struct {
	ID      string      `json:"id"`
	State   RepairState `json:"state"`
	Verb    string      `json:"verb,omitempty"`
	Begun   time.Time   `json:"begun"`
	Changed time.Time   `json:"changed"` // time of the last change of State
	Problem string      `json:"problem,omitempty"`
}

// NextCommand returns the command that completes an interrupted repair of a directory, or no step if none is needed.
func (r *Repair) NextCommand(dir string) advice.Step {
	switch {
	case r.State == RepairUndoing:
		return advice.Command("repair undo", dir, r.ID)
	case r.State.InProgress():
		return advice.Command("repair apply", dir, r.ID)
	}
	return advice.Step{}
}

// Repairs lists the repairs of a data directory, ordered by their IDs, which begin with a timestamp. It changes
// nothing.
func Repairs(fsys vfs.FS, dir string) ([]Repair, error) {
	return RepairsIn(fsys, filepath.Join(dir, RepairsDir))
}

// RepairsIn is like Repairs, for the directory that holds the repairs.
func RepairsIn(fsys vfs.FS, dir string) ([]Repair, error) {
	infos, err := fsys.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list the repairs in %s: %w", dir, err)
	}
	var out []Repair
	for _, info := range infos {
		if !info.IsDir() {
			continue
		}
		r, err := ReadRepair(fsys, dir, info.Name())
		if err != nil {
			return nil, err
		}
		out = append(out, r)
	}
	return out, nil
}

// ReadRepair reads the status of one of the repairs in dir. A missing directory yields RepairPreparing, because nothing
// has been changed. The error is an I/O error or a *statefile.VersionError.
func ReadRepair(fsys vfs.FS, dir, id string) (Repair, error) {
	r := Repair{ID: id, State: RepairPreparing}
	base := filepath.Join(dir, id)
	f, err := statefile.Load(fsys, filepath.Join(base, RepairStatusBase), RepairStatusKind, RepairStatusVersion,
		[16]byte{})
	var bad *statefile.UnusableError
	if errors.Is(err, statefile.ErrMissing) || (errors.As(err, &bad) && bad.Unwrap() == nil) {
		// The status is written first, and the undo file is written before any change. If the undo file is missing too,
		// the repair never began.
		begun, statErr := vfs.Exists(fsys, filepath.Join(base, RepairUndoFile))
		if begun {
			r.State, r.Problem = RepairUnreadable, err.Error()
		}
		err = statErr
	} else if err == nil {
		if err = json.Unmarshal(f.Body(), &r); err != nil {
			r.State, r.Problem, err = RepairUnreadable, err.Error(), nil
		}
		r.ID = id
	}
	if err != nil {
		return r, fmt.Errorf("read the status of repair %s: %w", id, err)
	}
	return r, nil
}

// CheckInterruptedRepair returns ErrRepairInterrupted, wrapped with the next step, if a repair of the directory was
// interrupted.
func CheckInterruptedRepair(fsys vfs.FS, dir string) error {
	repairs, err := Repairs(fsys, dir)
	if err != nil {
		return err
	}
	for i := range repairs {
		if r := &repairs[i]; r.State.InProgress() {
			return fmt.Errorf("data directory %s: %w: %s (%s) is %s; finish it with %s, or undo it with %s",
				dir, ErrRepairInterrupted, advice.Escape(r.ID), r.Verb, r.State, r.NextCommand(dir),
				advice.Command("repair undo", dir, r.ID))
		}
	}
	return nil
}
