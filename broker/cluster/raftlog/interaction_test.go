package raftlog

import (
	"fmt"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"unsafe"

	"github.com/cockroachdb/datadriven"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/rafttest"
	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/internal/vfs/vfstest"
)

// A Storage compacts whenever it takes a snapshot, and only up to the previous snapshot. MemoryStorage compacts only on
// request, up to any index. This difference affects three of the transcripts.
var (
	// keptLonger lists transcripts that compact up to the newest snapshot. The test hides the entries that Storage
	// retains, because raft would otherwise not send the snapshot that the transcript is about.
	keptLonger = map[string]bool{"snapshot_succeed_via_app_resp.txt": true}
	// compactedSooner lists transcripts in which a second, later snapshot is sent, each with the output of Storage and
	// the expected output.
	compactedSooner = map[string][2]string{
		"confchange_v2_add_double_auto.txt":        {"[firstindex: 5, commit: 5]", "[firstindex: 3, commit: 5]"},
		"snapshot_succeed_via_app_resp_behind.txt": {"[firstindex: 12, commit: 12]", "[firstindex: 11, commit: 12]"},
	}
)

// TestInteraction runs raft's own interaction transcripts with a Storage under every member. After every command, each
// member's disk loses power, and the member continues with the reopened state. Under -short, that happens only if
// the command has changed its state.
func TestInteraction(t *testing.T) {
	dir, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "go.etcd.io/raft/v3").Output()
	if err != nil {
		t.Fatalf("find the module of raft: %v", err)
	}
	transcripts, restarts := 0, 0
	datadriven.Walk(t, filepath.Join(strings.TrimSpace(string(dir)), "testdata"), func(t *testing.T, path string) {
		g := &group{t: t, rng: rand.New(rand.NewPCG(1, 1)), hide: keptLonger[filepath.Base(path)]}
		g.env = rafttest.NewInteractionEnv(&rafttest.InteractionOpts{
			OnConfig: g.configure, SetRandomizedElectionTimeout: setElectionTimeout,
		})
		defer g.stop()
		transcripts++
		differs, seen := compactedSooner[filepath.Base(path)], 0
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			out := g.env.Handle(t, *d)
			for i, m := range g.members {
				g.env.Nodes[i].Storage = m
				if state := m.describeState(); state != m.lastState || !testing.Short() {
					m.lastState = state
					m.powerCut()
					restarts++
				}
			}
			if differs[0] != "" && strings.Contains(out, differs[0]) {
				out = strings.Replace(out, differs[0], differs[1], 1)
				seen++
			}
			return out
		})
		if differs[0] != "" && seen != 1 {
			t.Errorf("%q was seen %d times", differs[0], seen)
		}
	})
	t.Logf("%d transcripts, %d power cuts", transcripts, restarts)
	if transcripts < 28 {
		t.Errorf("%d transcripts; there were 28", transcripts)
	}
}

// group is a Raft quorum whose members use Storage.
type group struct {
	t       *testing.T
	env     *rafttest.InteractionEnv
	rng     *rand.Rand
	hide    bool
	members []*member
}

// member adapts a Storage to rafttest's interface, which writes the parts of a Ready one by one.
type member struct {
	*Storage
	g      *group
	index  int
	disk   *vfstest.Mem
	began  bool   // a HardState was saved; until then rafttest expects none, while Storage starts in term 1
	hidden uint64 // entries up to this index are reported to raft as compacted

	lastState string // of describeState, at the last power cut
}

// configure replaces the storage that rafttest has created with a Storage in the same state.
func (g *group) configure(c *raft.Config) {
	base, conf := uint64(0), &raftpb.ConfState{}
	first, err := c.Storage.FirstIndex()
	g.must(err)
	base = first - 1
	term, err := c.Storage.Term(base)
	g.must(err)
	_, conf, err = c.Storage.InitialState()
	g.must(err)
	m := &member{g: g, index: len(g.members), disk: vfstest.NewMem(c.ID)}
	m.Storage, err = create(smallOptions(m.disk), &raftpb.Snapshot{
		Metadata: &raftpb.SnapshotMetadata{ConfState: conf, Index: &base, Term: &term},
	})
	g.must(err)
	g.members = append(g.members, m)
	c.Storage = m
}

func (g *group) must(err error) {
	g.t.Helper()
	if err != nil {
		g.t.Fatal(err)
	}
}

func (g *group) stop() {
	for _, m := range g.members {
		g.must(m.Close())
	}
}

func (m *member) describeState() string {
	return fmt.Sprint(m.hardState, m.log.baseIndex, m.log.entries)
}

