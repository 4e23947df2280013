package vfs_test

import (
	"os"
	"testing"
	"time"

	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// Each call is reported once it has exceeded its limit, also through the file systems that a node puts on top.
func TestWatchReportsHangingCall(t *testing.T) {
	const short, long = 5 * time.Second, 30 * time.Second
	for _, c := range []struct {
		want  string
		limit time.Duration
		call  func(vfs.FS, vfs.File) error
	}{
		{"mkdir /new", short, func(fsys vfs.FS, _ vfs.File) error { return fsys.Mkdir("/new") }},
		{"rename /f", long, func(fsys vfs.FS, _ vfs.File) error { return fsys.Rename("/f", "/g") }},
		{"remove /f", long, func(fsys vfs.FS, _ vfs.File) error { return fsys.Remove("/f") }},
		{"fsync /", long, func(fsys vfs.FS, _ vfs.File) error { return fsys.SyncDir("/") }},
		{"fsync /f", long, func(_ vfs.FS, f vfs.File) error { return f.Sync() }},
		{"truncate /f", long, func(_ vfs.FS, f vfs.File) error { return f.Truncate(1) }},
		{"write /f", short, func(_ vfs.FS, f vfs.File) error {
			_, err := f.WriteAt([]byte("x"), 0)
			return err
		}},
	} {
		t.Run(c.want, func(t *testing.T) {
			disk := vfstest.NewMem(1)
			watch := vfs.NewWatch(disk)
			fsys := &vfs.Reclaimer{FS: watch}
			f, err := fsys.OpenFile("/f", os.O_RDWR|os.O_CREATE)
			if err != nil {
				t.Fatal(err)
			}
			watch.Advance(time.Hour) // an idle time does not count
			var stall vfs.Stall
			disk.SetHook(func(vfstest.Op) {
				if early, found := watch.Advance(c.limit); found {
					t.Errorf("reported within its limit: %+v", early)
				}
				stall, _ = watch.Advance(time.Second)
			})
			if err := c.call(fsys, f); err != nil {
				t.Fatal(err)
			}
			if stall.Operation+" "+stall.Path != c.want || stall.Age != c.limit+time.Second {
				t.Errorf("the watch reports %+v, want %q with the age %v", stall, c.want, c.limit+time.Second)
			}
			if late, found := watch.Advance(time.Hour); found {
				t.Errorf("reported after its return: %+v", late)
			}
		})
	}
}

func TestWatchReportsOldestCall(t *testing.T) {
	watch := vfs.NewWatch(vfstest.NewMem(1))
	finished := vfs.BeginRead(watch, "/finished")
	first := vfs.BeginRead(watch, "/first")
	finished.End()
	watch.Advance(time.Second)
	vfs.BeginRead(watch, "/second")
	if stall, _ := watch.Advance(time.Minute); stall.Path != "/first" {
		t.Errorf("the watch reports %+v, want the oldest open call, on /first", stall)
	}
	first.End()
	if stall, _ := watch.Advance(0); stall.Path != "/second" {
		t.Errorf("after the first call has ended, the watch reports %+v, want the call on /second", stall)
	}
}
