package history

import (
	"slices"

	"chronik.dev/chronik/broker/archive"
)

// A download reuses the memory of an evicted block. A consumer that catches up would otherwise cause frequent garbage
// collections, which delay all other requests.

const (
	// BufferSize leaves room for a full block, and for the rest of the encrypted chunks at both ends.
	BufferSize      = archive.HistoryBlock + 132<<10
	minBufferUse    = archive.HistoryBlock / 4
	maxSpareBuffers = 8
	// minLoan is the size from which a response may hold a whole buffer.
	minLoan = archive.HistoryBlock / 2
)

// memory returns what the download counts in the cache. A block that gets a buffer counts as a full one.
func (d download) memory() int64 {
	if d.size >= minBufferUse && d.key.offset != tableOffset {
		return max(d.size, archive.HistoryBlock) + entryOverhead
	}
	return d.size + entryOverhead
}

// allocate returns the memory for the download of an entry.
func (c *cache) allocate(e *entry, size int) []byte {
	if e.size < archive.HistoryBlock || size < minBufferUse || size > BufferSize || e.key.offset == tableOffset {
		return make([]byte, size)
	}
	e.buffer = c.takeSpare()
	if e.buffer == nil {
		e.buffer = make([]byte, BufferSize)
	}
	return e.buffer[:size]
}

func (c *cache) takeSpare() (buffer []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := len(c.spare); n > 0 {
		buffer = c.spare[n-1]
		c.spare = slices.Delete(c.spare, n-1, n)
	}
	return buffer
}

// recycleLocked keeps the buffer of a removed entry, unless a caller of get may still be reading it.
func (c *cache) recycleLocked(e *entry) {
	if e.buffer != nil && e.readers.Load() == 0 && len(c.spare) < maxSpareBuffers {
		c.spare = append(c.spare, e.buffer)
	}
}

// release ends the use of a content that get has returned. Without it, the memory is left to the garbage collector.
func (c content) release() { c.entry.readers.Add(-1) }

// retain extends the use of a content until its result is called.
func (c content) retain() (release func()) {
	c.entry.readers.Add(1)
	return c.release
}
