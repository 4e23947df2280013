package broker

import (
	"strings"

	"chronik.dev/chronik/broker/api/archivereport"
	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/internal/ident"
)

// These limit the size of a report, which is part of every DescribeLogDirs response.
const (
	maxReportedGaps  = 5
	maxReportedNames = 10
)

// ArchiveReport returns the state of the archive for the admin endpoint and the command line, or nil if this node has
// no archive. It waits for nothing.
func (b *Broker) ArchiveReport() *archivereport.Report {
	s, ok := b.ArchiveStatus()
	if !ok {
		return nil
	}
	r := &archivereport.Report{
		KeyFile: b.env.Static.ArchiveKeyFile(), LagSeconds: s.Lag.Seconds(), Writer: s.Writer, Manifest: s.Head,
		Error: s.Error, Partial: s.Partial, Stopped: s.Stopped, Gaps: s.Gaps, OpenGaps: s.OpenGaps,
		IsWriter: s.IsWriter, PendingBases: s.PendingBases, Requests: map[string]archivereport.Usage{},
		Excluded: s.Excluded, Unfollowed: b.archiver.Unfollowed(b.Image()).List(maxReportedNames),
	}
	r.FullCheck = s.FullCheck
	// The URL is valid unless a test has supplied the store.
	if location, err := store.ParseURL(b.env.Static.ArchiveURL()); err == nil {
		r.URL = location.String()
	}
	if s.SummaryHead > 0 {
		r.Catalog = s.Summary.Report(s.SummaryHead, maxReportedGaps)
		b.archiver.ViewCatalogs(func(c, _ *archive.Catalog) { r.Catalog.History = c.ReportHistory() })
	}
	for _, op := range store.Operations {
		r.Requests[strings.ToLower(string(op))] = archivereport.Usage(s.Requests.Usage(op))
	}
	return r
}

// describeHistory describes the history of a replica with the given local start.
func (b *Broker) describeHistory(id ident.TopicPartition, h metadata.History, localStart int64) *operation.History {
	described := &operation.History{LocalStart: max(localStart, h.Start), End: h.End}
	index, _ := b.archiver.HistoryIndex(id) // after an error, it has no packs
	offsets := archive.Range{First: h.Start, End: localStart}
	if len(index.Holes(offsets)) == 0 {
		described.ArchiveOnlyBytes = new(index.Bytes(offsets))
	}
	return described
}
