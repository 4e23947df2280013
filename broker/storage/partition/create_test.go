package partition

import (
	"errors"
	"syscall"
	"testing"

	"chronik.dev/chronik/broker/storage/logdir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// createWithoutFiles returns a log with three acknowledged records, whose files no flusher creates.
func (r *rig) createWithoutFiles() *Log {
	r.t.Helper()
	r.env.Pool.Close()
	l, err := CreateDeferred(r.env, rigID, logstate.DefaultConfig())
	if err != nil {
		r.t.Fatal(err)
	}
	r.mustAppend(l, makeBatch(3, "v", -1, -1, -1, r.now))
	return l
}

func TestLogWithoutFilesServesAndReplays(t *testing.T) {
	r := newRig(t)
	l := r.createWithoutFiles()
	newest, offset, _, searchErr := l.MaxTimestamp()
	_, abortedErr := l.Aborted(0, 3)
	_, scrubErr := l.Scrub(func(int) error { return nil })
	if err := errors.Join(searchErr, abortedErr, scrubErr); err != nil || newest != r.now || offset != 0 {
		t.Errorf("the newest timestamp is %d at offset %d: %v", newest, offset, err)
	}
	if values, files := readValues(t, l), r.fs.Files(); len(values) != 3 || len(files) != 0 {
		t.Fatalf("records %v, files %v", values, files)
	}
	if reopened, _ := r.reopen(logstate.State{}, l.Config()); len(readValues(t, reopened)) != 3 {
		t.Error("the replay has lost records")
	}
}

func TestChangesCreateDeferredFiles(t *testing.T) {
	for name, change := range map[string]func(*rig, *Log) error{
		"close":    func(_ *rig, l *Log) error { return l.Close() },
		"truncate": func(_ *rig, l *Log) error { return l.Truncate(0) },
		"rename": func(r *rig, l *Log) error {
			hide := Renaming{Log: l, Topic: "t" + ident.HiddenInfix + "07"}
			errs, fatal := NewCheckpointer(r.env, nil, r.wal, nil).Rename([]Renaming{hide})
			return errors.Join(errs[0], fatal)
		},
	} {
		r := newRig(t)
		l := r.createWithoutFiles()
		changeErr := change(r, l)
		if id, err := logdir.ReadTopicID(r.fs, "/data/topics/"+l.Name()); changeErr != nil || id != rigID.ID {
			t.Errorf("%s: %v; the directory has the topic ID %x: %v", name, changeErr, id, err)
		}
	}
}

// The WAL must keep the frames of a partition until all of its files exist.
func TestCheckpointWaitsForDeferredFiles(t *testing.T) {
	for _, file := range []string{"t-0", "partition.metadata", ".log", ".timeindex"} {
		r := newRig(t)
		disk := r.useFaultyDisk()
		l := r.createWithoutFiles()
		disk.Inject(vfstest.Fault{Match: file, Err: syscall.ENOSPC})
		if st, listed, err := l.Checkpoint(r.wal.Synced()); listed || st.LSN != 0 || !errors.Is(err, ErrNoSpace) {
			t.Errorf("without space for %s: listed %v at LSN %d: %v", file, listed, st.LSN, err)
		}
		if st, listed, err := l.Checkpoint(r.wal.Synced()); !listed || st.End != 3 || len(readValues(t, l)) != 3 {
			t.Errorf("with space for %s: listed %v up to offset %d: %v", file, listed, st.End, err)
		}
	}
}

// Otherwise the drop of the first partition would remove the directory of the second.
func TestLogWithoutFilesKeepsItsName(t *testing.T) {
	r := newRig(t)
	l, successor := r.createWithoutFiles(), rigID
	successor.ID[0]++
	l.TakeOffline(syscall.EIO)
	if _, err := Create(r.env, successor, l.Config()); err == nil {
		t.Fatal("two partitions have one directory")
	}
	_, dropErr := l.Drop(9)
	if _, err := Create(r.env, successor, l.Config()); err != nil || dropErr != nil {
		t.Errorf("Drop returned %v, and the creation of the successor %v; want no errors", dropErr, err)
	}
}