// powerCut reopens the member on the disk that a power loss would leave.
func (m *member) powerCut() {
	left := m.disk.CrashClone(m.g.rng)
	s, _, err := Open(smallOptions(left))
	m.g.must(err)
	if s.hardState.GetTerm() != m.hardState.GetTerm() || s.hardState.GetVote() != m.hardState.GetVote() ||
		s.log.baseIndex != m.log.baseIndex || len(s.log.entries) != len(m.log.entries) {
		m.g.t.Fatalf("member %d after a power cut: %v and entries %d to %d; before: %v and entries %d to %d", m.index+1,
			s.hardState, s.log.firstIndex(), s.log.lastIndex(), m.hardState, m.log.firstIndex(), m.log.lastIndex())
	}
	for i, e := range m.log.entries {
		if got := s.log.entries[i]; got.GetTerm() != e.GetTerm() || got.GetType() != e.GetType() ||
			string(got.GetData()) != string(e.GetData()) {
			m.g.t.Fatalf("member %d after a power cut: entry %v, before: %v", m.index+1, got, e)
		}
	}
	m.g.must(m.Close())
	m.Storage, m.disk = s, left
}

// InitialState implements raft.Storage.
func (m *member) InitialState() (*raftpb.HardState, *raftpb.ConfState, error) {
	h, conf, err := m.Storage.InitialState()
	if !m.began {
		h = nil
	}
	return h, conf, err
}

// SetHardState implements rafttest.Storage.
func (m *member) SetHardState(h *raftpb.HardState) error {
	m.began = true
	return m.Save(raft.Ready{HardState: h})
}

// ApplySnapshot implements rafttest.Storage.
func (m *member) ApplySnapshot(s *raftpb.Snapshot) error { return m.Save(raft.Ready{Snapshot: s}) }

// Append implements rafttest.Storage.
func (m *member) Append(entries []*raftpb.Entry) error { return m.Save(raft.Ready{Entries: entries}) }

// Snapshot stores and returns a snapshot of the last applied state.
func (m *member) Snapshot() (*raftpb.Snapshot, error) {
	history := m.g.env.Nodes[m.index].History
	newest := history[len(history)-1]
	if err := m.storeSnapshot(newest); err != nil {
		return nil, err
	}
	s, err := m.Storage.Snapshot()
	if !proto.Equal(s.GetMetadata(), newest.GetMetadata()) || string(s.GetData()) != string(newest.GetData()) {
		m.g.t.Fatalf("member %d has snapshot %v, want %v", m.index+1, s, newest)
	}
	return s, err
}

// storeSnapshot stores s if it is newer than the newest snapshot.
func (m *member) storeSnapshot(s *raftpb.Snapshot) error {
	if s.GetMetadata().GetIndex() <= m.snapshot.GetMetadata().GetIndex() {
		return nil
	}
	return m.CreateSnapshot(s.GetMetadata().GetIndex(), s.GetMetadata().GetConfState(), s.GetData())
}

// Compact takes a snapshot at index and a later one, which compacts the log up to index.
func (m *member) Compact(index uint64) error {
	history := m.g.env.Nodes[m.index].History
	for _, s := range history {
		if s.GetMetadata().GetIndex() == index {
			if err := m.storeSnapshot(s); err != nil {
				return err
			}
		}
	}
	if err := m.storeSnapshot(history[len(history)-1]); err != nil {
		return err
	}
	if m.g.hide {
		m.hidden = index
	}
	return nil
}

// FirstIndex implements raft.Storage.
func (m *member) FirstIndex() (uint64, error) {
	first, err := m.Storage.FirstIndex()
	return max(first, m.hidden+1), err
}

// Term implements raft.Storage.
func (m *member) Term(index uint64) (uint64, error) {
	if index < m.hidden {
		return 0, raft.ErrCompacted
	}
	return m.Storage.Term(index)
}

// Entries implements raft.Storage.
func (m *member) Entries(lo, hi, size uint64) ([]*raftpb.Entry, error) {
	if lo <= m.hidden {
		return nil, raft.ErrCompacted
	}
	return m.Storage.Entries(lo, hi, size)
}

// setElectionTimeout sets a field that raft exposes only to its own tests.
func setElectionTimeout(n *raft.RawNode, ticks int) {
	field := reflect.ValueOf(n).Elem().FieldByName("raft").Elem().FieldByName("randomizedElectionTimeout")
	*(*int)(unsafe.Pointer(field.UnsafeAddr())) = ticks
}
