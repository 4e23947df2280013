package partition

import (
	"bytes"
	"fmt"
	"math"
	"strconv"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/segment"
)

// TestDamagedHeaders flips every bit of every batch header of a log, including those that Kafka's CRC does not cover,
// and of its indexes. It then reads from every offset and timestamp, both in the running log and after a restart. Each
// read must return correct data or an error. An empty result without an error would make a consumer believe that it is
// at the end, or wait forever.
func TestDamagedHeaders(t *testing.T) {
	t.Run("plain", func(t *testing.T) { damageHeaders(t, false, false) })
	t.Run("compact", func(t *testing.T) { damageHeaders(t, true, false) })
	t.Run("cleaned", func(t *testing.T) { damageHeaders(t, true, true) })
}

// damageHeaders runs the test for a log that is or was compacted (compact), after the cleaner has run or before
// (clean).
func damageHeaders(t *testing.T, compact, clean bool) {
	r := newRig(t)
	cfg := logstate.DefaultConfig()
	cfg.SegmentBytes, cfg.IndexIntervalBytes, cfg.Compact = 450, 150, compact
	l := r.create(cfg)
	for i := range 14 {
		l.BeginEpoch(int32(i / 5))
		r.mustAppend(l, keyedBatch(i%3+1, i, r.now+int64(i)))
	}
	if clean {
		r.durableCheckpoint(l)
		if err := l.Compact(CompactOptions{Now: r.now}); err != nil {
			t.Fatal(err)
		}
		cfg.Compact = false
		l.SetConfig(cfg)
	}
	st := r.durableCheckpoint(l)
	want := make([]string, l.LogEnd())
	got := readValues(t, l)
	for _, v := range got {
		offset, _, _ := strings.Cut(v, ":")
		at, _ := strconv.Atoi(offset)
		want[at] = v
	}
	if len(st.Segments) < 3 || (len(got) < len(want)) != clean {
		t.Fatalf("the log has %d segments, and the records %v for %d offsets; want at least 3 segments, and gaps: %v",
			len(st.Segments), got, len(want), clean)
	}
	if again, err := r.start(st, cfg); err != nil || fmt.Sprint(readValues(t, again)) != fmt.Sprint(got) {
		t.Fatal("a restart without damage reads different records", err)
	}
	for _, s := range st.Segments {
		for _, kind := range []segment.Kind{segment.Log, segment.Index, segment.TimeIndex} {
			name := l.path(kind.Name(s.Base))
			good, err := r.fs.Bytes(name)
			if err != nil {
				t.Fatal(err)
			}
			good = bytes.Clone(good)
			for i, at := range headerBytes(t, kind, good) {
				if testing.Short() && i%5 != 0 {
					continue // 5 does not divide the header size, so every header byte is still hit in some batch
				}
				newest := kind == segment.Log && i%batch.HeaderSize >= 35 && i%batch.HeaderSize < 43
				for bit := range 8 {
					if (testing.Short() || compact) && bit != i%8 {
						continue
					}
					bad := bytes.Clone(good)
					bad[at] ^= 1 << bit
					if err := r.fs.SetBytes(name, bad); err != nil {
						t.Fatal(err)
					}
					where := fmt.Sprintf("%s: bit %d of byte %d", kind.Name(s.Base), bit, at)
					// A running log accepts gaps in the segments that it has compacted.
					if !clean {
						checkReads(t, "running: "+where, l, want)
						checkTimes(t, "running: "+where, l, want, r.now)
					}
					if again, err := r.start(st, cfg); err == nil {
						checkReads(t, "restarted: "+where, again, want)
						// After a restart the header is the only source of a batch's max timestamp, so a search by
						// timestamp skips the batch.
						if !newest {
							checkTimes(t, "restarted: "+where, again, want, r.now)
						}
					}
				}
			}
			if err := r.fs.SetBytes(name, good); err != nil {
				t.Fatal(err)
			}
			if again := readValues(t, l); fmt.Sprint(again) != fmt.Sprint(got) {
				t.Fatalf("the damage is undone, and it reads %v, want %v", again, got)
			}
		}
	}
}

