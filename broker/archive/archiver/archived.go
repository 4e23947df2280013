package archiver

import (
	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/ident"
)

// DescribeTopics says for each topic what the newest point and the histories have of the partitions that this node
// leads. It makes no request.
func (a *Archiver) DescribeTopics(topics []*metadata.Topic) []operation.Archived {
	status, whyUnknown := a.Status(), ""
	switch {
	case status.Stopped != "":
		whyUnknown = "the backup has stopped"
	case len(status.Damage) > 0:
		whyUnknown = "the archive has damaged objects"
	case status.Error != "":
		whyUnknown = "the backup is failing"
	case status.Partial != "":
		whyUnknown = "the backup lacks some partitions"
	}
	window := status.Window
	if window == 0 {
		window = a.Config().ArchiveRetention() // no manifest has been read yet
	}
	var newest positions
	a.heads.view(func(head, _ *archive.Catalog) { newest = head.Positions() })
	histories := a.Image().Archive.Histories
	all := make([]operation.Archived, len(topics))
	for i, t := range topics {
		d := &all[i]
		*d = operation.Archived{
			Excluded: !a.isArchived(t), WhyCopyUnknown: whyUnknown, WindowMS: window.Milliseconds(),
			Partitions: len(t.Partitions),
		}
		a.forEachLed(t, func(id ident.TopicPartition, l *partition.Log) {
			// After an unclean election, the archive may have other records at the same offsets.
			s, common := l.ArchiveState(), int64(0)
			a.heads.view(func(head, _ *archive.Catalog) { common, _ = head.CommonEnd(id, t.Index, s.Epochs, s.End) })
			if !archive.IsSameIncarnation(newest[id].GetIncarnation(), t.Index) {
				common = 0
			}
			first := s.Start
			if h, exists := histories[id]; exists {
				first = min(max(h.End, s.Start), s.HighWatermark)
				d.Only += max(0, min(h.End, s.Start)-h.Start)
			}
			has := min(s.HighWatermark, newest[id].GetEnd(), common) - max(first, newest[id].GetStart())
			d.Led++
			d.Lacks += s.HighWatermark - first - max(has, 0)
		})
	}
	return all
}
