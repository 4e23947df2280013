package recovery

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"time"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/logdir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/broker/storage/wal/inspector"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
)

// Survey is what the checkpoint, the WAL and the directory names show, before anything is decided or changed. A repair
// may complete it between Inspect and Recover with what the partition files show.
type Survey struct {
	location
	Checkpoint *logstate.Checkpoint
	// File is the checkpoint's state file. It is nil if no copy is usable; Checkpoint is then empty, and Recover stores
	// a new one.
	File *statefile.File
	WAL  *inspector.Inventory
	// Renewed says why the WAL was replaced by a new one, or is empty. After a replacement it is unknown whether a
	// partition had more records than its files hold.
	Renewed      string
	Partitions   map[ident.TopicPartition]*PartitionSurvey
	Unattributed []*inspector.Damage // corrupted ranges whose frames cannot all be identified
	Directories  []Directory         // the entries of topics/
	duration     time.Duration
	storedLSN    wal.LSN // up to which the WAL was durable according to datadir.WatermarksFile, or 0
}

// Inspect reads the checkpoint, the WAL and the directory names, and changes nothing. After an error it returns a
// partial survey.
func Inspect(o Options) (*Survey, error) {
	s := &Survey{location: location{fs: o.FS, dir: o.Dir, dirID: o.DirID, meter: &progressMeter{callback: o.Progress}}}
	started := time.Now()
	err := s.load(o.Policy, o.Topic)
	s.duration = time.Since(started)
	return s, err
}

func (s *Survey) load(policy Policy, topic func([16]byte) (string, bool)) error {
	s.meter.enter(StageSurvey)
	s.storedLSN = wal.LSN(datadir.ReadWALWatermark(s.fs, s.dir, s.dirID))
	// The checkpoint is loaded first, because it shows which frames matter and which LSNs must have been durable.
	if err := s.loadCheckpoint(policy); err != nil {
		return err
	}
	if err := s.traceWAL(policy); err != nil {
		return err
	}
	if err := s.checkRecoverable(); err != nil {
		return err
	}
	var err error
	if s.Directories, err = s.listTopics(); err != nil {
		return err
	}
	s.resolveTopicNames(topic)
	s.followRenames(topic)
	return nil
}

// loadCheckpoint reads the checkpoint. It rejects a directory without one, unless a repair will create a new one.
func (s *Survey) loadCheckpoint(policy Policy) error {
	if exists, err := vfs.Exists(s.fs, s.walDir()); err != nil {
		return fmt.Errorf("recover %s: %w", s.dir, err)
	} else if !exists {
		return fmt.Errorf("recover %s: %w: %s does not exist", s.dir,
			ErrNoWAL, s.walDir())
	}
	checkpoint, file, err := logstate.LoadCheckpoint(s.fs, s.dir, s.dirID)
	var version *statefile.VersionError
	var bad *statefile.UnusableError
	switch {
	case policy == AcceptLoss &&
		(errors.Is(err, statefile.ErrMissing) || (errors.As(err, &bad) && bad.Unwrap() == nil)):
		// A repair may replace a checkpoint that is missing or corrupted, but not one that failed with an I/O error,
		// because that one may still be intact.
		s.Checkpoint = &logstate.Checkpoint{}
		return nil
	case errors.As(err, &version):
		return fmt.Errorf("recover %s: %w: %w; use the release that wrote it, or a newer one", s.dir, ErrFormat, err)
	case err != nil:
		return fmt.Errorf("recover %s: %w: %w", s.dir, ErrNoCheckpoint, err)
	}
	s.Checkpoint = checkpoint
	s.File = file
	return nil
}

func (s *Survey) checkpointBase() string { return filepath.Join(s.walDir(), datadir.CheckpointBase) }

