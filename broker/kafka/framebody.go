package kafka

import (
	"context"
	"fmt"
	"io"
	"time"
)

// A frame never waits for memory that only other waiting frames could release, so concurrent large requests cannot
// deadlock. A frame of up to maxPooled bytes reserves its size in one step. A larger one reserves its first chunk, and
// once that has arrived it queues for its whole size in Server.oversized, which has half of queued.max.request.bytes.
// The other half stays available to ordinary requests.

// body reads a frame that has not arrived completely. It reads in chunks of doubling size, each with its own deadline.
// held is what the frame took of Server.requests.
func (c *conn) body(n int64) (buf *[]byte, held int64, err error) {
	defer func() {
		if err != nil {
			c.s.requests.adjust(-held)
			c.releaseOversized()
			err = fmt.Errorf("a frame of %d bytes broke off: %w", n, err)
		}
	}()
	first := min(max(firstChunk, 2*c.lastBody), maxPooled)
	if c.stranger() {
		first = strangerBuffer
	}
	for have := int64(0); have < n; {
		to := min(n, max(first, 2*have))
		size := to // of the buffer
		if n > maxPooled && to > firstChunk {
			if size = n; have == 0 {
				size, to = firstChunk, firstChunk
			}
		}
		if held, err = c.reserveFrame(n, size, held); err != nil {
			return nil, held, err
		}
		buf = growFrame(buf, size)
		c.wait(time.Now().Add(c.s.opt.FrameTimeout + time.Duration((to-have)/(32<<10))*time.Second))
		c.renew = time.Time{}
		if _, err := io.ReadFull(c.br, (*buf)[have:to]); err != nil {
			return nil, held, err
		}
		have = to
	}
	c.lastBody = n
	return buf, held, nil
}

// reserveFrame reserves memory for a buffer of size bytes for a frame of n bytes, and returns what the frame holds.
func (c *conn) reserveFrame(n, size, held int64) (int64, error) {
	if n <= maxPooled && !c.stranger() {
		size = n
	}
	if n <= smallFrame || size <= held {
		return held, nil
	}
	if size <= maxPooled {
		if err := c.reserve(size-held, held); err != nil {
			return held, err
		}
		return size, nil
	}
	if err := c.takeFrom(&c.s.oversized, size, 0); err != nil {
		return held, err
	}
	c.oversized = size
	c.s.requests.adjust(size - held) // without waiting: the first chunks of the frames in the queue may fill it
	return size, nil
}

// releaseOversized lets the next oversized frame in.
func (c *conn) releaseOversized() {
	c.s.oversized.adjust(-c.oversized)
	c.oversized = 0
}

// growFrame returns a buffer of size bytes that begins with the bytes of buf, which may be nil.
func growFrame(buf *[]byte, size int64) *[]byte {
	if buf != nil && int64(len(*buf)) == size {
		return buf
	}
	var larger *[]byte
	if size <= maxPooled {
		larger = getFrame(int(size))
	} else {
		larger = new(make([]byte, size))
	}
	if buf != nil {
		copy(*larger, *buf)
		putFrame(buf)
	}
	return larger
}

// reserve waits for n bytes of the memory for requests, of which the request holds some already.
func (c *conn) reserve(n, held int64) error { return c.takeFrom(&c.s.requests, n, held) }

// takeFrom waits for a part of a budget of requests, for FrameTimeout at most.
func (c *conn) takeFrom(b *budget, n, held int64) error {
	ctx, cancel := context.WithTimeout(c.ctx, c.s.opt.FrameTimeout)
	defer cancel()
	if err := b.take(ctx, n, held); err != nil {
		return fmt.Errorf("no memory for a large request within %v (queued.max.request.bytes): %w",
			c.s.opt.FrameTimeout, err)
	}
	return nil
}
