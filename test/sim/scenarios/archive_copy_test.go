package scenarios

import (
	"bytes"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/broker/archive/restore"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/test/sim/world"
)

// copyDirectory copies the data directory of a stopped node, unless it has a copy already. It returns the flags that
// start the node there.
func (in *incident) copyDirectory(m *world.Machine) []string {
	disk, copied := m.Disk(), filepath.Join(filepath.Dir(m.DataDir()), "copy")
	if exists, _ := vfs.Exists(disk, copied); exists {
		return []string{"--data-dir", copied}
	}
	for _, name := range disk.Files() {
		if rest, isInside := strings.CutPrefix(name, m.DataDir()+"/"); isInside {
			data, err := disk.Bytes(name)
			in.w.Must(err)
			in.w.Must(vfs.MkdirAll(disk, filepath.Dir(filepath.Join(copied, rest))))
			in.w.Must(vfs.WriteFile(disk, filepath.Join(copied, rest), data))
		}
	}
	return []string{"--data-dir", copied}
}

func TestRenamedDirectoriesContinueBackup(t *testing.T) {
	runWithArchive(t, func(in *incident) {
		in.awaitArchive()
		in.Stop()
		for _, m := range in.Machines {
			renamed := filepath.Join(filepath.Dir(m.DataDir()), "renamed")
			in.w.Must(m.Disk().Rename(m.DataDir(), renamed))
			m.Start("--data-dir", renamed)
		}
		in.AwaitHealthy()
		in.checkRecords()
		in.awaitArchive()
	})
}

// Whichever node becomes the active controller, the majority decides.
func TestMostVotersDecideAboutCopy(t *testing.T) {
	for _, copies := range [][]int{{1}, {2}, {3}, {1, 2}, {1, 3}, {2, 3}} {
		t.Run(fmt.Sprint(copies), func(t *testing.T) {
			t.Parallel()
			clitest.Run(t, 1, func(w *world.World) {
				in := newIncident(w, 3, archiveSetting)
				in.awaitArchive()
				in.crash()
				for _, id := range copies {
					in.node(id).Start(in.copyDirectory(in.node(id))...)
				}
				in.restart()
				in.checkRecords()
				r := in.Run("archive status --wait 30s")
				isHeld := strings.Contains(r.Output(), "may be a copy")
				if isHeld != (len(copies) > 1) || isHeld == (r.Code == 0) {
					w.Fatalf("with copies on the nodes %v, archive status exits with %d:\n%s", copies, r.Code, r.Output())
				}
			})
		})
	}
}

// The original has continued, and is idle when an operator recovers its copy.
func TestRecoveredCopyDoesNotDisplaceIdleOriginal(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 1, archiveSetting)
		in.awaitArchive()
		in.Stop()
		in.copyDirectory(in.node(1))
		in.restart()
		in.archiveMore()
		in.Stop()
		before := w.ArchiveDisk().Files()
		in.startCopies()
		w.Must(checkContains(in.node(1).Log(), "its original may still write"))
		in.recover("")
		in.checkRecords()
		time.Sleep(2 * time.Minute)
		w.Must(checkContains(in.Run("cluster status").Output(), "may be a copy"))
		if after := w.ArchiveDisk().Files(); !slices.Equal(before, after) {
			w.Fatalf("the copy has changed the objects of the archive from\n%q\nto\n%q", before, after)
		}
	})
}

// A voter without a record of its place, such as one that has joined the copy, does not outvote one that has moved.
func TestVoterWithoutPlaceDoesNotVouchForCopy(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 3, archiveSetting)
		in.awaitArchive()
		in.crash()
		in.remove(in.node(2), datadir.ArchiveHomeFile)
		in.remove(in.node(3), datadir.ArchiveHomeFile)
		for range 2 {
			in.node(1).Start(in.copyDirectory(in.node(1))...)
			in.restart()
			w.Must(checkContains(in.Run("archive status --wait 30s").Output(), "may be a copy"))
			in.crash()
		}
	})
}

