package crash

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
	"chronik.dev/chronik/walinspect"
)

var (
	flagExhaustive = flag.Bool("reference.all", false,
		"damage every byte, sector and file of the reference directory, not a sample")
	flagBytes  = flag.Int("reference.bytes", 256<<10, "maximum size of the reference directory in bytes")
	flagWorlds = flag.Int("reference.worlds", 12, "number of random workloads that TestReferenceClean runs")
)

// reference is the directory of a node that ran a workload, crashed, and was finally shut down cleanly. It contains
// every kind of file and is at most -reference.bytes large.
type reference struct {
	*simulation
	older *vfstest.Mem // the same directory after an earlier clean stop
	files []string
	data  map[string][]byte
	want  map[[16]byte]*observed // what a node serves from it
}

// requiredFiles are substrings of paths that the reference directory must contain.
var requiredFiles = []string{
	"/identity.0", "/identity.1", "/incidents.jsonl", "/wal/0", "/wal/manifest.0", "/wal/manifest.1",
	"/wal/checkpoint.0", "/wal/checkpoint.1", "/wal/reserve",
	"/raft/0", "/raft/manifest.0", "/raft/hardstate.0", "/raft/hardstate.1", "/raft/snapshots/", ".log", ".index",
	".timeindex", ".snapshot",
	"/leader-epoch-checkpoint", "/partition.metadata", "/chronik.sums", "/evidence/", "/quarantine/",
}

// newReference runs seeds until one produces a suitable directory.
func newReference(t *testing.T) *reference {
	t.Helper()
	skipIfShort(t)
	var why string
	for seed := *flagFrom; seed < *flagFrom+200; seed++ {
		s := randomConfig(seed)
		s.segmentSize, s.firstSize, s.spares = wal.MinSegmentSize, 4*wal.BlockSize, -1
		s.partition.SegmentBytes, s.partition.IndexIntervalBytes = 4096, 512
		var c counts
		w, err := simulate(s, &c, 25, 0, 0)
		if err != nil {
			t.Fatal(err)
		}
		r := &reference{simulation: w}
		for incarnation := 0; incarnation < 12 && err == nil; incarnation++ {
			before := c.cleanShutdowns.Load()
			if incarnation == 3 {
				err = w.addStrayData()
			}
			if err == nil {
				err = w.runIncarnation(25)
			}
			if err == nil && c.cleanShutdowns.Load() > before {
				if why = r.adoptDisk(); why == "" && r.older != nil {
					return r
				}
				r.older = w.disk.Kill()
			}
		}
		if err != nil {
			w.saveFailedDisk(t)
			t.Fatalf("seed %d: %v", seed, err)
		}
	}
	t.Fatalf("no seed produces a reference directory; the last one was rejected for: %s", why)
	return nil
}

// addStrayData adds an unknown file, and trailing bytes in a partition log such as an interrupted write leaves. The
// next startup then has something to quarantine and to keep as evidence.
func (w *simulation) addStrayData() error {
	for _, name := range w.disk.Files() {
		// a compacted segment is never appended to
		if strings.HasSuffix(name, ".log") && !strings.Contains(name, "/c0-") {
			data, err := w.disk.Bytes(name)
			if err != nil {
				return err
			}
			if err := w.disk.SetBytes(name, append(bytes.Clone(data), "behind the end"...)); err != nil {
				return err
			}
			break
		}
	}
	f, err := w.disk.OpenFile(filepath.Join(root, datadir.WALDir, "stranger"), os.O_CREATE|os.O_RDWR)
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte("not one of ours"), 0)
	return errors.Join(err, f.Close())
}

// adoptDisk makes the current disk the reference. It returns why the disk is unsuitable, or "".
func (r *reference) adoptDisk() string {
	if why := r.readFiles(); why != "" {
		return why
	}
	total := 0
	for _, data := range r.data {
		total += len(data)
	}
	if total > *flagBytes {
		return fmt.Sprintf("%d bytes", total)
	}
	all := strings.Join(r.files, "\n")
	for _, kind := range requiredFiles {
		if !strings.Contains(all, kind) {
			return "no " + kind
		}
	}
	return r.readExpected()
}

// readFiles copies every file into r.data. It returns an error message, or "".
func (r *reference) readFiles() string {
	r.files, r.data = r.disk.Files(), map[string][]byte{}
	for _, name := range r.files {
		data, err := r.disk.Bytes(name)
		if err != nil {
			return err.Error()
		}
		r.data[name] = bytes.Clone(data)
	}
	return ""
}

// readExpected records what a node serves from the disk. It returns an error message, or "".
func (r *reference) readExpected() string {
	n, err := startNode(r.disk.Kill(), r.setup, r.topics())
	if err != nil {
		return err.Error()
	}
	defer n.halt()
	if r.want, err = n.readPartitions(); err != nil {
		return err.Error()
	}
	return ""
}

