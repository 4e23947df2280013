package rebuild

import (
	"fmt"
	"math"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/logdir"
)

// FillGap continues the log at offset to, although the records before it are lost. It is used by the repair tool. Empty
// batches take the missing offsets, and consumers skip them. A log without any record starts at that offset instead,
// unless it is fed: the repair then truncates the empty batches, so that the missing records are fetched again.
func (r *Replay) FillGap(to int64) error {
	r.gapFilled = true
	if r.st.End == r.st.LogStart && len(r.st.Segments) == 1 && r.st.Segments[0].Size == 0 && !r.cfg.Fed {
		r.st.LogStart, r.st.End, r.st.HighWatermark = to, to, to
		r.st.Segments[0].Base, r.st.Epochs = to, nil
		r.baseSegment, r.firstWritable, r.cur = r.st.Segments[0], to, cursor{r: r}
		r.baseEnd = to
		if r.opts.ReadOnly {
			return nil
		}
		if err := r.makeMissingDir(); err != nil {
			return err
		}
		if err := logdir.WriteSnapshot(r.env.FS, r.dir, to, r.producers.Snapshot(to)); err != nil {
			return fmt.Errorf("replay %s: %w", r.st.Dir, err)
		}
		return nil
	}
	// The empty batches take the latest leader epoch, so that epochs never decrease along the log.
	epoch := int32(0)
	if n := len(r.st.Epochs); n > 0 {
		epoch = r.st.Epochs[n-1].Epoch
	}
	for r.st.End < to {
		// Offsets within a batch and within a segment are relative and have 32 bits, so a large gap needs several of
		// both.
		if to-r.st.ActiveSegment().Base > math.MaxInt32 && r.st.End > r.st.ActiveSegment().Base {
			if err := r.roll(r.st.ActiveSegment().Index); err != nil {
				return err
			}
		}
		raw, err := batch.Empty(r.st.End, min(to, r.st.End+math.MaxInt32)-1, epoch)
		if err != nil {
			return fmt.Errorf("replay %s: %w", r.st.Dir, err)
		}
		h, err := batch.Parse(raw)
		if err == nil {
			err = r.appendBatch(raw, &h)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
