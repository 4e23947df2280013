package raftlog

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

var (
	contractFrom      = flag.Uint64("contract.from", 1, "first shard of TestStorageContract")
	contractSequences = flag.Int("contract.sequences", 1000,
		"sequences of TestStorageContract, if -contract.for is not given")
	contractFor = flag.Duration("contract.for", 0, "keep running for this long")
)

// shardSize is the number of sequences that one seed of rapid gives.
const shardSize = 1000

// TestStorageContract runs the same random operations on a Storage and on raft.MemoryStorage. After every step it
// compares everything that raft can see, including errors. It also simulates a power loss on a copy of the disk, which
// must then hold exactly what was saved.
//
// Long runs are divided into shards of 1000 sequences, so that one run can continue where another ended:
//
//	go test ./broker/cluster/raftlog -run TestStorageContract -contract.from=1 -contract.sequences=2000000 -timeout=0
func TestStorageContract(t *testing.T) {
	// The test creates many small, short-lived disks.
	defer debug.SetGCPercent(debug.SetGCPercent(1000))
	// MemoryStorage logs before it panics.
	raft.SetLogger(&raft.DefaultLogger{Logger: log.New(io.Discard, "", 0)})
	defer raft.ResetDefaultLogger()
	var n tally
	begin, shard := time.Now(), *contractFrom
	size, sequences := shardSize, *contractSequences
	// With -short, rapid runs a fifth of its checks.
	if testing.Short() {
		size /= 5
		sequences = size
	}
	for ; (*contractFor > 0 && time.Since(begin) < *contractFor) ||
		(*contractFor == 0 && n.sequences < sequences); shard++ {
		for name, value := range map[string]any{
			"rapid.seed": shard << 32, "rapid.checks": shardSize, "rapid.nofailfile": true, "rapid.shrinktime": "5s",
		} {
			if err := flag.Set(name, fmt.Sprint(value)); err != nil {
				t.Fatal(err)
			}
		}
		before := n
		rapid.Check(t, n.sequence)
		if n.sequences-before.sequences < size {
			t.Fatalf("shard %d: %d sequences; the time limit of go test ends rapid early: use -timeout=0", shard,
				n.sequences-before.sequences)
		}
		if testing.Verbose() && (shard+1-*contractFrom)%100 == 0 {
			fmt.Printf("shards %d to %d: %s; %.0f sequences/s\n", *contractFrom, shard, n,
				float64(n.sequences)/time.Since(begin).Seconds())
		}
	}
	t.Logf("shards %d to %d: %s", *contractFrom, shard-1, n)
	if testing.Short() {
		return // one shard is too small a sample for the limits below
	}
	if n.entries*3 < n.sequences || n.ops[opConflict]*4 < n.sequences || n.compactions*20 < n.sequences ||
		n.ops[opInstall]*8 < n.sequences {
		t.Errorf("the sequences cover too little: %s", n)
	}
}

// op is a kind of step.
type op int

const (
	opAppend op = iota
	opConflict
	opVote
	opCommit
	opInstall
	opCreate
	opInvalid // a request that both reject (out of date, past the end, a gap) or ignore (compacted entries)
	opRestart // after a clean stop
	opCrash   // continue on the disk that a power loss or a kill left
	opKinds
)

var opNames = [opKinds]string{
	"appends", "conflicts", "votes", "commits", "installed snapshots", "created snapshots", "rejections", "restarts",
	"crashes",
}

// tally counts the operations that the test has run.
type tally struct {
	sequences, steps, entries, compactions, states, opened int
	ops                                                    [opKinds]int
}

func (n tally) String() string {
	var b strings.Builder
	per := float64(max(n.sequences, 1))
	fmt.Fprintf(&b, "%d sequences of %.1f steps, %d crash states, %d of them opened for writing; per sequence: %.1f "+
		"entries, %.2f compactions", n.sequences, float64(n.steps)/per, n.states, n.opened,
		float64(n.entries)/per, float64(n.compactions)/per)
	for i, name := range opNames {
		fmt.Fprintf(&b, ", %.2f %s", float64(n.ops[i])/per, name)
	}
	return b.String()
}

