package takeover

import (
	"cmp"
	"io/fs"
	"path/filepath"
	"slices"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/kafkadir"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/broker/storage/volume"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/walinspect"
)

// kafkaFiles are the names at the top of a log directory that are Kafka's, apart from the partitions.
var kafkaFiles = []string{
	kafkadir.MetaFile, kafkadir.LockFile, kafkadir.CleanShutdownFile, kafkadir.RecoveryPointsFile,
	kafkadir.HighWatermarksFile, kafkadir.LogStartsFile, kafkadir.CleanerOffsetsFile, kafkadir.BootstrapFile,
	kafkadir.RemoteIndexDir,
}

// Release deletes the files of Apache Kafka from a directory that was taken over. The node may be running.
type Release struct {
	Dir   string   `json:"directory"`
	Names []string `json:"names"`
	Bytes int64    `json:"bytes"`
	// Kept lists the partition directories that stay, because the takeover has not copied their records.
	Kept []string `json:"kept"`

	fsys     vfs.FS
	volume   *volume.Volume
	compared volume.Comparison
}

// PlanRelease lists the files of Apache Kafka. It leaves out every name that it does not know. accepted is the value of
// --accept-loss, or nil.
func PlanRelease(fsys vfs.FS, path string, accepted *int64) (*Release, error) {
	v, err := findVolume(fsys, path)
	switch {
	case err != nil:
		return nil, err
	case v.HasLostData() && v.HasNode():
		return nil, DescribeLostData(v).Err()
	case v.HasLostData():
		return nil, &exit.Error{Code: exit.NotFound, Err: DescribeLostData(v).Err()}
	case v.Kind != volume.TakenOver:
		return nil, notTakenOver(path)
	}
	if err := kafkadir.CheckStopped(fsys, v.Path); err != nil {
		return nil, err
	}
	r := &Release{Dir: v.Path, Names: []string{}, Kept: []string{}, fsys: fsys, volume: v, compared: v.Compare()}
	if err := r.checkNodeFiles(accepted); err != nil {
		return nil, err
	}
	return r, r.listFiles()
}

// checkNodeFiles fails if the node may lack records that Kafka's files have, unless that loss is accepted.
func (r *Release) checkNodeFiles(accepted *int64) error {
	loss := countAdded(r.compared)
	if len(r.compared.Changes) > 0 && !isAccepted(accepted, loss) {
		return describeChanged(r.fsys, r.volume, r.compared).Err()
	}
	if !isAccepted(accepted, finding.LossUnknown) && r.volume.HasKafkaRecords() {
		doubt := cmp.Or(r.compared.Unknown, verifyKeptSide(r.fsys, r.volume.Data, walinspect.Chronik, nil))
		if doubt != nil {
			return rejectUnknownLoss("takeover release", r.volume, doubt.Error())
		}
	}
	return checkAccepted("takeover release", r.volume, accepted, loss)
}

func (r *Release) listFiles() error {
	entries, err := r.fsys.ReadDir(r.Dir)
	if err != nil {
		return err
	}
	var taken map[string]volume.TakenLog
	if record, err := r.volume.ReadRecord(); err == nil { // checkNodeFiles has dealt with the error
		taken = indexLogs(record)
	}
	for _, e := range entries {
		_, _, isPartition := kafkadir.ParseDirName(e.Name())
		isPartition = isPartition && e.IsDir()
		if isPartition && r.wasLeftOut(e.Name(), taken) {
			r.Kept = append(r.Kept, e.Name())
		} else if isPartition || slices.Contains(kafkaFiles, e.Name()) {
			r.Names = append(r.Names, e.Name())
			size := e.Size()
			if e.IsDir() {
				size, _ = vfs.TreeSize(r.fsys, filepath.Join(r.Dir, e.Name())) // the deletion reports the error
			}
			r.Bytes += size
		}
	}
	return nil
}

// wasLeftOut reports whether a directory that is named like a partition may have data that the takeover did not copy,
// and whose loss was not accepted either. taken is nil if the record cannot be read.
func (r *Release) wasLeftOut(name string, taken map[string]volume.TakenLog) bool {
	dir := filepath.Join(r.Dir, name)
	entries, _ := r.fsys.ReadDir(dir) // ReadSource reports the error
	source, err := volume.ReadSource(r.fsys, dir)
	topic, _, _ := kafkadir.ParseDirName(name)
	l, wasTaken := taken[name]
	switch {
	case err != nil || slices.ContainsFunc(entries, fs.FileInfo.IsDir):
		return true // a name such as backup-2026 looks like that of a partition
	case !source.HasBytes():
		return !wasTaken && !volume.IsInternal(topic) && len(entries) > 0 &&
			!slices.ContainsFunc(entries, isPartitionFile)
	case kafkadir.StateOf(name) != kafkadir.Current:
		return true
	case taken == nil, volume.IsInternal(topic), wasTaken && (source.TopicID == "" || source.TopicID == l.TopicID):
		return false
	}
	return !slices.ContainsFunc(r.compared.Changes, func(c volume.Change) bool {
		return c.Name == name && c.Added.Len() > 0
	})
}

func isPartitionFile(e fs.FileInfo) bool {
	_, _, ok := segment.ParseName(e.Name())
	return ok
}

// Apply deletes the files. It needs no free space.
func (r *Release) Apply() error {
	// The confirmation may have taken long enough for an undo, or for a run of Kafka.
	now := volume.Classify(r.fsys, r.Dir)
	if now.Kind != volume.TakenOver || !slices.Equal(now.Compare().Changes, r.compared.Changes) {
		return exit.Errorf(exit.Stale, "%s has changed in the meantime; run the command again", r.Dir)
	}
	// An undo would otherwise discard the only complete copy. Without any record, it is rejected too.
	if kafkadir.HasEntry(r.fsys, r.Dir, volume.RecordFile) {
		if err := renameOnFullDisk(r.fsys, r.Dir, volume.RecordFile, volume.ReleasedFile); err != nil {
			return err
		}
	}
	for _, name := range r.Names {
		if err := vfs.RemoveAll(r.fsys, filepath.Join(r.Dir, name)); err != nil {
			return err
		}
	}
	return r.fsys.SyncDir(r.Dir)
}
