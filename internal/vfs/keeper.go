package vfs

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// Keeper protects the files of a locked directory from other programs, which may delete or replace them. It holds a
// file if it has a descriptor from which the content can be written back. Its rule is:
//
//   - What cannot be had again is held first. An Essential file is always held. An Ordinary file is held while this
//     process has it open, and afterwards if one of the remaining descriptors is free.
//   - A name means the file that this process has given it, also after a rename of its directory. If that file is lost,
//     an open of the name still leads to the held content.
//   - The last descriptor of a lost file stays open, whatever the limit, until WriteBack has succeeded or this process
//     has removed the name.
//   - A file is urgent, and is compared with its path in every check, if it is Essential, if it has been written
//     recently, or if an open has missed it.
//
// This process must open, remove and rename the files only through OS. The methods of a nil Keeper find nothing.
type Keeper struct {
	fsys FS
	lock *os.File
	rank func(relative string) Rank

	mu     sync.Mutex
	root   keptEntry
	urgent map[*keptFile]bool
	free   int // how many more descriptors it may open for Ordinary files; it may be negative
	// changing counts the removals and renames in progress, by relative path.
	changing map[string]int
	// unused has the descriptors that unlock closes. A close may free the blocks of a file, which takes long.
	unused []*os.File
	// recreatesUntil is the argument of RecreateUntil.
	recreatesUntil <-chan struct{}
}

// Rank says what a Keeper does for a file.
type Rank int

// The ranks of files.
const (
	Dispensable Rank = iota // neither held nor watched
	Ordinary
	Essential
)

// urgentChecks is for how many calls of ListUrgent an Ordinary file is urgent after a write or a miss.
const urgentChecks = 90

// keptEntry is a kept file, or a directory above one.
type keptEntry struct {
	children map[string]*keptEntry
	file     *keptFile
}

// keptFile is a file that is not Dispensable. Keeper.mu guards all fields except checksLeft.
type keptFile struct {
	keeper        *Keeper
	name          string // relative to the directory; "" once the file is no longer kept
	info          fs.FileInfo
	own           *os.File   // the Keeper's descriptor, or nil
	borrowed      []*os.File // the readable descriptors of the files that this process has open
	checksLeft    atomic.Int32
	isWrittenBack bool
}

// LostFile is a kept file whose name has been removed, or given to another file.
type LostFile struct {
	Name       string // relative to the directory
	Rank       Rank
	IsReplaced bool // another file has its name
	IsHeld     bool // its content can be written back; otherwise the following fields are unknown
	Size       int64
	Changed    time.Time // when it was last written, renamed or unlinked
	// HasOtherName means that its space will not become free when it has been written back.
	HasOtherName bool
}

// keepable is the lock of a directory that can have a Keeper.
type keepable interface {
	startKeeper(rank func(relative string) Rank) *Keeper
}

// Keep starts to keep the files in a locked directory, from their next use until the lock is closed. It returns nil if
// the lock is not one of OS, or on Windows, where open files cannot be deleted.
func Keep(lock io.Closer, rank func(relative string) Rank) *Keeper {
	if l, ok := lock.(keepable); ok {
		return l.startKeeper(rank)
	}
	return nil
}

// Dismiss tells the Keeper of a file, if it has one, that nothing in the file is needed. The file is kept again from
// its next open or rename.
func Dismiss(name string) {
	keeper, relative := findKeeper(name)
	keeper.forget(relative)
}

// RecreateUntil limits os.O_CREATE. Once the channel is closed, an open that would keep the content of a file no longer
// creates a new one in the place of a lost one.
func (k *Keeper) RecreateUntil(end <-chan struct{}) {
	k.mu.Lock()
	defer k.unlock()
	k.recreatesUntil = end
}

// limitCreation applies RecreateUntil to the flags of an open.
func (k *Keeper) limitCreation(relative string, flags int) int {
	if k == nil || flags&(os.O_CREATE|os.O_EXCL|os.O_TRUNC) != os.O_CREATE {
		return flags
	}
	k.mu.Lock()
	defer k.unlock()
	select {
	case <-k.recreatesUntil:
		if k.findLocked(relative, false).file != nil {
			return flags &^ os.O_CREATE
		}
	default:
	}
	return flags
}

// IsPathChanged reports whether the path with which the directory was locked now names another one, or nothing.
func (k *Keeper) IsPathChanged() bool {
	if k == nil {
		return false
	}
	current, err := os.Stat(k.lock.Name())
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	locked, err := k.lock.Stat()
	return err == nil && !SameFile(locked, current)
}

