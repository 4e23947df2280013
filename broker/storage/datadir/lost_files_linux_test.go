package datadir

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

const heldSegment = "topics/orders-0/00000000000000000000.log"

// heldContent takes three writes to copy.
var heldContent = bytes.Repeat([]byte("0123456789"), copyChunk/4)

// openWithSegment opens a new directory on a real disk, and writes heldSegment. prepare may be nil.
func openWithSegment(t *testing.T, prepare func(d *Dir)) (*Dir, *vfstest.Faulty) {
	faulty := vfstest.NewFaulty(vfs.OS)
	d, err := Open(faulty, t.TempDir()+"/data", options(1))
	must(t, err)
	t.Cleanup(func() { _ = d.Close() }) // some tests have closed it
	must(t, vfs.MkdirAll(vfs.OS, d.Path(TopicsDir)))
	if prepare != nil {
		prepare(d)
	}
	must(t, vfs.MkdirAll(vfs.OS, filepath.Dir(d.Path(heldSegment))))
	must(t, vfs.WriteFile(vfs.OS, d.Path(heldSegment), heldContent))
	return d, faulty
}

// readPartition returns the content of each file in the directory of heldSegment.
func readPartition(t *testing.T, d *Dir) (contents [][]byte) {
	names, err := filepath.Glob(filepath.Dir(d.Path(heldSegment)) + "/*")
	must(t, err)
	for _, name := range names {
		content, err := os.ReadFile(name)
		must(t, err)
		contents = append(contents, content)
	}
	return contents
}

func contains(contents [][]byte, want []byte) bool {
	return slices.ContainsFunc(contents, func(got []byte) bool { return bytes.Equal(got, want) })
}

func wantWrittenBack(t *testing.T, d *Dir) {
	t.Helper()
	if got, err := os.ReadFile(d.Path(heldSegment)); err != nil || !bytes.Equal(got, heldContent) {
		t.Errorf("the segment has %d bytes, want the %d that were held: %v", len(got), len(heldContent), err)
	}
}

func TestRankFile(t *testing.T) {
	for want, names := range map[vfs.Rank]string{
		vfs.Essential: "identity.0 wal/00000000000000000001.wal wal/manifest.0 wal/checkpoint.1 raft/hardstate.0 " +
			"raft/00000000000000000001.wal raft/snapshots/1-1.snap",
		vfs.Ordinary: heldSegment,
		vfs.Dispensable: "wal/spare-0000000000000001.wal raft/spare-0000000000000001.wal wal/reserve wal/x.tmp " +
			"topics/orders-0/00000000000000000000.index quarantine/x.log incidents.jsonl " + WriteBackFile,
	} {
		for name := range strings.FieldsSeq(names) {
			if got := rankFile(name); got != want {
				t.Errorf("%s has the rank %d, want %d", name, got, want)
			}
		}
	}
}

// TestWriteBackSurvivesKills ends a write-back before each of its changes to the disk, and opens the directory again.
func TestWriteBackSurvivesKills(t *testing.T) {
	different := slices.Concat(heldContent[:len(heldContent)-1], []byte("x"))
	for kind, other := range map[string][]byte{"deleted": nil, "identical": heldContent, "different": different} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			for step := 0; killWriteBack(t, other, step); step++ {
				if t.Failed() {
					t.Fatalf("the write-back was killed after %d changes", step)
				}
			}
		})
	}
}

// killWriteBack replaces heldSegment by other, or deletes it if that is nil. It reports whether the kill has come
// before the end of the write-back.
func killWriteBack(t *testing.T, other []byte, step int) (isKilled bool) {
	d, faulty := openWithSegment(t, nil)
	must(t, os.Remove(d.Path(heldSegment)))
	if other != nil {
		must(t, os.WriteFile(d.Path(heldSegment), other, 0o644))
	}
	lost := d.ListLostFiles()
	faulty.PowerOffAfter(step) // the files are real, so they keep what was written
	_, killErr := d.writeBack(lost[0])
	must(t, d.Close())
	wasCopied := contains(readPartition(t, d), heldContent)
	if killErr == nil && !wasCopied {
		t.Error("the write-back has ended without a copy")
	}
	predicted := FindInterruptedWriteBack(vfs.OS, d.Path())
	before, _ := os.ReadFile(d.Path(heldSegment))

	d, err := Open(vfs.OS, d.Path(), options(1))
	must(t, err)
	must(t, d.Close())
	after, _ := os.ReadFile(d.Path(heldSegment))
	if predicted == nil || (predicted.Pending == "") != bytes.Equal(before, after) {
		t.Errorf("the tools see %+v, and the startup leaves the segment unchanged: %v", predicted,
			bytes.Equal(before, after))
	}
	contents := readPartition(t, d)
	switch {
	case wasCopied:
		wantWrittenBack(t, d)
	case other == nil && !bytes.HasPrefix(heldContent, after):
		t.Error("the segment is no prefix of the deleted one")
	}
	if other != nil && !contains(contents, other) {
		t.Error("the file that had taken the name is gone")
	}
	if (other == nil || bytes.Equal(other, heldContent)) && len(contents) > 1 {
		t.Errorf("the partition has %d files, want no second copy", len(contents))
	}
	if ReadDeletionHold(vfs.OS, d.Path()) == "" || FindInterruptedWriteBack(vfs.OS, d.Path()) != nil {
		t.Errorf("the startup has not exchanged %s for a hold on deletions", WriteBackFile)
	}
	return killErr != nil
}

