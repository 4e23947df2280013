package partition

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"chronik.dev/chronik/broker/storage/logdir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/internal/loglimit"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/waitlock"
)

// CheckpointWAL is the part of the WAL that a checkpoint uses. *writer.Log implements it.
type CheckpointWAL interface {
	Synced() wal.LSN
	// FreeBelowPaced recycles the WAL segments that end before lsn.
	FreeBelowPaced(lsn wal.LSN, pause func(bytes int64) bool) error
}

// Checkpointer runs checkpoints over all logs of an Env. A checkpoint flushes the logs, calls syncfs once, stores both
// copies of the checkpoint file, recycles WAL segments, and deletes removed files and dropped directories, in that
// order. If syncfs or the checkpoint file fails for any reason other than a full disk, the node must exit.
type Checkpointer struct {
	env  *Env
	file *statefile.File
	wal  CheckpointWAL

	limited *slog.Logger // for what each checkpoint repeats while a disk is full

	runMu   waitlock.Mutex      // allows one checkpoint at a time
	waiting atomic.Int32        // callers that wait for runMu
	layout  logstate.PageLayout // guarded by runMu, like the next two fields

	progressStore  ProgressStore // nil until ResumeProgress
	storedProgress []byte

	// mu guards the fields below.
	mu          sync.Mutex
	offline     []logstate.State // partitions that recovery left offline and did not open
	droppedDirs []string         // deleted after the next checkpoint
	last        logstate.Checkpoint
	keepsFiles  bool                // last lists segments below a log start
	reopened    []logstate.Identity // partitions that were reopened after last, which has their earlier state
}

// NewCheckpointer returns a checkpointer for the logs that Create and Open register in env.Pool. file is
// wal/checkpoint. offline has the states of the partitions that recovery did not open; every checkpoint lists them
// unchanged until ForgetOffline is called.
func NewCheckpointer(env *Env, file *statefile.File, w CheckpointWAL, offline []logstate.State) *Checkpointer {
	c := &Checkpointer{env: env, file: file, wal: w, offline: slices.Clone(offline)}
	c.limited = loglimit.New(c.logger(), 1)
	return c
}

// Last returns the last checkpoint that Run made durable.
func (c *Checkpointer) Last() logstate.Checkpoint { c.mu.Lock(); defer c.mu.Unlock(); return c.last }

// ForgetOffline removes an offline partition that was deleted or repaired from future checkpoints. It does not delete
// the directory; see DeleteAfterCheckpoint.
func (c *Checkpointer) ForgetOffline(id [16]byte, partition int32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.offline = slices.DeleteFunc(c.offline, func(s logstate.State) bool {
		return s.ID == id && s.Partition == partition
	})
}

// DropOffline is Log.Drop for an offline partition that is not open. The caller then calls ForgetOffline. dir is empty
// if there is no such partition.
func (c *Checkpointer) DropOffline(id [16]byte, partition int32, raftIndex uint64) (dir string, err error) {
	c.mu.Lock()
	i := slices.IndexFunc(c.offline, func(s logstate.State) bool { return s.ID == id && s.Partition == partition })
	if i < 0 {
		c.mu.Unlock()
		return "", nil
	}
	st := logstate.EmptyState(c.offline[i].Identity, logstate.Config{})
	st.Dir = c.offline[i].Dir
	c.mu.Unlock()
	return newLog(c.env, st, logstate.Config{}).Drop(raftIndex)
}

// HasPendingDeletes reports whether the directory of a dropped partition is waiting for a checkpoint.
func (c *Checkpointer) HasPendingDeletes() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.droppedDirs) > 0
}

// KeepsFilesForArchive reports whether the last checkpoint has kept files below a log start. Only another checkpoint
// can remove them.
func (c *Checkpointer) KeepsFilesForArchive() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.keepsFiles
}

func hasSegmentBelowStart(s logstate.State) bool {
	return s.ParkedLSN == 0 && len(s.Segments) > 1 && s.Segments[1].Base <= s.LogStart
}

