package world

import (
	"bytes"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chronik.dev/chronik/internal/vfs/vfstest"
)

var logDir = flag.String("sim.log", "", "keep the logs of all runs, and the evidence of failed ones, in this `directory`")

// The bounds of the evidence.
const (
	maxFailedRuns = 20 // without -sim.log
	maxLogBytes   = 32 << 20
	maxDiskBytes  = 256 << 20
	maxRunTime    = 24 * time.Hour // after which a directory without a result belongs to a test that was killed
)

// The files in the directory of a run, beside the copies of its disks.
const (
	logFile    = "log"
	scriptFile = "script"
	outputFile = "output" // written last, and only after a failure
)

// evidenceRoot returns the directory that has the runs without -sim.log.
func evidenceRoot() string {
	return filepath.Join(os.TempDir(), fmt.Sprint("chronik-sim-", os.Getuid()))
}

// makeRunDir returns an empty directory for the evidence of a run.
func makeRunDir(t *testing.T) (string, error) {
	name := strings.ReplaceAll(t.Name(), "/", "-")
	name = name[:min(len(name), 200)]
	if *logDir != "" {
		dir, err := filepath.Abs(filepath.Join(*logDir, name))
		if err != nil {
			return "", err
		}
		return dir, errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o755))
	}
	if err := os.MkdirAll(evidenceRoot(), 0o700); err != nil {
		return "", err
	}
	return os.MkdirTemp(evidenceRoot(), name+"-*")
}

// pruneRuns removes all but the newest failed runs. Other tests do the same at the same time, so it ignores errors.
func pruneRuns(root string) {
	entries, _ := os.ReadDir(root)
	var failed []string
	endedAt := map[string]time.Time{}
	for _, e := range entries {
		dir := filepath.Join(root, e.Name())
		if output, err := os.Stat(filepath.Join(dir, outputFile)); err == nil {
			failed = append(failed, dir)
			endedAt[dir] = output.ModTime()
		} else if info, err := e.Info(); err == nil && time.Since(info.ModTime()) > maxRunTime {
			_ = os.RemoveAll(dir)
		}
	}
	slices.SortFunc(failed, func(a, b string) int { return endedAt[b].Compare(endedAt[a]) })
	for _, dir := range failed[min(len(failed), maxFailedRuns):] {
		_ = os.RemoveAll(dir)
	}
}

// boundedFile is a file that is renamed to NAME.old when it is full. It has no buffer, so that a panic loses nothing.
type boundedFile struct {
	name  string
	limit int

	mu   sync.Mutex
	file *os.File // nil before the first write
	size int
}

func (f *boundedFile) Write(p []byte) (n int, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.size >= f.limit {
		if err := errors.Join(f.file.Close(), os.Rename(f.name, f.name+".old")); err != nil {
			return 0, err
		}
		f.file = nil
		f.size = 0
	}
	if f.file == nil {
		if f.file, err = os.Create(f.name); err != nil {
			return 0, err
		}
	}
	f.size += len(p)
	return f.file.Write(p)
}

// NoteStep adds a line to the script that a failed run keeps.
func (w *World) NoteStep(line string) { fmt.Fprintln(w.script, line) }

// NoteDisks lets a failed run also keep the disks as they are now, in its directory "earlier". It replaces the disks of
// the previous call.
func (w *World) NoteDisks() { w.earlierDisks.Store(new(w.copyDisks())) }

func (w *World) copyDisks() []*vfstest.Mem {
	w.mu.Lock()
	machines := slices.Clone(w.machines)
	w.mu.Unlock()
	var disks []*vfstest.Mem
	for _, m := range machines {
		disks = append(disks, m.Disk().Kill())
	}
	return append(disks, w.archiveDisk.Kill())
}

// saveDisks copies the disks to the directory of the run, where the offline tools can read them.
func (w *World) saveDisks() {
	err := writeDisks(w.runDir, w.copyDisks())
	if earlier := w.earlierDisks.Load(); earlier != nil {
		err = cmp.Or(err, writeDisks(filepath.Join(w.runDir, "earlier"), *earlier))
	}
	if err != nil {
		fmt.Println("the copies of the disks are incomplete:", err)
	}
}

func writeDisks(dir string, disks []*vfstest.Mem) error {
	written := 0
	for _, disk := range disks {
		for _, name := range disk.Files() {
			content, err := disk.Bytes(name)
			if err != nil {
				return err
			}
			// Most of a WAL segment is zeros, which become a hole.
			used := bytes.TrimRight(content, "\x00")
			if written += len(used); written > maxDiskBytes {
				return fmt.Errorf("they have more than %d MiB", maxDiskBytes>>20)
			}
			path := filepath.Join(dir, name)
			err = cmp.Or(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, used, 0o644),
				os.Truncate(path, int64(len(content))))
			if err != nil {
				return err
			}
		}
	}
	return nil
}
