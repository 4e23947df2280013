package node

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"time"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/iosched"
	"chronik.dev/chronik/broker/storage/logdir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/broker/storage/recovery"
	"chronik.dev/chronik/broker/storage/wal/writer"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
)

// Open adds the scheduler and the bulk writer to env, and recovers the WAL and the partition logs.
func (s *Storage) Open(
	env *partition.Env, firstStartup bool, progress func(recovery.Progress),
) (*recovery.Result, error) {
	cfg := s.Static
	s.env = env
	env.Scheduler = iosched.New()
	env.BulkWriter = partition.NewBulkWriter(partition.BulkWriterOptions{
		FS: env.FS, Dir: s.Dir.Path(datadir.TopicsDir), MaxWALBytes: int(min(cfg.TailMemoryBytes()/64, 1<<20)),
		UsePageCache: !cfg.LogDirectIO(), OnSyncFailure: s.life.Fail,
	})
	began := time.Now()
	result, err := s.recoverOrReplaceWAL(recovery.Options{
		FS: s.FS, Dir: s.Dir.Path(), DirID: s.Dir.Identity().DirectoryID, Bootstrap: firstStartup, Env: env,
		IsAlone: !s.IsClustered(),
		WAL: writer.Options{
			SegmentSize: cfg.WALSegmentBytes(), MaxBytes: cfg.WALMaxBytes(), Buffered: !cfg.WALDirectIO(),
			Logger: s.Logger, Scheduler: env.Scheduler, Outbox: &s.outbox,
		},
		Topic: s.topicName, Config: s.recoveryLogConfig, Report: s.Dir.Report, Progress: progress,
	})
	s.recoverySeconds = time.Since(began).Seconds()
	if result != nil {
		s.report = result.Report
	}
	if err != nil {
		return nil, err
	}
	s.wal, s.checkpointer = result.WAL, result.Checkpointer
	return result, nil
}

// recoverOrReplaceWAL runs recovery. If the WAL is unusable and every partition has replicas on other nodes, it
// replaces the WAL with an empty one. The partition files stay, and are later resynced from the other replicas.
func (s *Storage) recoverOrReplaceWAL(o recovery.Options) (*recovery.Result, error) {
	result, err := recovery.Boot(o)
	if !recovery.IsWALUnusable(err) || !s.IsClustered() {
		return result, err
	}
	replicas, unreplicated, listErr := s.listLocalReplicas()
	// The WAL may hold the newest records of a partition, so it is replaced only if other nodes can supply all of them.
	if listErr != nil || unreplicated != "" || (len(replicas) == 0 && len(s.meta.Image().Brokers) < 2) {
		if unreplicated != "" {
			err = fmt.Errorf("%w; the other nodes cannot replace the WAL: %s has its only replica on this node",
				err, unreplicated)
		}
		return result, errors.Join(err, listErr)
	}
	keptIn, renewErr := recovery.ReplaceWAL(o, replicas,
		"the WAL of this node was lost or unusable, and was replaced by an empty one")
	if renewErr != nil {
		return result, errors.Join(err, renewErr)
	}
	s.incidents.ReportStateLoss(datadir.WALDir, keptIn, fmt.Sprintf(
		"the WAL was lost and is replaced by an empty one; the node resyncs %s from other nodes",
		humanize.Count(len(replicas), "partition")),
		err)
	// The second recovery runs on the new WAL and its checkpoint.
	return recovery.Boot(o)
}

