package datadir

import (
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"chronik.dev/chronik/internal/vfs"
)

// An operator who stops a node and then deletes its files means both. The node therefore notes which files are lost
// when the stop signal arrives, and does not write back those that are deleted later. It still writes back a file that
// is replaced later, because an older copy of a log looks intact to the next startup.
//
// In `kill $pid; rm -rf $dir`, the removal may overtake the handling of the signal, and the kernel does not tell when a
// signal was sent. The node calls it a teardown if every log file is lost and none was lost earlier than signalLatency
// before it has seen the signal. After a teardown it writes nothing back.

// signalLatency is how long a process on a busy or throttled machine may need to see a signal.
const signalLatency = 200 * time.Millisecond

// writtenAtShutdown lists the files that a shutdown creates, and the directories in which it renames files.
var writtenAtShutdown = []string{WatermarksFile, CleanStopFile, WALDir, RaftDir}

// stopWatch follows Options.StopSignal.
type stopWatch struct {
	signal <-chan struct{}
	// files returns the state at the signal. Its first call takes that state.
	files func() *filesAtSignal
	close func()
}

// filesAtSignal is the state of the kept files when the node has seen the stop signal.
type filesAtSignal struct {
	logs       []string        // the segments of the WAL, the Raft log and the partitions
	lost       map[string]bool // emptied when they are added to Dir.owed
	hasOldLoss bool            // a file was certainly lost before the signal
	isTeardown bool
}

// watchStopSignal takes the state of the files as soon as the signal arrives.
func (d *Dir) watchStopSignal(signal <-chan struct{}) {
	if d.keeper == nil || signal == nil {
		return
	}
	d.keeper.RecreateUntil(signal) // the shutdown stores a checkpoint and the manifests
	quit := make(chan struct{})
	var watching sync.WaitGroup
	d.stop = stopWatch{signal: signal, files: sync.OnceValue(d.describeFilesAtSignal), close: sync.OnceFunc(func() {
		close(quit)
		watching.Wait()
	})}
	watching.Go(func() {
		select {
		case <-signal:
			d.stop.files()
		case <-quit:
		}
	})
}

func (d *Dir) describeFilesAtSignal() *filesAtSignal {
	earliestSignal := time.Now().Add(-signalLatency)
	names, at := d.keeper.ListFiles(), &filesAtSignal{lost: map[string]bool{}}
	for _, f := range d.keeper.FindLost(names) {
		at.lost[f.Name] = true
		at.hasOldLoss = at.hasOldLoss || (f.IsHeld && f.Changed.Before(earliestSignal))
	}
	at.logs = slices.DeleteFunc(names, func(name string) bool {
		return filepath.Ext(name) != ".log" && filepath.Ext(name) != ".wal"
	})
	return at
}

// HasStopSignal reports whether the node was asked to stop. It is always false for a directory without a Keeper.
func (d *Dir) HasStopSignal() bool {
	select {
	case <-d.stop.signal:
		return true
	default:
		return false
	}
}

// IsTornDown reports whether the write-back has found that the directory was removed together with the stop signal.
func (d *Dir) IsTornDown() bool { return d.HasStopSignal() && d.stop.files().isTeardown }

// removeLeftovers removes what the writes of the shutdown have kept a teardown from removing, so that a new node can
// start in the directory. These files are evidence of a loss while the directory has an identity, and then stay.
func (d *Dir) removeLeftovers() {
	entries, err := d.fsys.ReadDir(d.path)
	if err != nil || d.keeper.IsPathChanged() || slices.ContainsFunc(entries, func(e fs.FileInfo) bool {
		return strings.HasPrefix(e.Name(), IdentityBase+".")
	}) {
		return
	}
	for _, e := range entries {
		if e.Mode()&fs.ModeSymlink == 0 && slices.Contains(writtenAtShutdown, e.Name()) {
			_ = d.fsys.Remove(d.Path(e.Name())) // a directory that has any file stays
		}
	}
}

// selectOwed returns those of the lost files that the node must write back, and stops keeping the others.
func (d *Dir) selectOwed(lost []vfs.LostFile) []vfs.LostFile {
	if d.HasStopSignal() && len(lost) > 0 {
		at := d.stop.files()
		maps.Copy(d.owed, at.lost)
		clear(at.lost)
		at.isTeardown = at.isTeardown || (!at.hasOldLoss && d.awaitLossOfAll(at.logs))
		lost = slices.DeleteFunc(lost, func(f vfs.LostFile) bool {
			isOwed := !at.isTeardown && (d.owed[f.Name] || f.IsReplaced)
			if !isOwed {
				vfs.Dismiss(d.Path(f.Name))
			}
			return !isOwed
		})
	}
	clear(d.owed)
	for _, f := range lost {
		d.owed[f.Name] = true
	}
	return lost
}

// awaitLossOfAll reports whether none of some files remains. It waits while another program keeps deleting them.
func (d *Dir) awaitLossOfAll(names []string) bool {
	kept := d.keeper.ListFiles()
	remaining := slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		_, isKept := slices.BinarySearch(kept, name)
		return !isKept
	})
	for previous := -1; ; time.Sleep(deletionPause) {
		left := len(remaining) - len(d.keeper.FindLost(remaining))
		if left == 0 || left == previous {
			return left == 0 && len(names) > 0
		}
		previous = left
	}
}
