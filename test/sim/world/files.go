package world

import (
	"io"
	"io/fs"
	"strings"
	"syscall"
	"time"

	"chronik.dev/chronik/internal/vfs"
)

// fileTree is the tree of all files as one process sees it. It implements vfs.FS.
type fileTree struct{ p *Process }

// mount is one disk as a process sees it.
type mount struct {
	p       *Process
	disk    vfs.FS
	machine *Machine // nil unless it is the data disk of a machine
}

func (t fileTree) mountOf(name string) mount {
	w := t.p.world
	if strings.HasPrefix(name, ArchiveDir) {
		return mount{p: t.p, disk: w.archiveDisk}
	}
	if name == machineIDFile && t.p.machine != nil {
		return mount{p: t.p, disk: t.p.machine.system}
	}
	if m := w.MachineOf(name); m != nil {
		return mount{p: t.p, disk: m.Disk(), machine: m}
	}
	return mount{p: t.p, disk: w.operatorDisk}
}

// check returns the error with which a call fails before it reaches the disk.
func (m mount) check(op, name string) error {
	w := m.p.world
	if err := m.filter(op, name, 0); err != nil {
		return err
	}
	isArchive := m.disk == w.archiveDisk
	for isArchive && StoreState(w.storeState.Load()) == StoreHanging && !m.p.isDead.Load() {
		time.Sleep(time.Second)
	}
	if m.machine != nil && m.machine == m.p.machine {
		m.machine.delayFileCall(m.p, op)
	}
	if m.machine != nil && (op == "open" || op == "readdir") {
		if err := m.machine.checkOpen(name); err != nil {
			return &fs.PathError{Op: op, Path: name, Err: err}
		}
	}
	if m.p.isDead.Load() || (isArchive && StoreState(w.storeState.Load()) == StoreFailing) {
		return &fs.PathError{Op: op, Path: name, Err: syscall.EIO}
	}
	return nil
}

// checkOpen returns the error that FailOpens has set for a name.
func (m *Machine) checkOpen(name string) error {
	if fail := m.openFailure.Load(); fail != nil {
		return (*fail)(name)
	}
	return nil
}

// filter passes a call to the StoreFilter, if it goes to the file server.
func (m mount) filter(op, name string, bytes int) error {
	if f := m.p.world.storeFilter.Load(); f != nil && m.disk == m.p.world.archiveDisk && !m.p.isDead.Load() {
		return (*f)(op, name, bytes)
	}
	return nil
}

// change performs a call that writes.
func (m mount) change(op, name string, call func() error) error {
	if err := m.check(op, name); err != nil {
		return err
	}
	if m.machine != nil && m.machine.rejectsWrites.Load() {
		return &fs.PathError{Op: op, Path: name, Err: syscall.EIO}
	}
	defer m.p.countEffect()
	if m.machine != nil && m.machine == m.p.machine && m.machine.writesLeft.Add(-1) == 0 {
		defer m.p.Kill()
	}
	return call()
}

func (t fileTree) change(op, name string, call func(vfs.FS, string) error) error {
	m := t.mountOf(name)
	return m.change(op, name, func() error { return call(m.disk, name) })
}

func query[T any](t fileTree, op, name string, call func(vfs.FS, string) (T, error)) (result T, err error) {
	m := t.mountOf(name)
	if err := m.check(op, name); err != nil {
		return result, err
	}
	return call(m.disk, name)
}

func (t fileTree) Mkdir(name string) error  { return t.change("mkdir", name, vfs.FS.Mkdir) }
func (t fileTree) Remove(name string) error { return t.change("remove", name, vfs.FS.Remove) }
func (t fileTree) SyncDir(name string) error {
	return t.change("syncdir", name, vfs.FS.SyncDir)
}
func (t fileTree) SyncFS(name string) error { return t.change("syncfs", name, vfs.FS.SyncFS) }

func (t fileTree) Rename(from, to string) error {
	return t.change("rename", from, func(disk vfs.FS, _ string) error {
		if disk != t.mountOf(to).disk {
			return &fs.PathError{Op: "rename", Path: from, Err: syscall.EXDEV}
		}
		return disk.Rename(from, to)
	})
}

func (t fileTree) ReadDir(name string) ([]fs.FileInfo, error) {
	return query(t, "readdir", name, vfs.FS.ReadDir)
}

func (t fileTree) Stat(name string) (fs.FileInfo, error) {
	return query(t, "stat", name, vfs.FS.Stat)
}
func (t fileTree) Free(dir string) (int64, error) {
	return query(t, "statfs", dir, vfs.FS.Free)
}

// Identify implements vfs.Identifier.
func (t fileTree) Identify(name string) (vfs.FileID, error) {
	return query(t, "stat", name, vfs.Identify)
}

// DiskSize implements vfs.Sizer.
func (t fileTree) DiskSize(dir string) (int64, error) {
	if m := t.mountOf(dir).machine; m != nil && m.world.DiskSize > 0 {
		return m.world.DiskSize, nil
	}
	return 0, &fs.PathError{Op: "statfs", Path: dir, Err: syscall.ENOSYS}
}

func (t fileTree) Lock(dir string) (io.Closer, error) {
	held, err := query(t, "lock", dir, vfs.FS.Lock)
	if err != nil {
		return nil, err
	}
	l := &fileLock{p: t.p, held: held}
	t.p.mu.Lock()
	defer t.p.mu.Unlock()
	t.p.locks[l] = true
	return l, nil
}

// fileLock is released only once, so that a dead process cannot release the lock of its successor.
type fileLock struct {
	p    *Process
	held io.Closer
}

func (l *fileLock) Close() error {
	l.p.mu.Lock()
	defer l.p.mu.Unlock()
	if !l.p.locks[l] {
		return nil
	}
	delete(l.p.locks, l)
	return l.held.Close()
}

func (t fileTree) OpenFile(name string, flag int) (vfs.File, error) {
	m := t.mountOf(name)
	if err := m.check("open", name); err != nil {
		return nil, err
	}
	f, err := m.disk.OpenFile(name, flag)
	if err != nil {
		return nil, err
	}
	writeOp := "write"
	if flag&vfs.DSync != 0 {
		writeOp = "syncwrite"
	}
	return &file{File: f, HoleFinder: f.(vfs.HoleFinder), mount: m, name: name, writeOp: writeOp}, nil
}

type file struct {
	vfs.File
	vfs.HoleFinder
	mount   mount
	name    string
	writeOp string
}

func (f *file) ReadAt(b []byte, offset int64) (int, error) {
	if m := f.mount.machine; m != nil && m == f.mount.p.machine {
		m.delayFileCall(f.mount.p, "read")
	}
	if err := f.mount.filter("transfer", f.name, len(b)); err != nil {
		return 0, err
	}
	return f.File.ReadAt(b, offset)
}

func (f *file) WriteAt(b []byte, offset int64) (n int, err error) {
	if err := f.mount.filter("transfer", f.name, len(b)); err != nil {
		return 0, err
	}
	err = f.mount.change(f.writeOp, f.name, func() error {
		n, err = f.File.WriteAt(b, offset)
		return err
	})
	return n, err
}

func (f *file) Truncate(size int64) error {
	return f.mount.change("truncate", f.name, func() error { return f.File.Truncate(size) })
}

func (f *file) Sync() error { return f.mount.change("sync", f.name, f.File.Sync) }