// traceWAL reads the entire WAL, and collects what happened to each partition after the checkpoint and what is lost.
func (s *Survey) traceWAL(policy Policy) error {
	traces := newTraceSet(s.Checkpoint)
	inv, err := s.readWAL(s.Checkpoint.Synced(), func(g *inspector.Group) error {
		for i := range g.Frames {
			if err := traces.addFrame(&g.Frames[i]); err != nil {
				return fmt.Errorf("recover %s: LSN %d: %w", s.dir, g.Frames[i].LSN, err)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	// The frames between the checkpoint and the start of the WAL are gone, so the checkpoint no longer describes the
	// files.
	if s.File != nil && inv.Freed > s.Checkpoint.LSN {
		if policy == AcceptLoss {
			// The WAL is traced again without the checkpoint, because the first pass skipped the frames that the
			// checkpoint covers.
			s.Checkpoint, s.File = &logstate.Checkpoint{}, nil
			return s.traceWAL(policy)
		}
		return fmt.Errorf("recover %s: %w: it ends at LSN %d, but the WAL was recycled up to LSN %d for a later "+
			"checkpoint: both copies were "+
			"restored from an older backup", s.dir,
			ErrOldCheckpoint, s.Checkpoint.LSN, inv.Freed)
	}
	s.WAL = inv
	for i := range inv.Findings {
		f := &inv.Findings[i]
		// A torn write was never acknowledged and a notice loses no frames, so neither counts as a loss.
		if f.Verdict != finding.Corrupt && f.Verdict != finding.Ambiguous {
			continue
		}
		traces.addLostFrames(f)
		if f.Incomplete {
			s.Unattributed = append(s.Unattributed, f)
		}
	}
	s.Partitions = traces.surveys(len(s.Unattributed) > 0)
	return nil
}

// checkRecoverable returns an error if the WAL has an unknown format or cannot be read.
func (s *Survey) checkRecoverable() error {
	for i := range s.WAL.Findings {
		f := &s.WAL.Findings[i]
		switch f.Verdict {
		case finding.UnknownVersion:
			return fmt.Errorf("recover %s: %s byte %d: %w: %s; use the release that wrote it, or a newer one", s.dir,
				f.File, f.Offset, ErrFormat, f.Evidence)
		case finding.IOError:
			return unreadableWALError(s.dir, fmt.Errorf("%s byte %d: %w", f.File, f.Offset, f.Err))
		}
	}
	return nil
}

// unreadableWALError wraps an error from reading the WAL. It does not blame the disk for a permission error.
func unreadableWALError(dir string, err error) error {
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("recover %s: %w", dir, err)
	}
	return fmt.Errorf("recover %s: %w: %w; try again, or copy the directory to another disk", dir, ErrUnreadable, err)
}

// Directory is an entry of topics/.
type Directory struct {
	Name  string
	IsDir bool
	ID    [16]byte // topic ID from its partition.metadata
	Known bool     // partition.metadata could be read
}

func (s *Survey) listTopics() ([]Directory, error) {
	infos, err := s.fs.ReadDir(s.topicsDir())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("recover %s: %w", s.dir, err)
	}
	var out []Directory
	for _, info := range infos {
		// A dangling link usually means that a volume is not mounted. Startup stops, because it would report the
		// partition on that volume as lost.
		if vfs.IsDanglingLink(info) {
			name := filepath.Join(s.topicsDir(), info.Name())
			_, err := s.fs.Stat(name)
			if errors.Is(err, fs.ErrPermission) {
				return nil, fmt.Errorf("recover %s: follow the link: %w", s.dir, err)
			}
			return nil, fmt.Errorf("recover %s: %s %w: mount the volume that it points to, or remove the link: %w",
				s.dir, name, vfs.ErrDanglingLink, err)
		}
		d := Directory{Name: info.Name(), IsDir: info.IsDir()}
		if d.IsDir {
			id, err := logdir.ReadTopicID(s.fs, filepath.Join(s.topicsDir(), d.Name))
			d.ID, d.Known = id, err == nil
		}
		out = append(out, d)
	}
	return out, nil
}

// resolveTopicNames finds the topic names of the partitions whose Opened frame is lost, from the metadata or from their
// directories. A partition that remains without a name either follows an Opened frame that the WAL rejected on a full
// disk, or cannot be identified. Its frames are skipped, and corruption among them is reported as such.
func (s *Survey) resolveTopicNames(topic func([16]byte) (string, bool)) {
	for _, h := range s.Partitions {
		if h.Topic() != "" || (len(h.Lost) == 0 && len(s.Unattributed) == 0) {
			continue
		}
		name := ""
		if topic != nil {
			name, _ = topic(h.TopicID)
		}
		for _, d := range s.Directories {
			if t, n, ok := logstate.SplitDirName(d.Name); name == "" && ok && d.Known && d.ID == h.TopicID &&
				n == h.Partition {
				name = t
			}
		}
		h.State.Identity = logstate.Identity{Topic: name, ID: h.TopicID, Partition: h.Partition}
	}
}