// keyedBatch returns a batch of n records, each with one of seven keys.
func keyedBatch(n, i int, ts int64) []byte {
	b := batch.NewBuilder(batch.None)
	for k := range n {
		b.Append(ts, []byte{byte(i+k) % 7}, fmt.Appendf(nil, "%d-%d", i, k), nil)
	}
	raw, err := b.Bytes(0, -1, -1, -1, -1)
	if err != nil {
		panic(err)
	}
	return raw
}

// headerBytes returns the positions of all batch header bytes in a .log, or of all bytes in an index.
func headerBytes(t *testing.T, kind segment.Kind, data []byte) (at []int) {
	for pos := 0; pos < len(data); {
		n, size := 1, 1
		if kind == segment.Log {
			h, err := batch.Parse(data[pos:])
			if err != nil {
				t.Fatal(err)
			}
			n, size = batch.HeaderSize, h.Size()
		}
		for i := range n {
			at = append(at, pos+i)
		}
		pos += size
	}
	return at
}

// start opens the log as startup does.
func (r *rig) start(st logstate.State, cfg logstate.Config) (*Log, error) {
	rp, err := r.replay(st, cfg, r.wal.frames)
	if err != nil {
		return nil, err
	}
	return Open(r.env, rp.Result(), r.wal.synced)
}

// checkTimes looks up the timestamp of each batch. The result must be its first remaining record, or else the next
// record.
func checkTimes(t *testing.T, what string, l *Log, want []string, now int64) {
	t.Helper()
	at := 0
	for i := range 14 {
		right := at
		for want[right] == "" {
			right++
		}
		if got, _, _, err := l.OffsetForTime(now + int64(i)); err == nil && got != int64(right) {
			t.Errorf("%s: time %d is at offset %d, want %d", what, i, got, right)
		}
		at += i%3 + 1
	}
}

// checkReads reads one batch, and then all batches, from each offset. A consumer must either get the right records or
// be able to detect the corruption. want is empty for offsets that compaction has removed.
func checkReads(t *testing.T, what string, l *Log, want []string) {
	t.Helper()
	for at := range int64(len(want)) {
		for _, most := range []int{1, 1 << 20} {
			raw, err := l.Read(ReadRequest{Offset: at, UpTo: math.MaxInt64, MaxBytes: most, AtLeastOne: true})
			if err != nil {
				continue
			}
			next := at
			pass := func(to int64) error {
				for ; next < to; next++ {
					if want[next] != "" {
						return fmt.Errorf("offset %d is not there, and no error", next)
					}
				}
				return nil
			}
			if len(raw) == 0 {
				if err := pass(int64(len(want))); err != nil {
					t.Errorf("%s: read at %d: nothing: %v", what, at, err)
				}
			}
			for len(raw) > 0 {
				h, err := batch.Parse(raw)
				if err != nil || h.Size() > len(raw) {
					break // every consumer detects this
				}
				if _, err := batch.CheckStored(raw[:h.Size()]); err != nil {
					break
				}
				if epoch := l.EpochAt(h.BaseOffset); h.LeaderEpoch != epoch {
					t.Errorf("%s: read at %d: leader epoch %d, want %d", what, at, h.LeaderEpoch, epoch)
				}
				if err := batch.Records(raw[:h.Size()], 1<<20, func(rec batch.Record) error {
					if got := fmt.Sprintf("%d:%s", rec.Offset, rec.Value); rec.Offset < 0 ||
						rec.Offset >= int64(len(want)) || got != want[rec.Offset] {
						return fmt.Errorf("%s, which is not in the log", got)
					}
					err := pass(rec.Offset)
					next = max(next, rec.Offset+1)
					return err
				}); err != nil {
					t.Errorf("%s: read at %d: %v", what, at, err)
				}
				raw = raw[h.Size():]
			}
		}
	}
}
