// Package wal defines the format of the write-ahead log (WAL) and of the Raft log: an append-only sequence of frames in
// segment files. The package only encodes and decodes; it does no I/O.
//
// A segment consists of write groups ("groups" for short), each a run of 4 KiB blocks that is written at once. Headers,
// data groups, markers and footers share one structure. Every 512-byte sector has a checksum that mixes its content
// with its position and with the generation, a random number that changes each time the file is reused. A reader can
// therefore tell whether a sector is current, left from the previous generation, or corrupted, and can distinguish a
// torn write from lost data. docs/internals/format/wal.md and docs/internals/format/journal-frames.md describe the
// format.
//
// Package writer appends to a log. Package inspector reads one, continues past damage and classifies it. The inspector
// returns a ResumePoint, from which the writer reopens the log.
package wal

import (
	"errors"
	"fmt"
)

// LSN is the log sequence number of a frame. The first LSN is 1, and 0 means none. No LSN is used twice in one
// directory.
type LSN uint64

// Kind identifies the log that a group belongs to. It is stored in every group head.
type Kind uint8

// The kinds of log.
const (
	// KindWAL is the WAL of the partitions. A group is acknowledged as soon as it is fsynced.
	KindWAL Kind = 1
	// KindRaft is the Raft log. A marker is fsynced after a group before anything depends on the group, so damage is
	// either torn or corrupt, never ambiguous.
	KindRaft Kind = 2
)

func (k Kind) String() string {
	switch k {
	case KindWAL:
		return "journal"
	case KindRaft:
		return "raft"
	}
	return fmt.Sprintf("kind%d", uint8(k))
}

// Limits of the format and of its settings, in bytes.
const (
	BlockSize      = 4096     // groups start and end at multiples of it
	SectorSize     = 512      // the unit that a disk writes atomically
	MinSegmentSize = 64 << 10 // of Options.SegmentSize
	MaxSegmentSize = 1 << 30
	MaxPayload     = 256 << 20 // of one frame
)

// MaxLSN is above every LSN that a log uses.
const MaxLSN = LSN(1) << 62

// ErrManifest means that the manifest of the log cannot be used.
var ErrManifest = errors.New("the WAL manifest cannot be used")

// Note is opaque data that the owner of the log stores in a group head. The Raft log uses it for the commit index, the
// term, the vote and the HardState sequence number.
type Note [4]uint64