// twin pairs a Storage with a raft.MemoryStorage as its reference.
type twin struct {
	*rapid.T
	n       *tally
	rng     *rand.Rand
	disk    *vfstest.Mem
	s       *Storage
	mem     *raft.MemoryStorage
	durable uint64 // the commit index that survives a crash; a Ready that only advances it writes nothing
	conf    *raftpb.ConfState
}

// sequence bootstraps a log and runs one sequence of steps.
func (n *tally) sequence(t *rapid.T) {
	seed := rapid.Uint64().Draw(t, "disk")
	w := &twin{
		T: t, n: n, rng: rand.New(rand.NewPCG(seed, 7)), disk: vfstest.NewMem(seed), mem: raft.NewMemoryStorage(),
		durable: BootstrapIndex, conf: testConf,
	}
	var err error
	w.s, err = Create(smallOptions(w.disk), testBootstrap())
	w.must(err)
	defer func() { w.s.Close() }() //nolint:errcheck // only stops its goroutines
	w.must(w.mem.ApplySnapshot(&raftpb.Snapshot{
		Data: []byte("founded"), Metadata: &raftpb.SnapshotMetadata{
			ConfState: testConf, Index: new(uint64(1)), Term: new(uint64(1)),
		},
	}))
	w.must(w.mem.SetHardState(newHardState(1, 0, 1)))
	n.sequences++
	for range 3 + w.pick(6) {
		n.steps++
		w.step()
		w.checkEqual(w.s, "now")
		w.checkAfterCrash()
	}
}

func (w *twin) pick(n int) int { return rapid.IntRange(0, n-1).Draw(w.T, "pick") }

func (w *twin) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

// smallOptions makes segments small, so that they fill and are freed.
func smallOptions(disk *vfstest.Mem) Options {
	o := testOptions(disk)
	o.firstSegment = 4 * wal.BlockSize
	return o
}

func (w *twin) open(disk *vfstest.Mem) (*Storage, *Report) {
	s, report, err := Open(smallOptions(disk))
	w.must(err)
	return s, report
}

func (w *twin) hard() *raftpb.HardState {
	h, _, err := w.mem.InitialState()
	w.must(err)
	return h
}

func (w *twin) bounds() (base, last, snap uint64) {
	first, err := w.mem.FirstIndex()
	w.must(err)
	last, err = w.mem.LastIndex()
	w.must(err)
	s, err := w.mem.Snapshot()
	w.must(err)
	return first - 1, last, s.GetMetadata().GetIndex()
}

func (w *twin) term(index uint64) uint64 {
	term, err := w.mem.Term(index)
	w.must(err)
	return term
}

// step runs one random operation. An operation that is not possible now becomes an append.
func (w *twin) step() {
	_, last, snap := w.bounds()
	commit := w.hard().GetCommit()
	kind := [...]op{
		opAppend, opAppend, opAppend, opConflict, opConflict, opCreate, opCreate, opCreate, opInstall, opVote, opCommit,
		opInvalid, opRestart, opCrash,
	}[w.rng.IntN(14)]
	if (kind == opConflict && last == commit) || (kind == opCreate && commit == snap) {
		kind = opAppend
	}
	w.n.ops[kind]++
	switch kind {
	case opAppend, opConflict, opVote, opCommit:
		w.saveReady(kind)
	case opInstall:
		w.installSnapshot()
	case opCreate:
		w.createSnapshot(snap + 1 + uint64(w.pick(int(commit-snap))))
	case opInvalid:
		w.tryInvalid()
	case opRestart:
		w.must(w.s.Close())
		w.durable = commit
		w.s, _ = w.open(w.disk)
	case opCrash:
		left := w.disk.Kill()
		if w.pick(3) > 0 {
			left = w.disk.CrashClone(w.rng)
		}
		w.reopenOn(left)
	}
}

// reopenOn continues with a Storage opened on the disk that a crash left.
func (w *twin) reopenOn(left *vfstest.Mem) {
	w.s.Close() //nolint:errcheck // only stops its goroutines
	w.disk = left
	w.s, _ = w.open(w.disk)
	h := w.hard()
	w.must(w.mem.SetHardState(newHardState(h.GetTerm(), h.GetVote(), w.durable)))
}

