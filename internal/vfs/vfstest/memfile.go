package vfstest

import (
	"io"
	"io/fs"
	"math"
	"os"
	"slices"
	"sync/atomic"
	"syscall"

	"chronik.dev/chronik/internal/vfs"
)

// memFile is an open file of Mem.
type memFile struct {
	m      *Mem
	n      *node
	name   string
	flag   int
	closed atomic.Bool
}

// openLocked opens or creates a file. The returned OpKind is 0 if nothing changed. The caller must hold mu.
func (m *Mem) openLocked(name string, flag int) (*memFile, OpKind, error) {
	if flag&vfs.Direct != 0 && m.noDirect {
		return nil, 0, vfs.ErrDirect
	}
	dir, last, err := m.lookupParent(name)
	if err != nil {
		return nil, 0, err
	}
	f := &memFile{m: m, n: dir.entries[last], name: name, flag: flag}
	switch {
	case f.n == nil && flag&os.O_CREATE == 0:
		return nil, 0, fs.ErrNotExist
	case f.n == nil:
		f.n = m.newNode(false)
		m.changeEntries(entrySet{dir, last, f.n})
		return f, OpCreate, nil
	case flag&(os.O_CREATE|os.O_EXCL) == os.O_CREATE|os.O_EXCL:
		return nil, 0, fs.ErrExist
	case f.n.dir:
		return nil, 0, syscall.EISDIR
	case flag&os.O_TRUNC != 0 && f.n.cur.size > 0:
		m.resize(f.n, 0)
		return f, OpTruncate, nil
	}
	return f, 0, nil
}

// beginCall checks that the file is open with the right access mode, and locks the disk.
func (f *memFile) beginCall(op string, write bool) error {
	access := f.flag & (os.O_RDONLY | os.O_WRONLY | os.O_RDWR)
	switch {
	case f.closed.Load():
		return &fs.PathError{Op: op, Path: f.name, Err: fs.ErrClosed}
	case write && access == os.O_RDONLY, op == "read" && access == os.O_WRONLY:
		return &fs.PathError{Op: op, Path: f.name, Err: syscall.EBADF}
	}
	return f.m.beginCall(op, f.name)
}

