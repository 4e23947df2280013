package broker

import (
	"slices"
	"time"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/ident"
)

// watermarkInterval is how often the high watermarks are written, if any has changed.
const watermarkInterval = 500 * time.Millisecond

// watermarkFile keeps the high watermarks of the replicated partitions in a separate file. A follower never truncates
// below its high watermark on its own, but after a crash the value in the checkpoint may be a minute old.
type watermarkFile struct {
	*nodeEnv
	life *lifecycle
	logs *logTable
}

// newWatermarkFile creates the keeper of the file.
func newWatermarkFile(p *sharedParts) *watermarkFile {
	return &watermarkFile{
		nodeEnv: p.nodeEnv,
		life:    p.life,
		logs:    p.logs,
	}
}

// run keeps the file up to date until the node closes.
func (f *watermarkFile) run() {
	if !f.isClustered() {
		return
	}
	var written, current []datadir.Watermark
	for f.life.sleep(watermarkInterval) {
		if !f.life.isReady() {
			continue // the logs have not adopted the values in the file yet
		}
		current = current[:0]
		for _, l := range f.logs.openLogs() {
			if high, id := l.HighWatermark(), l.Identity(); high > 0 && l.Config().Replicated {
				w := datadir.Watermark{
					TopicID: id.ID, Partition: id.Partition, Epoch: l.EpochAt(high - 1), Offset: high,
				}
				current = append(current, w)
			}
		}
		// A failed write, as on a full disk, leaves the older file, which is still valid.
		if !slices.Equal(current, written) && f.dir.WriteWatermarks(current) == nil {
			// The slices are swapped, so that the next round does not overwrite the values that it compares with.
			written, current = current, written
		}
	}
}

// load reads the file, and returns a function that gives the offset up to which a log is known to be committed.
func (f *watermarkFile) load() func(*partition.Log) int64 {
	stored := map[ident.TopicPartition]datadir.Watermark{}
	for _, w := range f.dir.ReadWatermarks() {
		stored[ident.TopicPartition{TopicID: w.TopicID, Partition: w.Partition}] = w
	}
	return func(l *partition.Log) int64 {
		// The stored value counts only if the log still has that offset, in the same leader epoch.
		w := stored[replicaID(l)]
		if w.Offset > 0 && w.Epoch >= 0 && w.Offset <= l.Offsets().Synced && l.EpochAt(w.Offset-1) == w.Epoch {
			return max(w.Offset, l.HighWatermark())
		}
		return l.HighWatermark()
	}
}
