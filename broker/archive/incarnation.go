package archive

import (
	"context"

	"chronik.dev/chronik/broker/archive/archivepb"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/internal/ident"
)

// A mirrored topic that is deleted and copied again has the same ID, and can have other records at the same offsets and
// leader epochs. Each copy is an incarnation, which is identified by the Raft index at which the topic was created.

// discardedIncarnation marks a log that no topic may continue. No link creates a topic in the first Raft entry.
const discardedIncarnation = 1

// IsSameIncarnation reports whether two incarnations are equal, or one of them is not recorded.
func IsSameIncarnation(a, b uint64) bool { return a == b || a == 0 || b == 0 }

// incarnationOf returns the incarnation of a partition's current log, or 0.
func incarnationOf(p *archivepb.Partition) uint64 {
	if len(p.GetCurrent()) == 0 {
		return 0
	}
	return p.Current[0].Incarnation
}

// uploadedIncarnation returns the incarnation of a partition's unfinished base, or else that of its current log.
func uploadedIncarnation(p *archivepb.Partition) uint64 {
	if p.GetBase() != nil {
		return p.Base.Incarnation
	}
	return incarnationOf(p)
}

// isSuperseded reports whether all uploads of a partition precede an incarnation.
func isSuperseded(p *archivepb.Partition, incarnation uint64) bool {
	return incarnationOf(p) != 0 && max(incarnationOf(p), uploadedIncarnation(p)) < incarnation
}

// entryOf returns the entry of a partition, or nil if its current log is that of another incarnation.
func (c *Catalog) entryOf(id ident.TopicPartition, incarnation uint64) *archivepb.Partition {
	if c.HasOtherIncarnation(id, incarnation) {
		return nil
	}
	return c.partitions[id]
}

// HasOtherIncarnation reports whether the current log of a partition is that of another incarnation.
func (c *Catalog) HasOtherIncarnation(id ident.TopicPartition, incarnation uint64) bool {
	return !IsSameIncarnation(incarnationOf(c.partitions[id]), incarnation)
}

func topicsByID(metadata *metapb.Snapshot) map[[16]byte]*metapb.Topic {
	topics := map[[16]byte]*metapb.Topic{}
	for _, t := range metadata.GetTopics() {
		topics[(&archivepb.Key{TopicId: t.Id}).ID().TopicID] = t
	}
	return topics
}

// IdentifyLogs records the incarnation of the current logs that have none: those that a restore has revived, and those
// of earlier releases. current is the metadata of the cluster. A writer calls it before it adds uploads or points.
//
// A log belongs to the topic that had its ID at the log's first point. If an earlier release has continued the log with
// a later copy, the partition therefore gets a new base.
func (d *Draft) IdentifyLogs(ctx context.Context, s store.Store, current *metapb.Snapshot) error {
	topics := topicsByID(current)
	found := map[ident.TopicPartition]uint64{}
	firstPoints := map[ident.TopicPartition]uint64{} // of the logs whose topic may be a later copy
	for id, p := range d.partitions {
		if len(p.Current) == 0 || incarnationOf(p) != 0 {
			continue
		}
		// This default applies if no point shows the topic.
		t := topics[id.TopicID]
		found[id] = discardedIncarnation
		if t != nil && t.Mirror == nil {
			found[id] = t.Index
		}
		if t.GetFedBelow() > 0 && p.Current[0].FirstPoint <= d.newestPoint() {
			firstPoints[id] = p.Current[0].FirstPoint
		}
	}
	for i, version := range d.state.Metadata {
		var archived map[[16]byte]*metapb.Topic
		for id, first := range firstPoints {
			if first > d.pointsOfMetadata(i).Last {
				continue
			}
			if archived == nil {
				metadata, err := GetMetadata(ctx, s, version.Object)
				if err != nil && !IsDamage(err) {
					return err
				}
				archived = topicsByID(metadata)
			}
			if t := archived[id.TopicID]; t != nil {
				found[id] = t.Index
				delete(firstPoints, id)
			}
		}
	}
	for _, id := range sortedIDs(found) {
		d.setIncarnation(id, found[id])
	}
	return nil
}

// setIncarnation records the incarnation of a current log that has none.
func (d *Draft) setIncarnation(id ident.TopicPartition, incarnation uint64) {
	p := d.partitions[id]
	end := rangeOf(p.Current).End
	d.record(&archivepb.Change{Change: &archivepb.Change_Extend{Extend: &archivepb.Extension{
		Key: p.Key, LeaderEpoch: p.UploaderEpoch, Span: &archivepb.Span{First: end, End: end, Incarnation: incarnation},
	}}})
}

// pointsOfMetadata returns the points in the window that use the metadata object with index i.
func (c *Catalog) pointsOfMetadata(i int) PointRange {
	versions := c.state.Metadata
	points := PointRange{max(versions[i].FirstPoint, c.state.Intervals[0].FirstPoint), c.newestPoint()}
	if i+1 < len(versions) {
		points.Last = versions[i+1].FirstPoint - 1
	}
	return points
}