// listLocalReplicas lists the partitions that have a directory on this node, or should have one. unreplicated names one
// that has no other replica.
func (s *Storage) listLocalReplicas() (replicas []logstate.Identity, unreplicated string, err error) {
	image := s.meta.Image()
	for _, t := range image.TopicsByID {
		for index, p := range t.Partitions {
			if !slices.Contains(p.Replicas, s.NodeID) {
				continue
			}
			if len(p.Replicas) == 1 {
				unreplicated = logstate.DirName(t.Name, int32(index))
			}
			replicas = append(replicas,
				logstate.Identity{Topic: t.Name, ID: t.ID, Partition: int32(index), RaftIndex: p.Index})
		}
	}
	dirs, err := s.FS.ReadDir(s.Dir.Path(datadir.TopicsDir))
	if errors.Is(err, fs.ErrNotExist) {
		return replicas, unreplicated, nil
	}
	// The new checkpoint must list every partition directory, or recovery would take it for a restored older one. The
	// recovered metadata may lack the topic or the assignment, or may have removed a replica that is not dropped yet.
	assigned := make(map[string]int, len(replicas))
	listed := make(map[ident.TopicPartition]bool, len(replicas))
	for i, r := range replicas {
		assigned[logstate.DirName(r.Topic, r.Partition)] = i
		listed[ident.TopicPartition{TopicID: r.ID, Partition: r.Partition}] = true
	}
	onDisk, displaced := map[ident.TopicPartition]bool{}, map[ident.TopicPartition]bool{}
	for _, dir := range dirs {
		topic, index, ok := logstate.SplitDirName(dir.Name())
		id, idErr := logdir.ReadTopicID(s.FS, s.Dir.Path(datadir.TopicsDir, dir.Name()))
		if !ok || idErr != nil {
			continue
		}
		name, isKnown := s.topicName(id)
		key := ident.TopicPartition{TopicID: id, Partition: index}
		onDisk[key] = true
		i, isAssigned := assigned[dir.Name()]
		found := logstate.Identity{Topic: topic, ID: id, Partition: index}
		switch {
		case isKnown && name != topic && listed[key]:
			// The topic was hidden or revealed, and recovery finds its directory under the earlier name.
			if isAssigned && replicas[i].ID != id {
				displaced[ident.TopicPartition{TopicID: replicas[i].ID, Partition: index}] = true
			}
		case (isKnown && name != topic) || (!isKnown && image.Topics[topic] != nil):
			// The directory is not what its name says, so recovery quarantines it.
		case !isAssigned:
			replicas = append(replicas, found)
		case image.Deleted[id] != nil:
			replicas[i] = found // the topic was created again, and this node has yet to drop the old one
		}
	}
	// This node has never had a replica whose directory name another topic still occupies.
	return slices.DeleteFunc(replicas, func(r logstate.Identity) bool {
		key := ident.TopicPartition{TopicID: r.ID, Partition: r.Partition}
		return displaced[key] && !onDisk[key]
	}), unreplicated, err
}

// topicName resolves a topic ID in the WAL for recovery. A deleted topic counts as known, because this node may not
// have dropped its partitions yet.
func (s *Storage) topicName(id [16]byte) (name string, known bool) {
	image := s.meta.Image()
	if t := image.TopicsByID[id]; t != nil {
		return t.Name, true
	}
	if d := image.Deleted[id]; d != nil {
		return d.Name, true
	}
	return "", false
}

// recoveryLogConfig returns the configuration with which recovery opens the logs of a topic.
func (s *Storage) recoveryLogConfig(topic string) logstate.Config {
	if t := s.meta.Image().StoredTopic(topic); t != nil {
		return LogConfigOf(s.meta.Config(), t)
	}
	// The metadata on disk may lack the newest topics. A log that is opened as the only replica counts all its records
	// as committed, so in a cluster it is opened as replicated until the reconciler knows better.
	cfg := logstate.DefaultConfig()
	cfg.Replicated = len(s.meta.Image().Brokers) > 1
	return cfg
}

// OfflineReason returns why recovery left a partition offline.
func (s *Storage) OfflineReason(state logstate.State) string {
	if state.OfflineReason != "" {
		return state.OfflineReason
	}
	for i := range s.report.Partitions {
		p := &s.report.Partitions[i]
		if p.TopicID == fmt.Sprintf("%x", state.ID) && p.Partition == state.Partition {
			return p.Reason
		}
	}
	return "recovery took it offline; see the recovery report"
}

// maxOfflineLogged limits how many offline partitions are logged individually at startup.
const maxOfflineLogged = 100

// LogOfflinePartitions logs the partitions that recovery could not open.
func (s *Storage) LogOfflinePartitions(offline []logstate.State) {
	for i, state := range offline {
		if i == maxOfflineLogged {
			s.Logger.Error("more partitions are offline", "count", len(offline)-i, "next", RecoverCommand)
			break
		}
		s.Logger.Error("a partition is offline on this node", "partition",
			logstate.DirName(state.Topic, state.Partition),
			"cause", s.OfflineReason(state), "next", RecoverCommand)
	}
}

// LogUndecidedLosses warns if recovery has continued without records that may have been acknowledged. It is not
// known yet whether other replicas have them.
func (s *Storage) LogUndecidedLosses() {
	if places := s.report.UndecidedLosses(); len(places) > 0 {
		s.Logger.Warn("this node may have lost its last acknowledged records", "cause", places[0], "next",
			advice.Program("tail", filepath.Join(s.AbsoluteDataDir(), datadir.IncidentsFile)).Line())
	}
}
