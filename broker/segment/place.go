package segment

import (
	"fmt"

	"chronik.dev/chronik/broker/vfs"
)

// Place writes chunks behind each other from pos on, behind Size, where Take counts them in later. Until then they are no part of the segment.
func (s *Segment) Place(chunks [][]byte, pos int64) error {
	f, err := s.logFile()
	if err != nil {
		return err
	}
	at := pos
	for _, chunk := range chunks {
		if _, err := f.WriteAt(chunk, at); err != nil {
			return err
		}
		at += int64(len(chunk))
	}
	vfs.Start(f, pos, at-pos)
	return nil
}

// ReadAt reads what the .log file holds, whether it is part of the segment or not.
func (s *Segment) ReadAt(b []byte, pos int64) error {
	f, err := s.logFile()
	if err == nil {
		_, err = f.ReadAt(b, pos)
	}
	return err
}

// heldEntries is how many index entries Take gathers before it writes them: each write adds two blocks to the next sync. Readers walk over headers instead.
const heldEntries = 128

// Take is Append for a chunk that the file already holds at Size. Its index entries may stay in memory until WriteIndexes, Append or Seal.
func (s *Segment) Take(chunk []byte) error {
	if err := s.unseal(); err != nil {
		return err
	}
	ix, next, err := s.extend(chunk)
	if err != nil {
		return fmt.Errorf("append to %s: %w", s.path(Log), err)
	}
	if len(ix.index) >= heldEntries*IndexEntrySize {
		if err := s.writeEntries(&ix); err != nil {
			return err
		}
	}
	s.grow(ix, next, len(chunk))
	return nil
}
