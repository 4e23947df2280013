package quorum

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"chronik.dev/chronik/broker/cluster/raftlog"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/recovery"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/raftdump"
)

// Collect reads the Raft state and the partitions in the data directory of a stopped node, without changing anything.
// It fails with vfs.ErrLocked, on I/O errors, and if the identity is unreadable. Damaged Raft state and damaged
// partitions are not errors; the result describes them.
func Collect(fsys vfs.FS, dir string, now time.Time) (*Survivor, error) {
	fail := func(err error) (*Survivor, error) { return nil, fmt.Errorf("collect from %s: %w", dir, err) }
	raft, err := raftdump.Open(raftdump.Options{FS: fsys, Path: dir}) // fails if a node is running
	if err != nil {
		return fail(err)
	}
	info, err := datadir.Inspect(vfs.ReadOnly(fsys, nil), dir)
	if err != nil {
		return fail(err)
	}
	id := info.Identity
	s := &Survivor{Path: dir, ClusterID: id.ClusterID, Read: now.UTC().Truncate(time.Second), Partitions: []Replica{},
		Member: Member{Node: id.NodeID, Member: ID(id.MemberID), Directory: ident.Hex(id.DirectoryID)}}
	if s.Raft, s.Problem, err = readRaftState(fsys, raft, id.DirectoryID); err != nil {
		return fail(err)
	}
	if s.Diverged, err = raft.HasDiverged(); err != nil {
		return fail(err)
	}
	var rollback datadir.Rollback
	if found, err := datadir.ReadMarker(fsys, dir, datadir.RolledBackFile, &rollback); err != nil {
		// An unreadable marker still shows that there was a rollback, so assume that it included the Raft state.
		s.Rollback = &datadir.Rollback{Reason: err.Error(), Raft: true}
	} else if found {
		s.Rollback = &rollback
	}
	if err := s.collectPartitions(vfs.NewOverlay(fsys), dir, id.DirectoryID); err != nil {
		return fail(err)
	}
	return s, nil
}

// readRaftState reads a member's Raft state. If a recovery cannot be based on that state, it returns nil and the reason
// in problem.
func readRaftState(fsys vfs.FS, dir *raftdump.Dir, dirID [16]byte) (g *RaftState, problem string, err error) {
	r, err := dir.RecoverableState()
	if err != nil {
		return nil, "", err
	}
	// Opening the Raft log can write to it, so it is opened on an overlay.
	store, report, err := raftlog.Open(raftlog.Options{
		FS: vfs.NewOverlay(fsys), Dir: dir.Path, DirID: dirID, Buffered: true,
	})
	if damage := (*raftlog.DamageError)(nil); errors.As(err, &damage) || errors.Is(err, raftlog.ErrMissing) {
		return nil, err.Error(), nil
	}
	if err != nil {
		return nil, "", err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	if r.MetadataLost || len(r.Missing)+r.UnknownPartitions > 0 {
		return nil, "entries of its Raft log are missing; see " + advice.Command("raft verify", dir.Root).Line(), nil
	}
	data, err := r.State.Snapshot()
	if err != nil {
		return nil, "", err
	}
	g = &RaftState{Term: max(r.Term, report.Term), Vote: ID(report.Vote), Commit: report.Commit, Last: report.Last,
		Highest: r.HighestIndex, Metadata: data,
		Hash:   fmt.Sprintf("%016x", r.State.Hash()),
		Voters: toIDs(r.Conf.GetVoters()), Outgoing: toIDs(r.Conf.GetVotersOutgoing()),
		Learners: toIDs(slices.Concat(r.Conf.GetLearners(), r.Conf.GetLearnersNext()))}
	if past := r.State.Image().Recovery; past != nil {
		g.Epoch = past.Epoch
	}
	g.LastTerm, err = store.Term(report.Last)
	return g, "", err
}

func toIDs(members []uint64) []ID {
	var out []ID
	for _, m := range members {
		out = append(out, ID(m))
	}
	return out
}

// collectPartitions determines the offsets and the leader epoch that each partition would have after startup.
func (s *Survivor) collectPartitions(fsys vfs.FS, dir string, dirID [16]byte) error {
	epochs := map[partitionKey]int32{}
	report, err := recovery.Check(recovery.CheckOptions{
		FS: fsys, Dir: dir, DirID: dirID,
		Batch: func(id logstate.Identity, h *batch.Header, _ []byte) error {
			k := partitionKey{ident.Hex(id.ID), id.Partition}
			epochs[k] = max(epochs[k], h.LeaderEpoch)
			return nil
		},
		Partition: func(o recovery.Outcome) {
			c := Replica{
				Topic: o.Files.Topic, TopicID: ident.Hex(o.Files.ID), Partition: o.Files.Partition,
				LogStart: o.LogStart,
				End:      o.End, Epoch: -1, HighWatermark: o.Files.HighWatermark,
			}
			if n := len(o.Files.Epochs); n > 0 {
				c.Epoch = o.Files.Epochs[n-1].Epoch
			}
			if o.Status == recovery.Offline || o.Status == recovery.Ambiguous {
				c.Problem = cmp.Or(o.Reason, string(o.Status))
			}
			s.Partitions = append(s.Partitions, c)
		},
	})
	if err != nil {
		return fmt.Errorf("%w; repair the directory first: %s", err, advice.Command("doctor", filepath.Clean(dir)))
	}
	if report.Failure != "" {
		return fmt.Errorf("the node cannot start on this directory: %s", report.Failure)
	}
	// The batches in the WAL may have a higher leader epoch than the partition's files.
	for i := range s.Partitions {
		c := &s.Partitions[i]
		if e, found := epochs[c.key()]; found {
			c.Epoch = max(c.Epoch, e)
		}
	}
	slices.SortFunc(s.Partitions, func(a, b Replica) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.TopicID, b.TopicID),
			cmp.Compare(a.Partition, b.Partition))
	})
	return nil
}
