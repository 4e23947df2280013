package walinspect

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/cluster/raftlog"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/refill"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/recovery"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/raftdump"
)

// Files that were replaced by an earlier version of themselves agree with each other. In a cluster, the other nodes
// reveal that, unless they have crashed too. A partition with one replica then has only the archive.

const (
	storeProbeTimeout = 3 * time.Second // for the first response of the store
	comparisonTimeout = time.Minute
)

// Rollback is what the archive has beyond the files of a node.
type Rollback struct {
	Logs []ShortLog // sorted by name
	// HasOldMetadata means that the archive has manifests that the metadata does not know.
	HasOldMetadata bool
	// IsAhead is the result of archive.IsAhead for the metadata of this node. A member may only have been stopped.
	IsAhead bool
	// IsForked is that of archive.Archive. No plan can then use the later records.
	IsForked bool
	// OnlyReplicas has the partitions that are assigned to a member alone. It is nil for a single node.
	OnlyReplicas map[ident.TopicPartition]bool
}

// IsProven reports whether the files have gone back in time, whatever other nodes have. r may be nil.
func (r *Rollback) IsProven() bool {
	return r != nil && (len(r.Logs) > 0 || (r.IsAhead && r.HasOldMetadata))
}

// ShortLog is a log that the archive continues.
type ShortLog struct {
	ident.PartitionName
	End, ArchivedEnd int64
}

// FindRollback compares the metadata, and the logs that no other node has, with the catalog of the archive. It leaves
// out a log whose damage explains why it is short. The result may be nil. An error means that the archive could not be
// read.
func FindRollback(
	fsys vfs.FS, dir string, dirID [16]byte, m *raftdump.Membership, openStore func() (store.Store, error),
) (*Rollback, error) {
	nodeID, only := m.ListOnlyReplicas()
	image := readIntactMetadata(fsys, dir, dirID)
	if image == nil || image.ClusterID == "" || image.Archive.IsAbandoned {
		return nil, nil
	}
	s, err := openStore()
	if s == nil && err == nil && image.Archive.Head != "" {
		return nil, errors.New("name it with --archive URL")
	}
	if s == nil || err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), comparisonTimeout)
	defer cancel()
	if err := probeStore(ctx, s); err != nil {
		return nil, err
	}
	a, err := archive.OpenOwnBranch(ctx, s, image)
	if a == nil {
		return nil, err
	}
	head, _, _ := archive.ParseManifestName(image.Archive.Head)
	r := &Rollback{HasOldMetadata: !m.Member && a.Number() > head} // a cluster continues without a stopped member
	r.IsAhead = archive.IsAhead(image.Archive, a.Head().GetName())
	r.IsForked = a.IsForked && !image.Archive.HasDeparted
	if m.Member && len(only) == 0 {
		return r, nil
	}
	if m.Member {
		r.OnlyReplicas = maps.Clone(only)
		if err := updateOnlyReplicas(ctx, a, nodeID, r.OnlyReplicas); err != nil {
			return nil, err
		}
	}
	states, report, err := ReadRecoveredStates(fsys, dir, dirID)
	if isExplained := err != nil || (mayHaveLostFrames(report) && !r.HasOldMetadata); isExplained {
		return nil, nil
	}
	c := &archiveComparison{
		Rollback: r, archive: a, image: image, states: states, sources: refill.NewSources(a, fsys, dir),
		ownOnlyReplicas: only,
	}
	if err := errors.Join(c.compareLogs(ctx, report), c.findNewPartitions(ctx)); err != nil {
		return nil, err
	}
	slices.SortFunc(r.Logs, func(a, b ShortLog) int { return a.Compare(b.PartitionName) })
	return r, nil
}

// updateOnlyReplicas applies the archive's newest metadata to the partitions that are assigned to a node alone. Other
// nodes may have continued some of them while this one was stopped. A node that has gone back in time may also lack
// the later assignments.
func updateOnlyReplicas(
	ctx context.Context, a *archive.Archive, nodeID int32, only map[ident.TopicPartition]bool,
) error {
	newest, err := a.GetNewestMetadata(ctx)
	for _, t := range newest.GetTopics() {
		if len(t.Id) != 16 {
			continue
		}
		for index, p := range t.Partitions {
			id := ident.TopicPartition{TopicID: [16]byte(t.Id), Partition: int32(index)}
			if slices.Equal(p.Replicas, []int32{nodeID}) {
				only[id] = true
			} else {
				delete(only, id)
			}
		}
	}
	return err
}

// readIntactMetadata returns nil if the Raft state is damaged.
func readIntactMetadata(fsys vfs.FS, dir string, dirID [16]byte) *metadata.Image {
	o := raftlog.Options{FS: fsys, Dir: filepath.Join(dir, datadir.RaftDir), DirID: dirID, Buffered: true}
	startup, err := raftdump.ReadStartup(o)
	if err != nil {
		return nil
	}
	replayed, err := startup.Replay(startup.Report.Last)
	if err != nil {
		return nil
	}
	return replayed.State.Image()
}

// probeStore fails soon if the store does not respond. Reading a large catalog may take much longer.
func probeStore(ctx context.Context, s store.Store) error {
	ctx, cancel := context.WithTimeout(ctx, storeProbeTimeout)
	defer cancel()
	_, err := archive.NewestManifests(ctx, s)
	return err
}

