package raftdump

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"chronik.dev/chronik/broker/cluster/raftlog"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/logdir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/broker/storage/wal/inspector"
	"chronik.dev/chronik/internal/ident"
)

// RecoverableState is everything that can still be read from damaged Raft state. It is the input of a repair.
type RecoverableState struct {
	Member       uint64            // this directory's Raft member ID
	Node         int32             // this directory's node ID
	Members      []uint64          // all members of the newest known configuration
	Conf         *raftpb.ConfState // the configuration after the last applied entry
	Options      raftlog.Options   // for writing to raft/
	Term         uint64            // the highest term anywhere, including in overwritten entries
	Sequence     uint64            // the highest HardState sequence number anywhere
	Synced       wal.LSN           // the log is known to have been durable up to this LSN
	Commit       uint64            // the highest commit index anywhere
	HighestIndex uint64            // the highest index anywhere, including in the WAL
	Last         uint64            // index of the last entry or the newest snapshot
	BaseIndex    uint64            // index of the snapshot that State is built on; 1 means bootstrap
	// MetadataLost is true if there is no usable snapshot and the log does not reach back to the bootstrap. State then
	// contains only what the remaining entries produce.
	MetadataLost bool
	State        *metadata.State // the base snapshot with every later intact entry applied
	Applied      int             // number of entries applied after BaseIndex
	Missing      []Range         // ranges of lost entries after BaseIndex, in ascending order
	// OnDisk lists the partitions in the checkpoint and the WAL that were not dropped, by topic and partition number.
	OnDisk []PartitionOnDisk
	// UnknownPartitions counts the elements of OnDisk whose topic State lists neither as existing nor as deleted.
	UnknownPartitions int
	StartupReport     *raftlog.Report // the state with which a node would start; nil if it cannot
}

// Range is an inclusive range of Raft indexes.
type Range struct{ First, Last uint64 }

// Count returns the number of indexes in the range.
func (r Range) Count() uint64 { return r.Last - r.First + 1 }

// PartitionOnDisk is a partition as the checkpoint and the WAL describe it.
type PartitionOnDisk struct {
	logstate.Identity
	Epoch int32 // the highest leader epoch in either
}

// ErrNewerRelease means that a newer release wrote part of the state. That part is not damaged, but this release cannot
// interpret it.
var ErrNewerRelease = errors.New("written by a newer release")

// RecoverableState reads what is left of the Raft state and the WAL, and rebuilds as much of the metadata as possible.
// raft/ itself may be missing. It fails with ErrNewerRelease, with ErrNodeStarted, on I/O errors, and if the identity
// is unreadable.
func (d *Dir) RecoverableState() (*RecoverableState, error) {
	id, known := d.readIdentity()
	if !known {
		return nil, fmt.Errorf("%s: the identity of the data directory cannot be read; run %s", d.Path,
			d.command("wal verify").Quoted())
	}
	s, err := d.read(true)
	if errors.Is(err, fs.ErrNotExist) { // raft/ is missing
		s = &raftState{
			&raftlog.Contents{HardStateErr: statefile.ErrMissing, CurrentCopy: -1, Log: &inspector.Inventory{}},
		}
		err = nil
	}
	if err != nil {
		return nil, err
	}
	if err := s.checkReadable(); err != nil {
		return nil, err
	}
	r := &RecoverableState{
		Member: id.MemberID, Node: id.NodeID, Options: d.logOptions(), Term: s.highestTerm(), Synced: s.Log.DurableLSN,
		Commit: s.Commit, Last: s.Last,
	}
	for i := range s.Contents.HardState {
		r.Sequence = max(r.Sequence, s.Contents.HardState[i].Seq)
		r.Commit = max(r.Commit, s.Contents.HardState[i].Commit)
	}
	for i := range s.Heads {
		r.Sequence = max(r.Sequence, s.Heads[i].Sequence)
	}
	if err := r.rebuildState(d, s); err != nil {
		return nil, err
	}
	r.Members = allMembers(r.Conf)
	if r.MetadataLost {
		r.Members = s.addVotedMembers(r.Members)
	}
	onDisk, err := d.partitionsOnDisk(r.MetadataLost)
	if err != nil {
		return nil, err
	}
	r.findHighestIndex(s, onDisk)
	r.findMissingRanges(s)
	image := r.State.Image()
	r.OnDisk = onDisk
	for _, p := range onDisk {
		if image.TopicsByID[p.ID] == nil && image.Deleted[p.ID] == nil {
			r.UnknownPartitions++
		}
	}
	if report, err := s.Report(); err == nil && report.Damage == nil {
		r.StartupReport = report
	}
	return r, d.checkNotStarted()
}