// entriesFrom generates entries of the given term. The first few may keep the term of the preceding entry.
func (w *twin) entriesFrom(index, before, term uint64) []*raftpb.Entry {
	var entries []*raftpb.Entry
	for range 1 + w.pick(4) {
		e := &raftpb.Entry{Index: new(index), Term: new(term)}
		if before < term && w.pick(3) == 0 {
			e.Term = new(before)
		}
		before = e.GetTerm()
		if size := []int{0, 1, 9, 40, 300, 2500}[w.pick(6)]; size > 0 {
			e.Data = make([]byte, size)
			e.Data[0], e.Data[size-1] = byte(w.rng.Uint32()), 1
		}
		if w.pick(8) == 7 {
			e.Type = raftpb.EntryType(1 + w.pick(2)).Enum()
		}
		entries = append(entries, e)
		index++
	}
	w.n.entries += len(entries)
	return entries
}

// saveReady saves a random Ready without a snapshot.
func (w *twin) saveReady(kind op) {
	h := w.hard()
	term, vote, commit := h.GetTerm(), h.GetVote(), h.GetCommit()
	_, last, _ := w.bounds()
	var rd raft.Ready
	switch kind {
	case opConflict:
		// A new leader overwrites uncommitted entries.
		term, vote = term+1, uint64(w.pick(3))
		from := commit + 1 + uint64(w.pick(int(last-commit)))
		rd.Entries = w.entriesFrom(from, w.term(from-1), term)
	case opVote:
		if w.pick(2) == 0 {
			term++
		}
		vote = uint64(w.pick(3))
	case opAppend:
		if w.pick(4) == 3 {
			term, vote = term+1, uint64(w.pick(3))
		}
		rd.Entries = w.entriesFrom(last+1, w.term(last), term)
	}
	if n := len(rd.Entries); n > 0 {
		last = rd.Entries[n-1].GetIndex()
	}
	commit += uint64(w.pick(int(last-commit) + 1))
	if w.rng.IntN(2) == 0 {
		commit = max(commit, last-min(last, 1))
	}
	if kind != opAppend || w.pick(4) > 0 || term != h.GetTerm() {
		rd.HardState = newHardState(term, vote, commit)
	}
	w.save(rd)
}

// installSnapshot saves a snapshot from a leader, sometimes followed by entries.
func (w *twin) installSnapshot() {
	h := w.hard()
	_, _, snap := w.bounds()
	term, vote, index := h.GetTerm(), h.GetVote(), max(snap, h.GetCommit())+1+uint64(w.pick(6))
	if w.pick(2) == 0 {
		term, vote = term+1, 0
	}
	w.conf = &raftpb.ConfState{
		Voters: []uint64{1, 2, 3}[:1+w.pick(3)], Learners: []uint64{7}[:w.pick(2)], AutoLeave: new(false),
	}
	rd := raft.Ready{HardState: newHardState(term, vote, index),
		Snapshot: &raftpb.Snapshot{Data: fmt.Append(nil, "state at ", index),
			Metadata: &raftpb.SnapshotMetadata{ConfState: w.conf, Index: &index, Term: &term}}}
	if w.pick(3) == 2 {
		rd.Entries = w.entriesFrom(index+1, term, term)
	}
	w.save(rd)
}

// save saves a Ready in both storages.
func (w *twin) save(rd raft.Ready) {
	h := w.hard()
	if !raft.IsEmptySnap(rd.Snapshot) {
		w.must(w.mem.ApplySnapshot(rd.Snapshot))
	}
	w.must(w.mem.Append(rd.Entries))
	if rd.HardState != nil {
		w.must(w.mem.SetHardState(rd.HardState))
	}
	var entries strings.Builder
	for _, e := range rd.Entries {
		fmt.Fprintf(&entries, " %d:%d (%d bytes)", e.GetTerm(), e.GetIndex(), len(e.GetData()))
	}
	w.Logf("save %v, snapshot %v, entries%s", rd.HardState, rd.Snapshot.GetMetadata(), &entries)
	if err := w.s.Save(rd); err != nil {
		w.Fatalf("save: %v", err)
	}
	if now := w.hard(); len(rd.Entries) > 0 || !raft.IsEmptySnap(rd.Snapshot) || now.GetTerm() != h.GetTerm() ||
		now.GetVote() != h.GetVote() {
		w.durable = now.GetCommit()
	}
}