// RecreateDirectory creates the directory again if another program has removed it, and moves the lock to the new one.
// It leaves a directory alone that was only moved or unmounted. It fails if the path names another directory, and on
// other systems than Linux.
func (k *Keeper) RecreateDirectory() error {
	if k == nil {
		return nil
	}
	k.mu.Lock()
	defer k.unlock()
	if info, err := k.lock.Stat(); err != nil || countLinks(info) > 0 {
		return err
	}
	return recreateDirectory(k.lock)
}

// ExistsAtPath reports whether a file exists in the directory that the path names now, which may not be the locked one.
func (k *Keeper) ExistsAtPath(relative string) bool {
	_, err := os.Stat(k.path(relative))
	return err == nil
}

func (k *Keeper) path(relative string) string { return filepath.Join(k.lock.Name(), relative) }

// unlock releases mu, and then closes the unused descriptors.
func (k *Keeper) unlock() {
	unused := k.unused
	k.unused = nil
	k.mu.Unlock()
	for _, f := range unused {
		_ = f.Close() // nothing that is still needed was written through it
	}
}

// findLocked returns the entry of a path. If there is none, it adds one with create, and otherwise returns a blank one.
func (k *Keeper) findLocked(relative string, create bool) *keptEntry {
	e := &k.root
	if relative == "." {
		return e
	}
	for part := range strings.SplitSeq(relative, string(filepath.Separator)) {
		if e.children[part] == nil && !create {
			return &keptEntry{}
		}
		if e.children == nil {
			e.children = map[string]*keptEntry{}
		}
		if e.children[part] == nil {
			e.children[part] = &keptEntry{}
		}
		e = e.children[part]
	}
	return e
}

// listFiles appends the files at or below an entry.
func (e *keptEntry) listFiles(files []*keptFile) []*keptFile {
	if e.file != nil {
		files = append(files, e.file)
	}
	for _, child := range e.children {
		files = child.listFiles(files)
	}
	return files
}

// detachLocked takes the files at or below a path out of the tree. The caller attaches or drops each of them.
func (k *Keeper) detachLocked(relative string) []*keptFile {
	e := k.findLocked(relative, false)
	files := e.listFiles(nil)
	*e = keptEntry{}
	delete(k.findLocked(filepath.Dir(relative), false).children, filepath.Base(relative))
	return files
}

// attachLocked gives a file a name, in the place of any earlier file.
func (k *Keeper) attachLocked(f *keptFile, relative string) {
	k.dropLocked(k.detachLocked(relative)...)
	f.name = relative
	k.findLocked(relative, true).file = f
	if k.rank(relative) == Essential {
		k.urgent[f] = true
	}
}

func (k *Keeper) dropLocked(files ...*keptFile) {
	for _, f := range files {
		if f.own != nil {
			k.unused = append(k.unused, f.own)
			k.free++
		}
		f.name = ""
		f.own = nil
		delete(k.urgent, f)
	}
}

// adoptLocked keeps the file that a path names now, and returns it or nil.
func (k *Keeper) adoptLocked(relative string) *keptFile {
	// The name is looked up under mu, so that no file is added after this process has removed it.
	info, err := statPath(k.path(relative), true)
	if err != nil || !info.Mode().IsRegular() {
		return nil
	}
	f := k.findLocked(relative, false).file
	if f == nil || !SameFile(f.info, info) {
		f = &keptFile{keeper: k, info: info}
		k.attachLocked(f, relative)
	}
	return f
}

// holdLocked opens a descriptor for a file that is entitled to one. After an error, the next check tries again.
func (k *Keeper) holdLocked(f *keptFile) {
	if f != nil && (k.rank(f.name) == Essential || (k.free > 0 && len(f.borrowed) == 0)) {
		k.openOwnLocked(f)
	}
}

func (k *Keeper) openOwnLocked(f *keptFile) {
	if f.own != nil {
		return
	}
	own, err := openHost(k.path(f.name), os.O_RDONLY)
	if err != nil {
		return
	}
	if !f.isSame(own) {
		k.unused = append(k.unused, own)
		return
	}
	f.own = own
	k.free--
}

func (f *keptFile) isSame(opened *os.File) bool {
	if f == nil || opened == nil {
		return false
	}
	info, err := opened.Stat()
	return err == nil && SameFile(f.info, info)
}

// content returns a descriptor of the file, or nil if it is not held.
func (f *keptFile) content() *os.File {
	if f.own == nil && len(f.borrowed) > 0 {
		return f.borrowed[0]
	}
	return f.own
}

