package quorum

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path/filepath"
	"slices"
	"time"

	"chronik.dev/chronik/broker/cluster/controller"
	"chronik.dev/chronik/broker/cluster/raftlog"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/inventory"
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
	// The startup replaces a file, so a plan would state a loss that a start avoids.
	if w := datadir.FindInterruptedWriteBack(fsys, dir); w != nil && w.Pending != "" {
		return nil, fmt.Errorf("data directory %s: %w: %s", dir, ErrRefused, w.DescribePending())
	}
	return collect(fsys, dir, now, (*Survivor).collectPartitions)
}

// CollectWithoutWAL is Collect for a node that is writing to its WAL. The result names the partitions, but does not say
// where they end, so it is good only for comparing branches.
func CollectWithoutWAL(fsys vfs.FS, dir string, now time.Time) (*Survivor, error) {
	return collect(fsys, dir, now, func(s *Survivor, _ vfs.FS, _ [16]byte, onDisk []raftdump.PartitionOnDisk) error {
		for _, p := range onDisk {
			s.Partitions = append(s.Partitions, Replica{
				Topic: p.Topic, TopicID: ident.Hex(p.ID), Partition: p.Partition, Epoch: -1,
				Problem: "the node's WAL was not read",
			})
		}
		return nil
	})
}

type partitionCollector func(s *Survivor, fsys vfs.FS, dirID [16]byte, onDisk []raftdump.PartitionOnDisk) error

