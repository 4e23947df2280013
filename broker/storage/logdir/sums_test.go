package logdir

import (
	"hash/crc32"
	"os"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// TestSumsFollowCuts repeatedly grows a log and truncates it at random positions. After each flush the checksums must
// cover the entire file correctly.
func TestSumsFollowCuts(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		fs := vfstest.NewMem(1)
		name := LogName(0)
		var file []byte
		ends := []int{0} // where entries may end
		put := func() {
			f, err := fs.OpenFile(name, os.O_CREATE|os.O_RDWR)
			if err == nil {
				err = f.Close()
			}
			if err == nil {
				err = fs.SetBytes(name, slices.Clone(file))
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		put()
		s := NewSums(fs, "")
		for range rapid.IntRange(1, 30).Draw(t, "steps") {
			switch rapid.IntRange(0, 3).Draw(t, "step") {
			case 0:
				cuts := append(ends, rapid.IntRange(0, len(file)).Draw(t, "anywhere"))
				cuts = slices.DeleteFunc(slices.Clone(cuts), func(n int) bool { return n > len(file) })
				file = file[:rapid.SampledFrom(cuts).Draw(t, "cut")]
				put()
				if err := s.Truncate(segment.Log, 0, int64(len(file))); err != nil {
					t.Fatal(err)
				}
			case 1:
				if err := s.Flush(); err != nil {
					t.Fatal(err)
				}
				entries := entriesOf(t, s, 0)
				size := func(k segment.Kind, _ int64) int64 {
					if k != segment.Log {
						return -1
					}
					return int64(len(file))
				}
				if gaps := segment.Uncovered(segment.LiveSums(entries, size), segment.Log, 0,
					int64(len(file))); len(gaps) > 0 {
					t.Fatalf("%v of %d bytes are not covered by %v", gaps, len(file), entries)
				}
				err := segment.NewSumCheck(entries, size).Finish(fs, "", func(f finding.Finding) {
					t.Fatalf("after a flush, the check of the sums reports %+v, want no finding", f)
				})
				if err != nil {
					t.Fatal(err)
				}
			default:
				more := rapid.SliceOfN(rapid.Byte(), 1, 50).Draw(t, "more")
				s.Add(segment.Log, 0, int64(len(file)), more)
				file = append(file, more...)
				ends = append(ends, len(file))
				put()
				if rapid.Bool().Draw(t, "another") {
					s.Add(segment.MetaFile, 0, 0, []byte("x"))
				}
			}
		}
	})
}

// TestSumsOfBatches checks that checksums derived from the batches' own CRCs match the bytes and cover all of them.
func TestSumsOfBatches(t *testing.T) {
	var s Sums
	var file []byte
	for _, sizes := range [][]int{{9000, 50_000, 16_000}, {65_400}, {300_000, 10, 20_000}, {33_000, 33_000, 33_000}} {
		from := len(file)
		for _, size := range sizes {
			b := batch.NewBuilder(batch.None)
			b.Append(1, []byte("k"), []byte(strings.Repeat("abc", size/3)+"-0"), nil)
			raw, err := b.Bytes(0, -1, -1, -1, -1)
			if err != nil {
				t.Fatal(err)
			}
			file = append(file, raw...)
		}
		s.AddBatches(0, int64(from), file[from:])
	}
	at := int64(0)
	for _, e := range s.Pending {
		if e.From != at || e.To-e.From > segment.SumSpan ||
			e.CRC != crc32.Checksum(file[e.From:e.To], batch.Castagnoli) {
			t.Fatalf("%+v after byte %d", e, at)
		}
		at = e.To
	}
	if at != int64(len(file)) {
		t.Fatalf("%d bytes of %d are covered", at, len(file))
	}
}