// mayHaveLostFrames reports whether the WAL has damage after which a startup or a repair asks the archive anyway.
func mayHaveLostFrames(report *recovery.Report) bool {
	return slices.ContainsFunc(report.Findings, func(f recovery.WALFinding) bool {
		return f.Verdict == finding.Ambiguous || (f.Verdict == finding.Corrupt && !report.IsRecoverable())
	})
}

// archiveComparison holds the state of one call of FindRollback.
type archiveComparison struct {
	*Rollback
	archive *archive.Archive
	image   *metadata.Image
	states  map[ident.TopicPartition]logstate.State
	sources *refill.Sources
	// ownOnlyReplicas is OnlyReplicas according to the node's metadata.
	ownOnlyReplicas map[ident.TopicPartition]bool
}

// isCompared reports whether a short log proves a rollback. The archive alone does not show that a member has had a
// partition, because it records the target of a reassignment that has not finished.
func (c *archiveComparison) isCompared(id ident.TopicPartition) bool {
	return c.OnlyReplicas == nil || (c.OnlyReplicas[id] && c.ownOnlyReplicas[id])
}

// compareLogs adds the short logs among the partitions of the metadata, unless their damage is already known.
func (c *archiveComparison) compareLogs(ctx context.Context, report *recovery.Report) error {
	isDamaged := map[string]bool{}
	for i := range report.Partitions {
		p := &report.Partitions[i]
		isDamaged[p.Name()] = p.Status == recovery.Offline || p.Code == finding.TailTruncated
	}
	for _, t := range c.image.TopicsByID {
		for index := range int32(len(t.Partitions)) {
			id := ident.TopicPartition{TopicID: t.ID, Partition: index}
			if !c.isCompared(id) || isDamaged[logstate.DirName(t.Name, index)] {
				continue
			}
			archivedEnd, err := c.sources.FindArchivedEnd(ctx, c.image, t, index, c.states[id])
			if err != nil {
				return err
			}
			if archivedEnd > 0 {
				name := ident.PartitionName{Topic: t.Name, Partition: index}
				c.Logs = append(c.Logs, ShortLog{name, c.states[id].End, archivedEnd})
			}
		}
	}
	return nil
}

// findNewPartitions adds the archived partitions that were created after the last entry of the metadata.
func (c *archiveComparison) findNewPartitions(ctx context.Context) error {
	if !c.HasOldMetadata {
		return nil
	}
	newest, err := c.archive.GetNewestMetadata(ctx)
	if err != nil {
		return err
	}
	for _, t := range newest.GetTopics() {
		for index, p := range t.Partitions {
			created := max(t.Index, p.Index)
			if len(t.Id) != 16 || created <= c.image.Index {
				continue
			}
			id := ident.TopicPartition{TopicID: [16]byte(t.Id), Partition: int32(index)}
			// A repair that has rebuilt the metadata has guessed the indexes.
			known := c.image.TopicsByID[id.TopicID]
			if _, isOnDisk := c.states[id]; isOnDisk || (known != nil && index < len(known.Partitions)) {
				continue
			}
			if e := c.archive.Extent(id, 0); e.End > e.First {
				name := ident.PartitionName{Topic: t.Name, Partition: id.Partition}
				c.Logs = append(c.Logs, ShortLog{name, 0, e.End})
			}
		}
	}
	return nil
}

// verifyAgainstArchive reports the logs of a stopped node that only the archive continues, and notes history.
func (v *verifier) verifyAgainstArchive() error {
	t := v.t
	if v.level != Fast {
		v.noteHistory()
	}
	if t.openArchive == nil || t.Live || v.level == Fast || v.neverBootstrapped {
		return nil
	}
	rollback, err := FindRollback(t.Disk, t.Root, t.DirID, t.Membership(), t.openArchive)
	// If the files are damaged, the count of the loss names the archive.
	if err != nil && v.sum.Verdict.Rank() <= finding.Torn.Rank() {
		v.sum.Notes = append(v.sum.Notes, fmt.Sprintf("the files were not compared with the archive: %v", err))
	}
	if rollback == nil {
		return nil
	}
	var found []finding.Finding
	switch {
	case len(rollback.Logs) > 0:
	case rollback.IsProven():
		found = append(found, finding.Finding{
			Code: finding.RolledBack, Verdict: finding.Corrupt, Record: "partition", File: datadir.TopicsDir,
			Evidence: "the archive has manifests that the metadata does not know", Next: t.RecoverCommand(),
		})
	case rollback.IsAhead || rollback.IsForked:
		v.sum.Notes = append(v.sum.Notes, "the archive is ahead of this directory, as it is when other nodes have kept "+
			"running; if all have gone back in time, they wait after their startup until you run 'chronik recover'")
	}
	for _, l := range rollback.Logs {
		found = append(found, finding.Finding{
			Code: finding.RolledBack, Verdict: finding.Corrupt, Record: "partition",
			File:  filepath.Join(datadir.TopicsDir, logstate.DirName(l.Topic, l.Partition)),
			Topic: l.Topic, Partition: new(l.Partition), FirstOffset: new(l.End), LastOffset: new(l.ArchivedEnd - 1),
			Evidence: fmt.Sprintf("it ends at offset %d, and the archive at %d", l.End, l.ArchivedEnd),
			Next:     t.RecoverCommand(),
		})
	}
	return v.reportUnlessNodeStarted(found)
}
