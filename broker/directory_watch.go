package broker

import (
	"errors"
	"fmt"
	"io/fs"
	"sync/atomic"
	"time"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/vfs"
)

const (
	// directoryCheckInterval is how often the node checks that its data directory is still at its path.
	directoryCheckInterval = time.Second
	// minFilesPerCheck is the number of files that each check covers at least, besides the urgent ones. A node with
	// more files spreads them over the interval of its checkpoints.
	minFilesPerCheck = 256
)

// directoryWatch notices what other programs do to the data directory of a running node. The open files would still
// accept records, which no restart could find.
type directoryWatch struct {
	*node.Env
	// Only the goroutine that calls check uses these fields.
	unchecked     []string // the rest of the current round
	filesPerCheck int

	// problem is set while an obstacle keeps lost files from being written back.
	problem         atomic.Pointer[condition.Condition]
	isWritingBack   atomic.Bool
	hasLoggedSignal bool // only the write-back uses it
}

// check returns the reason for which the node must stop or restart, or nil.
func (w *directoryWatch) check(checkpointInterval time.Duration) error {
	if w.Dir.HasStopSignal() {
		return nil // the shutdown writes back what was lost before the signal
	}
	keeper := w.Dir.Keeper()
	// The files of a directory that was removed are written back like any others.
	if keeper.IsPathChanged() && (keeper.RecreateDirectory() != nil || keeper.IsPathChanged()) {
		return w.describeChangedPath()
	}
	due := append(keeper.ListUrgent(), w.takeFiles(checkpointInterval)...)
	if w.problem.Load() != nil || len(keeper.FindLost(due)) > 0 {
		return w.handleLostFiles(w.Dir.ListLostFiles())
	}
	if keeper != nil {
		return nil
	}
	// Without a Keeper, only the loss of the WAL is noticed. Any other error of Stat does not prove that it is gone.
	if _, err := w.FS.Stat(w.Dir.Path(datadir.WALDir)); errors.Is(err, fs.ErrNotExist) {
		return w.describeChangedPath()
	}
	return nil
}

// takeFiles returns the next files of the round.
func (w *directoryWatch) takeFiles(checkpointInterval time.Duration) []string {
	if len(w.unchecked) == 0 {
		w.unchecked = w.Dir.Keeper().ListFiles()
		checks := max(1, int(checkpointInterval/directoryCheckInterval))
		w.filesPerCheck = max(minFilesPerCheck, len(w.unchecked)/checks+1)
	}
	due := w.unchecked[:min(w.filesPerCheck, len(w.unchecked))]
	w.unchecked = w.unchecked[len(due):]
	return due
}

// handleLostFiles restarts the broker, because the files are written back when it is closed and nothing writes to them.
// While that cannot succeed, the node keeps serving.
func (w *directoryWatch) handleLostFiles(lost []vfs.LostFile) error {
	if len(lost) == 0 {
		w.report(nil, "")
		return nil
	}
	if remedy := w.Dir.FindWriteBackRemedy(lost); remedy != "" {
		w.report(lost, remedy)
		return nil
	}
	w.report(nil, "")
	return fmt.Errorf("%s, and the node writes them back: %w", datadir.DescribeLostFiles(lost), node.ErrRestart)
}

// writeBack writes the lost files back, for as long as that takes. The broker must be closed.
func (w *directoryWatch) writeBack() error {
	// The problem is logged again if it remains, because an operator may be waiting for the process to end.
	w.problem.Store(nil)
	w.isWritingBack.Store(true)
	defer w.isWritingBack.Store(false)
	return w.Dir.WriteBackLostFiles(func(lost []vfs.LostFile, remedy string) {
		w.report(lost, remedy)
		if len(lost) > 0 && w.Dir.HasStopSignal() && !w.hasLoggedSignal {
			w.hasLoggedSignal = true
			w.Logger.Warn("the node was asked to stop, but has the last copy of files that were deleted before that",
				"next", remedy+"; a second signal ends the process, and loses those files")
		}
	})
}

// report sets the problem of files that cannot be written back, or clears it if there are none.
func (w *directoryWatch) report(lost []vfs.LostFile, remedy string) {
	if len(lost) == 0 {
		w.problem.Store(nil)
		return
	}
	what := datadir.DescribeLostFiles(lost)
	problem := condition.DeletedFiles(w.NodeID, what, remedy)
	if w.problem.Swap(&problem) == nil {
		w.Logger.Error("the node cannot write deleted files back, and has their last copy; do not stop it",
			"cause", what, "next", remedy)
	}
}

// describeChangedPath returns the error with which the node stops if its path no longer leads to its directory.
func (w *directoryWatch) describeChangedPath() error {
	path := w.AbsoluteDataDir()
	// A service manager may restart the node only if that cannot begin an empty one.
	if w.Dir.IsReplacedByNode() {
		return fmt.Errorf("%s is no longer the directory that this node has locked, because a volume was mounted over "+
			"it or it was replaced; the node has not written to the new one, and its own records stay in the old one; "+
			"start it again to serve the new one", path)
	}
	return node.PermanentErrorf("%s is gone: the data directory was removed, moved or unmounted while the node was "+
		"running; restore the directory, and restart the node", path)
}

// listProblems returns the problem of files that are deleted and not yet written back, if there is one.
func (w *directoryWatch) listProblems() []condition.Condition {
	if problem := w.problem.Load(); problem != nil {
		return []condition.Condition{*problem}
	}
	return nil
}
