package writer

import (
	"errors"
	"fmt"
	"path/filepath"

	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/internal/tick"
	"chronik.dev/chronik/internal/vfs"
)

// runMaintenance is the maintenance goroutine. It stores the manifest after a segment roll, and creates the spare files
// and the reserve file. The log works without them, so a step that fails for lack of space is retried after the next
// roll.
func (l *Log) runMaintenance() {
	defer l.maintenanceDone.Done()
	for {
		select {
		case <-l.quit:
		case <-l.failed:
		case <-l.maintenanceWake:
		}
		// A select chooses at random if a wakeup is pending too.
		if l.isStopping() {
			return
		}
		err := l.maintainFiles()
		l.preparingSince.Store(0)
		if err != nil && !errors.Is(err, ErrClosed) {
			if vfs.IsResourceExhausted(err) {
				l.o.Logger.Warn("not enough disk space to prepare WAL segments", "dir", l.o.Dir, "error", err)
				continue
			}
			l.o.Logger.Error("WAL maintenance failed", "dir", l.o.Dir, "error", err)
		}
	}
}

// prepareAndStore does what follows each roll, and each recycling of segments.
func (l *Log) prepareAndStore() error {
	l.maintenanceMu.Lock()
	defer l.maintenanceMu.Unlock()
	if err := l.prepareNextSegment(); err != nil {
		return err
	}
	return l.storeManifest()
}

func (l *Log) maintainFiles() error {
	if err := l.prepareAndStore(); err != nil {
		return err
	}
	// The reserve and the spares are written without maintenanceMu, so that FreeBelow does not wait for them. The
	// reserve comes first, because writes depend on it when the disk is full.
	if err := l.ensureReserve(); err != nil {
		return err
	}
	for l.spareCount() < l.o.Spares && !l.isStopping() {
		free, err := l.o.FS.Free(l.o.Dir)
		if err != nil {
			return fmt.Errorf("prepare spare: %w", err)
		}
		if free < 2*l.o.SegmentSize+4*l.o.FirstSegmentSize {
			// The remaining space is left for data. The next segment roll triggers another attempt.
			return nil
		}
		if err := l.addSpare(); err != nil {
			return err
		}
	}
	return nil
}

// wakeMaintenance wakes the maintenance goroutine.
func (l *Log) wakeMaintenance() {
	tick.Wake(l.maintenanceWake)
}

func (l *Log) isStopping() bool {
	select {
	case <-l.quit:
		return true
	case <-l.failed:
		return true
	default:
		return false
	}
}

// ensureReserve creates the reserve file. That file is removed when the disk is full, so that writes in progress can
// complete.
func (l *Log) ensureReserve() error {
	l.mu.Lock()
	have := l.hasReserve
	l.mu.Unlock()
	if have {
		return nil
	}
	free, err := l.o.FS.Free(l.o.Dir)
	if err != nil || free < 4*l.o.FirstSegmentSize {
		return err
	}
	name := filepath.Join(l.o.Dir, wal.ReserveName)
	if err := vfs.WriteFile(l.o.FS, name, make([]byte, l.o.FirstSegmentSize)); err != nil {
		return fmt.Errorf("create reserve file: %w", err)
	}
	l.mu.Lock()
	l.hasReserve = true
	l.mu.Unlock()
	return nil
}

// releaseReserve removes the reserve file to free its space, and reports whether it did.
func (l *Log) releaseReserve() bool {
	l.mu.Lock()
	have := l.hasReserve
	l.hasReserve = false
	l.mu.Unlock()
	if !have {
		return false
	}
	l.o.Logger.Warn("the disk is full: the WAL is using its reserved space", "dir", l.o.Dir)
	return l.o.FS.Remove(filepath.Join(l.o.Dir, wal.ReserveName)) == nil
}