func isMissing(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)
}

// open is openHost for a file that may be kept. With isReadable, the Keeper borrows the descriptor, and the caller must
// ask keptFile.takeOver before it closes it.
func (k *Keeper) open(name, relative string, flags int, isReadable bool) (*os.File, *keptFile, error) {
	flags = k.limitCreation(relative, flags)
	opened, err := openHost(name, flags)
	if k == nil || k.rank(relative) == Dispensable || (err != nil && !isMissing(err)) {
		return opened, nil, err
	}
	k.mu.Lock()
	defer k.unlock()
	if k.isChangingLocked(relative) {
		return opened, nil, err
	}
	f := k.findLocked(relative, false).file
	if !f.isSame(opened) {
		lost, isLost := k.checkLocked(f)
		switch {
		case !isLost || flags&os.O_CREATE != 0:
			// A file that this process creates takes the place of the earlier one.
			if f = k.adoptLocked(relative); !f.isSame(opened) {
				return opened, nil, err
			}
		case !lost.IsHeld:
			return opened, nil, err
		default:
			// What is written to the file that has taken the name would be lost in the write-back.
			if opened != nil {
				k.unused = append(k.unused, opened)
			}
			if opened, err = os.OpenFile(fmt.Sprint("/proc/self/fd/", f.content().Fd()), flags, 0); err != nil {
				return nil, nil, &fs.PathError{Op: "open", Path: name, Err: errors.Unwrap(err)}
			}
		}
	}
	if isReadable {
		f.borrowed = append(f.borrowed, opened)
	}
	k.holdLocked(f)
	return opened, f, nil
}

// takeOver ends the loan of a descriptor that this process is about to close. It returns true if the descriptor belongs
// to the Keeper now, because it is the last one of a lost file, or because WriteBack has closed it.
func (f *keptFile) takeOver(opened *os.File) bool {
	if f == nil {
		return false
	}
	k := f.keeper
	k.mu.Lock()
	defer k.unlock()
	if f.name != "" && f.own == nil && len(f.borrowed) == 1 && f.borrowed[0] == opened {
		if _, isLost := k.checkLocked(f); isLost {
			f.own = opened
			k.free--
		} else if k.free > 0 {
			k.openOwnLocked(f)
		}
	}
	wasBorrowed := slices.Contains(f.borrowed, opened)
	f.borrowed = slices.DeleteFunc(f.borrowed, func(b *os.File) bool { return b == opened })
	return f.own == opened || (f.isWrittenBack && wasBorrowed)
}

// noteWrite makes a file urgent.
func (f *keptFile) noteWrite() {
	if f == nil || f.checksLeft.Swap(urgentChecks) > 0 {
		return
	}
	f.keeper.mu.Lock()
	defer f.keeper.unlock()
	if f.name != "" {
		f.keeper.urgent[f] = true
	}
}

func (k *Keeper) isChangingLocked(relative string) bool {
	for name := relative; name != "." && len(k.changing) > 0; name = filepath.Dir(name) {
		if k.changing[name] > 0 {
			return true
		}
	}
	return false
}

// beginChange announces that this process is about to remove or rename a path. The caller calls end afterwards.
func (k *Keeper) beginChange(relative string) (end func()) {
	if k == nil {
		return func() {}
	}
	k.mu.Lock()
	defer k.unlock()
	k.changing[relative]++
	return func() {
		k.mu.Lock()
		defer k.unlock()
		k.changing[relative]--
		if k.changing[relative] == 0 {
			delete(k.changing, relative)
		}
	}
}

// forgetFile is forget, unless the path is that of a directory.
func (k *Keeper) forgetFile(relative string) {
	if k == nil {
		return
	}
	k.mu.Lock()
	defer k.unlock()
	if k.findLocked(relative, false).file != nil {
		k.dropLocked(k.detachLocked(relative)...)
	}
}

// forget stops keeping a path, and everything below it.
func (k *Keeper) forget(relative string) {
	if k == nil {
		return
	}
	k.mu.Lock()
	defer k.unlock()
	k.dropLocked(k.detachLocked(relative)...)
}