// isExempt reports whether docs/internals/format/ allows damage to the file to go undetected.
func isExempt(name string) bool {
	return strings.HasSuffix(name, vfs.TempSuffix) ||
		strings.HasPrefix(name, filepath.Join(root, datadir.EvidenceDir)) ||
		strings.HasPrefix(name, filepath.Join(root, datadir.QuarantineDir))
}

// findingAt returns the finding that names the file and covers the byte. A negative at matches any part of the file.
func findingAt(found []finding.Finding, name string, at int64) *finding.Finding {
	rel := strings.TrimPrefix(name, root+"/")
	for i := range found {
		f := &found[i]
		if f.File == rel && (at < 0 || (f.Offset <= at && at < f.Offset+f.Length)) && f.Record != "" &&
			f.Reason != "" && f.Evidence != "" && !f.Next.IsZero() {
			return f
		}
	}
	return nil
}

// damage is one modification of a file. A finding must cover the byte at, or any part of the file if at is -1.
type damage struct {
	name string
	at   int64
	text string
	data []byte // the new content; nil removes the file
}

var digits = regexp.MustCompile("[0-9]+")

// class describes the damage without numbers, so that similar cases are counted together.
func (d *damage) class() string {
	return digits.ReplaceAllString(filepath.Base(d.name)+": "+d.text, "N")
}

// checkEach applies every damage from list to a copy of the disk and calls check on it, in parallel. check returns a
// failure message, or "".
func (r *reference) checkEach(
	t *testing.T, list func(yield func(damage) bool), check func(*vfstest.Mem, *damage) string,
) {
	t.Helper()
	work := make(chan damage, 64)
	var count, bad atomic.Int64
	var group sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		group.Go(func() {
			disk := r.disk.Kill()
			for d := range work {
				err := r.applyDamage(disk, &d)
				why := ""
				if err != nil {
					why = err.Error()
				} else {
					why = check(disk, &d)
				}
				if why != "" && bad.Add(1) <= 20 {
					t.Errorf("after the damage to %s (%s): %s", d.name, d.text, why)
				}
				if _, ours := r.data[d.name]; d.data == nil || !ours {
					disk = r.disk.Kill()
				} else if err := disk.SetBytes(d.name, r.data[d.name]); err != nil {
					t.Error(err)
				}
				count.Add(1)
			}
		})
	}
	list(func(d damage) bool { work <- d; return bad.Load() < 1000 })
	close(work)
	group.Wait()
	total := 0
	for _, data := range r.data {
		total += len(data)
	}
	t.Logf("%d faults in %d files of %d bytes, %d not reported correctly", count.Load(), len(r.files), total,
		bad.Load())
}

func (r *reference) applyDamage(disk *vfstest.Mem, d *damage) error {
	if d.data == nil {
		return disk.Remove(d.name)
	}
	if _, ours := r.data[d.name]; !ours {
		return vfs.WriteFile(disk, d.name, d.data)
	}
	return disk.SetBytes(d.name, d.data)
}

// byteFlips yields single-byte corruptions, with three masks, of the selected files. Without -reference.all it yields a
// sample, which always includes two fields that affect everything else.
func (r *reference) byteFlips(selected func(name string) bool) func(yield func(damage) bool) {
	stride := 1999
	if *flagExhaustive {
		stride = 1
	}
	return func(yield func(damage) bool) {
		for _, name := range r.files {
			if !selected(name) {
				continue
			}
			n := 0
			for at := range r.data[name] {
				for _, mask := range []byte{0x01, 0x80, 0xff} {
					version := strings.Contains(name, "/manifest.") && at >= 4 && at < 8 // is read before anything else
					// is part of every sector's checksum
					generation := strings.HasSuffix(name, ".wal") && at >= 16 && at < 24
					if n++; (n+len(name)*31)%stride != 0 && !version && !generation {
						continue
					}
					data := bytes.Clone(r.data[name])
					data[at] ^= mask
					if !yield(damage{name, int64(at), fmt.Sprintf("byte %d xor %02x", at, mask), data}) {
						return
					}
				}
			}
		}
	}
}

// TestReferenceFlips corrupts single bytes. A finding must name the file and cover the byte.
func TestReferenceFlips(t *testing.T) {
	r := newReference(t)
	if found, err := verify(r.disk, root); err != nil || len(found) > 0 {
		t.Fatalf("before any damage: %+v %v", found, err)
	}
	r.checkEach(t, r.byteFlips(func(name string) bool { return !isExempt(name) }),
		func(disk *vfstest.Mem, d *damage) string {
			path := root
			if filepath.Base(d.name) == "reserve" {
				path = filepath.Dir(d.name) // only the check of its own directory reads this file
			}
			found, err := verify(disk, path)
			switch {
			case err != nil:
				return err.Error()
			case findingAt(found, d.name, d.at) == nil:
				return fmt.Sprintf("no finding names the file and covers the byte: %s", summarizeFindings(found))
			}
			return r.checkBitflip(found, d)
		})
}