// ReadAt implements File.
func (f *memFile) ReadAt(p []byte, off int64) (int, error) {
	if err := f.beginCall("read", false); err != nil {
		return 0, err
	}
	defer f.m.mu.Unlock()
	if off < 0 || (f.flag&vfs.Direct != 0 && !vfs.IsAligned(p, off)) {
		return 0, &fs.PathError{Op: "read", Path: f.name, Err: syscall.EINVAL}
	}
	n := int(max(0, min(int64(len(p)), f.n.cur.size-off)))
	f.n.cur.readAt(p[:n], off)
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

// WriteAt implements File.
func (f *memFile) WriteAt(p []byte, off int64) (int, error) {
	// A goroutine that wakes another one and then writes would otherwise race with it.
	f.m.pause(Op{Kind: OpWrite, Name: f.name, Off: off})
	if err := f.beginCall("write", true); err != nil {
		return 0, err
	}
	m, n := f.m, f.n
	var fail error
	if off < 0 || (f.flag&vfs.Direct != 0 && !vfs.IsAligned(p, off)) {
		p, fail = nil, syscall.EINVAL
	}
	// Overwriting existing bytes needs no space, even if the limit has been lowered below the current usage.
	if room := max(0, m.limit-m.used) + max(0, n.cur.size-off); m.limit > 0 && int64(len(p)) > room {
		p, fail = p[:room], syscall.ENOSPC
	}
	first := m.seq + 1
	if len(p) > 0 {
		m.write(n, p, off)
	}
	last := m.seq
	m.endCall(Op{Kind: OpWrite, Name: f.name, Off: off, Len: len(p)})
	if f.flag&vfs.DSync != 0 && len(p) > 0 {
		if err := m.beginCall("write", f.name); err != nil {
			return 0, err
		}
		m.commitWrite(n, first, last)
		m.mu.Unlock()
	}
	if fail != nil {
		return len(p), &fs.PathError{Op: "write", Path: f.name, Err: fail}
	}
	return len(p), nil
}

// write changes the content, and records the affected sectors and the size as pending.
func (m *Mem) write(n *node, p []byte, off int64) {
	end := off + int64(len(p))
	from := off / vfs.SectorSize * vfs.SectorSize
	to := (end + vfs.SectorSize - 1) / vfs.SectorSize * vfs.SectorSize
	data := make([]byte, to-from)
	n.cur.readAt(data[:off-from], from)
	copy(data[off-from:], p)
	n.cur.readAt(data[end-from:], end)
	// This also applies if a failed sync has lost a size change that the process still sees: rewriting the bytes
	// restores it.
	if was := n.pendingSize(); end > was {
		m.seq++
		n.pending = append(n.pending, unit{seq: m.seq, at: was, size: end})
	}
	if end > n.cur.size {
		m.used += end - n.cur.size
		n.cur.size = end
	}
	var block *page
	for at := from; at < to; at += vfs.SectorSize {
		if at == from || at%vfs.BlockSize == 0 {
			blockEnd := min(to, at-at%vfs.BlockSize+vfs.BlockSize)
			block = n.cur.storeSectors(data[at-from:blockEnd-from], at)
		}
		u := unit{seq: m.seq + 1, at: at, data: data[at-from:][:vfs.SectorSize:vfs.SectorSize], block: block}
		if !n.isRedundantZeroWrite(&u) {
			m.seq++
			n.pending = append(n.pending, u)
		}
	}
	n.touched = m.seq
	m.dirty[n] = struct{}{}
}

// pendingSize returns the size that the file will have on disk once all pending units are applied.
func (n *node) pendingSize() int64 {
	size := n.disk.size
	for _, u := range n.pending {
		switch {
		case u.data != nil:
		case u.size >= u.at:
			size = max(size, u.size)
		default:
			size = u.size
		}
	}
	return size
}

// isRedundantZeroWrite reports whether a unit writes zeros over zeros while extending a file. Keeping or losing such a
// unit makes no difference.
func (n *node) isRedundantZeroWrite(u *unit) bool {
	return u.at >= n.disk.size && allZero(u.data) && n.disk.isHole(u.at) &&
		!slices.ContainsFunc(n.pending, func(o unit) bool {
			return (o.data != nil && o.at == u.at) || (o.data == nil && o.size < o.at)
		})
}

// resize truncates a file or extends it with zeros, as a pending change.
func (m *Mem) resize(n *node, size int64) {
	m.seq++
	n.pending = append(n.pending, unit{seq: m.seq, at: n.cur.size, size: size})
	m.used += size - n.cur.size
	n.cur.truncate(size)
	n.touched = m.seq
	m.dirty[n] = struct{}{}
}

// apply applies one unit to a content. A sector past the size is stored, but stays invisible until the size covers it.
// A truncation removes it.
func (c *content) apply(u unit) {
	switch {
	case u.data != nil:
		c.writeAt(u.data, u.at)
	case u.size >= u.at: // growth keeps the sectors that were stored past the old size
		c.size = max(c.size, u.size)
	default:
		c.truncate(u.size)
	}
}

// commitWrite makes one DSync write durable: its sectors and all size changes so far.
func (m *Mem) commitWrite(n *node, first, last uint64) {
	if len(n.pending) == 0 {
		return // another sync has already committed it
	}
	if n.pending[0].seq == first && n.pending[len(n.pending)-1].seq == last {
		m.commitFile(n)
		return
	}
	if slices.ContainsFunc(n.pending, func(u unit) bool { return u.data == nil && u.size < u.at }) {
		first = 0 // a pending truncation forces all earlier units to be committed too
	}
	// Sectors are mostly written in ascending order, so few units need a search of the later ones.
	rewritten := make([]bool, len(n.pending))
	lowest := int64(math.MaxInt64)
	for i := len(n.pending) - 1; i >= 0; i-- {
		if u := &n.pending[i]; u.data != nil {
			rewritten[i] = u.at >= lowest && isRewritten(n.pending[i+1:], u.at, last)
			lowest = min(lowest, u.at)
		}
	}
	rest := n.pending[:0]
	for i, u := range n.pending {
		switch {
		case u.seq > last, u.seq < first && u.data != nil && !rewritten[i]:
			rest = append(rest, u)
		default:
			n.disk.apply(u)
		}
	}
	m.setPending(n, rest)
}

// isRewritten reports whether a later unit, up to the sequence number last, writes the sector at the same position.
func isRewritten(later []unit, at int64, last uint64) bool {
	return slices.ContainsFunc(later, func(u unit) bool { return u.data != nil && u.at == at && u.seq <= last })
}

// commitFile makes all pending units of a file durable.
func (m *Mem) commitFile(n *node) {
	const sectors = vfs.BlockSize / vfs.SectorSize
	for rest := n.pending; len(rest) > 0; {
		// The units of one block are adjacent. If all of them are pending, the disk shares their page.
		if u := rest[0]; u.block != nil && len(rest) >= sectors && rest[sectors-1].block == u.block {
			n.disk.setPage(int(u.at/vfs.BlockSize), u.block)
			rest = rest[sectors:]
		} else {
			n.disk.apply(u)
			rest = rest[1:]
		}
	}
	m.setPending(n, n.pending[:0])
}

// setPending replaces the pending units of a file with rest.
func (m *Mem) setPending(n *node, rest []unit) {
	clear(n.pending[len(rest):])
	n.pending = rest
	if len(rest) == 0 {
		delete(m.dirty, n)
	}
}

// Truncate implements File.
func (f *memFile) Truncate(size int64) error {
	if err := f.beginCall("truncate", true); err != nil {
		return err
	}
	if size < 0 {
		f.m.mu.Unlock()
		return &fs.PathError{Op: "truncate", Path: f.name, Err: syscall.EINVAL}
	}
	if size != f.n.cur.size {
		f.m.resize(f.n, size)
		if f.flag&vfs.DSync != 0 {
			f.m.commitFile(f.n)
		}
	}
	f.m.endCall(Op{Kind: OpTruncate, Name: f.name, Off: size})
	return nil
}

// Sync implements File.
func (f *memFile) Sync() error {
	if err := f.beginCall("sync", false); err != nil {
		return err
	}
	f.m.endCall(Op{Kind: OpSync, Name: f.name})
	if err := f.beginCall("sync", false); err != nil {
		return err
	}
	defer f.m.mu.Unlock()
	f.m.commitFile(f.n)
	return nil
}

// Size implements File.
func (f *memFile) Size() (int64, error) {
	if err := f.beginCall("stat", false); err != nil {
		return 0, err
	}
	defer f.m.mu.Unlock()
	return f.n.cur.size, nil
}

// DataEnd implements HoleFinder.
func (f *memFile) DataEnd(int64) int64 {
	f.m.mu.Lock()
	defer f.m.mu.Unlock()
	return int64(len(f.n.cur.pages)) * vfs.BlockSize
}

// Close implements File. It makes nothing durable.
func (f *memFile) Close() error {
	if f.closed.Swap(true) {
		return &fs.PathError{Op: "close", Path: f.name, Err: fs.ErrClosed}
	}
	return nil
}

// SyncDir implements FS.
func (m *Mem) SyncDir(name string) error {
	if err := m.beginCall("syncdir", name); err != nil {
		return err
	}
	m.endCall(Op{Kind: OpSyncDir, Name: name})
	if err := m.beginCall("syncdir", name); err != nil {
		return err
	}
	defer m.mu.Unlock()
	dir, err := m.lookup(name)
	if err == nil && !dir.dir {
		err = syscall.ENOTDIR
	}
	if err != nil {
		return &fs.PathError{Op: "syncdir", Path: name, Err: err}
	}
	m.commitDir(dir)
	return nil
}

// commitDir makes the entries of a directory durable. For a rename from another directory, only the new entry becomes
// durable, and the old one may reappear after a crash.
func (m *Mem) commitDir(dir *node) {
	rest := m.dirops[:0]
	for _, op := range m.dirops {
		target := op.sets[len(op.sets)-1].dir
		switch {
		case op.sets[0].dir == dir:
			for _, s := range op.sets {
				setEntry(s.dir.stable, s)
			}
		case target == dir:
			setEntry(dir.stable, op.sets[1])
			rest = append(rest, dirop{seq: op.seq, sets: op.sets[:1]})
		default:
			rest = append(rest, op)
		}
	}
	clear(m.dirops[len(rest):])
	m.dirops = rest
}

// SyncFS implements FS.
func (m *Mem) SyncFS(name string) error {
	if err := m.beginCall("syncfs", name); err != nil {
		return err
	}
	m.endCall(Op{Kind: OpSyncFS, Name: name})
	if err := m.beginCall("syncfs", name); err != nil {
		return err
	}
	defer m.mu.Unlock()
	if _, err := m.lookup(name); err != nil {
		return &fs.PathError{Op: "syncfs", Path: name, Err: err}
	}
	for n := range m.dirty {
		m.commitFile(n)
	}
	for _, op := range m.dirops {
		for _, s := range op.sets {
			setEntry(s.dir.stable, s)
		}
	}
	clear(m.dirops)
	m.dirops = m.dirops[:0]
	return nil
}
