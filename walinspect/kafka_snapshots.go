package walinspect

import (
	"fmt"
	"io/fs"
	"path/filepath"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/segment"
	kafkadir "chronik.dev/chronik/walinspect/kafka/logdir"
)

// verifyKraftSnapshots verifies the KRaft snapshots, and checks that one of them covers the offsets before the first
// segment of the metadata log.
func (v *verifier) verifyKraftSnapshots(p *partitionCheck, entries []fs.FileInfo) {
	newest := int64(-1)
	for _, e := range entries {
		if end, ok := kafkadir.ParseSnapshotName(e.Name()); ok {
			newest = end // the entries are sorted
			v.verifyKraftSnapshot(p, e.Name())
		}
	}
	bases, err := v.t.listSegments(p.dir)
	if err != nil || len(bases) == 0 || bases[0] <= max(newest, 0) {
		return
	}
	v.report(finding.Finding{Code: finding.LogMissing, Verdict: finding.Corrupt,
		File: v.t.rel(filepath.Join(p.dir, segment.Log.Name(0))), Record: "metadata snapshot", Topic: p.topic,
		Partition: &p.number,
		Evidence: fmt.Sprintf("the metadata log begins at offset %d, and no snapshot covers the offsets before it",
			bases[0])})
}

// verifyKraftSnapshot verifies one snapshot. Kafka gives a snapshot its final name only after writing and fsyncing all
// of it, so any defect is corruption and not an interrupted write.
func (v *verifier) verifyKraftSnapshot(p *partitionCheck, name string) {
	view := &readOnlyFS{FS: v.t.fs.FS}
	view.alias(filepath.Join(p.dir, name), segment.Log.Name(0))
	_, err := segment.Verify(view, p.dir, 0, segment.VerifyOptions{
		Size: -1, Kafka: true, Deep: v.level == Deep, DecompressLimit: maxRecords,
	}, func(f finding.Finding) {
		if f.File != segment.Log.Name(0) {
			return
		}
		if f.Verdict != finding.IOError {
			f.Verdict = finding.Corrupt
		}
		f.File = v.t.rel(filepath.Join(p.dir, name))
		f.Record = "metadata snapshot"
		f.Topic = p.topic
		f.Partition = &p.number
		f.FirstOffset, f.LastOffset = nil, nil // these offsets are internal to the snapshot
		f.Evidence += "; Apache Kafka cannot load its metadata from it"
		v.report(f)
	})
	if err != nil {
		v.report(v.t.unreadableFinding(filepath.Join(p.dir, name), "metadata snapshot", err))
	}
}