func collect(fsys vfs.FS, dir string, now time.Time, collectPartitions partitionCollector) (*Survivor, error) {
	fail := func(err error) (*Survivor, error) { return nil, fmt.Errorf("collect from %s: %w", dir, err) }
	// Open fails if a node is running.
	raft, err := raftdump.Open(raftdump.Options{FS: fsys, Path: dir, MayBeMissing: true})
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
	// A volume that is not mounted looks like lost state.
	if name := datadir.FindDanglingLink(fsys, dir); name != "" {
		return fail(fmt.Errorf("%w: %s is a dangling symbolic link: mount the volume that it points to", ErrRefused,
			name))
	}
	remains, err := raft.RecoverableState()
	if err == nil {
		err = s.setRaftState(remains, id.Rejoining)
	}
	if err != nil {
		return fail(err)
	}
	if s.Raft == nil {
		s.Consumed = raft.CountConsumedPartitions(remains.OnDisk)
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
	s.PossiblyBegunEpoch = datadir.ReadStaged(fsys, dir).PossiblyBegunEpoch()
	s.collectPeers(fsys, id.DirectoryID)
	if err := collectPartitions(s, vfs.NewOverlay(fsys), id.DirectoryID, remains.OnDisk); err != nil {
		return fail(err)
	}
	return s, nil
}

// setRaftState sets Raft if the node would start and vote with the state, and otherwise Remains and Problem.
func (s *Survivor) setRaftState(r *raftdump.RecoverableState, isRejoining bool) error {
	h := r.Intact
	h.Commit = max(h.Commit, r.AppliedIndex)
	g := &RaftState{
		Term:         r.Term,
		Commit:       h.Commit,
		Last:         h.Last,
		LastTerm:     h.LastTerm,
		Highest:      max(h.Highest, r.AppliedIndex),
		Hash:         fmt.Sprintf("%016x", r.State.Hash()),
		Intact:       h,
		MetadataLost: r.MetadataLost,
	}
	if !r.MetadataLost {
		g.setMembers(r.Conf)
	}
	if past := r.State.Image().Recovery; past != nil {
		g.Epoch, g.RecoveryID = past.Epoch, ident.Hex(past.ID)
	}
	var damage *raftlog.DamageError
	var stale *raftdump.StaleError
	switch {
	case isRejoining:
		s.Problem = "the node has discarded it, and has not rejoined yet"
		h.OpenEnded = true
	case errors.As(r.StartupErr, &damage):
		s.Problem = damage.File + ": " + damage.Reason
	case errors.Is(r.StartupErr, raftlog.ErrMissing):
		s.Problem = "the HardState and the snapshots are missing"
	case r.StartupErr != nil:
		s.Problem = r.StartupErr.Error()
		s.Stale = errors.As(r.StartupErr, &stale)
	case !r.IsComplete():
		s.Problem = "entries of its Raft log are missing; see " + advice.Command("raft verify", s.Path).Line()
	}
	if s.Problem != "" {
		s.Remains = g
		return nil
	}
	s.Raft = g
	g.Vote = ID(r.StartupReport.Vote)
	var err error
	g.Metadata, err = r.State.Snapshot()
	return err
}

// collectPeers reads what the files outside raft/ know about the other nodes. Damaged files know nothing.
func (s *Survivor) collectPeers(fsys vfs.FS, dirID [16]byte) {
	var member datadir.Member
	if _, err := datadir.ReadMarker(fsys, s.Path, datadir.MemberFile, &member); err == nil {
		s.OtherNodes = member.OtherNodes
		s.KnownEpoch = member.RecoveryEpoch
		s.Starts = member.Starts
	}
	var positions controller.PositionTracker
	checkpoint, _, err := logstate.LoadCheckpoint(fsys, s.Path, dirID)
	if err != nil || positions.Decode(checkpoint.PeerPositions) != nil {
		return
	}
	s.PeerIndexes, s.PeerLSNs = map[string]uint64{}, map[string]uint64{}
	for directory, position := range positions.All() {
		s.PeerIndexes[ident.Hex(directory)] = position.RaftIndex
		s.PeerLSNs[ident.Hex(directory)] = position.LSN
	}
}

// collectPartitions determines the offsets and the leader epoch that each partition would have after startup.
func (s *Survivor) collectPartitions(fsys vfs.FS, dirID [16]byte, onDisk []raftdump.PartitionOnDisk) error {
	walEpochs := map[partitionKey][]logstate.EpochEntry{}
	report, err := recovery.Check(recovery.CheckOptions{
		FS: fsys, Dir: s.Path, DirID: dirID,
		Batch: func(id logstate.Identity, h *batch.Header, _ []byte) error {
			k := partitionKey{ident.Hex(id.ID), id.Partition}
			walEpochs[k] = continueEpochs(walEpochs[k], logstate.EpochEntry{Epoch: h.LeaderEpoch, Start: h.BaseOffset})
			return nil
		},
		Partition: func(o recovery.Outcome) {
			c := Replica{
				Topic: o.Files.Topic, TopicID: ident.Hex(o.Files.ID), Partition: o.Files.Partition,
				LogStart: o.LogStart,
				End:      o.End, Epochs: o.Files.Epochs, HighWatermark: o.Files.HighWatermark,
			}
			if o.Status == recovery.Offline || o.Status == recovery.Ambiguous {
				c.Problem = cmp.Or(o.Reason, string(o.Status))
			}
			s.Partitions = append(s.Partitions, c)
		},
	})
	if errors.Is(err, recovery.ErrUnreadable) || errors.Is(err, recovery.ErrFormat) ||
		errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("%w; repair the directory first: %s", err, advice.Command("doctor", filepath.Clean(s.Path)))
	}
	// The repair of a WAL needs the metadata, so it follows the recovery.
	isUnusable := err != nil || report.Failure != ""
	if isUnusable {
		s.Partitions = s.Partitions[:0]
	} else {
		s.LSN = uint64(report.WAL.Last)
	}
	known := map[partitionKey]raftdump.PartitionOnDisk{}
	for _, p := range onDisk {
		c := Replica{TopicID: ident.Hex(p.ID), Partition: p.Partition, Epoch: -1, Problem: "the node's WAL is unusable"}
		known[c.key()] = p
		if isUnusable {
			s.Partitions = append(s.Partitions, c)
		}
	}
	watermarks := map[partitionKey]datadir.Watermark{}
	for _, w := range datadir.ReadWatermarks(fsys, s.Path) {
		watermarks[partitionKey{ident.Hex(w.TopicID), w.Partition}] = w
	}
	for i := range s.Partitions {
		c := &s.Partitions[i]
		c.addLaterState(walEpochs[c.key()], watermarks[c.key()])
		p := known[c.key()]
		c.Topic = cmp.Or(p.Topic, c.Topic)
		c.RaftIndex = p.RaftIndex
		c.HighestEpoch = p.Epoch
	}
	slices.SortFunc(s.Partitions, func(a, b Replica) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.TopicID, b.TopicID),
			cmp.Compare(a.Partition, b.Partition))
	})
	return nil
}

// addLaterState adds what the WAL and the file of high watermarks know beyond the checkpoint.
func (c *Replica) addLaterState(walEpochs []logstate.EpochEntry, w datadir.Watermark) {
	for _, e := range walEpochs {
		c.Epochs = continueEpochs(c.Epochs, e)
	}
	c.Epoch = logstate.EpochAt(c.Epochs, math.MaxInt64)
	known := inventory.Copy{Epochs: c.Epochs, End: c.End, HighWatermark: c.HighWatermark}
	known.AddWatermark(w.Offset, w.Epoch)
	c.Epochs = known.Epochs
	c.HighWatermark = known.HighWatermark
}

// continueEpochs returns the epochs of a log after a further batch, which may follow a truncation.
func continueEpochs(epochs []logstate.EpochEntry, batch logstate.EpochEntry) []logstate.EpochEntry {
	epochs = logstate.TrimEpochs(epochs, 0, batch.Start)
	if batch.Epoch > logstate.EpochAt(epochs, math.MaxInt64) {
		return logstate.AddEpoch(epochs, batch.Epoch, batch.Start)
	}
	return epochs
}
