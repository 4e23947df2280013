package vfs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestSyncfsTellsAll(t *testing.T) {
	for _, c := range []struct {
		name    string
		magic   int64
		release string
		want    bool
	}{
		{"ext4", 0xef53, "6.18.44-fc-v2836", true},
		{"xfs", 0x58465342, "5.17.0-rc1", true},
		{"btrfs", 0x9123683e, "10.0", true},
		{"ext4 whose own log is not asked", 0xef53, "5.15.0-91-generic", false},
		{"xfs before errors were told at all", 0x58465342, "4.18.0-513.el8.x86_64", false},
		{"ext4 on an unknown kernel", 0xef53, "custom", false},
		{"overlay", 0x794c7630, "6.18.44", false},
		{"fuse, virtiofs", 0x65735546, "6.18.44", false},
		{"nfs", 0x6969, "6.18.44", false},
		{"cifs", 0xff534d42, "6.18.44", false},
		{"smb2", 0xfe534d42, "6.18.44", false},
		{"9p", 0x01021997, "6.18.44", false},
		{"tmpfs", 0x01021994, "6.18.44", false},
		{"f2fs", 0xf2f52010, "6.18.44", false},
		{"zfs", 0x2fc12fc1, "6.18.44", false},
	} {
		if got := syncfsReportsErrors(c.magic, parseKernelVersion(c.release)); got != c.want {
			t.Errorf("%s on Linux %s: %v, want %v", c.name, c.release, got, c.want)
		}
	}
}

func TestCaveat(t *testing.T) {
	for _, c := range []struct {
		name   string
		magic  int64
		ofRoot bool
		want   string
	}{
		{"a container's overlay", 0x794c7630, true, "container"},
		{"fuse-overlayfs", 0x65735546, true, "container"},
		{"an overlay of a volume", 0x794c7630, false, ""},
		{"sshfs", 0x65735546, false, ""},
		{"a host's disk", 0xef53, true, ""},
		{"nfs", 0x6969, false, "lock"},
		{"cifs", 0xff534d42, false, "lock"},
	} {
		what, next := fileSystemWarning(c.magic, c.ofRoot)
		if !strings.Contains(what, c.want) || (what == "") != (c.want == "") || (next == "") != (c.want == "") {
			t.Errorf("%s: %q, %q; want %q", c.name, what, next, c.want)
		}
	}
}

// trackingFS returns the host's file system as it behaves where syncfs is unreliable.
func trackingFS(limit int) osFS {
	w := newDirtyTracker()
	w.enabled.Store(true)
	w.limit = limit
	return osFS{w, &linkSet{}}
}

// unsynced returns the names of what fsys has yet to sync.
func (o osFS) unsynced() map[string]bool {
	names := map[string]bool{}
	for _, p := range o.open {
		names[filepath.Base(p.file.Name())] = true
	}
	return names
}

// TestUnknownFileSystem checks that neither O_DSYNC nor syncfs is relied on for an unknown file system, such as that of
// /dev/shm.
func TestUnknownFileSystem(t *testing.T) {
	root, err := os.MkdirTemp("/dev/shm", "vfs")
	if err != nil {
		t.Skip(err)
	}
	defer os.RemoveAll(root)
	o := osFS{newDirtyTracker(), &linkSet{}}
	f, err := o.OpenFile(filepath.Join(root, "x"), os.O_RDWR|os.O_CREATE|DSync)
	must(t, err)
	defer f.Close()
	if !f.(*osFile).dsync {
		t.Error("writes are not synced one by one")
	}
	_, err = f.WriteAt([]byte("x"), 0)
	must(t, err)
	must(t, o.SyncFS(root))
	if !o.enabled.Load() {
		t.Error("changes are not noted")
	}
}