// checkReadable returns an error for state that must not be repaired: files of a newer release, and files that fail
// with I/O errors. Both may be intact.
func (s *raftState) checkReadable() error {
	var newer *statefile.VersionError
	if errors.As(s.HardStateErr, &newer) {
		return fmt.Errorf("HardState: %w: %w", ErrNewerRelease, s.HardStateErr)
	}
	for i := range s.Contents.HardState {
		if c := &s.Contents.HardState[i]; c.State == statefile.IOError {
			return fmt.Errorf("%s: %w", c.Name, c.Err)
		}
	}
	for i := range s.Snapshots {
		switch f := &s.Snapshots[i]; {
		case f.UnknownVersion:
			return fmt.Errorf("snapshot %s: %w: %s", f.Name, ErrNewerRelease, f.Problem)
		case f.ReadFailed:
			return fmt.Errorf("snapshot %s: %s", f.Name, f.Problem)
		}
	}
	for i := range s.Log.Findings {
		switch f := &s.Log.Findings[i]; f.Verdict {
		case finding.UnknownVersion:
			return fmt.Errorf("%s at byte %d: %w", f.File, f.Offset, ErrNewerRelease)
		case finding.IOError:
			return fmt.Errorf("%s at byte %d: %w", f.File, f.Offset, errors.Join(errors.New("I/O error"), f.Err))
		}
	}
	return nil
}

// baseState is a state to which the log can be applied: a snapshot or the bootstrap state.
type baseState struct {
	index uint64
	meta  *metadata.State
	conf  *raftpb.ConfState
	end   uint64 // the last index that the log reaches from here without a gap
}

// rebuildState chooses the base state from which the log reaches farthest, preferring the newest, and applies every
// later intact entry at its own index. It is safe to apply entries after a gap, because the state machine rejects a
// command that depended on a lost one. Without a base state, it starts from empty metadata with this member as the only
// voter.
func (r *RecoverableState) rebuildState(d *Dir, s *raftState) error {
	var best *baseState
	consider := func(c *baseState) {
		c.end = c.index
		for _, e := range s.currentEntries() {
			if e.Index == c.end+1 && e.IsLive() {
				c.end++
			}
		}
		if best == nil || c.end > best.end {
			best = c
		}
	}
	for i := range s.Snapshots {
		f := &s.Snapshots[i]
		if f.Problem != "" {
			continue
		}
		m, err := restoreSnapshot(f)
		if errors.Is(err, metadata.ErrUnsupported) {
			return fmt.Errorf("snapshot %s: %w: %w", f.Name, ErrNewerRelease, err)
		}
		if err == nil && m.Image().Index == f.Index {
			consider(&baseState{index: f.Index, meta: m, conf: f.ConfState})
		}
	}
	if log := s.currentEntries(); len(log) > 0 && log[0].Index == raftlog.BootstrapIndex+1 {
		m := metadata.New()
		m.Apply(raftlog.BootstrapIndex, nil)
		consider(&baseState{
			index: raftlog.BootstrapIndex, meta: m, conf: &raftpb.ConfState{Voters: []uint64{r.Member}},
		})
	}
	if r.MetadataLost = best == nil; r.MetadataLost {
		m := metadata.New()
		m.Apply(raftlog.BootstrapIndex, nil)
		best = &baseState{index: raftlog.BootstrapIndex, meta: m, conf: &raftpb.ConfState{Voters: []uint64{r.Member}}}
	}
	var after []*raftlog.LogEntry
	for _, e := range s.currentEntries() {
		if e.Index > best.index && e.IsLive() {
			after = append(after, e)
		}
	}
	if err := applyEntries(best.meta, after); err != nil {
		return fmt.Errorf("%w: %w", ErrNewerRelease, err)
	}
	conf, err := applyConfChanges(best.conf, after)
	if err != nil {
		return fmt.Errorf("apply the membership changes in the log: %w", err)
	}
	r.BaseIndex, r.State, r.Conf, r.Applied = best.index, best.meta, conf, len(after)
	return nil
}

// addVotedMembers appends the members for which this member has ever voted.
func (s *raftState) addVotedMembers(members []uint64) []uint64 {
	add := func(vote uint64) {
		if vote != 0 && !slices.Contains(members, vote) {
			members = append(members, vote)
		}
	}
	for i := range s.Heads {
		add(s.Heads[i].Vote)
	}
	for i := range s.Contents.HardState {
		add(s.Contents.HardState[i].Vote)
	}
	return members
}

