package clusterplan

import (
	"errors"
	"io/fs"
	"testing"
	"time"

	"chronik.dev/chronik/broker/api/stats"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/test/support/casetable"
)

// describedProcess is a node whose state a case computes.
type describedProcess struct {
	Process
	describe func() stats.Process
}

func (p describedProcess) Describe() stats.Process { return p.describe() }

// watchedFS calls onList whenever a directory is listed, which every examination does.
type watchedFS struct {
	vfs.FS
	onList func()
}

func (w watchedFS) ReadDir(path string) ([]fs.FileInfo, error) {
	w.onList()
	return w.FS.ReadDir(path)
}

var examineServingLegend = casetable.Legend{
	Words: `
writes=MS           The node writes to its WAL for this long.
writes-during-read  The node writes to its WAL during each read.
not-serving         The node does not serve.
`,
	Results: `
examined after DURATION  The examination is complete after this time.
busy                     The node responds that its files keep changing.
`,
}

// TestExamineServingNode reports when a node has read its files.
func TestExamineServingNode(t *testing.T) {
	casetable.Run(t, examineServingLegend, `
# A serving node is examined only if its WAL stands still for 300 ms, and during the read. It tries three times.
=> examined after 300ms
writes=300 => examined after 600ms
writes=600 => examined after 900ms
writes=601 => busy
writes-during-read => busy
not-serving => examined after 0s
`, func(c *casetable.Case) {
		a, began := newTestAgent(c, nil), time.Now()
		var listings int64
		if c.Has("writes-during-read") {
			a.dir.fs = watchedFS{a.dir.fs, func() { listings++ }}
		}
		writes, isServing := c.Int("writes", 0), !c.Has("not-serving")
		a.opts.Process = describedProcess{describe: func() (p stats.Process) {
			if isServing {
				p.Service = &stats.Service{NextLSN: uint64(min(time.Since(began).Milliseconds(), writes) + listings)}
			}
			return p
		}}
		e, err := a.examine(c.Context(), &request{})
		c.Must(err)
		c.ReportIf(e.IsBusy, "busy")
		c.ReportIf(!e.IsBusy, "examined after %v", time.Since(began))
	})
}

var countLegend = casetable.Legend{
	Words: `
taken  Another process holds the lock of the directory.
`,
	Results: `
counts under the lock  The directory is locked while the node surveys its cluster.
does not count         The node does not survey its cluster.
released               The directory is not locked afterwards.
`,
}

func TestCountUnsharedLocksDirectory(t *testing.T) {
	casetable.Run(t, countLegend, `
# A node counts its records only while no repair can change its directory.
=> counts under the lock; released
taken => does not count
`, func(c *casetable.Case) {
		a := newTestAgent(c, nil)
		isLocked := func() bool {
			locked, err := datadir.IsLocked(a.dir.fs, a.dir.path)
			c.Must(err)
			return locked
		}
		if c.Has("taken") {
			lock, err := datadir.Lock(a.dir.fs, a.dir.path)
			c.Must(err)
			defer lock.Close()
		}
		var counts, countsLocked bool
		a.opts.Process = describedProcess{describe: func() stats.Process {
			counts, countsLocked = true, isLocked()
			return stats.Process{}
		}}
		a.CountUnshared(c.Context())
		c.ReportIf(countsLocked, "counts under the lock")
		c.ReportIf(!counts, "does not count")
		c.ReportIf(!isLocked(), "released")
	})
}

var rereadLegend = casetable.Legend{
	Words: `
open        The broker of the node is open.
failures=N  The first N reads fail.
`,
	Results: `
read N ends it  The node reads the directory N times.
fails           It returns the error of the last read.
`,
}

// TestReread lets the first reads of a directory fail.
func TestReread(t *testing.T) {
	casetable.Run(t, rereadLegend, `
# Only the files of an open broker can change, so only such a node tries up to three times.
open => read 1 ends it
open failures=2 => read 3 ends it
open failures=3 => read 3 ends it; fails
failures=1 => read 1 ends it; fails
`, func(c *casetable.Case) {
		a, state := newTestAgent(c, nil), stats.Process{}
		if c.Has("open") {
			state.ClusterID = "own"
		}
		a.opts.Process = describedProcess{describe: func() stats.Process { return state }}
		var reads int64
		_, err := a.reread(c.Context(), func() (*examination, error) {
			if reads++; reads <= c.Int("failures", 0) {
				return nil, errors.New("a file has changed")
			}
			return &examination{}, nil
		})
		c.Report("read %d ends it", reads)
		c.ReportIf(err != nil, "fails")
	})
}
