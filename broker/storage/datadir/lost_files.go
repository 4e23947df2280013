package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/vfs"
)

// rankFile says how the node protects a file from other programs. The dispensable files have no content that matters,
// are derived from the others, or are records for operators, who may delete them.
func rankFile(relative string) vfs.Rank {
	top, _, _ := strings.Cut(relative, string(filepath.Separator))
	switch {
	case top == TopicsDir && filepath.Ext(relative) == ".log":
		return vfs.Ordinary
	case top == WALDir || top == RaftDir || top == config.LastStartFile || strings.HasPrefix(top, IdentityBase+"."):
		class := wal.Classify(filepath.Base(relative))
		if class != wal.SpareFile && class != wal.ReserveFile && class != wal.TempFile {
			return vfs.Essential
		}
	}
	return vfs.Dispensable
}

// Keeper returns the watch over the directory and its files. It is nil unless they are on the host's file system.
func (d *Dir) Keeper() *vfs.Keeper { return d.keeper }

// IsReplacedByNode reports whether the path of the directory now leads to another one that has the identity of a node.
func (d *Dir) IsReplacedByNode() bool {
	names := statefile.Names(IdentityBase)
	return d.keeper.IsPathChanged() && slices.ContainsFunc(names[:], d.keeper.ExistsAtPath)
}

// ListLostFiles returns all files that another program has replaced, or has deleted before the stop signal, with the
// essential ones first. The directory has WriteBackFile from a call that finds one until a call that finds none.
func (d *Dir) ListLostFiles() []vfs.LostFile {
	lost := d.selectOwed(d.keeper.FindLost(d.keeper.ListFiles()))
	slices.SortStableFunc(lost, func(a, b vfs.LostFile) int { return cmp.Compare(b.Rank, a.Rank) })
	d.markWriteBack(len(lost) > 0)
	return lost
}

// HoldsLostFile reports whether a write-back has a file to write. Any goroutine may call it.
func (d *Dir) HoldsLostFile() bool {
	return slices.ContainsFunc(d.keeper.FindLost(d.keeper.ListFiles()), func(f vfs.LostFile) bool { return f.IsHeld })
}

// DescribeLostFiles returns a sentence without a full stop about files that another program has deleted or replaced.
func DescribeLostFiles(lost []vfs.LostFile) string {
	var names []string
	for _, f := range lost {
		names = append(names, f.Name)
	}
	return fmt.Sprintf("another program has deleted or replaced %s in the data directory (%s)",
		humanize.Count(len(lost), "file"), humanize.FirstFew(names, 3))
}

// LostFilesAdvice is the next step after files were deleted under a running node.
const LostFilesAdvice = "find what deletes files there, such as systemd-tmpfiles or a cron job, and exclude the directory"

// writeBackMargin is the space for directory entries, the incident and the writes of the next second, in bytes.
const writeBackMargin = 4 << 20

// volumeNeed is what a write-back needs on one volume.
type volumeNeed struct {
	dir     string // any directory on the volume
	largest int64  // of the files whose space becomes free once they are copied
	others  int64  // the total size of the other files
}

// FindWriteBackRemedy returns what an operator must do before lost files can be written back, or "" if it finds no
// obstacle. It measures the space on the volume of each file, and creates a file in each directory.
func (d *Dir) FindWriteBackRemedy(lost []vfs.LostFile) string {
	lost = slices.DeleteFunc(slices.Clone(lost), func(f vfs.LostFile) bool { return !f.IsHeld })
	if len(lost) == 0 {
		return ""
	}
	if err := d.keeper.RecreateDirectory(); err != nil {
		return fmt.Sprintf("let it create %s again, on the same volume: the parent directory must be writable, and "+
			"nothing may have that name (%v)", d.path, err)
	}
	volumes := []*volumeNeed{{dir: d.path}}
	byDir := map[string]*volumeNeed{d.path: volumes[0]}
	for _, f := range lost {
		dir := d.findExistingParent(f.Name)
		if _, err := d.fsys.Stat(dir); err != nil {
			return fmt.Sprintf("create the directory to which the link %s points, or mount its volume (%v)", dir, err)
		}
		if byDir[dir] == nil {
			i := slices.IndexFunc(volumes, func(v *volumeNeed) bool { return vfs.OnSameDevice(vfs.OS, v.dir, dir) })
			if i < 0 {
				i = len(volumes)
				volumes = append(volumes, &volumeNeed{dir: dir})
			}
			byDir[dir] = volumes[i]
		}
		v := byDir[dir]
		if f.HasOtherName {
			v.others += f.Size
		} else {
			v.largest = max(v.largest, f.Size)
		}
	}
	for _, v := range volumes {
		needed := v.largest + v.others + writeBackMargin
		if free, err := d.fsys.Free(v.dir); err != nil {
			return describeWriteFailure(err)
		} else if free < needed {
			return fmt.Sprintf("make %s free on the disk of %s, without deleting the node's files",
				humanize.Size(needed), v.dir)
		}
	}
	for _, dir := range slices.Sorted(maps.Keys(byDir)) {
		probe := filepath.Join(dir, "write-back-probe"+vfs.TempSuffix)
		if err := errors.Join(createEmpty(d.fsys, probe), vfs.RemoveAll(d.fsys, probe)); err != nil {
			return describeWriteFailure(err)
		}
	}
	return ""
}

