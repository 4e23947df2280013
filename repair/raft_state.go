package repair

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
	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/raftdump"
	"chronik.dev/chronik/repair/executor"
)

// RepairRaftState plans the repair of the damaged Raft state of a single-node cluster. The new HardState has a term
// above every term on the disk, no vote, and the highest commit index that the disk proves.
//
// If only the HardState is damaged, the log is kept. Otherwise the log is replaced by a snapshot of the metadata that
// can be recovered, which includes every topic in the checkpoint or the WAL. raft/ may also be missing or belong to a
// different data directory. The plan lists the entries that are lost.
//
// It returns ErrRefused for a member of a multi-node cluster, which could vote twice in one term. If the Raft state is
// intact, and the archive does not show it to be outdated, it changes nothing.
func RepairRaftState(d *Draft) error {
	// The membership is read first, because the next step may remove the raft/ that shows it.
	membership := d.membership()
	if err := d.removeForeignRaft(); err != nil {
		return err
	}
	if err := d.rebuildManifest(datadir.RaftDir, wal.KindRaft); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	dir := &raftdump.Dir{FS: d.FS, Path: d.Path(datadir.RaftDir), Root: d.Dir, SettingsFS: d.base}
	fatal, err := firstFatalFinding(dir)
	if err != nil || (fatal == nil && !d.hasOldMetadata()) {
		return err
	}
	if err := d.refuseRaftChange(membership); err != nil {
		return err
	}
	r, err := dir.RecoverableState()
	if err != nil {
		return err
	}
	if len(r.Members) != 1 || r.Members[0] != r.Member {
		return fmt.Errorf("%w: the members are %s, and this is member %x: in a multi-node cluster, a member with "+
			"damaged Raft state could vote twice in one term and so elect two active controllers; start the node, "+
			"and it rejoins as a learner; if too few other nodes are left, see chronik recover --help",
			executor.ErrRefused, formatMemberIDs(r.Members), r.Member)
	}
	if d.Standalone {
		if err := d.FS.Remove(d.Path(datadir.MemberFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	r.Term = max(r.Term, raftlog.BootstrapTerm)
	// The lost HardState may have held a vote in the highest term, so the node continues in the next one. The commit
	// index cannot exceed the end of the log.
	commit := min(r.Intact.Commit, r.Intact.Last)
	hard := &raftpb.HardState{Term: new(r.Term + 1), Vote: new(uint64(0)), Commit: &commit}
	if fatal != nil {
		d.AddSummary("%s: %s: %s", relativeName(d, fatal.File), fatal.Reason, fatal.Evidence)
	}
	if d.hasOldMetadata() {
		d.AddSummary("raft/ is older than the archive")
		r.Intact.OpenEnded = true
	}
	// If no entry is lost, first try to rewrite only the HardState.
	if r.IsComplete() && r.UnknownPartitions == 0 {
		if err := raftlog.RewriteHardState(r.Options, hard, r.Synced, r.Sequence+1); err != nil {
			return err
		}
		if fatal, err = firstFatalFinding(dir); err != nil {
			return err
		}
		if fatal == nil {
			d.AddSummary(
				"the HardState is rewritten with term %d (the highest found is %d), no vote, commit index %d and "+
					"sequence %d; the log and the snapshots are kept", hard.GetTerm(), r.Term,
				hard.GetCommit(), r.Sequence+1)
			return nil
		}
	}
	// A topic that no entry explains shows that entries are lost, although the log looks complete.
	if r.IsExact() && r.UnknownPartitions > 0 {
		r.Intact.OpenEnded = true
	}
	if err := rebuildRaft(d, dir, r, hard); err != nil {
		return err
	}
	if fatal, err = firstFatalFinding(dir); err == nil && fatal != nil {
		err = fmt.Errorf("%w: the rebuilt state would still be damaged: %s: %s: %s", executor.ErrRefused, fatal.File,
			fatal.Reason, fatal.Evidence)
	}
	return err
}

// firstFatalFinding returns the first finding that prevents startup, or nil if there is none. It returns an error for
// I/O errors and for files of a different release, which must not be repaired.
func firstFatalFinding(dir *raftdump.Dir) (*finding.Finding, error) {
	_, found, err := dir.Verify(true)
	if err != nil {
		return nil, err
	}
	for i := range found {
		switch f := &found[i]; f.Verdict {
		case finding.IOError:
			return nil, fmt.Errorf("%s: %s: no repair can be planned while reads fail with I/O errors", f.File,
				f.Evidence)
		case finding.UnknownVersion:
			return nil, fmt.Errorf("%s: %w: %s", f.File, executor.ErrVersion, f.Evidence)
		case finding.Corrupt:
			if raftdump.PreventsStartup(f) {
				return f, nil
			}
		}
	}
	return nil, nil
}

// removeForeignRaft removes raft/ if all of its contents belong to a different data directory.
func (d *Draft) removeForeignRaft() error {
	foreignID := ""
	if d.DirID == [16]byte{} {
		return nil
	}
	// One state file with this directory's ID is enough to keep raft/.
	for _, base := range []string{datadir.ManifestBase, datadir.HardStateBase} {
		switch owner, hasDirID := statefile.ReadDirectoryID(d.FS, d.Path(datadir.RaftDir, base)); {
		case hasDirID && owner == d.DirID:
			return nil
		case hasDirID:
			foreignID = ident.Hex(owner)
		}
	}
	if foreignID == "" || d.hasOwnSegments(datadir.RaftDir, wal.KindRaft) {
		return nil
	}
	d.AddSummary("raft/ belongs to directory %s, and this directory's own Raft state is missing", foreignID)
	return vfs.RemoveAll(d.FS, d.Path(datadir.RaftDir))
}

// rebuildRaft replaces raft/ with a snapshot of the recoverable metadata. The snapshot has the highest index found
// anywhere on the disk, so that no index is ever reused for a different entry.
func rebuildRaft(d *Draft, dir *raftdump.Dir, r *raftdump.RecoverableState, hard *raftpb.HardState) error {
	loss := r.Intact.Loss(r.Replayed)
	if loss.All {
		d.AddSummary("the metadata is lost, so the former members and brokers are unknown; this plan is correct only " +
			"for a single-node cluster")
		d.AddSummary("do not apply it to a member of a cluster: start that node with its usual settings, and it rejoins")
	}
	skippedIDs := loss.ProducerIDs(r.State.Image(), d.Now)
	newer, err := d.compareWithArchive(r)
	if err != nil {
		return err
	}
	topics, err := d.completeMetadata(r, newer, dir.CountConsumedPartitions(r.OnDisk))
	if err != nil {
		return err
	}
	r.State.SkipProducerIDs(skippedIDs)
	if !loss.IsNothing() {
		loss.ArchivedAt = newer.Time
		r.State.MarkArchive(metadata.RecoveredWriter)
		r.State.MarkArchive(metadata.DepartedMark)
	}
	index := r.State.Image().Index
	data, err := r.State.Snapshot()
	if err != nil {
		return err
	}
	hard.Commit = new(index)
	snap := &raftpb.Snapshot{
		Data: data, Metadata: &raftpb.SnapshotMetadata{
			ConfState: r.Conf, Index: new(index), Term: new(r.Term),
		},
	}
	if err := raftlog.Rebuild(r.Options, snap, hard, r.Sequence+1); err != nil {
		return err
	}
	if err := d.forgetAppliedIndex(); err != nil {
		return err
	}
	from := fmt.Sprintf("the snapshot at index %d", r.BaseIndex)
	switch {
	case r.MetadataLost:
		from = fmt.Sprintf("the topics that are on this disk (%d)", len(topics.All))
	case r.BaseIndex == raftlog.BootstrapIndex:
		from = "the bootstrap state"
	}
	d.AddSummary("raft/ is rebuilt as a snapshot at index %d, from %s and %s; state hash %016x",
		index, from,
		humanize.Count(r.Applied, "later entry"), r.State.Hash())
	d.AddSummary(
		"the HardState is rewritten with term %d (the highest found is %d), no vote, commit index %d and sequence %d",
		hard.GetTerm(), r.Term, index, r.Sequence+1)
	if skippedIDs > 0 {
		d.AddSummary("%d producer IDs are skipped, because the lost entries may have allocated them", skippedIDs)
	}
	return d.addMetadataLoss(loss)
}

// completeMetadata adds to r.State what the partitions, the groups and the archive know of the lost entries.
func (d *Draft) completeMetadata(
	r *raftdump.RecoverableState, newer raftdump.ArchivedMetadata, consumed raftdump.PartitionCounts,
) (*raftdump.RebuiltTopics, error) {
	survived := r.State.Image()
	names, err := newer.AdoptNames(r.State)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", executor.ErrRefused, err)
	}
	partitions := slices.Clone(r.OnDisk)
	for i, p := range partitions {
		partitions[i].Topic = cmp.Or(names[p.ID], p.Topic)
	}
	partitions = append(partitions, d.findArchivedPartitions(r.State.Image(), partitions, newer)...)
	byNode := map[int32][]raftdump.PartitionOnDisk{r.Node: partitions}
	topics, err := raftdump.TopicsFromDisks(r.State.Image(), byNode, consumed)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", executor.ErrRefused, err)
	}
	index := max(r.Intact.Highest, r.AppliedIndex, raftlog.BootstrapIndex, newer.Index)
	for _, p := range partitions {
		index = max(index, p.RaftIndex)
	}
	id, err := datadir.Inspect(d.FS, d.Dir)
	if err != nil {
		return nil, err
	}
	if err := topics.AdoptInto(r.State, index, id.Identity.ClusterID); err != nil {
		return nil, fmt.Errorf("%w: %w; rename or remove the topics manually", executor.ErrRefused, err)
	}
	for _, line := range slices.Concat(topics.Describe(newer), newer.AdoptSettings(r.State, survived)) {
		d.AddSummary("%s", line)
	}
	d.adoptHistories(r.State)
	return topics, nil
}

func formatMemberIDs(ids []uint64) string {
	var out []string
	for _, id := range ids {
		out = append(out, fmt.Sprintf("%x", id))
	}
	if len(out) == 0 {
		return "none"
	}
	return fmt.Sprint(slices.Clip(out))
}

// relativeName returns a path relative to the data directory, for display.
func relativeName(d *Draft, path string) string {
	if rel, err := filepath.Rel(d.Dir, path); err == nil {
		return rel
	}
	return path
}