// findHighestIndex sets HighestIndex.
func (r *RecoverableState) findHighestIndex(s *raftState, onDisk []PartitionOnDisk) {
	r.HighestIndex = max(r.Commit, r.Last)
	for i := range s.Snapshots {
		// The index is in the file name, so it is known even for a damaged snapshot.
		r.HighestIndex = max(r.HighestIndex, s.Snapshots[i].Index)
	}
	for i := range s.Log.Findings {
		for _, id := range s.Log.Findings[i].Frames {
			if id.Type == wal.RaftEntry {
				r.HighestIndex = max(r.HighestIndex, uint64(id.First))
				if id.LSN == 0 {
					r.HighestIndex = max(r.HighestIndex, uint64(id.Last))
				}
			}
		}
	}
	for i := range onDisk {
		r.HighestIndex = max(r.HighestIndex, onDisk[i].RaftIndex)
	}
}

// findMissingRanges sets Missing.
func (r *RecoverableState) findMissingRanges(s *raftState) {
	next := r.BaseIndex + 1
	gap := func(to uint64) {
		if to >= next {
			r.Missing = append(r.Missing, Range{next, to})
		}
	}
	for _, e := range s.currentEntries() {
		if e.Index > r.BaseIndex && e.IsLive() {
			gap(e.Index - 1)
			next = e.Index + 1
		}
	}
	gap(r.HighestIndex)
}

// partitionsOnDisk returns the partitions in the checkpoint and the WAL that were not dropped. If the metadata is lost
// and the checkpoint is unreadable, it also scans the partition directories. It does not report WAL damage.
func (d *Dir) partitionsOnDisk(lost bool) ([]PartitionOnDisk, error) {
	type slot struct {
		id     [16]byte
		number int32
	}
	all := map[slot]*PartitionOnDisk{}
	dropped := map[slot]bool{}
	note := func(p logstate.Identity, epoch int32) {
		k := slot{p.ID, p.Partition}
		if all[k] == nil {
			all[k] = &PartitionOnDisk{Identity: p}
		}
		all[k].Epoch = max(all[k].Epoch, epoch)
		if all[k].RaftIndex == 0 {
			all[k].Identity = p
		}
	}
	c, _, err := logstate.LoadCheckpoint(d.FS, d.Root, d.logOptions().DirID)
	if err == nil {
		for i := range c.Partitions {
			note(c.Partitions[i].Identity, c.Partitions[i].Epoch)
		}
	}
	if err != nil && lost {
		if err := d.scanPartitionDirs(note); err != nil {
			return nil, err
		}
	}
	o := inspector.Options{
		FS: d.FS, Dir: filepath.Join(d.Root, datadir.WALDir), DirID: d.logOptions().DirID, Kind: wal.KindWAL,
	}
	_, err = inspector.Inspect(o, func(g *inspector.Group) error {
		for i := range g.Frames {
			f := &g.Frames[i]
			k := slot{f.ID, f.Partition}
			switch known := all[k]; {
			case f.Type == wal.Opened:
				delete(dropped, k)
				note(logstate.Identity{
					Topic: string(f.Payload), ID: f.ID, Partition: f.Partition, RaftIndex: uint64(f.First),
				}, f.Epoch)
			case f.Type == wal.Dropped:
				// Only this replica is gone, for example after a reassignment, which may also bring it back.
				dropped[k] = true
			case known != nil && (f.Type.IsBatch() || f.Type == wal.EpochBegun):
				delete(dropped, k)
				known.Epoch = max(known.Epoch, f.Epoch)
			}
		}
		return nil
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the partitions in the WAL: %w", err)
	}
	// The Opened frame of a partition that no checkpoint lists may have an earlier name.
	if err := d.scanPartitionDirs(func(found logstate.Identity, _ int32) {
		if p := all[slot{found.ID, found.Partition}]; p != nil && ident.IsRename(p.ID, p.Topic, found.Topic) {
			p.Topic = found.Topic
		}
	}); err != nil {
		return nil, err
	}
	var out []PartitionOnDisk
	for k, p := range all {
		if dropped[k] {
			continue
		}
		// Only the partition's directory is known, so assume the lowest index that a command can have.
		if p.RaftIndex == 0 {
			p.RaftIndex = raftlog.BootstrapIndex + 1
		}
		out = append(out, *p)
	}
	slices.SortFunc(out, func(a, b PartitionOnDisk) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), slices.Compare(a.ID[:], b.ID[:]),
			cmp.Compare(a.Partition, b.Partition))
	})
	return out, nil
}

// scanPartitionDirs calls note for each partition directory that has a readable topic ID.
func (d *Dir) scanPartitionDirs(note func(logstate.Identity, int32)) error {
	dir := filepath.Join(d.Root, datadir.TopicsDir)
	infos, err := d.FS.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, info := range infos {
		topic, number, ok := logstate.SplitDirName(info.Name())
		if !ok || !info.IsDir() {
			continue
		}
		if id, err := logdir.ReadTopicID(d.FS, filepath.Join(dir, info.Name())); err == nil {
			note(logstate.Identity{Topic: topic, ID: id, Partition: number}, 0)
		}
	}
	return nil
}
