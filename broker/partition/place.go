package partition

import (
	"math"
	"slices"

	"chronik.dev/chronik/broker/segment"
	"chronik.dev/chronik/broker/wal"
)

// staged is an append whose frames the journal does not have yet.
type staged struct {
	frames []wal.Frame
	ticket *ticket
	size   int  // bytes of its batches
	ready  bool // for the journal, once those before it are
	gone   bool // the journal has it
}

// stretch is what a Placer wrote of one log and syncs: appends that follow each other.
type stretch struct {
	log     *Log
	appends []*staged
	base    int64 // of the segment
	pos     int64 // where it begins in the .log
	bytes   int64
	block   []byte // payload of the TailBlock frame for its last block, if it is partial
}

// submit hands an append to the journal, or lets it wait for the log's Placer. mu is held.
func (l *Log) submit(frames []wal.Frame, t *ticket) {
	p := l.env.Placer
	if p == nil || !l.cfg.Load().Once {
		l.enqueue(frames, t)
		return
	}
	size := 0
	for i := range frames {
		if frames[i].Type == wal.Batch {
			size += len(frames[i].Payload)
		}
	}
	wait := len(l.staged) > 0
	if !wait {
		wait, t.large = p.takes(size)
	}
	if !wait {
		l.enqueue(frames, t)
		return
	}
	t.log, t.generation, t.lsn = l, l.generation, math.MaxUint64 // above every LSN that is synced
	frames = slices.Clone(frames)
	frames[len(frames)-1].Later = false // nobody commits it but the Placer
	l.staged = append(l.staged, &staged{frames: frames, ticket: t, size: size})
	if !p.stage(l, len(l.staged) == l.taken+1) {
		l.unstage()
	}
}

// unstage hands everything that waits to the journal, as it is. mu is held.
func (l *Log) unstage() {
	for _, s := range l.staged {
		s.ready = true
	}
	l.hand()
}

// hand gives the journal what is ready, in order. mu is held.
func (l *Log) hand() {
	for len(l.staged) > 0 && l.staged[0].ready {
		s := l.staged[0]
		l.staged[0], l.staged = nil, l.staged[1:]
		l.taken = max(l.taken-1, 0)
		s.gone = true
		if s.size > 0 {
			s.ticket.large = s.size
			l.env.Placer.handed(s.size)
		}
		l.journal(s.frames, s.ticket)
	}
}

// gather writes the appends that wait behind what the file holds. Those that are not worth it, are not allowed, or do not follow what the file holds, go to the
// journal.
func (l *Log) gather(least int, may bool) *stretch {
	l.mu.Lock()
	appends := slices.Clone(l.staged[l.taken:])
	l.taken = len(l.staged)
	l.mu.Unlock()
	if len(appends) == 0 {
		return nil
	}
	size := 0
	for _, s := range appends {
		size += s.size
	}
	if may && size >= least {
		if r := l.writeBehind(appends); r != nil {
			return r
		}
	}
	l.unplaced(appends)
	return nil
}

// unplaced hands appends that waited for the Placer to the journal, with their batches.
func (l *Log) unplaced(appends []*staged) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range appends {
		s.ready = true
	}
	l.hand()
}

// writeBehind writes appends to the active file, nil if that cannot be.
func (l *Log) writeBehind(appends []*staged) *stretch {
	l.io.Lock()
	defer l.io.Unlock()
	r := &stretch{log: l, appends: appends}
	parts, active := l.span(r)
	if len(parts) == 0 {
		if l.flush(noLimit) != nil {
			return nil
		}
		if parts, active = l.span(r); len(parts) == 0 {
			return nil
		}
	}
	defer func() {
		for _, p := range parts {
			p.chunk.release()
		}
	}()
	left := 0
	for _, s := range appends {
		left += s.size
	}
	for _, p := range parts {
		left -= len(p.data)
	}
	if left != 0 { // some of them are not behind each other
		return nil
	}
	at, chunks := r.pos, make([][]byte, len(parts))
	for i, p := range parts {
		chunks[i] = p.data
		at += int64(len(p.data))
	}
	if err := active.Place(chunks, r.pos); err != nil {
		return nil // the flusher meets the same, and says so
	}
	r.bytes = at - r.pos
	if rest := at % blockSize; rest > 0 {
		t := TailBlock{Base: r.base, Pos: at - rest, Bytes: make([]byte, rest)}
		if err := active.ReadAt(t.Bytes, t.Pos); err != nil {
			return nil
		}
		r.block = t.Marshal()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range parts {
		for i := p.from; i < min(p.to, len(p.chunk.batches)); i++ { // fewer if they were taken back
			p.chunk.batches[i].placed = true
		}
	}
	return r
}

// part is some batches of a chunk, which is held.
type part struct {
	chunk    *chunk
	from, to int
	data     []byte
}

// span finds the batches of a stretch, and where they begin: nothing, if the file does not hold all that is before them.
func (l *Log) span(r *stretch) (parts []part, active *segment.Segment) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failed != nil || !l.isOpened || len(l.rolls) > 0 || l.tailBlock != nil || l.tailLSN > l.syncedLSN {
		return nil, nil
	}
	for _, s := range r.appends {
		if s.gone || s.ticket.generation != l.generation || s.ticket.tailBlock != nil || s.ticket.opened {
			return nil, nil
		}
	}
	first, end := r.appends[0].ticket.base, r.appends[len(r.appends)-1].ticket.end
	active = l.segs[len(l.segs)-1]
	r.base, r.pos = active.BaseOffset(), active.Size()
	for _, c := range l.tail {
		if c.segment != r.base { // after a roll that l.rolls would name
			break
		}
		from := c.flushed
		for ; from < len(c.batches) && c.batches[from].last < first; from++ {
			if !c.batches[from].placed {
				return nil, nil
			}
			r.pos += int64(c.batches[from].to - c.batches[from].from)
		}
		to := from
		for to < len(c.batches) && c.batches[to].last < end {
			to++
		}
		if to > from {
			c.hold()
			parts = append(parts, part{c, from, to, c.buf[c.batches[from].from:c.batches[to-1].to]})
		}
		if to < len(c.batches) {
			break
		}
	}
	return parts, active
}

// placed names the batches of a stretch in the journal, now that they are durable.
func (l *Log) placed(r *stretch) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if r.appends[0].gone { // something could not wait for them
		return
	}
	if r.appends[0].ticket.generation != l.generation { // they were taken back: others get their place in the file
		for _, s := range r.appends {
			s.ready = true
		}
		l.hand()
		return
	}
	pos := r.pos
	for _, s := range r.appends {
		for i := range s.frames {
			f := &s.frames[i]
			if f.Type != wal.Batch {
				continue
			}
			p := Placement{Base: r.base, Pos: pos, Size: int32(len(f.Payload)), CRC: f.Sum}
			pos += int64(len(f.Payload))
			f.Type, f.Payload, f.Summed = wal.Placed, p.Marshal(), false
		}
		s.size, s.ready = 0, true
	}
	if r.block != nil {
		s := r.appends[0]
		s.frames = append([]wal.Frame{l.frame(wal.TailBlock, r.base, s.ticket.base, r.block)}, s.frames...)
	}
	l.hand()
}