// The node is killed after it has copied a file, and a cleaner deletes the identical one that had taken the name.
func TestStartupKeepsLastCopy(t *testing.T) {
	d, _ := openWithSegment(t, nil)
	r := replacement{Name: heldSegment, Size: int64(len(heldContent)), IsIdentical: true}
	must(t, d.SetMarker(WriteBackFile, r))
	must(t, d.Close())
	must(t, os.Rename(d.Path(heldSegment), d.Path(heldSegment+copySuffix)))
	d, err := Open(vfs.OS, d.Path(), options(1))
	must(t, err)
	must(t, d.Close())
	wantWrittenBack(t, d)
}

// The first attempt fails at each kind of operation, and a cleaner deletes the copy of the second.
func TestWriteBackOutlastsFailures(t *testing.T) {
	for _, op := range []vfstest.OpKind{vfstest.OpCreate, vfstest.OpWrite, vfstest.OpSync, vfstest.OpRename} {
		t.Run(fmt.Sprint(op), func(t *testing.T) {
			t.Parallel()
			d, faulty := openWithSegment(t, nil)
			name := d.Path(heldSegment)
			must(t, errors.Join(os.Remove(name), os.WriteFile(name, []byte("other"), 0o644)))
			faulty.Inject(vfstest.Fault{Op: op, Match: ".log"})
			var remedies []string
			must(t, d.WriteBackLostFiles(func(_ []vfs.LostFile, remedy string) {
				if remedies = append(remedies, remedy); len(remedies) == 2 {
					must(t, os.Remove(name))
				}
			}))
			if !strings.Contains(remedies[0], syscall.EIO.Error()) || remedies[len(remedies)-1] != "" {
				t.Errorf("the remedies are %q, want the error first, and none in the end", remedies)
			}
			wantWrittenBack(t, d)
			if contents := readPartition(t, d); len(contents) != 2 || !contains(contents, []byte("other")) {
				t.Errorf("the partition has %d files, want the segment and the one that was set aside", len(contents))
			}
			incidents, err := os.ReadFile(d.Path(IncidentsFile))
			if err != nil || !bytes.Contains(incidents, []byte(heldSegment+replacedSuffix)) {
				t.Errorf("the incident log does not name the file that was set aside: %s, %v", incidents, err)
			}
			if FindInterruptedWriteBack(vfs.OS, d.Path()) != nil {
				t.Errorf("%s remains", WriteBackFile)
			}
		})
	}
}

func TestStopSignalEndsWriteBack(t *testing.T) {
	const other = "topics/orders-0/00000000000000000010.log"
	remove := func(d *Dir) error { return os.Remove(d.Path(heldSegment)) }
	removeAll := func(d *Dir) error { return os.RemoveAll(d.Path()) }
	nothing := func(*Dir) error { return nil }
	for name, c := range map[string]struct {
		before, after func(d *Dir) error // the signal
		isLate        bool               // the deletion has overtaken the handling of the signal
		want          []string
	}{
		"deleted after": {before: nothing, after: remove, want: []string{other}},
		"one deleted before, and one after": {
			before: remove, after: func(d *Dir) error { return os.Remove(d.Path(other)) }, want: []string{heldSegment},
		},
		"replaced after": {before: nothing, want: []string{heldSegment, other}, after: func(d *Dir) error {
			return errors.Join(remove(d), os.WriteFile(d.Path(heldSegment), []byte("old"), 0o644))
		}},
		"one deleted just before": {before: remove, after: nothing, isLate: true, want: []string{heldSegment, other}},
		"all removed after":       {before: nothing, after: removeAll},
		"all removed just before": {before: removeAll, after: nothing, isLate: true},
		"all removed before":      {before: removeAll, after: nothing, want: []string{heldSegment, other}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d, _ := openWithSegment(t, nil)
			must(t, vfs.WriteFile(vfs.OS, d.Path(other), heldContent))
			signal := make(chan struct{})
			d.watchStopSignal(signal)
			must(t, c.before(d))
			time.Sleep(signalLatency + 50*time.Millisecond)
			close(signal)
			at := d.stop.files()
			if c.isLate {
				at.hasOldLoss = false
			}
			must(t, c.after(d))
			must(t, d.WriteBackLostFiles(func([]vfs.LostFile, string) {}))
			got := slices.DeleteFunc([]string{heldSegment, other}, func(name string) bool {
				content, _ := os.ReadFile(d.Path(name))
				return !bytes.Equal(content, heldContent)
			})
			if !slices.Equal(got, c.want) {
				t.Errorf("the intact segments are %q, want %q", got, c.want)
			}
			if _, err := os.Stat(d.Path()); c.want == nil && (err == nil || !d.IsTornDown()) {
				t.Errorf("the node has not obeyed the removal of its directory: %v", err)
			}
		})
	}
}