// followRename moves the kept files after a rename within the directory, whose result is err.
func (k *Keeper) followRename(from, to string, err error) {
	k.mu.Lock()
	defer k.unlock()
	if err != nil {
		// The callers take a missing directory for renamed, so its lost files belong under the new name.
		_, statErr := statPath(k.path(from), false)
		if k.findLocked(from, false).children == nil || !errors.Is(statErr, fs.ErrNotExist) {
			return
		}
	}
	files := k.detachLocked(from)
	if err == nil {
		k.dropLocked(k.detachLocked(to)...)
	}
	for _, f := range files {
		if name := to + f.name[len(from):]; k.rank(name) == Dispensable {
			k.dropLocked(f)
		} else {
			k.attachLocked(f, name)
		}
	}
	if err == nil && len(files) == 0 && k.rank(to) != Dispensable {
		k.holdLocked(k.adoptLocked(to))
	}
}

// ListFiles returns the relative paths of the kept files, in order.
func (k *Keeper) ListFiles() (names []string) {
	if k == nil {
		return nil
	}
	k.mu.Lock()
	for _, f := range k.root.listFiles(nil) {
		names = append(names, f.name)
	}
	k.unlock()
	slices.Sort(names)
	return names
}

// ListUrgent returns the relative paths of the urgent files. It is called once for each check.
func (k *Keeper) ListUrgent() (names []string) {
	if k == nil {
		return nil
	}
	k.mu.Lock()
	defer k.unlock()
	for f := range k.urgent {
		names = append(names, f.name)
		if k.rank(f.name) != Essential && f.checksLeft.Add(-1) <= 0 {
			delete(k.urgent, f)
		}
	}
	return names
}

// FindLost returns those of some kept files that another program has deleted or replaced. It gives the free descriptors
// to the others.
func (k *Keeper) FindLost(names []string) (all []LostFile) {
	for _, name := range names {
		k.mu.Lock()
		f := k.findLocked(name, false).file
		if lost, isLost := k.checkLocked(f); isLost {
			all = append(all, lost)
		} else {
			k.holdLocked(f)
		}
		k.unlock()
	}
	return all
}

// checkLocked compares a file, which may be nil, with its path. A lost file becomes urgent.
func (k *Keeper) checkLocked(f *keptFile) (_ LostFile, isLost bool) {
	if f == nil || k.isChangingLocked(f.name) {
		return LostFile{}, false
	}
	current, err := statPath(k.path(f.name), true)
	if (err == nil && SameFile(f.info, current)) || (err != nil && !isMissing(err)) {
		return LostFile{}, false
	}
	lost := LostFile{Name: f.name, Rank: k.rank(f.name), IsReplaced: err == nil, HasOtherName: true}
	if content := f.content(); content != nil {
		lost.IsHeld = true
		lost.Changed = readChangeTime(content)
		// Without the size, the write-back fails in the same way, and reports the error.
		if held, err := content.Stat(); err == nil {
			lost.Size = held.Size()
			lost.HasOtherName = countLinks(held) > 0
		}
	}
	// On overlayfs and FUSE, the inode number of a file can change. There it is replaced only if it has no name left.
	if err == nil && lost.HasOtherName && !IsOnLocalDisk(k.fsys, k.path(f.name)) {
		return LostFile{}, false
	}
	f.checksLeft.Store(urgentChecks)
	k.urgent[f] = true
	return lost, true
}

// CanWriteBack reports whether the Keeper holds the content of a lost file. name is a path as it is passed to OS.
func (k *Keeper) CanWriteBack(name string) bool {
	owner, relative := findKeeper(name)
	if k == nil || owner != k {
		return false
	}
	lost := k.FindLost([]string{relative})
	return len(lost) > 0 && lost[0].IsHeld
}

// WriteBack calls write, which must durably give the name of a held file to a copy of its content. The Keeper then
// holds the copy in the place of the original. After an error it still holds the original. Nothing else may use the
// directory meanwhile, and no earlier descriptor of the file may be used afterwards.
func (k *Keeper) WriteBack(relative string, write func(content *os.File) error) error {
	k.mu.Lock()
	// Without a name, the original is safe from what write does to that name.
	original := k.detachLocked(relative)[0]
	content := original.content()
	k.unlock()

	err := write(content)

	k.mu.Lock()
	defer k.unlock()
	if written := k.findLocked(relative, false).file; err == nil && written != nil {
		k.openOwnLocked(written)
		if written.own != nil {
			// The files that a failed broker has left open would keep the space of the original.
			k.unused = append(k.unused, original.borrowed...)
			original.isWrittenBack = true
			k.dropLocked(original)
			return nil
		}
	}
	k.attachLocked(original, relative)
	if err == nil {
		err = fmt.Errorf("cannot open the copy of %s", k.path(relative))
	}
	return err
}
