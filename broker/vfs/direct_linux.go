package vfs

import (
	"io/fs"
	"unsafe"

	"golang.org/x/sys/unix"
)

// kernelQueue hands the disk all writes with one call, io_submit(2). They run side by side only inside a file's size, which is why files grow first.
type kernelQueue struct {
	context  uintptr // 0: the system gives none
	requests [directFiles]request
	pointers [directFiles]*request
	events   [directFiles]event
}

// request is struct iocb of linux/aio_abi.h.
type request struct {
	tag            uint64
	_              [2]uint32
	op             uint16
	_              int16
	fd             uint32
	buffer, length uint64
	offset         int64
	_              [2]uint64
}

const opWrite = 1 // IOCB_CMD_PWRITE

// event is struct io_event.
type event struct {
	tag, _    uint64
	result, _ int64
}

func (osFS) newQueue() queue {
	q := &kernelQueue{}
	_, _, _ = unix.Syscall(unix.SYS_IO_SETUP, directFiles, uintptr(unsafe.Pointer(&q.context)), 0)
	return q
}

// close waits for writes that are under way.
func (q *kernelQueue) close() {
	if q.context != 0 {
		_, _, _ = unix.Syscall(unix.SYS_IO_DESTROY, q.context, 0, 0)
		q.context = 0
	}
}

func (q *kernelQueue) write(all []blocks) {
	n := 0
	for i := range all {
		b := &all[i]
		fd, err := q.open(b)
		if b.err = err; err != nil {
			continue
		}
		q.requests[n] = request{tag: uint64(i), op: opWrite, fd: uint32(fd), buffer: uint64(uintptr(unsafe.Pointer(&b.data[0]))), length: uint64(len(b.data)), offset: b.off}
		q.pointers[n] = &q.requests[n]
		n++
	}
	results := q.run(n)
	for _, r := range q.requests[:n] {
		b := &all[r.tag]
		if err := complete(int(r.fd), b, results[r.tag]); err != nil {
			b.err = directError("write", b.name, err)
		}
		_ = unix.Close(int(r.fd)) // ext4 and XFS have nothing to tell here
	}
}

// open opens the file of a write and lets it grow.
func (q *kernelQueue) open(b *blocks) (fd int, err error) {
	if q.context == 0 {
		return 0, directError("io_setup", b.name, ErrDirect)
	}
	err = uninterrupted(func() error { fd, err = unix.Open(b.name, unix.O_WRONLY|unix.O_DIRECT|unix.O_CLOEXEC, 0); return err })
	if err != nil {
		return 0, directError("open", b.name, err)
	}
	if !mixesDirect(fd) {
		err = ErrDirect
	} else if b.grow > 0 {
		err = uninterrupted(func() error { return unix.Fallocate(fd, 0, b.off, b.grow-b.off) })
	}
	if err != nil {
		_ = unix.Close(fd)
		return 0, directError("fallocate", b.name, err)
	}
	return fd, nil
}

// run carries out the first n requests. By tag it returns the bytes written, or an error's number below zero; 0 if the kernel did not take the request.
func (q *kernelQueue) run(n int) (results [directFiles]int64) {
	taken, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, q.context, uintptr(n), uintptr(unsafe.Pointer(&q.pointers[0])))
	if errno != 0 {
		return results
	}
	for taken > 0 {
		got, _, errno := unix.Syscall6(unix.SYS_IO_GETEVENTS, q.context, taken, taken, uintptr(unsafe.Pointer(&q.events[0])), 0, 0)
		if errno == unix.EINTR {
			continue
		}
		if errno != 0 {
			q.close()
			break
		}
		for _, e := range q.events[:got] {
			results[e.tag] = e.result
		}
		taken -= got
	}
	return results
}

// complete writes what a request with this result left unwritten.
func complete(fd int, b *blocks, written int64) error {
	if written < 0 {
		return unix.Errno(-written)
	}
	for written < int64(len(b.data)) {
		switch n, err := unix.Pwrite(fd, b.data[written:], b.off+written); {
		case err == unix.EINTR:
		case err != nil:
			return err
		case n == 0:
			return unix.EIO
		default:
			written += int64(n)
		}
	}
	return nil
}

func directError(op, name string, err error) error {
	if err == unix.EINVAL || err == unix.EOPNOTSUPP || err == unix.EFBIG { // the last: a limit that only the room ahead may reach
		err = ErrDirect
	}
	return &fs.PathError{Op: op, Path: name, Err: err}
}
