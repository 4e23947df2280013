package metadata

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/internal/ident"
)

// Archive is what the cluster has agreed on about its archive.
type Archive struct {
	Head       string // the name of the newest manifest; empty if there is none
	HeadSHA256 []byte
	WriterNode int32 // that runs the current writer, or -1

	// These fields say what the cluster knows about the manifests after its head, and end with that head.

	// Writers are the IDs of the writers that may have written such a manifest. The last one is the current.
	Writers []string
	// HasDeparted means that the cluster has continued from its head regardless of later manifests: after a recovery,
	// or because it has served while the store did not confirm that head.
	HasDeparted bool
	// IsAbandoned means that an operator has gone back on purpose, so that no record after the head may return.
	IsAbandoned bool

	wasFoundAhead   bool     // by a starting node
	isWriterDeposed bool     // a mark has followed the last writer
	entries         []string // below metapb.StateFormat: the writers and the marks, in their order

	// Gaps has the offsets below which retention and compaction do not wait for the archive.
	Gaps     map[ident.TopicPartition]int64
	GapCount uint64 // of all AddArchiveGaps commands

	Histories map[ident.TopicPartition]History
	// Undeletes has the offsets from which the leaders are bringing deleted records back.
	Undeletes map[ident.TopicPartition]int64
	// EndedHistories has the histories whose end no manifest records yet. The value is true if the topic was purged.
	EndedHistories map[ident.TopicPartition]bool
}

const (
	maxArchiveWriters = 256
	maxArchiveName    = 255
	maxArchiveGaps    = 1_000_000
)

// noArchive is the state of a cluster that has never had an archive.
var noArchive = &Archive{WriterNode: -1}

// Writer returns the ID of the only writer that may commit a head, or "".
func (a *Archive) Writer() string {
	if len(a.Writers) == 0 || a.isWriterDeposed {
		return ""
	}
	return a.Writers[len(a.Writers)-1]
}

// IsRolledBack reports whether the nodes have found at their startup that the archive is ahead, and have not served
// since.
func (a *Archive) IsRolledBack() bool { return a.wasFoundAhead && !a.HasDeparted }

// FollowsHead reports whether the cluster has a head, and has not departed from it. Only then can later manifests show
// a rollback.
func (a *Archive) FollowsHead() bool { return a.Head != "" && !a.HasDeparted }

// MayHaveForked reports whether the cluster has served from its head without knowing the later manifests. They may then
// have other records at the same offsets and leader epochs. After a recovery, they continue the logs instead.
func (a *Archive) MayHaveForked() bool {
	return a.Head != "" && a.HasDeparted && !slices.Contains(a.Writers, RecoveredWriter)
}

// changeArchive returns a copy of the archive's state that the command may modify. Its maps and slices are shared.
func (e *edit) changeArchive() *Archive {
	e.Archive = new(*e.Archive)
	return e.Archive
}

func (e *edit) beginArchiveWriter(c *metapb.BeginArchiveWriter) Result {
	if c.Writer == "" || len(c.Writer) > maxArchiveName {
		return rejectedResult(metapb.Verdict_INVALID_COMMAND, "archive writer with an ID of %d bytes", len(c.Writer))
	}
	a := e.changeArchive()
	a.addEntry(c.Writer, e.Format)
	a.WriterNode = c.NodeId
	return Result{}
}

// appendWriter returns a copy of a list with one more ID.
func appendWriter(ids []string, id string) []string {
	ids = append(slices.Clone(ids), id)
	// The oldest writer stays, because it is the most likely one to have written a manifest before an outage.
	if len(ids) > maxArchiveWriters {
		ids = slices.Delete(ids, 1, 2)
	}
	return ids
}

func (e *edit) setArchiveHead(c *metapb.SetArchiveHead) Result {
	switch {
	case c.Head == "" || len(c.Head) > maxArchiveName || len(c.Sha256) != 32:
		return rejectedResult(metapb.Verdict_INVALID_COMMAND, "archive head without a name or a SHA-256")
	case !c.Adopt && (c.Writer == "" || c.Writer != e.Archive.Writer()):
		return rejectedResult(metapb.Verdict_CONFLICT, "the archive has another writer")
	}
	a := e.changeArchive()
	a.Head, a.HeadSHA256 = c.Head, c.Sha256
	a.setEntries([]string{c.Writer}, e.Format)
	if c.Adopt {
		a.setEntries(nil, e.Format) // the current writer's draft follows another head
	}
	if len(c.ClosedGaps) > 0 {
		a.Gaps = maps.Clone(a.Gaps)
	}
	for _, gap := range c.ClosedGaps {
		// A gap that has grown since the writer saw it stays open.
		if id := partitionOf(gap); a.Gaps[id] <= gap.End {
			delete(a.Gaps, id)
		}
	}
	return Result{}
}

func (e *edit) addArchiveGaps(c *metapb.AddArchiveGaps) Result {
	a := e.changeArchive()
	a.Gaps, a.GapCount = decodeGaps(a.Gaps, c.Gaps), a.GapCount+1
	maps.DeleteFunc(a.Gaps, func(id ident.TopicPartition, _ int64) bool { return e.TopicsByID[id.TopicID] == nil })
	if len(a.Gaps) > maxArchiveGaps {
		return rejectedResult(metapb.Verdict_LIMIT_EXCEEDED, "the archive has more than %d gaps", maxArchiveGaps)
	}
	return Result{}
}

// decodeGaps returns a copy of known with more gaps.
func decodeGaps(known map[ident.TopicPartition]int64, more []*metapb.ArchiveGap) map[ident.TopicPartition]int64 {
	gaps := make(map[ident.TopicPartition]int64, len(known)+len(more))
	maps.Copy(gaps, known)
	for _, gap := range more {
		gaps[partitionOf(gap)] = max(gaps[partitionOf(gap)], gap.End)
	}
	return gaps
}

func encodeArchive(a *Archive, format uint32) *metapb.Archive {
	if a == noArchive {
		return nil
	}
	p := &metapb.Archive{
		Head: a.Head, Sha256: a.HeadSHA256, Writers: a.entries, WriterNode: a.WriterNode, GapCount: a.GapCount,
	}
	if format >= metapb.StateFormat {
		p.Writers, p.WriterDeposed = a.Writers, a.isWriterDeposed
		p.RolledBack, p.Departed, p.Abandoned = a.wasFoundAhead, a.HasDeparted, a.IsAbandoned
	}
	for id, end := range a.Gaps {
		p.Gaps = append(p.Gaps, &metapb.ArchiveGap{TopicId: id.TopicID[:], Partition: uint32(id.Partition), End: end})
	}
	slices.SortFunc(p.Gaps, func(x, y *metapb.ArchiveGap) int {
		return cmp.Or(bytes.Compare(x.TopicId, y.TopicId), cmp.Compare(x.Partition, y.Partition))
	})
	encodeHistories(a, p)
	return p
}

func decodeArchive(p *metapb.Archive, format uint32) *Archive {
	if p == nil {
		return noArchive
	}
	a := &Archive{
		Head: p.Head, HeadSHA256: p.Sha256, WriterNode: p.WriterNode,
		Gaps: decodeGaps(nil, p.Gaps), GapCount: p.GapCount,
	}
	a.setEntries(p.Writers, format)
	if format >= metapb.StateFormat {
		a.isWriterDeposed = p.WriterDeposed
		a.wasFoundAhead, a.HasDeparted, a.IsAbandoned = p.RolledBack, p.Departed, p.Abandoned
	}
	decodeHistories(a, p)
	return a
}