// filesWithoutChecksum are verified against other files, or against zeros, so --bitflip cannot always name the bit.
var filesWithoutChecksum = []string{".index", ".timeindex", "incidents.jsonl", "reserve"}

// checkBitflip checks that --bitflip names the flipped bit and no other. It returns a failure message, or "".
func (r *reference) checkBitflip(found []finding.Finding, d *damage) string {
	mask := d.data[d.at] ^ r.data[d.name][d.at]
	if bits.OnesCount8(mask) != 1 {
		return ""
	}
	named := false
	for i := range found {
		b := found[i].Bitflip
		if b == nil || found[i].File != strings.TrimPrefix(d.name, root+"/") {
			continue
		}
		if b.Byte != d.at || byte(1)<<b.Bit != mask || b.Was != b.Read^mask {
			return fmt.Sprintf("--bitflip reports %v", b)
		}
		named = true
	}
	if strings.HasSuffix(d.name, ".snapshot") && d.at < 2 {
		// These bytes are the version of Kafka's producer snapshot. Its CRC covers only what follows, and chronik.sums
		// may not list the file.
		return ""
	}
	if !named && !slices.ContainsFunc(filesWithoutChecksum, func(end string) bool {
		return strings.HasSuffix(d.name, end)
	}) {
		return "--bitflip does not name the bit"
	}
	return ""
}

func summarizeFindings(found []finding.Finding) string {
	var b strings.Builder
	for _, f := range found[:min(len(found), 4)] {
		fmt.Fprintf(&b, "[%s %s %d+%d %s %s: %s] ", f.Verdict, f.File, f.Offset, f.Length, f.Record, f.Reason,
			f.Evidence)
	}
	return b.String()
}

// sectorDamages yields a file with each sector zeroed, copied over the next one, and swapped with the next one.
func (r *reference) sectorDamages(name string, yield func(damage) bool) bool {
	was := r.data[name]
	for from := 0; from < len(was); from += wal.SectorSize {
		to := min(from+wal.SectorSize, len(was))
		zero := bytes.Clone(was)
		clear(zero[from:to])
		if !bytes.Equal(zero, was) && !yield(damage{name, -1, fmt.Sprintf("sector at %d zeroed", from), zero}) {
			return false
		}
		if to-from < wal.SectorSize || len(was)-to < wal.SectorSize {
			continue
		}
		twice, swapped := bytes.Clone(was), bytes.Clone(was)
		copy(twice[to:to+wal.SectorSize], was[from:to])
		copy(swapped[from:to], was[to:to+wal.SectorSize])
		copy(swapped[to:to+wal.SectorSize], was[from:to])
		if bytes.Equal(twice, was) {
			continue
		}
		if !yield(damage{name, -1, fmt.Sprintf("sector at %d copied over the next", from), twice}) ||
			!yield(damage{name, -1, fmt.Sprintf("sector at %d swapped with the next", from), swapped}) {
			return false
		}
	}
	return true
}

// fileDamages yields a file removed, truncated at and within sectors, and replaced by its older version.
func (r *reference) fileDamages(name string, yield func(damage) bool) bool {
	was := r.data[name]
	if !yield(damage{name, -1, "removed", nil}) {
		return false
	}
	for at := 0; at < len(was); at += wal.SectorSize {
		for _, size := range []int{at, at + 1, at + 300} {
			if size < len(was) &&
				!yield(damage{name, -1, fmt.Sprintf("truncated to %d bytes", size), append([]byte{}, was[:size]...)}) {
				return false
			}
		}
	}
	if old, err := r.older.Bytes(name); err == nil && !bytes.Equal(old, was) {
		return yield(damage{name, -1, "replaced by an older copy", append([]byte{}, old...)})
	}
	return true
}