// A removal deletes the entries that it has listed, while the shutdown creates others.
func TestTeardownLeavesNoFiles(t *testing.T) {
	for name, c := range map[string]struct{ removed, want string }{
		"everything":    {removed: "*"},
		"only the logs": {removed: TopicsDir, want: "high-watermarks identity.0 identity.1 wal"},
	} {
		t.Run(name, func(t *testing.T) {
			d, _ := openWithSegment(t, nil)
			must(t, vfs.MkdirAll(vfs.OS, d.Path(WALDir)))
			checkpoint, err := statefile.Create(vfs.OS, d.Path(WALDir, CheckpointBase), [4]byte{}, 1, [16]byte{}, nil)
			must(t, err)
			signal := make(chan struct{})
			d.watchStopSignal(signal)
			close(signal)
			d.stop.files()

			removed, err := filepath.Glob(d.Path(c.removed))
			must(t, err)
			for _, name := range removed {
				must(t, os.RemoveAll(name))
			}
			must(t, os.MkdirAll(d.Path(WALDir), 0o755))
			must(t, errors.Join(checkpoint.Store([]byte("last")), vfs.WriteFile(vfs.OS, d.Path(WatermarksFile), nil)))
			must(t, d.WriteBackLostFiles(func([]vfs.LostFile, string) {}))

			left, err := fs.Glob(os.DirFS(d.Path()), "*")
			must(t, err)
			if got := strings.Join(left, " "); got != c.want {
				t.Errorf("the directory has %q, want %q", got, c.want)
			}
		})
	}
}

// smallDisk has the given free space in the directories below a path.
type smallDisk struct {
	vfs.FS
	path string
	free int64
}

func (s smallDisk) Free(dir string) (int64, error) {
	if strings.HasPrefix(dir, s.path) {
		return s.free, nil
	}
	return s.FS.Free(dir)
}

func wantRemedy(t *testing.T, d *Dir, want string) {
	t.Helper()
	if got := d.FindWriteBackRemedy(d.ListLostFiles()); !strings.Contains(got, want) || (got == "") != (want == "") {
		t.Errorf("the remedy is %q, want one with %q", got, want)
	}
}

func TestObstaclesOfWriteBack(t *testing.T) {
	target := t.TempDir() + "/orders-0"
	d, faulty := openWithSegment(t, func(d *Dir) {
		must(t, errors.Join(os.Mkdir(target, 0o755), os.Symlink(target, filepath.Dir(d.Path(heldSegment)))))
	})
	second := d.Path(filepath.Dir(heldSegment), "second.log")
	must(t, vfs.WriteFile(vfs.OS, second, heldContent))
	must(t, errors.Join(os.Link(second, target+".backup"), os.RemoveAll(target)))
	wantRemedy(t, d, "to which the link")
	must(t, os.Mkdir(target, 0o755))
	faulty.Inject(vfstest.Fault{Op: vfstest.OpCreate, Match: "orders-0", Err: syscall.EROFS})
	wantRemedy(t, d, syscall.EROFS.Error())
	// The backup keeps the space of one original.
	d.fsys = smallDisk{faulty, d.Path(), int64(2*len(heldContent)+writeBackMargin) - 1}
	wantRemedy(t, d, "free on the disk")
	must(t, os.Remove(target+".backup"))
	wantRemedy(t, d, "")
	must(t, errors.Join(os.RemoveAll(d.Path()), os.Mkdir(d.Path(), 0o755)))
	wantRemedy(t, d, "nothing may have that name")
}

func TestSpaceIsMeasuredOnLinkedDisk(t *testing.T) {
	disk := t.TempDir()
	if err := exec.Command("mount", "-t", "tmpfs", "-o", "size=16m", "tmpfs", disk).Run(); err != nil {
		t.Skip("needs the right to mount:", err)
	}
	t.Cleanup(func() { must(t, exec.Command("umount", "--lazy", disk).Run()) })
	d, _ := openWithSegment(t, func(d *Dir) { must(t, os.Symlink(disk, filepath.Dir(d.Path(heldSegment)))) })
	must(t, errors.Join(os.WriteFile(disk+"/filler", make([]byte, 12<<20), 0o644), os.Remove(d.Path(heldSegment))))
	wantRemedy(t, d, "free on the disk of "+filepath.Dir(d.Path(heldSegment)))
	must(t, os.Remove(disk+"/filler"))
	wantRemedy(t, d, "")
}
