package recovery

import (
	"cmp"
	"fmt"
	"slices"

	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/broker/storage/rebuild"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/broker/storage/wal/inspector"
	"chronik.dev/chronik/broker/storage/wal/writer"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
)

// recoverer holds the state of one recovery, which is based on a survey.
type recoverer struct {
	*Survey
	opts          Options
	readOnly      bool                 // change no files, but reach the same verdicts
	checkOpts     CheckOptions         // set by Check, for NodeRunning and the callbacks
	parts         []*partitionRecovery // sorted, so that a repeated recovery performs the same writes
	byKey         map[ident.TopicPartition]*partitionRecovery
	entries       []*dirEntry // the entries of topics/
	report        *Report
	unsavedDamage error // why a damaged range of the WAL has no copy in evidence/
}

func newRecoverer(o Options, s *Survey) *recoverer {
	o.setDefaults(&s.location)
	r := &recoverer{
		Survey: s, opts: o, byKey: map[ident.TopicPartition]*partitionRecovery{}, report: newReport(s, o.Env.Now()),
	}
	for k, h := range s.Partitions {
		p := newPartitionRecovery(h)
		r.parts, r.byKey[k] = append(r.parts, p), p
	}
	slices.SortFunc(r.parts, func(a, b *partitionRecovery) int {
		return cmp.Or(cmp.Compare(a.Topic(), b.Topic()), cmp.Compare(a.Partition, b.Partition),
			slices.Compare(a.TopicID[:], b.TopicID[:]))
	})
	for _, d := range s.Directories {
		r.entries = append(r.entries, &dirEntry{Directory: d})
	}
	return r
}

// reject returns an error that prevents startup. A read-only check records the error and continues instead, because the
// tools also read directories on which no node starts.
func (r *recoverer) reject(err error) error {
	if !r.readOnly {
		return err
	}
	r.report.Rejection = cmp.Or(r.report.Rejection, err)
	return nil
}

// checkResumable returns an error if the WAL cannot be continued. It runs before the replay, which truncates the
// partition files to what the WAL holds.
func (r *recoverer) checkResumable() error {
	// Nothing is known about the content of a missing newest segment, so only a repair may continue without it.
	if file := r.WAL.MissingTailFile(); file != "" && r.opts.Policy != AcceptLoss {
		return fmt.Errorf(
			"recover %s: %w: its newest segment, %s, does not exist",
			r.dir, ErrNoWAL, file)
	}
	if _, err := r.WAL.ResumePoint(inspector.ResumeOptions{DiscardMissing: true}); err != nil {
		return fmt.Errorf("recover %s: %w", r.dir, err)
	}
	return nil
}

// prepare verifies that the node may start, and assigns every partition its directory.
func (r *recoverer) prepare() error {
	if err := r.reject(r.checkResumable()); err != nil {
		return err
	}
	if r.readOnly {
		return r.assignDirectories()
	}
	if err := r.rejectUnknownPartitions(r.opts.Topic); err != nil {
		return err
	}
	// After a process crash, the end of the WAL may be only in the page cache. It must be durable before any file is
	// changed because of it.
	if err := writer.SyncFiles(r.fs, r.WAL.Unsynced()); err != nil {
		return fmt.Errorf("recover %s: %w", r.dir, err)
	}
	if err := vfs.MkdirAll(r.fs, r.topicsDir()); err != nil {
		return fmt.Errorf("recover %s: %w", r.dir, err)
	}
	return r.assignDirectories()
}

// replayWAL replays the parked frames and the WAL, and then decides the status of every partition.
func (r *recoverer) replayWAL() error {
	// Parked frames precede the frames that are still in the WAL, so they are replayed first.
	for _, p := range r.parts {
		if p.Parked == nil || p.Dropped {
			continue
		}
		if err := r.replayParkedFrames(p); err != nil {
			return err
		}
	}
	if err := r.rereadWAL(r.applyFrame); err != nil {
		return err
	}
	// This check must precede finishPartition, which would truncate the records that the WAL lacks.
	if err := r.rejectOlderWAL(); err != nil {
		return err
	}
	if err := r.reportVanishedEnd(); err != nil {
		return err
	}
	for _, p := range r.parts {
		if p.Dropped {
			continue
		}
		if err := r.finishPartition(p); err != nil {
			return err
		}
		r.addLaterLossToReason(p)
		// A partition that was offline before and still is keeps the frames that were parked then.
		if p.offlineErr != nil && p.State.ParkedLSN != 0 {
			p.parkedFile, p.parkedUpTo = p.State.ParkedFile, p.State.ParkedLSN
		}
	}
	return nil
}

// Rebuilt is a partition whose files agree with the WAL, and which has not been opened.
type Rebuilt struct {
	*PartitionSurvey
	Replay        *Replay // nil if the replay could not start
	OfflineErr    error   // why the partition is offline, or nil
	FilesContinue bool    // with KeepFileRecords: the files continue after the end of the WAL
}

// Replay is the finished replay of a Rebuilt partition.
type Replay struct {
	*rebuild.Replay
	env *partition.Env
}

// Open opens the partition in Options.Env, whose WAL must have been resumed. See partition.Open.
func (r *Replay) Open(synced wal.LSN) (*partition.Log, error) {
	return partition.Open(r.env, r.Result(), synced)
}

// Rebuild replays the partitions with the given keys, or all if there are none. Unlike Recover, it leaves the WAL and
// the checkpoint unchanged. It is used by repairs. With readOnly it changes nothing at all.
func Rebuild(o Options, s *Survey, readOnly bool, keys ...ident.TopicPartition) ([]Rebuilt, error) {
	r := newRecoverer(o, s)
	r.readOnly = readOnly
	// prepare runs before the partitions are filtered, because assigning directories requires all of them.
	if err := r.prepare(); err != nil {
		return nil, err
	}
	if len(keys) > 0 {
		unwanted := func(p *partitionRecovery) bool { return !slices.Contains(keys, p.TopicPartition) }
		r.parts = slices.DeleteFunc(r.parts, unwanted)
		for k, p := range r.byKey {
			if unwanted(p) {
				delete(r.byKey, k)
			}
		}
	}
	if err := r.replayWAL(); err != nil {
		return nil, err
	}
	var out []Rebuilt
	for _, p := range r.parts {
		if !p.Dropped {
			rebuilt := Rebuilt{
				PartitionSurvey: p.PartitionSurvey, OfflineErr: p.offlineErr, FilesContinue: p.filesContinue,
			}
			if p.replay != nil {
				rebuilt.Replay = &Replay{Replay: p.replay, env: o.Env}
			}
			out = append(out, rebuilt)
		}
	}
	return out, nil
}
