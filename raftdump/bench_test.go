package raftdump

import (
	"fmt"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"chronik.dev/chronik/broker/cluster/consensus"
	"chronik.dev/chronik/broker/cluster/raftlog"
	"chronik.dev/chronik/broker/metadata"
)

// newLongLog returns a log with a number of commands after a snapshot. One in a hundred creates a topic, and copies the
// topic map as it does on a node.
func newLongLog(b *testing.B, commands int) *lab {
	l := newLab(b)
	l.bootstrap(false)
	must(b, l.save(2, 2, l.id.MemberID, 0, l.entry("empty"), l.entry("init lab"), l.entry("broker")))
	l.snapshot(4)
	for i := range commands / 100 {
		var entries []*raftpb.Entry
		for j := range 100 {
			if j == 0 {
				entries = append(entries, l.entry(fmt.Sprintf("topic t%d", i)))
			} else {
				entries = append(entries, l.entry("broker"))
			}
		}
		must(b, l.save(l.last+1, 2, l.id.MemberID, 0, entries...))
	}
	l.stop()
	return l
}

func BenchmarkVerify(b *testing.B) {
	d := newLongLog(b, 10_000).dir()
	for b.Loop() {
		if sum, found, err := d.Verify(false); err != nil || len(found) > 0 || sum.Applied != 10_004 {
			b.Fatalf("Verify returned %+v, %v, %v; want 10004 applied entries and no findings", sum, found, err)
		}
	}
}

// BenchmarkReplay compares Replay of 100,000 entries with the part of a node's startup that applies them.
func BenchmarkReplay(b *testing.B) {
	l := newLongLog(b, 100_000)
	var replay, startup time.Duration
	for b.Loop() {
		began := time.Now()
		r, err := l.dir().Replay(ReplayOptions{})
		replay += time.Since(began)
		if err != nil || r.At.Index != l.last {
			b.Fatalf("Replay returned %+v, %v; want it to reach index %d", r, err, l.last)
		}
		disk := l.fs.Kill()
		began = time.Now()
		node, err := consensus.Start(b.Context(), consensus.Options{
			FS: disk, Dir: l.options().Dir, DirID: l.id.DirectoryID, MemberID: l.id.MemberID,
			StateMachine: metadata.New(), Log: raftlog.Options{Buffered: true},
		})
		startup += time.Since(began)
		must(b, err)
		must(b, node.Stop())
	}
	b.ReportMetric(replay.Seconds()/startup.Seconds(), "replay/startup")
}
