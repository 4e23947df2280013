// Package vfstest has file systems for tests: an in-memory disk that simulates power loss (Mem), and a wrapper that
// injects faults (Faulty). Mem can lose any subset of the changes that are not durable (see Mem.CrashClone), which is
// stricter than real file systems.
package vfstest

import (
	"errors"
	"io"
	"io/fs"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"chronik.dev/chronik/internal/vfs"
)

// ErrPowerOff is returned by every call on a disk that has lost power.
var ErrPowerOff = errors.New("the disk has lost power")

// Mem is an in-memory file system that tracks which changes are not durable yet, and can produce the disk states that a
// power loss would leave.
//
// File content and size become durable only through File.Sync, SyncFS, or a completed WriteAt on a DSync file.
// Directory entries become durable only through SyncDir or SyncFS. All other changes are pending units, ordered by
// call: one sector of a file, one size change, or one change of directory entries (a rename is a single unit). A crash
// keeps some of the pending units and loses the others; see CrashClone.
type Mem struct {
	mu       sync.Mutex
	rng      *rand.Rand
	root     *node
	dirty    map[*node]struct{} // files with pending units
	dirops   []dirop            // pending changes of directory entries, in order
	locked   map[*node]bool
	hook     func(Op)
	clock    func() time.Time // see SetClock
	seq      uint64           // sequence number of the last unit
	nodes    uint64           // ID of the last node
	limit    int64            // capacity in bytes; 0 means unlimited
	used     int64            // total size of the files in bytes
	off      bool
	noDirect bool

	usedInodes atomic.Uint64          // of math.MaxUint64
	pace       atomic.Pointer[uint64] // the seed of SetPace, or nil
}

// node is a file or a directory. Its name is in its parent.
type node struct {
	id      uint64
	dir     bool
	entries map[string]*node // current entries of a directory
	stable  map[string]*node // durable entries of a directory
	cur     content          // current content of a file
	disk    content          // durable content of a file
	pending []unit           // in order; applying them to disk yields cur
	touched uint64           // seq of the last change, used as the modification time
	created time.Time        // zero unless the disk has a clock
	origin  *node            // in a crash image: the corresponding node of the original disk
}

// unit is a pending change of a file: one sector if data is set, and otherwise a size change.
type unit struct {
	seq   uint64
	at    int64  // position of the sector, or the previous size
	data  []byte // SectorSize bytes; nil for a size change
	size  int64
	block *page // has data among its sectors, if the write has replaced the whole block
}

// dirop is an atomic change of directory entries. A rename can affect two directories.
type dirop struct {
	seq  uint64
	sets []entrySet
}

// entrySet points the entry name in dir to the node to. A nil node removes the entry.
type entrySet struct {
	dir  *node
	name string
	to   *node
}

// NewMem returns an empty disk. CrashClone uses the seed if it is not given a random generator.
func NewMem(seed uint64) *Mem {
	m := newMem(rand.New(rand.NewPCG(seed, 0x6368726f6e696b)))
	m.root = m.newNode(true)
	return m
}

func newMem(rng *rand.Rand) *Mem {
	return &Mem{rng: rng, dirty: map[*node]struct{}{}, locked: map[*node]bool{}}
}

func (m *Mem) newNode(dir bool) *node {
	m.nodes++
	n := &node{id: m.nodes, dir: dir, touched: m.seq}
	if m.clock != nil {
		n.created = m.clock()
	}
	if dir {
		n.entries, n.stable = map[string]*node{}, map[string]*node{}
	} else {
		n.cur.owner, n.disk.owner = owners.Add(1), owners.Add(1)
	}
	return n
}

// SetHook calls fn for every mutating call, at the moment when a crash is most revealing. For a write, truncation,
// creation, removal or rename, that is after the change and before the call returns (for a DSync write, before it is
// durable). For a sync, it is before the sync takes effect. fn may call CrashClone.
//
// If several goroutines use the disk, fn may run concurrently, and once more after it has been replaced; see SetPace.
func (m *Mem) SetHook(fn func(Op)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.hook = fn
}

// SetClock makes the time of a new file's creation its modification time. Clones of the disk do not keep these times.
func (m *Mem) SetClock(now func() time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.clock = now
}

// SetLimit sets the capacity of the disk in bytes. Writes beyond it fail with ENOSPC. 0 means unlimited.
func (m *Mem) SetLimit(bytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.limit = bytes
}

// SetDirect enables or disables direct I/O. If it is disabled, OpenFile with Direct fails with ErrDirect.
func (m *Mem) SetDirect(ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.noDirect = !ok
}

