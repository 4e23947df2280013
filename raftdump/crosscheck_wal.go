package raftdump

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/broker/storage/wal/inspector"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
)

// partitionRef is a location in the checkpoint or the WAL that refers to a partition and to the Raft index that created
// it.
type partitionRef struct {
	at finding.Finding
	id logstate.Identity
}

// checkAgainstWAL checks that the Raft log explains every partition in the checkpoint and, if deep is set, in the WAL.
// A Raft index past the end of the log, or a topic that the log neither creates nor deletes, means that raft/ is older
// than wal/.
func (v *verifier) checkAgainstWAL(deep bool) error {
	image := v.image
	opened := v.checkpointPartitions()
	for i := range opened {
		v.checkPartitionRef(opened[i].at, opened[i].id, image)
	}
	if !deep {
		return nil
	}
	dropped := map[ident.TopicPartition]bool{}
	o := inspector.Options{
		FS: v.d.FS, Dir: filepath.Join(v.d.Root, datadir.WALDir), DirID: v.d.logOptions().DirID, Kind: wal.KindWAL,
	}
	_, err := inspector.Inspect(o, func(g *inspector.Group) error {
		for i := range g.Frames {
			x := &g.Frames[i]
			if x.Type != wal.Opened && x.Type != wal.Dropped {
				continue
			}
			at := finding.Finding{
				File: g.File, Offset: g.Offset, Length: g.Size, Record: fmt.Sprintf("%s frame at LSN %d", x.Type,
					x.LSN),
			}
			id := logstate.Identity{
				Topic: string(x.Payload), ID: x.ID, Partition: x.Partition, RaftIndex: uint64(x.First),
			}
			dropped[ident.TopicPartition{TopicID: x.ID, Partition: x.Partition}] = x.Type == wal.Dropped
			if x.Type == wal.Dropped {
				v.checkPartitionRef(at, id, nil)
				continue
			}
			v.checkPartitionRef(at, id, image)
			opened = append(opened, partitionRef{at, id})
		}
		return nil
	})
	// Package walinspect reports a missing or damaged WAL.
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read the Raft indexes in the WAL: %w", err)
	}
	for i := range opened {
		p := &opened[i]
		if image != nil && !dropped[ident.TopicPartition{TopicID: p.id.ID, Partition: p.id.Partition}] &&
			image.TopicsByID[p.id.ID] == nil && image.Deleted[p.id.ID] == nil && p.id.RaftIndex <= v.s.Last {
			v.reportOrphanPartition(p, image)
		}
	}
	return nil
}

// checkpointPartitions returns the partitions in the checkpoint, except for offline ones. Package walinspect reports a
// damaged checkpoint.
func (v *verifier) checkpointPartitions() []partitionRef {
	c, f, err := logstate.LoadCheckpoint(v.d.FS, v.d.Root, v.d.logOptions().DirID)
	if err != nil {
		return nil
	}
	var out []partitionRef
	name := f.Copies()[0].Name
	for i := range c.Partitions {
		if p := &c.Partitions[i]; p.ParkedLSN == 0 {
			out = append(out, partitionRef{
				finding.Finding{File: name, Length: v.d.fileSize(name), Record: "checkpoint of " + p.Dir}, p.Identity,
			})
		}
	}
	return out
}

// checkPartitionRef checks that the log reaches the Raft index that created a partition. If known is not nil, it also
// checks that the metadata agrees about the partition. f is the location of the reference.
func (v *verifier) checkPartitionRef(f finding.Finding, id logstate.Identity, known *metadata.Image) {
	f.Verdict = finding.Corrupt
	f.Next = v.d.hardStateCommand()
	if id.RaftIndex > v.s.Last {
		f.Code = finding.RaftWALAhead
		f.Index = id.RaftIndex
		f.LossSummary = fmt.Sprintf("at least entries %d to %d", v.s.Last+1, id.RaftIndex)
		f.Evidence = fmt.Sprintf(
			"it depends on Raft index %d, but the Raft log ends at %d: %s/ is older than the data that depends on it",
			id.RaftIndex, v.s.Last, datadir.RaftDir)
		v.report(f)
		return
	}
	if known == nil || known.TopicsByID[id.ID] == nil || id.RaftIndex == 0 {
		return // the topic was deleted, or the index is unknown
	}
	t := known.TopicsByID[id.ID]
	switch {
	case t.FedBelow > 0 && id.RaftIndex < t.Index:
		return // an earlier copy of a mirrored topic, which was deleted and copied again under the same ID
	case t.Name != id.Topic && t.Hidden == nil && t.RevealedMS == 0 && !ident.IsRename(t.ID, id.Topic, t.Name):
		f.Evidence = fmt.Sprintf("it has topic ID %x as %q, but the metadata has it as %q", id.ID, id.Topic, t.Name)
	case int(id.Partition) >= len(t.Partitions):
		f.Evidence = fmt.Sprintf("it has partition %d of %s, but the metadata has only %s", id.Partition,
			id.Topic, humanize.Count(len(t.Partitions), "partition"))
	case t.Partitions[id.Partition].Index != id.RaftIndex:
		f.Evidence = fmt.Sprintf("it says that Raft index %d created %s-%d, but the metadata says index %d",
			id.RaftIndex, id.Topic, id.Partition, t.Partitions[id.Partition].Index)
	default:
		return
	}
	f.Code, f.Index = finding.RaftWALPartition, id.RaftIndex
	v.report(f)
}

// reportOrphanPartition reports a partition that the WAL has not dropped and whose topic the metadata lists neither as
// existing nor as deleted. This cannot happen normally, because a deleted topic stays in the metadata until every
// replica has written the drop to its WAL.
func (v *verifier) reportOrphanPartition(p *partitionRef, image *metadata.Image) {
	f := p.at
	f.Code = finding.RaftWALPartition
	f.Verdict = finding.Corrupt
	f.Index = p.id.RaftIndex
	f.Next = v.d.hardStateCommand()
	f.LossSummary = fmt.Sprintf("the metadata of topic %s", p.id.Topic)
	f.Evidence = fmt.Sprintf("Raft index %d created %s-%d, but the metadata up to index %d has neither the topic nor "+
		"its deletion: %s/ does not match this data",
		p.id.RaftIndex, p.id.Topic, p.id.Partition, image.Index, datadir.RaftDir)
	v.report(f)
}
