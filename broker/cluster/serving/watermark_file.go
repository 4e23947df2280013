package serving

import (
	"maps"
	"slices"
	"time"

	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/tick"
)

// watermarkInterval is how often the high watermarks are written, if any has changed.
const watermarkInterval = 500 * time.Millisecond

// WatermarkFile keeps the high watermarks of the replicated partitions in a separate file. A follower never truncates
// below its high watermark on its own, but after a crash the value in the checkpoint may be a minute old.
//
// The file also has the durable LSN of the WAL, which reveals a wal/ that was replaced by an older copy. On a single
// node that is its only entry.
type WatermarkFile struct {
	*node.Env
	life    *node.Lifecycle
	logs    *node.LogTable
	storage *node.Storage
}

// NewWatermarkFile creates the keeper of the file.
func NewWatermarkFile(p *node.Parts) *WatermarkFile {
	return &WatermarkFile{
		Env:     p.Env,
		life:    p.Life,
		logs:    p.Logs,
		storage: p.Storage,
	}
}

// Run keeps the file up to date until the node closes.
func (f *WatermarkFile) Run() {
	w := &watermarkWriter{
		WatermarkFile: f, scan: f.logs.NewScan(), watermarks: map[*partition.Log]datadir.Watermark{},
		offline: StoredWatermarks(f.Dir),
		// After a rollback, the LSN of the previous process must not be taken for another one.
		isStale: datadir.ReadWALWatermark(f.FS, f.Dir.Path(), f.Dir.Identity().DirectoryID) > 0 ||
			datadir.CheckHint(f.FS, f.Dir.Path(), datadir.WatermarksFile) != nil,
	}
	for f.life.Sleep(tick.Until(watermarkInterval)) {
		// Until the node is ready, the logs have not adopted the values in the file.
		if f.life.IsReady() {
			w.update()
		}
	}
	// The last write covers the records since the previous one. A node that has failed writes nothing more.
	if f.life.Err() == nil && (w.hasUpdated || !f.IsClustered()) {
		w.update()
	}
}

// watermarkWriter is the state of WatermarkFile.Run.
type watermarkWriter struct {
	*WatermarkFile
	scan       *node.LogScan
	watermarks map[*partition.Log]datadir.Watermark
	// The entry of an offline replica stays, because it may be the only record of how far the log had reached.
	offline    map[ident.TopicPartition]datadir.Watermark
	lsn        wal.LSN
	isStale    bool
	hasUpdated bool
}

// update writes the file if one of its entries has changed.
func (w *watermarkWriter) update() {
	w.hasUpdated = true
	logs, isComplete := w.scan.Next()
	if isComplete {
		w.isStale = w.isStale || len(w.watermarks) > 0
		clear(w.watermarks)
	}
	for _, l := range logs {
		entry := watermarkOf(l)
		w.isStale = w.isStale || entry != w.watermarks[l]
		if entry.Offset > 0 {
			w.watermarks[l] = entry
		} else {
			delete(w.watermarks, l)
		}
	}
	lsn := w.storage.WAL().Synced()
	if !w.isStale && lsn == w.lsn {
		return
	}
	w.lsn = lsn
	all := slices.AppendSeq(make([]datadir.Watermark, 0, len(w.watermarks)+1), maps.Values(w.watermarks))
	maps.DeleteFunc(w.offline, func(id ident.TopicPartition, _ datadir.Watermark) bool {
		_, isOffline := w.logs.OfflineEntry(id)
		return !isOffline
	})
	all = slices.AppendSeq(all, maps.Values(w.offline))
	// A failed write, as on a full disk, leaves the older file, which is still valid.
	w.isStale = w.Dir.WriteWatermarks(append(all, w.Dir.WALWatermark(uint64(lsn)))) != nil
}

// watermarkOf returns the entry of a log, or the zero value if it needs none.
func watermarkOf(l *partition.Log) datadir.Watermark {
	high, id := l.HighWatermark(), l.Identity()
	if high <= 0 || !l.Config().Replicated {
		return datadir.Watermark{}
	}
	return datadir.Watermark{TopicID: id.ID, Partition: id.Partition, Epoch: l.EpochAt(high - 1), Offset: high}
}

// StoredWatermarks returns the entries of the file by partition.
func StoredWatermarks(dir *datadir.Dir) map[ident.TopicPartition]datadir.Watermark {
	stored := map[ident.TopicPartition]datadir.Watermark{}
	for _, w := range dir.ReadWatermarks() {
		stored[ident.TopicPartition{TopicID: w.TopicID, Partition: w.Partition}] = w
	}
	return stored
}

// Load reads the file, and returns a function that gives the offset up to which a log is known to be committed.
func (f *WatermarkFile) Load() func(*partition.Log) int64 {
	stored := StoredWatermarks(f.Dir)
	return func(l *partition.Log) int64 {
		// The stored value counts only if the log still has that offset, in the same leader epoch.
		w := stored[node.ReplicaID(l)]
		if w.Offset > 0 && w.Epoch >= 0 && w.Offset <= l.Offsets().Synced && l.EpochAt(w.Offset-1) == w.Epoch {
			return max(w.Offset, l.HighWatermark())
		}
		return l.HighWatermark()
	}
}
