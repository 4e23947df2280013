package writer

import (
	"bytes"
	"errors"
	"io/fs"
	"testing"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/broker/storage/wal/inspector"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// TestGiveUp removes more and more of the newest segments of a log, up to all of them. Resuming must fail by default.
// With DiscardMissing the log must continue above every assigned LSN, and must be clean once a checkpoint has freed the
// older segments, even if nothing was written since.
func TestGiveUp(t *testing.T) {
	for away := 1; ; away++ {
		m := vfstest.NewMem(uint64(away))
		o := testOptions(m, "/wal", 3)
		o.NoMaintenance = true
		l, err := Create(o)
		must(t, err)
		for i := range int64(40) {
			appendAll(t, l, testFrame(0, i, 9000))
		}
		given := l.Next()
		left := m.Kill()
		must(t, l.Close())
		o.FS = left
		inv, _ := readAll(t, inspectOptions(o))
		if away > len(inv.Segments) {
			return
		}
		for _, s := range inv.Segments[len(inv.Segments)-away:] {
			must(t, left.Remove(s.File))
		}
		inv, _ = readAll(t, inspectOptions(o))
		if inv.MissingTailFile() == "" {
			continue // only the footer refers to it, not the manifest: a node starts and reports the loss
		}
		if _, err := resume(o, inv, inspector.ResumeOptions{}); !errors.Is(err, fs.ErrNotExist) {
			t.Fatalf("%d away: %v", away, err)
		}
		l, err = resume(o, inv, inspector.ResumeOptions{DiscardMissing: true})
		must(t, err)
		if l.Next() < given {
			t.Fatalf("%d away: the log goes on at %d, %d were given out", away, l.Next(), given-1)
		}
		must(t, l.FreeBelow(l.Next()))
		in := inspectOptions(o)
		in.MinSynced = l.Synced()
		idle := left.Kill()
		next := appendAll(t, l, testFrame(0, 99, 10))
		must(t, l.Close())
		for _, fsys := range []*vfstest.Mem{idle, left} {
			in.FS = fsys
			inv, got := readAll(t, in)
			wantClean(t, inv)
			if fsys == left && (len(got) != 1 || got[0].LSN != next) {
				t.Fatalf("%d away: %v is left", away, lsns(got))
			}
		}
	}
}

// TestCheckpointBehindMovedFrames uses a truncation that voids LSNs above the moved frames. A checkpoint that frees the
// truncated segment before anything else is written counts those LSNs as durable, but they must stay void.
func TestCheckpointBehindMovedFrames(t *testing.T) {
	m := vfstest.NewMem(1)
	o := testOptions(m, "/wal", 3)
	o.Idle = -1
	l, err := Create(o)
	must(t, err)
	appendAll(t, l, testFrame(0, 1, 10))
	name, at := l.active.file.name, int64(l.active.pos)*wal.BlockSize
	l.maintenanceMu.Lock() // the maintenance goroutine could store a manifest that proves the group
	appendAll(t, l, testFrame(0, 2, 1900), testFrame(1, 1, 1900))
	m = m.Kill()
	l.maintenanceMu.Unlock()
	must(t, l.Close())
	must(t, m.Flip(name, at+3500, 1))
	o.FS = m
	inv, _ := readAll(t, inspectOptions(o))
	if inv.Worst() != finding.Ambiguous || len(inv.Tail.Frames) != 1 {
		t.Fatalf("after a bit flip in the last write group, the findings are %+v and the tail %+v; "+
			"want an ambiguous tail with one frame", inv.Findings, inv.Tail)
	}
	l, err = resume(o, inv, inspector.ResumeOptions{})
	must(t, err)
	must(t, l.FreeBelow(l.Next()))
	in := inspectOptions(o)
	in.FS, in.MinSynced = m.Kill(), l.Synced()
	must(t, l.Close())
	again, got := readAll(t, in)
	wantClean(t, again)
	if len(got) != 1 || got[0].LSN != 2 {
		t.Fatalf("%v is left", lsns(got))
	}
}

// TestMovedFramesFillTheSegment moves more frames than fit in the new segment. The footer at the truncation must refer
// to that segment, not to the one after it, or the next startup would report it as lost.
func TestMovedFramesFillTheSegment(t *testing.T) {
	m := vfstest.NewMem(1)
	o := testOptions(m, "/wal", 3)
	o.NoMaintenance = true
	l, err := Create(o)
	must(t, err)
	appendAll(t, l, testFrame(0, 1, 10))
	appendAll(t, l, testFrame(0, 2, 31000), testFrame(1, 1, 600), testFrame(2, 1, 31000))
	name := l.active.file.name
	m = m.Kill()
	must(t, l.Close())
	data, err := m.Bytes(name)
	must(t, err)
	at := bytes.Index(data, testPayload(1, 1, 600)[300:316])
	if at < 0 {
		t.Fatal("the frame is not found")
	}
	must(t, m.Flip(name, int64(at), 1))
	o.FS = m
	inv, _ := readAll(t, inspectOptions(o))
	if inv.Worst() != finding.Ambiguous || len(inv.Tail.Frames) != 2 {
		t.Fatalf("after a bit flip in a frame, the findings are %+v and the tail %+v; "+
			"want an ambiguous tail with two frames", inv.Findings, inv.Tail)
	}
	l, err = resume(o, inv, inspector.ResumeOptions{})
	must(t, err)
	in := inspectOptions(o)
	in.FS = m.Kill()
	must(t, l.Close())
	again, got := readAll(t, in)
	if len(again.Segments) < 3 {
		t.Fatalf("the frames fit into one segment of %+v", again.Segments)
	}
	wantClean(t, again)
	if len(got) != 3 {
		t.Fatalf("%v is left", lsns(got))
	}
}
