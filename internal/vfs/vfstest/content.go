package vfstest

import (
	"encoding/binary"
	"math"
	"slices"
	"sync/atomic"

	"chronik.dev/chronik/internal/vfs"
)

// content holds the bytes of a file in copy-on-write pages. A nil page reads as zeros.
type content struct {
	pages []*page
	size  int64
	owner uint64 // pages with another owner are shared and are copied before a write
}

type page struct {
	owner uint64
	b     *[vfs.BlockSize]byte
}

// noOwner is the owner of a page whose bytes belong to a write.
const noOwner = math.MaxUint64

var owners atomic.Uint64

// share returns a copy-on-write copy of the content.
func (c *content) share() content {
	c.owner = owners.Add(1)
	return content{pages: slices.Clone(c.pages), size: c.size, owner: owners.Add(1)}
}

// writablePage returns page i for writing. truncate keeps the bytes past the size zero.
func (c *content) writablePage(i int) *page {
	if i < len(c.pages) && c.pages[i] != nil && c.pages[i].owner == c.owner {
		return c.pages[i]
	}
	p := &page{owner: c.owner, b: new([vfs.BlockSize]byte)}
	c.readAt(p.b[:], int64(i)*vfs.BlockSize)
	c.setPage(i, p)
	return p
}

func (c *content) setPage(i int, p *page) {
	if i >= len(c.pages) {
		c.pages = append(c.pages, make([]*page, i+1-len(c.pages))...)
	}
	c.pages[i] = p
}

// storeSectors is like writeAt for the sectors of one block, which the caller never changes. If they are the whole
// block, it keeps them without a copy, and returns their page.
func (c *content) storeSectors(sectors []byte, off int64) *page {
	if len(sectors) < vfs.BlockSize || allZero(sectors) {
		c.writeAt(sectors, off)
		return nil
	}
	p := &page{owner: noOwner, b: (*[vfs.BlockSize]byte)(sectors)}
	c.setPage(int(off/vfs.BlockSize), p)
	return p
}

// writeAt writes p at off. It does not update the size.
func (c *content) writeAt(p []byte, off int64) {
	for len(p) > 0 {
		at := int(off % vfs.BlockSize)
		if n := min(len(p), vfs.BlockSize-at); c.isHole(off) && allZero(p[:n]) {
			p, off = p[n:], off+int64(n)
			continue
		}
		n := copy(c.writablePage(int(off / vfs.BlockSize)).b[at:], p)
		p, off = p[n:], off+int64(n)
	}
}

// isHole reports whether the page at off has never been written.
func (c *content) isHole(off int64) bool {
	i := off / vfs.BlockSize
	return i >= int64(len(c.pages)) || c.pages[i] == nil
}

// readAt fills p from off; the caller has checked the size.
func (c *content) readAt(p []byte, off int64) {
	for len(p) > 0 {
		at := int(off % vfs.BlockSize)
		n := min(len(p), vfs.BlockSize-at)
		if i := int(off / vfs.BlockSize); i < len(c.pages) && c.pages[i] != nil {
			copy(p[:n], c.pages[i].b[at:])
		} else {
			clear(p[:n])
		}
		p, off = p[n:], off+int64(n)
	}
}

// truncate sets the size and zeros everything past it, including bytes written past the old size.
func (c *content) truncate(size int64) {
	c.size = size
	keep := int((size + vfs.BlockSize - 1) / vfs.BlockSize)
	if keep < len(c.pages) {
		clear(c.pages[keep:])
		c.pages = c.pages[:keep]
	}
	if at := size % vfs.BlockSize; at != 0 && keep <= len(c.pages) && c.pages[keep-1] != nil {
		tail := c.pages[keep-1].b[at:]
		if !allZero(tail) {
			clear(c.writablePage(keep - 1).b[at:])
		}
	}
}

func allZero(b []byte) bool {
	for len(b) >= 8 {
		if binary.LittleEndian.Uint64(b) != 0 {
			return false
		}
		b = b[8:]
	}
	for _, x := range b {
		if x != 0 {
			return false
		}
	}
	return true
}