// PowerOff makes every later call fail with ErrPowerOff. Crash clones can still be taken.
func (m *Mem) PowerOff() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.off = true
}

// beginCall locks the disk, unless it has lost power.
func (m *Mem) beginCall(op, name string) error {
	m.mu.Lock()
	if m.off {
		m.mu.Unlock()
		return &fs.PathError{Op: op, Path: name, Err: ErrPowerOff}
	}
	return nil
}

// endCall unlocks the disk and passes the call to the hook.
func (m *Mem) endCall(op Op) {
	if m.pace.Load() != nil {
		m.mu.Unlock()
		m.pause(op)
		m.mu.Lock()
	}
	hook := m.hook
	m.mu.Unlock()
	if hook != nil {
		hook(op)
	}
}

// splitPath splits a name into its elements. Relative names start at the root.
func splitPath(name string) []string {
	name = strings.TrimPrefix(filepath.ToSlash(filepath.Clean(name)), "/")
	if name == "." || name == "" {
		return nil
	}
	return strings.Split(name, "/")
}

func (m *Mem) lookup(name string) (*node, error) {
	n := m.root
	for _, e := range splitPath(name) {
		if !n.dir {
			return nil, syscall.ENOTDIR
		}
		next := n.entries[e]
		if next == nil {
			return nil, fs.ErrNotExist
		}
		n = next
	}
	return n, nil
}

// lookupParent returns the directory that holds name, and the last element of name.
func (m *Mem) lookupParent(name string) (*node, string, error) {
	el := splitPath(name)
	if len(el) == 0 {
		return nil, "", syscall.EINVAL
	}
	dir, err := m.lookup(filepath.Dir(filepath.Clean(name)))
	if err == nil && !dir.dir {
		err = syscall.ENOTDIR
	}
	return dir, el[len(el)-1], err
}

// changeEntries applies a change of directory entries. It is visible immediately and stays pending on disk.
func (m *Mem) changeEntries(sets ...entrySet) {
	m.seq++
	for _, s := range sets {
		setEntry(s.dir.entries, s)
		s.dir.touched = m.seq
	}
	m.dirops = append(m.dirops, dirop{seq: m.seq, sets: sets})
}

func setEntry(entries map[string]*node, s entrySet) {
	if s.to == nil {
		delete(entries, s.name)
	} else {
		entries[s.name] = s.to
	}
}

// OpenFile implements FS.
func (m *Mem) OpenFile(name string, flag int) (vfs.File, error) {
	if err := m.beginCall("open", name); err != nil {
		return nil, err
	}
	f, op, err := m.openLocked(name, flag)
	if err != nil {
		m.mu.Unlock()
		return nil, &fs.PathError{Op: "open", Path: name, Err: err}
	}
	if op != 0 {
		m.endCall(Op{Kind: op, Name: name})
	} else {
		m.mu.Unlock()
	}
	return f, nil
}

// Mkdir implements FS.
func (m *Mem) Mkdir(name string) error {
	if err := m.beginCall("mkdir", name); err != nil {
		return err
	}
	dir, last, err := m.lookupParent(name)
	if err == nil && dir.entries[last] != nil {
		err = fs.ErrExist
	}
	if err != nil {
		m.mu.Unlock()
		return &fs.PathError{Op: "mkdir", Path: name, Err: err}
	}
	m.changeEntries(entrySet{dir, last, m.newNode(true)})
	m.endCall(Op{Kind: OpMkdir, Name: name})
	return nil
}

// Remove implements FS.
func (m *Mem) Remove(name string) error {
	if err := m.beginCall("remove", name); err != nil {
		return err
	}
	dir, last, err := m.lookupParent(name)
	if err == nil {
		n := dir.entries[last]
		switch {
		case n == nil:
			err = fs.ErrNotExist
		case n.dir && len(n.entries) > 0:
			err = syscall.ENOTEMPTY
		default:
			m.used -= n.cur.size
			m.changeEntries(entrySet{dir, last, nil})
		}
	}
	if err != nil {
		m.mu.Unlock()
		return &fs.PathError{Op: "remove", Path: name, Err: err}
	}
	m.endCall(Op{Kind: OpRemove, Name: name})
	return nil
}

// Rename implements FS.
func (m *Mem) Rename(oldname, newname string) error {
	if err := m.beginCall("rename", oldname); err != nil {
		return err
	}
	if err := m.rename(oldname, newname); err != nil {
		m.mu.Unlock()
		return &fs.PathError{Op: "rename", Path: oldname + " to " + newname, Err: err}
	}
	m.endCall(Op{Kind: OpRename, Name: newname})
	return nil
}