// misplacedCopies yields copies of a file under other plausible names: neighbouring numbers, a spare segment, other
// directories, and other state files.
func (r *reference) misplacedCopies(name string, yield func(damage) bool) bool {
	dir, file := filepath.Split(name)
	names := map[string]bool{}
	if number := leadingNumber.FindString(file); number != "" && !strings.Contains(name, datadir.QuarantineDir) {
		n, _ := strconv.ParseUint(number, 10, 64)
		for _, m := range []uint64{n - 1, n + 1, n + 2, n + 1000, 0} {
			if m < 1<<62 {
				names[dir+fmt.Sprintf("%020d", m)+file[len(number):]] = true
			}
		}
	}
	if strings.HasSuffix(name, ".wal") {
		names[dir+"spare-0123456789abcdef.wal"] = true
	}
	for _, other := range r.files {
		elsewhere, theirs := filepath.Split(other)
		_, state := statefile.Base(file)
		_, both := statefile.Base(theirs)
		if (state && both && theirs != file) || (theirs == file && elsewhere != dir) || // overwrites another file
			(strings.Contains(dir, "/topics/") && strings.Contains(elsewhere, "/topics/") &&
				filepath.Ext(theirs) == filepath.Ext(file)) {
			names[elsewhere+file], names[other] = true, true
		}
	}
	for to := range names {
		if was, exists := r.data[to]; to == name || isExempt(to) || (exists && bytes.Equal(was, r.data[name])) {
			continue
		}
		if !yield(damage{
			to, -1, "a copy of " + strings.TrimPrefix(name, root+"/"), append([]byte{}, r.data[name]...),
		}) {
			return false
		}
	}
	return true
}

var leadingNumber = regexp.MustCompile("^[0-9]{20}")

// TestReferenceSectorsAndFiles damages whole sectors and files. Each damage must be reported, or a node must start and
// serve the same records.
func TestReferenceSectorsAndFiles(t *testing.T) {
	r := newReference(t)
	var harmless sync.Map
	rng := rand.New(rand.NewPCG(*flagFrom, 51))
	r.checkEach(t, func(yield func(damage) bool) {
		sample := func(d damage) bool {
			if !*flagExhaustive && d.data != nil && !strings.HasPrefix(d.text, "replaced") && rng.IntN(25) != 0 &&
				(!strings.HasPrefix(d.text, "a copy") || rng.IntN(4) != 0) {
				return true
			}
			return yield(d)
		}
		for _, name := range r.files {
			if !isExempt(name) && (!r.sectorDamages(name, sample) || !r.fileDamages(name, sample) ||
				!r.misplacedCopies(name, sample)) {
				return
			}
		}
	}, func(disk *vfstest.Mem, d *damage) string {
		found, err := verify(disk, root)
		if err == nil && len(found) > 0 {
			if strings.HasPrefix(d.text, "a copy of ") && findingAt(found, d.name, -1) == nil {
				return "the findings do not name the copy: " + summarizeFindings(found)
			}
			return ""
		}
		if err != nil && !errors.Is(err, walinspect.ErrUnknownPath) {
			return err.Error()
		}
		if why := r.diffServed(disk); why != "" {
			return "not reported, and a node serves different records: " + why
		}
		n, _ := harmless.LoadOrStore(d.class(), &atomic.Int64{})
		n.(*atomic.Int64).Add(1)
		return ""
	})
	t.Log("not reported, and proven harmless:")
	harmless.Range(func(k, n any) bool { t.Logf("%5d %s", n.(*atomic.Int64).Load(), k); return true })
}

// diffServed starts a node on a copy of disk and describes how its records differ from the reference, or returns "".
func (r *reference) diffServed(disk *vfstest.Mem) string {
	n, err := startNode(disk.Kill(), r.setup, r.topics())
	if err != nil {
		return err.Error()
	}
	defer n.halt()
	got, err := n.readPartitions()
	if err != nil {
		return err.Error()
	}
	return diffContents(r.want, got)
}

// TestReferenceClean runs random workloads to a clean shutdown. The resulting directories must have no findings.
func TestReferenceClean(t *testing.T) {
	var c counts
	var group sync.WaitGroup
	var next atomic.Uint64
	for range runtime.GOMAXPROCS(0) {
		group.Go(func() {
			for !t.Failed() {
				n := next.Add(1) - 1
				if n >= uint64(*flagWorlds) {
					return
				}
				seed := *flagFrom + n + 1000
				var own counts
				w, err := simulate(randomConfig(seed), &own, 40, 1, 0)
				for err == nil && own.cleanShutdowns.Load() == 0 { // runIncarnation checks every clean shutdown
					err = w.runIncarnation(40)
				}
				c.seeds.Add(1)
				c.incarnations.Add(own.incarnations.Load())
				c.cleanShutdowns.Add(own.cleanShutdowns.Load())
				c.acks.Add(own.acks.Load())
				if err != nil {
					t.Errorf("seed %d: %v", seed, err)
					w.saveFailedDisk(t)
				}
			}
		})
	}
	group.Wait()
	t.Logf("%d workloads: %d incarnations, %d clean shutdowns, %d batches acknowledged", c.seeds.Load(),
		c.incarnations.Load(), c.cleanShutdowns.Load(), c.acks.Load())
}
