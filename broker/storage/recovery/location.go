package recovery

import (
	"fmt"
	"path/filepath"
	"slices"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/rebuild"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/broker/storage/wal/inspector"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
)

// location is the data directory under recovery, with the options for reading its WAL.
type location struct {
	fs          vfs.FS
	dir         string
	dirID       [16]byte
	deep        bool // also read the spare segments and the reserve
	nodeRunning bool // a running node is writing to the WAL
	meter       *progressMeter
}

func (l *location) walDir() string    { return filepath.Join(l.dir, datadir.WALDir) }
func (l *location) topicsDir() string { return filepath.Join(l.dir, datadir.TopicsDir) }

// verifyCommand returns the command that checks the files of the stopped node.
func (l *location) verifyCommand() advice.Step { return advice.Command("wal verify", l.dir) }

// doctorCommand returns the next step for a reader of the report or the incident log. It works whether or not the node
// is running.
func (l *location) doctorCommand() advice.Step {
	return advice.Command("doctor").Switch("--live").Arg(l.dir)
}

// relativePath returns a path relative to the data directory, for reports.
func (l *location) relativePath(path string) string {
	if rel, err := filepath.Rel(l.dir, path); err == nil {
		return rel
	}
	return path
}

// readWAL reads the WAL from its beginning. synced is an LSN that the checkpoint proves to be durable.
func (l *location) readWAL(synced wal.LSN, visit func(*inspector.Group) error) (*inspector.Inventory, error) {
	inv, err := inspector.Inspect(inspector.Options{
		FS: l.fs, Dir: l.walDir(), DirID: l.dirID, Kind: wal.KindWAL, MinSynced: synced, Deep: l.deep,
		Progress: l.meter.advance, ReportTotal: l.meter.expect, BackgroundVisits: true,
	}, visit)
	if err != nil {
		return nil, fmt.Errorf("recover %s: %w", l.dir, err)
	}
	return inv, nil
}

// rereadWAL reads the WAL again, and verifies that it matches the first read, on which all verdicts are based.
// Without that check, frames that the disk fails to return this time would be mistaken for records that were never
// acknowledged.
func (s *Survey) rereadWAL(visit func(*wal.Frame, int64) error) error {
	if s.File == nil {
		visit = withoutRemovedRecords(datadir.ReadRefills(s.fs, s.dir), visit)
	}
	inv, err := s.readWAL(s.Checkpoint.Synced(), func(g *inspector.Group) error {
		for i := range g.Frames {
			if err := visit(&g.Frames[i], g.Head.Time); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	first := s.WAL
	if err := inv.Unreadable(); err != nil && first.Unreadable() == nil {
		return unreadableWALError(s.dir, err)
	}
	// A running node keeps appending, so the second read may legitimately find more than the first.
	if s.nodeRunning && inv.Last >= first.Last {
		return nil
	}
	sameDamage := func(a, b inspector.Damage) bool {
		return a.File == b.File && a.Offset == b.Offset && a.Verdict == b.Verdict && a.Code == b.Code
	}
	if inv.Last != first.Last || inv.Highest != first.Highest || inv.DurableLSN != first.DurableLSN ||
		!slices.EqualFunc(inv.Findings, first.Findings, sameDamage) {
		return fmt.Errorf("recover %s: %w: two reads returned different data: up to LSN %d with %d findings, then up "+
			"to LSN %d with %d; try again, or copy the directory to another disk",
			s.dir, ErrUnreadable, first.Last, len(first.Findings), inv.Last, len(inv.Findings))
	}
	return nil
}

// withoutRemovedRecords hides the records that an operator has removed from the visitor of a WAL. Their frames precede
// the checkpoint, so they are replayed only if that is lost.
func withoutRemovedRecords(marks datadir.Refills, visit func(*wal.Frame, int64) error) func(*wal.Frame, int64) error {
	return func(f *wal.Frame, now int64) error {
		removals := marks[ident.TopicPartition{TopicID: f.ID, Partition: f.Partition}].Removals
		if f.Type != wal.Batch || len(removals) == 0 {
			return visit(f, now)
		}
		h, err := batch.Parse(f.Payload)
		if err != nil {
			return visit(f, now) // the visitor reports it
		}
		edited := *f
		edited.HasSum = false
		if edited.Payload, err = rebuild.ApplyRemovals(removals, h, f.Payload); err != nil {
			return err
		}
		return visit(&edited, now)
	}
}