// createSnapshot takes a snapshot in both storages, and compacts up to the previous one.
func (w *twin) createSnapshot(index uint64) {
	base, _, old := w.bounds()
	data := fmt.Append(nil, "state at ", index)
	var conf *raftpb.ConfState
	if w.pick(2) == 1 {
		w.conf = &raftpb.ConfState{Voters: []uint64{1, 2, 3}[:1+w.pick(3)], AutoLeave: new(false)}
		conf = w.conf
	}
	_, err := w.mem.CreateSnapshot(index, conf, data)
	w.must(err)
	if old > base {
		w.must(w.mem.Compact(old))
		w.n.compactions++
	}
	w.Logf("create snapshot at %d", index)
	w.must(w.s.CreateSnapshot(index, proto.CloneOf(conf), data))
	w.durable = max(w.durable, index)
}

// tryInvalid makes an invalid request to both storages. Where MemoryStorage panics, Storage must return an error. After
// such an error from Save, the node must restart.
func (w *twin) tryInvalid() {
	base, last, snap := w.bounds()
	h := w.hard()
	old := &raftpb.Snapshot{
		Metadata: &raftpb.SnapshotMetadata{
			ConfState: testConf, Index: new(max(snap-uint64(w.pick(2)), 1)), Term: new(uint64(1)),
		},
	}
	var want, got error
	switch w.pick(5) {
	case 0:
		index := snap - uint64(w.pick(2))
		_, want = w.mem.CreateSnapshot(index, testConf, nil)
		got = w.s.CreateSnapshot(index, testConf, nil)
	case 1:
		want = panicToError(func() { w.mem.CreateSnapshot(last+1, testConf, nil) }) //nolint:errcheck // it panics
		got = w.s.CreateSnapshot(last+1, testConf, nil)
	case 2:
		want = w.mem.ApplySnapshot(old)
		got = w.s.Save(raft.Ready{Snapshot: old})
	case 3:
		gap := w.entriesFrom(last+2+uint64(w.pick(2)), h.GetTerm(), h.GetTerm())
		want = panicToError(func() { w.mem.Append(gap) }) //nolint:errcheck // it panics
		got = w.s.Save(raft.Ready{Entries: gap})
	case 4:
		var compacted []*raftpb.Entry
		for i := max(base, 1) - uint64(w.pick(2)); i <= base; i++ {
			compacted = append(compacted, &raftpb.Entry{Index: new(i), Term: new(uint64(1))})
		}
		w.save(raft.Ready{Entries: compacted, HardState: newHardState(h.GetTerm()+1, 1, h.GetCommit())})
		return
	}
	if want == nil || !errors.Is(got, want) {
		w.Fatalf("%v, want %v", got, want)
	}
	if w.s.fatalErr != nil {
		w.reopenOn(w.disk.Kill())
	}
}

// panicToError calls f, and converts a panic to the error that Storage returns in its place.
func panicToError(f func()) (err error) {
	defer func() {
		if recover() != nil {
			err = raft.ErrUnavailable
		}
	}()
	f()
	return nil
}

// checkAfterCrash checks a copy of the disk after a simulated power loss. It must hold everything that was saved, and
// nothing else. One copy in eight is opened for writing; the others are only loaded and validated.
func (w *twin) checkAfterCrash() {
	w.n.states++
	left := w.disk.CrashClone(w.rng)
	r, err := load(smallOptions(left))
	w.must(err)
	if len(r.report.Truncated) > 0 {
		w.Fatalf("a completed write would be truncated: %+v", r.report.Truncated)
	}
	h := w.hard()
	w.must(w.mem.SetHardState(newHardState(h.GetTerm(), h.GetVote(), w.durable)))
	w.checkEqual(&Storage{log: r.log, hardState: r.hardState, snapshot: r.snapshots[len(r.snapshots)-1].snapshot},
		"read after a power cut")
	if w.rng.IntN(8) == 0 {
		w.n.opened++
		s, _ := w.open(left)
		w.checkEqual(s, "opened after a power cut")
		w.must(s.Close())
	}
	w.must(w.mem.SetHardState(h))
}
