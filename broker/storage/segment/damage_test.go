package segment

import (
	"hash/crc32"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// loadDir copies a partition directory of testdata into memory and returns the sums of all its files.
func loadDir(t testing.TB, dir string) (*vfstest.Mem, map[string][]byte, []Sum) {
	t.Helper()
	m := vfstest.NewMem(1)
	files, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	all := map[string][]byte{}
	var sums []Sum
	for _, f := range files {
		b, err := os.ReadFile(filepath.Join(dir, f.Name()))
		if err != nil {
			t.Fatal(err)
		}
		putFile(t, m, f.Name(), b)
		all[f.Name()] = b
		k, base, ok := ParseName(f.Name())
		if !ok {
			t.Fatalf("ParseName rejects the file %s in %s", f.Name(), dir)
		}
		for from := 0; from < len(b); from += SumSpan {
			to := min(from+SumSpan, len(b))
			sums = append(sums, Sum{k, base, int64(from), int64(to), crc32.Checksum(b[from:to], batch.Castagnoli)})
		}
	}
	putFile(t, m, SumsFileName, EncodeSums(sums))
	return m, all, sums
}

func putFile(t testing.TB, m *vfstest.Mem, name string, b []byte) {
	t.Helper()
	f, err := m.OpenFile(name, os.O_CREATE|os.O_RDWR)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteAt(b, 0); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
}

// examine runs all checks on a directory, or only those for the named file. It runs them once with separate passes for
// the batches and the sums, and once with a shared pass. Both must give the same findings.
func examine(
	t testing.TB, m *vfstest.Mem, all map[string][]byte, sums []Sum, of string,
) (verify, check []finding.Finding) {
	t.Helper()
	verify, check = examineOnce(t, m, all, sums, of, false)
	if v, c := examineOnce(t, m, all, sums, of, true); !reflect.DeepEqual(v, verify) || !reflect.DeepEqual(c, check) {
		t.Fatalf("one reading finds\n%+v\n%+v\ntwo find\n%+v\n%+v", v, c, verify, check)
	}
	return verify, check
}

func examineOnce(
	t testing.TB, m *vfstest.Mem, all map[string][]byte, sums []Sum, of string, shared bool,
) (verify, check []finding.Finding) {
	t.Helper()
	sumCheck := NewSumCheck(sums, func(k Kind, base int64) int64 {
		if name := k.Name(base); of == "" || of == name {
			return int64(len(all[name]))
		}
		return -1
	})
	for name := range all {
		if k, base, _ := ParseName(name); k == Log && (of == "" || strings.HasPrefix(of, name[:baseNameLen])) {
			o := VerifyOptions{Size: -1, Deep: true, Exact: true}
			if shared {
				o.Sums = sumCheck
			}
			if _, err := Verify(m, "", base, o, func(f finding.Finding) { verify = append(verify, f) }); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := sumCheck.Finish(m, "", func(f finding.Finding) { check = append(check, f) }); err != nil {
		t.Fatal(err)
	}
	return verify, check
}

// encloses reports whether a finding covers the given byte.
func encloses(found []finding.Finding, name string, at int) bool {
	for _, f := range found {
		if f.File == name && int64(at) >= f.Offset && int64(at) < f.Offset+f.Length {
			return true
		}
	}
	return false
}

// unprotectedBytes returns the bytes of a log that no Kafka CRC covers: the base offset and leader epoch of each batch.
// Only chronik.sums protects them.
func unprotectedBytes(t testing.TB, log []byte) map[int]bool {
	t.Helper()
	free := map[int]bool{}
	pos := 0
	if err := batch.Each(log, func(h batch.Header, _ []byte) error {
		for _, i := range []int{0, 1, 2, 3, 4, 5, 6, 7, 12, 13, 14, 15} {
			free[pos+i] = true
		}
		pos += h.Size()
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	return free
}

// TestFlipsAreFound flips the bytes of every file of a partition directory in three ways. With chronik.sums, every flip
// must be found at the right position. Without it, every flip in .log and the indexes must be found, except in the
// unprotected bytes. The test samples the bytes unless CHRONIK_LONG is set.
func TestFlipsAreFound(t *testing.T) {
	m, all, sums := loadDir(t, "testdata/kafka/small-zstd-0")
	if v, c := examine(t, m, all, sums, ""); len(v)+len(c) > 0 {
		t.Fatalf("a clean directory: %+v %+v", v, c)
	}
	flips := 0
	for name, b := range all {
		k, _, _ := ParseName(name)
		free := map[int]bool{}
		if k == Log {
			free = unprotectedBytes(t, b)
		}
		step := 3
		if os.Getenv("CHRONIK_LONG") != "" {
			step = 1
		} else if testing.Short() {
			step = 37
		}
		for i := flips % step; i < len(b); i += step {
			for _, x := range []byte{0x01, 0x80, 0xff} {
				b[i] ^= x
				if err := m.SetBytes(name, b); err != nil {
					t.Fatal(err)
				}
				verify, check := examine(t, m, all, sums, name)
				if !encloses(check, name, i) {
					t.Errorf("%s byte %d ^ %02x: chronik.sums does not detect it: %+v", name, i, x, check)
				}
				guarded := (k == Log || k == Index || k == TimeIndex) && !free[i]
				if guarded && !encloses(verify, name, i) {
					t.Errorf("%s byte %d ^ %02x: Verify does not detect it: %+v", name, i, x, verify)
				}
				b[i] ^= x
				flips++
			}
		}
		if err := m.SetBytes(name, b); err != nil {
			t.Fatal(err)
		}
	}
	t.Logf("%d flips", flips)
}

// TestCutsAreFound truncates every file at every length.
func TestCutsAreFound(t *testing.T) {
	m, all, sums := loadDir(t, "testdata/kafka/small-lz4-0")
	for name, b := range all {
		for n := 0; n < len(b); n += 1 + len(b)/200 {
			if err := m.SetBytes(name, b[:n]); err != nil {
				t.Fatal(err)
			}
			if _, check := examine(t, m, all, sums, name); len(check) == 0 {
				t.Errorf("%s truncated at %d: chronik.sums does not detect it", name, n)
			}
		}
		if err := m.SetBytes(name, b); err != nil {
			t.Fatal(err)
		}
	}
}

// TestGoesOnPastDamage destroys random batches. Those must be reported with their offsets. Every other batch must be
// visited, or reported too if it lies between two of them with no index entry to prove it.
func TestGoesOnPastDamage(t *testing.T) {
	rng := rand.New(rand.NewPCG(5, 6))
	for round := range 60 {
		m := vfstest.NewMem(1)
		s, err := Create(m, "", 0, Options{})
		if err != nil {
			t.Fatal(err)
		}
		want := &model{}
		for range 40 {
			raw := makeBatch(t, batch.None, want.next(), 1+rng.IntN(3), 1000, rng.IntN(600))
			want.add(raw)
		}
		log := want.bytes()
		if err := s.Append(log); err != nil {
			t.Fatal(err)
		}
		if err := s.Seal(); err != nil {
			t.Fatal(err)
		}
		lost := map[int64]bool{} // base offsets
		for range 1 + rng.IntN(5) {
			i := rng.IntN(len(want.heads))
			_, pos := want.find(want.heads[i].BaseOffset)
			size := want.heads[i].Size()
			switch rng.IntN(3) {
			case 0: // a byte under the CRC
				log[int(pos)+21+rng.IntN(size-21)] ^= 0x40
			case 1: // the length
				log[pos+10] ^= 0x55
			default: // all of it
				clear(log[pos : int(pos)+size])
			}
			lost[want.heads[i].BaseOffset] = true
		}
		if err := m.SetBytes(Log.Name(0), log); err != nil {
			t.Fatal(err)
		}
		checkDamage(t, m, want, lost, round)
	}
}

// isUnprovable reports whether batch i lies between two destroyed batches, with no index entry between them.
func isUnprovable(t *testing.T, m *vfstest.Mem, want *model, lost map[int64]bool, i int) bool {
	from, to := i, i
	for from >= 0 && !lost[want.heads[from].BaseOffset] {
		from--
	}
	for to < len(want.heads) && !lost[want.heads[to].BaseOffset] {
		to++
	}
	if from < 0 || to == len(want.heads) {
		return false
	}
	index, err := m.Bytes(Index.Name(0))
	if err != nil {
		t.Fatal(err)
	}
	for ; len(index) > 0; index = index[IndexEntrySize:] {
		e := decodeIndexEntry(index, 0)
		if e.Offset >= want.heads[from+1].BaseOffset && e.Offset < want.heads[to].BaseOffset {
			return false
		}
	}
	return true
}

func checkDamage(t *testing.T, m *vfstest.Mem, want *model, lost map[int64]bool, round int) {
	t.Helper()
	seen := map[int64]bool{}
	missing := map[int64]bool{}
	var findings []finding.Finding
	_, err := Verify(m, "", 0, VerifyOptions{Size: -1, Deep: true, Exact: true,
		Batch: func(_ int64, h batch.Header, _ []byte) error {
			seen[h.BaseOffset] = true
			return nil
		}}, func(f finding.Finding) {
		findings = append(findings, f)
		first, last, _ := f.OffsetRange()
		for o := first; o <= last; o++ {
			missing[o] = true
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	for i, h := range want.heads {
		last := i == len(want.heads)-1 && lost[h.BaseOffset]
		if !seen[h.BaseOffset] && !lost[h.BaseOffset] && missing[h.BaseOffset] && isUnprovable(t, m, want, lost, i) {
			continue
		}
		switch {
		case seen[h.BaseOffset] == lost[h.BaseOffset]:
			t.Errorf("round %d: batch at %d: seen %v, destroyed %v", round, h.BaseOffset, seen[h.BaseOffset],
				lost[h.BaseOffset])
		case !last && missing[h.BaseOffset] != lost[h.BaseOffset]:
			t.Errorf("round %d: offset %d: reported missing %v, destroyed %v", round, h.BaseOffset,
				missing[h.BaseOffset], lost[h.BaseOffset])
		}
	}
	for _, f := range findings {
		if f.File != Log.Name(0) {
			t.Errorf("round %d: an index is blamed for damage of the log: %+v", round, f)
		}
	}
}

// TestUnreadableRange checks that Verify continues after a range that fails with EIO.
func TestUnreadableRange(t *testing.T) {
	want := &model{}
	for range 400 {
		want.add(makeBatch(t, batch.None, want.next(), 1, 1000, 1000))
	}
	log := want.bytes()
	w := &window{f: unreadableFile{log, 100_000, 104_096}, end: int64(len(log))}
	var findings []finding.Finding
	v := &verifier{o: VerifyOptions{}, report: func(f finding.Finding) { findings = append(findings, f) }, log: "log"}
	v.reader = NewReader(w.f, w.end, ReaderOptions{})
	if err := v.walk(w); err != nil {
		t.Fatal(err)
	}
	if len(findings) == 0 || findings[0].Verdict != finding.IOError {
		t.Fatalf("findings %+v", findings)
	}
	lost := int64(0)
	for _, f := range findings {
		first, last, _ := f.OffsetRange()
		lost += last - first + 1
	}
	if v.stats.Batches+lost != 400 || lost > 10 {
		t.Errorf("%d batches read, %d lost, findings %+v", v.stats.Batches, lost, findings)
	}
}

// unreadableFile is a file whose bytes [from, to) cannot be read.
type unreadableFile struct {
	b        []byte
	from, to int64
}

func (f unreadableFile) ReadAt(p []byte, off int64) (int, error) {
	n := copy(p, f.b[off:])
	if off < f.to && off+int64(n) > f.from {
		return int(max(f.from-off, 0)), os.ErrInvalid
	}
	return n, nil
}
