package vfs

import (
	"errors"
	"os"
)

const (
	directBytes = 4 << 20 // that the disk is given at once
	directFiles = 64      // of that many files, each with a descriptor meanwhile
)

// DirectWrite is bytes for a file that exists. Zeros fill their last block.
type DirectWrite struct {
	Name  string
	Off   int64    // a multiple of Block
	Parts [][]byte // back to back, not all empty
	Grow  int64    // the file is made this long first, if it is shorter
}

// DirectWriter writes to many files at the same time, past the page cache. Nothing is durable before a SyncFS. It is for one goroutine.
type DirectWriter struct {
	fs     FS
	queue  queue
	pages  *Pages
	buf    []byte
	used   int
	blocks []blocks
}

// blocks is a DirectWrite, or as much of one as the buffer had room for.
type blocks struct {
	name      string
	off, grow int64
	data      []byte
	err       error
	done      func(error)
}

// queue writes blocks and notes the error of each.
type queue interface {
	write(all []blocks)
	close()
}

// queuer is an FS that has a queue of its own.
type queuer interface{ newQueue() queue }

func newQueue(fsys FS) queue {
	if q, ok := fsys.(queuer); ok {
		return q.newQueue()
	}
	return inTurn{fsys}
}

// NewDirectWriter returns a writer that takes memory when it is first used.
func NewDirectWriter(fsys FS) *DirectWriter { return &DirectWriter{fs: fsys} }

// Add copies a write. done is called by this or a later Add, or by Flush; with ErrDirect if this file has to be written through the cache.
func (w *DirectWriter) Add(d DirectWrite, done func(error)) {
	if w.queue == nil {
		w.queue = newQueue(w.fs)
		if w.pages = NewPages(directBytes); w.pages != nil {
			w.buf = w.pages.Bytes()[:directBytes]
		} else {
			w.buf = Aligned(directBytes)
		}
	}
	from := w.used
	for _, part := range d.Parts {
		for len(part) > 0 {
			if w.used == len(w.buf) {
				var err error
				w.blocks = append(w.blocks, blocks{name: d.Name, off: d.Off, grow: d.Grow, data: w.buf[from:], done: func(e error) { err = e }})
				if w.Flush(); err != nil {
					done(err)
					return
				}
				d.Off, d.Grow, from = d.Off+int64(len(w.buf)-from), 0, 0
			}
			n := copy(w.buf[w.used:], part)
			w.used, part = w.used+n, part[n:]
		}
	}
	end := (w.used + Block - 1) &^ (Block - 1)
	clear(w.buf[w.used:end])
	w.used = end
	w.blocks = append(w.blocks, blocks{name: d.Name, off: d.Off, grow: d.Grow, data: w.buf[from:end], done: done})
	if w.used == len(w.buf) || len(w.blocks) == directFiles {
		w.Flush()
	}
}

// Flush returns when every write has ended.
func (w *DirectWriter) Flush() {
	if len(w.blocks) == 0 {
		return
	}
	w.queue.write(w.blocks)
	for _, b := range w.blocks {
		b.done(b.err)
	}
	clear(w.blocks)
	w.blocks, w.used = w.blocks[:0], 0
}

// Close flushes, and gives back what the writer has of the system. It may be used again.
func (w *DirectWriter) Close() {
	w.Flush()
	if w.queue != nil {
		w.queue.close()
	}
	if w.pages != nil {
		w.pages.Rest()
	}
	*w = DirectWriter{fs: w.fs}
}

// inTurn is the queue of any FS: one write after the other.
type inTurn struct{ FS }

func (q inTurn) write(all []blocks) {
	for i := range all {
		all[i].err = q.one(&all[i])
	}
}

func (q inTurn) one(b *blocks) error {
	f, err := q.OpenFile(b.name, os.O_RDWR|Direct)
	if err != nil {
		return err
	}
	size, err := f.Size()
	if err == nil && size < b.grow {
		err = f.Truncate(b.grow)
	}
	if err == nil {
		_, err = f.WriteAt(b.data, b.off)
	}
	return errors.Join(err, f.Close())
}

func (inTurn) close() {}