// DeleteAfterCheckpoint schedules a directory that Log.Drop returned for deletion after the next checkpoint.
func (c *Checkpointer) DeleteAfterCheckpoint(dir string) {
	if dir == "" {
		return // the partition had no directory
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.droppedDirs = append(c.droppedDirs, dir)
}

// Run makes one checkpoint. If a partition cannot be flushed, the error is logged, its previous State is listed again,
// and the WAL retains its frames.
//
// ErrNoSpace means that there was no disk space or file descriptor for the checkpoint itself. The previous checkpoint
// remains valid, and Run may be called again. Any other error is fatal.
func (c *Checkpointer) Run() error { return c.RunPaced(FullSpeed) }

// Pacer is called between the steps of a checkpoint, with the number of bytes that a step is worth to the disk. No lock
// of a log is held, so it may block. It returns false if the checkpoint should proceed at full speed.
type Pacer func(bytes int64) bool

// FullSpeed is the Pacer that never pauses.
func FullSpeed(int64) bool { return false }

const (
	// smallWritesCost is what the writes of a partition's indexes and checksums are worth in bytes.
	smallWritesCost = 16 << 10
	// inodeCost is the same for its metadata, which only the fsync of the file system writes.
	inodeCost = 12 << 10
	// freedPerWritten is how many bytes can be freed at the cost of writing one.
	freedPerWritten = 4
)

func (pause Pacer) beforeFreeing(bytes int64) bool { return pause(bytes / freedPerWritten) }

// RunPaced is like Run, but lets the disk write each partition before the next, and deletes files in steps.
func (c *Checkpointer) RunPaced(pause Pacer) error {
	if c.env.BeforeCheckpoint != nil {
		c.env.BeforeCheckpoint()
	}
	return c.checkpoint(true, pause)
}

// RunWithoutRecycling is like Run but recycles no WAL segments. Recovery uses it, because the record of a WAL
// truncation must remain until something has been written after it.
func (c *Checkpointer) RunWithoutRecycling() error { return c.checkpoint(false, FullSpeed) }

// lockRun takes runMu. A paced checkpoint that holds it continues at full speed.
func (c *Checkpointer) lockRun() {
	c.waiting.Add(1)
	defer c.waiting.Add(-1)
	c.runMu.Lock()
}

func (c *Checkpointer) checkpoint(recycleWAL bool, pacer Pacer) error {
	c.lockRun()
	defer c.runMu.Unlock()
	bulk, bulkBytes := c.env.BulkWriter, int64(0)
	pause := c.newPause(pacer)
	// The total is read before the logs are flushed, so that bulk writes during the checkpoint count toward the next
	// one.
	if bulk != nil {
		bulkBytes = bulk.TotalBytes()
	}
	// The LSN is read before the logs are listed. A log is registered before its first frame is written, so every frame
	// up to this LSN belongs to a log in the list.
	synced := c.wal.Synced()
	logs := c.env.Pool.allLogs()
	c.env.Pool.hasCompacted.Store(false)
	c.mu.Lock()
	ck := logstate.Checkpoint{LSN: synced, Time: c.env.Now(), Partitions: slices.Clone(c.offline)}
	// A directory that is dropped after this point waits for the next checkpoint, because this one may still list its
	// partition.
	dirs := slices.Clone(c.droppedDirs)
	c.mu.Unlock()
	dirtyLogs := 0
	for _, l := range logs {
		if l.unwrittenBytes() > 0 {
			dirtyLogs++
		}
		st, ok, err := checkpointInSteps(l, synced, pause)
		if err != nil {
			c.limited.Warn("a partition could not be flushed for this checkpoint", "partition", l.Name(), "error", err)
		}
		if ok {
			ck.Partitions = append(ck.Partitions, st)
		}
		// The WAL must retain the frames of the slowest partition. An offline partition (ParkedLSN != 0) does not
		// count, because its frames have been copied to evidence/.
		if st.ParkedLSN == 0 {
			ck.LSN = min(ck.LSN, st.LSN)
		}
	}
	slices.SortFunc(ck.Partitions, logstate.CompareStates)
	if c.env.PeerPositions != nil {
		ck.PeerPositions = c.env.PeerPositions.Encode()
	}
	// The fsync cannot be divided into steps, so it is paid for in advance. The second call returns when the volume has
	// had the time that the first one has reserved, in which it saves up the unused part of its cap.
	if dirtyLogs > 0 && pause(int64(dirtyLogs)*inodeCost) {
		pause(inodeCost)
	}
	sync := func() error { return logdir.SyncAll(c.env.FS, c.env.Dir) }
	if bulk != nil {
		sync = bulk.syncForCheckpoint
		// The flag is decided after the last pause, because a pause can allow bulk writes.
		ck.BulkWrites = bulk.decideCheckpointFlag()
	}
	// The files must be durable before a checkpoint refers to them, and the checkpoint must be durable before the WAL
	// drops the frames that it replaces.
	if err := sync(); err != nil {
		return checkpointError("fsync of the partition files: ", err)
	}
	if err := ck.StoreAfter(c.file, &c.layout); err != nil {
		return checkpointError("", err)
	}
	if bulk != nil {
		bulk.onCheckpoint(ck.BulkWrites, bulkBytes)
	}
	c.recordStored(ck, len(dirs))
	var freeErr error
	if recycleWAL {
		freeErr = c.wal.FreeBelowPaced(ck.LSN+1, pause.beforeFreeing)
	}
	if vfs.IsResourceExhausted(freeErr) {
		freeErr = checkpointError("recycle WAL segments: ", freeErr)
	}
	// Files are deleted only now, because a restart from the previous checkpoint would still expect them.
	c.deleteFiles(logs, dirs, pause)
	c.storeProgressLocked(logs)
	return freeErr
}

// recordStored notes that a checkpoint is durable. It covers the first numDropped of the dropped directories.
func (c *Checkpointer) recordStored(ck logstate.Checkpoint, numDropped int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last = ck
	c.reopened = nil
	c.keepsFiles = c.env.ArchiveLimits != nil && slices.ContainsFunc(ck.Partitions, hasSegmentBelowStart)
	c.droppedDirs = c.droppedDirs[numDropped:]
}

// newPause returns what a checkpoint calls between its steps. The caller holds runMu.
func (c *Checkpointer) newPause(pacer Pacer) Pacer {
	// After a failure, the end of this checkpoint allows the bulk writes, or meets the error again.
	allowBulkWrites := sync.OnceValue(c.allowBulkWritesLocked)
	return func(bytes int64) bool {
		if bulk := c.env.BulkWriter; bulk != nil && bulk.NeedsCheckpoint() {
			_ = allowBulkWrites()
		}
		return c.waiting.Load() == 0 && pacer(bytes)
	}
}

// AllowBulkWrites stores the last checkpoint again, with the flag that bulk writes need. A new checkpoint would also
// have it, but can take many seconds under the load that needs bulk writes. After an error, the caller runs one.
func (c *Checkpointer) AllowBulkWrites() error {
	c.lockRun()
	defer c.runMu.Unlock()
	return c.allowBulkWritesLocked()
}

func (c *Checkpointer) allowBulkWritesLocked() error {
	body, err := c.file.ReadBody()
	if err != nil {
		return err
	}
	ck, err := logstate.UnmarshalCheckpoint(body)
	if err != nil {
		return err
	}
	ck.BulkWrites = true
	if err := ck.StoreAfter(c.file, &c.layout); err != nil {
		return err
	}
	c.env.BulkWriter.allowWrites()
	return nil
}

// checkpointInSteps is Log.Checkpoint with pauses between its writes.
func checkpointInSteps(l *Log, synced wal.LSN, pause Pacer) (st logstate.State, ok bool, err error) {
	if l.unwrittenBytes() > flushStepBytes && pause(0) {
		// Checkpoint would write the whole tail at once. It also meets any error of this flush again.
		_ = l.flushInSteps(func(bytes int64) { pause(bytes) })
	}
	unwritten := l.unwrittenBytes()
	st, ok, err = l.Checkpoint(synced)
	if unwritten > 0 && pause(0) {
		l.startWriteback()
		pause(unwritten + smallWritesCost)
	}
	return st, ok, err
}

// deleteFiles deletes the removed segments of logs, and the directories of dropped partitions.
func (c *Checkpointer) deleteFiles(logs []*Log, dirs []string, pause Pacer) {
	fsys := &vfs.Reclaimer{FS: c.env.FS}
	for _, l := range logs {
		if err := l.finishCheckpoint(fsys); err != nil {
			c.logger().Warn("cannot delete removed segments; their files remain until the next startup", "partition",
				l.Name(), "error", err)
		}
		fsys.Reclaim(pause.beforeFreeing)
	}
	for _, d := range dirs {
		if err := vfs.RemoveAll(fsys, d); err != nil {
			c.logger().Warn("cannot delete the directory of a dropped partition; it remains until the next startup",
				"directory", d, "error", err)
		}
		fsys.Reclaim(pause.beforeFreeing)
	}
}

// checkpointError wraps the error of a failed checkpoint. It adds ErrNoSpace if a retry is possible.
func checkpointError(what string, err error) error {
	// A checkpoint that is too large shrinks when producers expire.
	if vfs.IsResourceExhausted(err) || errors.Is(err, statefile.ErrTooLarge) {
		return fmt.Errorf("checkpoint: %s%w: %w", what, ErrNoSpace, err)
	}
	return fmt.Errorf("checkpoint: %s%w; the node is shutting down and will replay the WAL at the next startup", what,
		err)
}

func (c *Checkpointer) logger() *slog.Logger {
	return cmp.Or(c.env.Logger, slog.New(slog.DiscardHandler))
}
