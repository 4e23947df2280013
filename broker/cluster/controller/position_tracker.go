package controller

import (
	"cmp"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
)

// DurablePosition is how far the logs of a data directory are fsynced. It decreases only if the disk loses data or is
// rolled back.
type DurablePosition struct {
	LSN       uint64 // highest fsynced LSN of the WAL
	RaftIndex uint64 // last fsynced index of the Raft log
}

// IsBehind reports whether p is lower than a position that the directory reported earlier. Such a directory has lost
// data: its node must leave every ISR and must not vote.
func (p DurablePosition) IsBehind(reported DurablePosition) bool {
	return p.LSN < reported.LSN || p.RaftIndex < reported.RaftIndex
}

// PositionTracker records the highest DurablePosition that each data directory has reported. The zero value is ready
// to use. It is safe for concurrent use.
type PositionTracker struct {
	mu      sync.Mutex
	highest map[[16]byte]DurablePosition

	isDecoded atomic.Bool
}

// Observe records a directory's position, and returns the highest position that the directory has ever reported.
func (t *PositionTracker) Observe(directory [16]byte, p DurablePosition) DurablePosition {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.highest == nil {
		t.highest = map[[16]byte]DurablePosition{}
	}
	highest := t.highest[directory]
	highest = DurablePosition{LSN: max(highest.LSN, p.LSN), RaftIndex: max(highest.RaftIndex, p.RaftIndex)}
	t.highest[directory] = highest
	return highest
}

// All returns the recorded positions, by directory ID.
func (t *PositionTracker) All() map[[16]byte]DurablePosition {
	t.mu.Lock()
	defer t.mu.Unlock()
	return maps.Clone(t.highest)
}

// SumLSNs returns the sum of the recorded LSNs.
func (t *PositionTracker) SumLSNs() (sum uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range t.highest {
		sum += p.LSN
	}
	return sum
}

// Reset replaces the recorded position of a directory. A node requests this after it has handled a rollback. Otherwise
// it would count as rolled back at every startup, until it reached its former position.
func (t *PositionTracker) Reset(directory [16]byte, p DurablePosition) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.highest == nil {
		t.highest = map[[16]byte]DurablePosition{}
	}
	t.highest[directory] = p
}

// ForgetBefore drops the recorded position of a directory if it precedes the Raft index at which its node has
// registered a rollback. This covers a witness that was absent during the Reset, or has lost it in a crash.
func (t *PositionTracker) ForgetBefore(directory [16]byte, raftIndex uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.highest[directory].RaftIndex < raftIndex {
		delete(t.highest, directory)
	}
}

// positionEntrySize is the encoded size of one entry: the directory ID, then the WAL LSN and the Raft index in
// little-endian order.
const positionEntrySize = 32

// Encode returns the recorded positions in their on-disk form.
func (t *PositionTracker) Encode() []byte {
	t.mu.Lock()
	defer t.mu.Unlock()
	var b []byte
	byID := func(a, b [16]byte) int { return cmp.Compare(string(a[:]), string(b[:])) }
	// The entries are sorted so that equal positions always encode to equal bytes.
	for _, id := range slices.SortedFunc(maps.Keys(t.highest), byID) {
		b = append(b, id[:]...)
		b = binary.LittleEndian.AppendUint64(b, t.highest[id].LSN)
		b = binary.LittleEndian.AppendUint64(b, t.highest[id].RaftIndex)
	}
	return b
}

// Decode merges positions that Encode returned into the tracker, unless it has done so before. A node reads its
// checkpoint twice, and the second time must not bring back what has been reset or forgotten in between.
func (t *PositionTracker) Decode(b []byte) error {
	if len(b)%positionEntrySize != 0 {
		return errors.New("the stored log positions of other nodes are truncated")
	}
	if t.isDecoded.Swap(true) {
		return nil
	}
	for ; len(b) > 0; b = b[positionEntrySize:] {
		t.Observe([16]byte(b), DurablePosition{
			LSN: binary.LittleEndian.Uint64(b[16:]), RaftIndex: binary.LittleEndian.Uint64(b[24:]),
		})
	}
	return nil
}