func (m *Mem) rename(oldname, newname string) error {
	from, a, err := m.lookupParent(oldname)
	if err != nil {
		return err
	}
	to, b, err := m.lookupParent(newname)
	if err != nil {
		return err
	}
	n, target := from.entries[a], to.entries[b]
	switch {
	case n == nil:
		return fs.ErrNotExist
	case n == target:
		return nil
	case target != nil && target.dir && !n.dir:
		return syscall.EISDIR
	case target != nil && !target.dir && n.dir:
		return syscall.ENOTDIR
	case target != nil && len(target.entries) > 0:
		return syscall.ENOTEMPTY
	}
	if target != nil {
		m.used -= target.cur.size
	}
	m.changeEntries(entrySet{from, a, nil}, entrySet{to, b, n})
	return nil
}

// ReadDir implements FS.
func (m *Mem) ReadDir(name string) ([]fs.FileInfo, error) {
	if err := m.beginCall("readdir", name); err != nil {
		return nil, err
	}
	defer m.mu.Unlock()
	n, err := m.lookup(name)
	if err == nil && !n.dir {
		err = syscall.ENOTDIR
	}
	if err != nil {
		return nil, &fs.PathError{Op: "readdir", Path: name, Err: err}
	}
	infos := make([]fs.FileInfo, 0, len(n.entries))
	for e, child := range n.entries {
		infos = append(infos, child.info(e))
	}
	slices.SortFunc(infos, func(a, b fs.FileInfo) int { return strings.Compare(a.Name(), b.Name()) })
	return infos, nil
}

// Stat implements FS.
func (m *Mem) Stat(name string) (fs.FileInfo, error) {
	if err := m.beginCall("stat", name); err != nil {
		return nil, err
	}
	defer m.mu.Unlock()
	n, err := m.lookup(name)
	if err != nil {
		return nil, &fs.PathError{Op: "stat", Path: name, Err: err}
	}
	return n.info(filepath.Base(name)), nil
}

// Identify implements vfs.Identifier. A crash image keeps the IDs, as a snapshot of a volume does.
func (m *Mem) Identify(name string) (vfs.FileID, error) {
	info, err := m.Stat(name)
	if err != nil {
		return vfs.FileID{}, err
	}
	return vfs.FileID{Inode: info.(memInfo).n.id}, nil
}

// Lock implements FS.
func (m *Mem) Lock(dir string) (io.Closer, error) {
	if err := m.beginCall("lock", dir); err != nil {
		return nil, err
	}
	defer m.mu.Unlock()
	n, err := m.lookup(dir)
	if err == nil && m.locked[n] {
		err = vfs.ErrLocked
	}
	if err != nil {
		return nil, &fs.PathError{Op: "lock", Path: dir, Err: err}
	}
	m.locked[n] = true
	return &memLock{m, n}, nil
}

type memLock struct {
	m *Mem
	n *node
}

func (l *memLock) Close() error {
	l.m.mu.Lock()
	defer l.m.mu.Unlock()
	delete(l.m.locked, l.n)
	return nil
}

// Free implements FS.
func (m *Mem) Free(dir string) (int64, error) {
	if err := m.beginCall("statfs", dir); err != nil {
		return 0, err
	}
	defer m.mu.Unlock()
	if m.limit == 0 {
		return 1 << 40, nil
	}
	return max(0, m.limit-m.used), nil
}

// SetFreeInodes sets the result of FreeInodes. It does not limit the creation of files.
func (m *Mem) SetFreeInodes(n uint64) { m.usedInodes.Store(math.MaxUint64 - n) }

// FreeInodes implements InodeCounter.
func (m *Mem) FreeInodes(string) uint64 { return math.MaxUint64 - m.usedInodes.Load() }

type memInfo struct {
	name string
	n    *node
	size int64
	at   uint64
}

// info describes a node. Its modification time is a fixed date plus a change counter, so that runs with the same seed
// are identical.
func (n *node) info(name string) fs.FileInfo {
	return memInfo{name: name, n: n, size: n.cur.size, at: n.touched}
}

func (i memInfo) Name() string { return i.name }
func (i memInfo) Size() int64  { return i.size }
func (i memInfo) IsDir() bool  { return i.n.dir }
func (i memInfo) Sys() any     { return nil }
func (i memInfo) ModTime() time.Time {
	if !i.n.created.IsZero() {
		return i.n.created
	}
	return time.UnixMilli(1_700_000_000_000 + int64(i.at))
}

func (i memInfo) Mode() fs.FileMode {
	if i.n.dir {
		return fs.ModeDir | 0o755
	}
	return 0o644
}
