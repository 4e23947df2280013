package batch

// readSmallRecord is the fast path of readRecord, for a valid record whose varints all have one or two bytes. For any
// other input it returns false and does not move the cursor, so that readRecord decides and describes the error.
func (c *cursor) readSmallRecord(h *Header) (delta int64, ok bool) {
	b := c.b[c.pos:]
	size, pos := shortVarint(b, 0)
	if size < 0 || size > len(b)-pos {
		return 0, false
	}
	b = b[:pos+size]
	timestampDelta, pos := shortVarint(b, pos+1) // skips the attributes
	offsetDelta, pos := shortVarint(b, pos)
	keyLength, key := shortVarint(b, pos)
	valueLength, value := shortVarint(b, key+max(keyLength, 0))
	headers, pos := shortVarint(b, value+max(valueLength, 0))
	if offsetDelta < 0 || keyLength < -1 || valueLength < -1 || headers < 0 || (headers > 0 && c.keepsHeaders) {
		return 0, false
	}
	for ; headers > 0 && pos < len(b); headers-- {
		keyLength, key := shortVarint(b, pos)
		valueLength, value := shortVarint(b, key+max(keyLength, 0))
		if keyLength < 0 || valueLength < -1 {
			return 0, false
		}
		pos = value + max(valueLength, 0)
	}
	// The position never returns from beyond the end, so this also covers every varint and every length above.
	if headers > 0 || pos != len(b) {
		return 0, false
	}
	r := &c.record
	r.Offset = h.BaseOffset + int64(offsetDelta)
	r.Timestamp = h.BaseTimestamp + int64(timestampDelta)
	if h.LogAppendTime() {
		r.Timestamp = h.MaxTimestamp
	}
	r.Key = nullableBytes(b[key:], keyLength)
	r.Value = nullableBytes(b[value:], valueLength)
	r.Headers = nil
	c.pos += len(b)
	return int64(offsetDelta), true
}

// shortVarint decodes a zigzag varint of one or two bytes at pos. If there is none, next is greater than len(b). The
// function must stay small enough to be inlined.
func shortVarint(b []byte, pos int) (v, next int) {
	if pos < len(b) {
		v = int(b[pos])
		if v < 0x80 {
			return v>>1 ^ -(v & 1), pos + 1
		}
		if pos++; pos < len(b) && b[pos] < 0x80 {
			return (v>>1&0x3f | int(b[pos])<<6) ^ -(v & 1), pos + 1
		}
	}
	return 0, len(b) + 1
}

// nullableBytes returns the first n bytes of b, or nil if n is negative.
func nullableBytes(b []byte, n int) []byte {
	if n < 0 {
		return nil
	}
	return b[:n:n]
}