func TestTakeOverOfMovedClusterUploadsNothingTwice(t *testing.T) {
	runWithArchive(t, func(in *incident) {
		countPacks := func() int {
			return len(slices.DeleteFunc(in.w.ArchiveDisk().Files(), func(name string) bool {
				data, err := in.w.ArchiveDisk().Bytes(name)
				return err != nil || !bytes.Contains(data, []byte(in.written["orders"][0]))
			}))
		}
		in.awaitArchive()
		in.Stop()
		before := countPacks()
		in.startCopies()
		in.w.Must(checkContains(in.Run("archive take-over").Output(), "no record is uploaded again"))
		in.w.Must(checkContains(in.Run("cluster status").Output(), "archive take-over", "--apply"))
		in.MustRun("archive take-over --apply")
		in.produce("orders", 3)
		in.awaitArchive()
		if after := countPacks(); before == 0 || after != before {
			in.w.Fatalf("the first record is in %d objects, and was in %d before the take-over", after, before)
		}
		in.MustRun("topic restore orders --as copy --apply")
		in.written["copy"] = in.written["orders"]
		in.checkRecords()
		in.w.Must(in.typeIn("archive verify --deep " + world.ArchiveDir).Err())
	})
}

func TestCopyLeavesArchiveOfOriginalAlone(t *testing.T) {
	runWithArchive(t, func(in *incident) {
		in.MustRun("topic alter orders --set remote.storage.enable=true --set local.retention.ms=1000 --set segment.ms=1000")
		in.awaitArchive()
		in.Stop()
		before := in.w.ArchiveDisk().Files()
		flags := map[*world.Machine][]string{}
		for _, m := range in.Machines {
			flags[m] = in.copyDirectory(m)
		}
		start := func() {
			for _, m := range in.Machines {
				m.Start(flags[m]...)
			}
			in.w.Must(awaitReady(in.Machines))
		}
		// The second startup must still know that it is one of a copy, and spells the same URL differently.
		for range 2 {
			in.Stop()
			start()
			in.produce("orders", 6)
			time.Sleep(8 * time.Minute) // for the tiering
			in.Settings = append(in.Settings, "chronik.archive.url=file://"+world.ArchiveDir)
		}
		if after := in.w.ArchiveDisk().Files(); !slices.Equal(before, after) {
			in.w.Fatalf("the copy has changed the objects of the archive from\n%q\nto\n%q", before, after)
		}
		in.w.Must(checkContains(in.Run("cluster status").Output(), "degraded", "may be a copy", "archive take-over"))

		in.MustRun("archive take-over --apply")
		in.awaitArchive()
		in.Stop()
		start()
		in.produce("orders", 3)
		in.awaitArchive()
		in.AwaitHealthy()
	})
}

func TestRestoreContinuesArchiveOnlyOnRequest(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 1, archiveSetting)
		in.awaitArchive()
		in.Stop()
		time.Sleep(restore.MinIdle + time.Second)
		before := w.ArchiveDisk().Files()
		in.node(1).Wipe()
		in.Start("--restore", world.ArchiveDir)
		r := in.node(1).Process().Wait()
		if r.Code != exit.Refused || !slices.Equal(before, w.ArchiveDisk().Files()) {
			w.Fatalf("the clone exits with %d, want %d and an unchanged archive:\n%s", r.Code, exit.Refused, r.Stderr)
		}
		w.Must(checkContains(r.Stderr, "--continue-archive"))
		in.Start("--restore", world.ArchiveDir, "--continue-archive")
		in.AwaitHealthy()
		in.checkRecords()
		in.awaitArchive()
	})
}

func TestMovedMemberIsNoCopy(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 3, archiveSetting)
		in.awaitArchive()
		for _, m := range in.Machines {
			m.Stop()
			m.Start(in.copyDirectory(m)...)
			in.AwaitHealthy()
			in.produce("orders", 3)
			in.awaitArchive()
		}
		in.AwaitHealthy()
	})
}