// TestWritten checks that exactly the files changed since their last sync are synced, even if they were closed.
func TestWritten(t *testing.T) {
	o, root := trackingFS(100), t.TempDir()
	// the content is synced here, and the name by SyncFS
	must(t, WriteFile(o, filepath.Join(root, "old"), []byte("old")))
	must(t, o.syncBelow(root))
	if len(o.open) != 0 {
		t.Fatalf("after a sync: %v", o.unsynced())
	}
	f, err := o.OpenFile(filepath.Join(root, "old"), os.O_RDWR)
	must(t, err)
	defer f.Close()
	_, err = f.WriteAt([]byte("x"), 3)
	must(t, err)
	must(t, f.Sync())
	if len(o.open) != 0 {
		t.Fatalf("after the file's own sync: %v", o.unsynced())
	}
	must(t, f.Truncate(1))
	for _, flag := range []int{0, DSync} {
		g, err := o.OpenFile(filepath.Join(root, fmt.Sprint("new", flag)), os.O_RDWR|os.O_CREATE)
		must(t, err)
		_, err = g.WriteAt([]byte("new"), 0)
		must(t, err)
		must(t, g.Close())
	}
	if got := o.unsynced(); len(got) != 4 || !got["old"] || !got["new0"] || !got[filepath.Base(root)] {
		t.Fatalf("not synced are %v", got)
	}
	must(t, o.Remove(filepath.Join(root, "new0")))
	must(t, o.syncBelow(filepath.Join(root, "nothing"))) // below a synced tree, so it is not walked
	if len(o.open) != 0 {
		t.Fatalf("after the second sync: %v", o.unsynced())
	}
}

// TestWrittenKeepsFailure checks that every later SyncFS reports a failed sync, and never as resource exhaustion.
func TestWrittenKeepsFailure(t *testing.T) {
	o, root := trackingFS(100), t.TempDir()
	must(t, o.syncBelow(root))
	r, w, err := os.Pipe() // the kernel rejects an fsync of a pipe
	must(t, err)
	defer w.Close()
	o.open["pipe"] = &dirtyFile{file: r}
	for range 2 {
		if err := o.syncBelow(root); !errors.Is(err, unix.EINVAL) || IsResourceExhausted(err) {
			t.Fatalf("syncBelow after a failed fsync returned %v, want EINVAL, which is no exhausted resource", err)
		}
	}
}

// TestWrittenLimit checks that the number of descriptors stays within the limit.
func TestWrittenLimit(t *testing.T) {
	o, root := trackingFS(5), t.TempDir()
	for i := range 20 {
		f, err := o.OpenFile(filepath.Join(root, fmt.Sprint(i)), os.O_RDWR|os.O_CREATE)
		must(t, err)
		_, err = f.WriteAt([]byte("x"), 0)
		must(t, err)
		must(t, f.Close())
		if len(o.open) >= 5 {
			t.Fatalf("%d are held", len(o.open))
		}
	}
}

// BenchmarkSyncFS compares syncing file by file with syncfs(2), after two files in each of many directories were
// written, as in a checkpoint.
func BenchmarkSyncFS(b *testing.B) {
	for _, partitions := range []int{1000, 10000} {
		b.Run(fmt.Sprintf("partitions=%d", partitions), func(b *testing.B) {
			o, root := trackingFS(newDirtyTracker().limit), b.TempDir()
			var names []string
			for i := range partitions {
				dir := filepath.Join(root, fmt.Sprint(i))
				must(b, o.Mkdir(dir))
				names = append(names, filepath.Join(dir, "log"), filepath.Join(dir, "sums"))
			}
			data := make([]byte, 2000)
			write := func(off int64) {
				for _, name := range names {
					f, err := o.OpenFile(name, os.O_RDWR|os.O_CREATE)
					must(b, err)
					_, err = f.WriteAt(data, off)
					must(b, errors.Join(err, f.Close()))
				}
			}
			write(0)
			must(b, o.syncBelow(root))
			var each, whole time.Duration
			size := int64(len(data))
			for b.Loop() {
				o.enabled.Store(true)
				began := time.Now()
				write(size)
				must(b, o.syncBelow(root))
				each += time.Since(began)
				o.enabled.Store(false)
				began = time.Now()
				write(2 * size)
				must(b, OS.SyncFS(root))
				whole += time.Since(began)
				size += 2 * int64(len(data))
			}
			b.ReportMetric(float64(each.Milliseconds())/float64(b.N), "each-ms/op")
			b.ReportMetric(float64(whole.Milliseconds())/float64(b.N), "syncfs-ms/op")
			b.ReportMetric(float64(each)/float64(whole), "each/syncfs")
		})
	}
}
