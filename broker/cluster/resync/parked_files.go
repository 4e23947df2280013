package resync

import (
	"cmp"

	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/broker/storage/recovery"
)

// markParkedFiles marks the parked frames of logs that a checkpoint lists as online, so that no repair replays them.
func (r *Resyncer) markParkedFiles(logs []*partition.Log) {
	if !recovery.HasUnmarkedParkedFiles(r.FS, r.Dir.Path()) {
		return
	}
	for _, l := range logs {
		// The files are listed before the log is checked, because a log that fails meanwhile needs its new ones.
		files, err := recovery.ParkedFiles(r.FS, r.Dir.Path(), l.Identity())
		if l.Err() == nil {
			for _, f := range files {
				err = cmp.Or(err, f.MarkResynced(r.FS))
			}
		}
		if err != nil {
			r.Logger.Warn("cannot mark the parked frames of a resynced replica; the next startup tries again",
				"partition", l.Name(), "error", err)
		}
	}
}