func describeWriteFailure(err error) string {
	return fmt.Sprintf("remove the cause of this error, after which it continues by itself: %v", err)
}

// findExistingParent returns the innermost directory or link above a file that exists.
func (d *Dir) findExistingParent(name string) string {
	for dir := filepath.Dir(name); dir != "."; dir = filepath.Dir(dir) {
		if _, err := vfs.Lstat(vfs.OS, d.Path(dir)); err == nil {
			return d.Path(dir)
		}
	}
	return d.path
}

func createEmpty(fsys vfs.FS, name string) error {
	f, err := fsys.OpenFile(name, os.O_WRONLY|os.O_CREATE)
	if err != nil {
		return err
	}
	return f.Close()
}

const (
	// deletionPause is how long no further file must be lost before the deleting program is assumed to have ended.
	deletionPause = time.Second
	// maxDeletionPauses lets the write-back end although a program deletes files without end.
	maxDeletionPauses = 60
)

// WriteBackLostFiles writes back the files of ListLostFiles, and records an incident.
// Nothing else may write to the directory any more.
//
// It does not return while this process has the last copy of such a file. After each round it calls report with the
// files that it could not write, and with what an operator must do about them.
func (d *Dir) WriteBackLostFiles(report func(lost []vfs.LostFile, remedy string)) error {
	var all []vfs.LostFile
	isKnown := map[string]bool{} // the names in all
	var setAside []string
	// A cleaner may still be at work, and a file that it deletes after the Keeper has closed is lost for good. The
	// rounds therefore continue until one has nothing new to do.
	for pauses := 0; ; time.Sleep(deletionPause) {
		lost := slices.DeleteFunc(d.ListLostFiles(), func(f vfs.LostFile) bool { return isKnown[f.Name] && !f.IsHeld })
		var failed []vfs.LostFile
		var failure error
		for _, f := range lost {
			if !isKnown[f.Name] {
				isKnown[f.Name] = true
				all = append(all, f)
			}
			if !f.IsHeld {
				continue // the next startup reports it as damage
			}
			aside, err := d.writeBack(f)
			if err != nil {
				failed = append(failed, f)
				failure = cmp.Or(failure, err)
				continue
			}
			delete(d.owed, f.Name)
			if aside != "" {
				setAside = append(setAside, aside)
			}
		}
		if failure != nil {
			report(failed, cmp.Or(d.FindWriteBackRemedy(failed), describeWriteFailure(failure)))
			continue
		}
		report(nil, "")
		d.markWriteBack(false)
		pauses++
		if len(lost) == 0 || pauses > maxDeletionPauses {
			break
		}
	}
	if d.IsTornDown() {
		d.removeLeftovers()
		return nil
	}
	return d.reportWriteBack(all, setAside)
}

func (d *Dir) reportWriteBack(lost []vfs.LostFile, setAside []string) error {
	if len(lost) == 0 {
		return nil
	}
	written := 0
	for _, f := range lost {
		if f.IsHeld {
			written++
		}
	}
	message := fmt.Sprintf("%s; the node has written %d of them back", DescribeLostFiles(lost), written)
	if len(setAside) > 0 {
		message += fmt.Sprintf("; it has set %s with another content aside (%s), and never deletes those",
			humanize.Count(len(setAside), "file"), humanize.FirstFew(setAside, 3))
	}
	_, err := d.ReportEvent(Incident{Class: FilesDeleted, File: lost[0].Name, Message: message, Next: LostFilesAdvice})
	return err
}
