package walinspect

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/broker/storage/wal/inspector"
	"chronik.dev/chronik/internal/advice"
)

// verifyWAL verifies a WAL or a Raft log without comparing it with other files.
func (v *verifier) verifyWAL(l logSource) error {
	inv, err := v.t.inspectLog(l, v.level == Deep, func(g *inspector.Group) error {
		v.sum.Frames += int64(len(g.Frames))
		for i := range g.Frames {
			if g.Frames[i].Type == wal.Opened {
				v.t.names[g.Frames[i].ID] = string(g.Frames[i].Payload)
			}
		}
		return v.emitErr
	})
	if errors.Is(err, inspector.ErrNotSegment) {
		return fmt.Errorf("%w, and the log does not include the file; %s checks the log", err,
			v.t.reading(advice.Command("wal verify"), v.t.Root).Quoted())
	}
	if err != nil {
		f := v.t.unreadableFinding(cmp.Or(l.dir, l.file), DisplayKind(l.kind.String()), err)
		if f.Code == finding.FileMissing {
			f.Code = finding.WALMissing
		}
		v.report(f)
		return nil
	}
	v.sum.DurableLSN, v.sum.LastLSN = inv.DurableLSN, inv.Last
	if l.file != "" {
		v.noteSegmentLimits(l, inv)
	}
	return v.reportUnlessNodeStarted(v.t.walFindings(inv))
}

// noteSegmentLimits says what the verdict about a single segment does not cover.
func (v *verifier) noteSegmentLimits(l logSource, inv *inspector.Inventory) {
	isSpare := slices.ContainsFunc(inv.Spares, func(s inspector.SpareInfo) bool {
		return filepath.Clean(s.File) == l.file
	})
	if isSpare {
		v.addNote("%s is a spare or a freed segment, so the node needs nothing in it", v.t.Path)
	} else if l.dir == "" {
		v.addNote("%s is a segment of the %s and was read alone; only its data directory shows whether its last "+
			"write was durable, and whether later writes are missing", v.t.Path, logName(l.kind))
	}
}

func logName(kind wal.Kind) string {
	if kind == wal.KindRaft {
		return "Raft log"
	}
	return "WAL"
}

// walFindings converts the damage in an inventory to findings.
func (t *Target) walFindings(inv *inspector.Inventory) (found []finding.Finding) {
	for i := range inv.Findings {
		found = append(found, t.findingFromWAL(&inv.Findings[i]))
	}
	return found
}

// findingFromWAL converts WAL damage to a finding with a relative file name. If a missing segment exists under another
// name, the next command renames it.
func (t *Target) findingFromWAL(damage *inspector.Damage) finding.Finding {
	f := damage.Describe(t.names)
	f.File = t.rel(damage.File)
	if _, ok := statefile.Base(filepath.Base(damage.File)); ok {
		f.Offset, f.Length = 0, t.totalSize(damage.File) // a state file is checked as a whole
	}
	if errors.Is(damage.Err, fs.ErrPermission) {
		f.Code = finding.Denied
	}
	if damage.FoundAt != "" {
		f.Next = moveCommand(damage.FoundAt, damage.File)
		f.Remedy = finding.Rename
	}
	return f
}
