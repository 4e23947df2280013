package scenarios

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
	"chronik.dev/chronik/test/sim/world"
)

// In these tests the logs go back in time, while the metadata knows the newest manifest.

// putBack replaces subdirectories of the first nodes, which are stopped, with those of earlier disks.
func (in *incident) putBack(old []*vfstest.Mem, subdirs ...string) {
	for i, m := range in.Machines[:len(old)] {
		in.remove(m, subdirs...)
		for _, subdir := range subdirs {
			for _, name := range old[i].Files() {
				if !strings.HasPrefix(name, filepath.Join(m.DataDir(), subdir)+"/") {
					continue
				}
				data, err := old[i].Bytes(name)
				in.w.Must(err)
				in.w.Must(vfs.MkdirAll(m.Disk(), filepath.Dir(name)))
				in.w.Must(vfs.WriteFile(m.Disk(), name, data))
			}
		}
	}
}

// checkSoloRecovers checks that the partitions of "solo" take no record until a recovery, and then have all.
func (in *incident) checkSoloRecovers() {
	in.w.Helper()
	if r := in.Run("produce solo new --partition 0 --timeout 5s"); r.Code == 0 {
		in.w.Fatalf("a partition that has gone back in time takes a record: %s", r.Output())
	}
	status := in.Run("cluster status")
	if status.Code == 0 {
		in.w.Fatalf("cluster status exits with 0 after a rollback: %s", status.Output())
	}
	in.w.Must(checkContains(status.Output(), "gone back in time", "chronik recover"))
	in.w.Must(checkContains(in.recover(""), "solo", "--accept-loss unknown"))
	in.AwaitHealthy()
	in.checkRecords()
	in.w.Must(checkContains(in.MustRun("produce solo new --partition 0"), "offsets 4-4"))
	// The accepted loss does not return with the next startup.
	in.crash()
	in.restart()
	in.AwaitHealthy()
}

func TestStartupFindsOldWAL(t *testing.T) {
	forBothSizes(t, func(t *testing.T, size int) {
		t.Parallel()
		clitest.Run(t, 1, func(w *world.World) {
			in := newIncident(w, size, archiveSetting, rareCheckpoints)
			in.MustRun("topic create solo -p 3 -r 1")
			in.produce("solo", 6)
			old := in.snapshot()
			in.produce("solo", 6)
			in.awaitArchive()
			in.crash()
			in.putBack(old, "wal")
			in.restart()
			in.checkSoloRecovers()
		})
	})
}

func TestStartupFindsOldLogs(t *testing.T) {
	runWithArchive(t, func(in *incident) {
		in.MustRun("topic create solo -p 3 -r 1")
		in.produce("solo", 6)
		in.Stop()
		old := in.snapshot()
		in.restart()
		in.produce("solo", 6)
		in.awaitArchive()
		in.Stop()
		in.putBack(old, "wal", "topics")
		in.restart()
		in.checkSoloRecovers()
	})
}

// No member of the ISR remembers the end of the log, but the archive does.
func TestStartupFindsOldLogsOfAllReplicas(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 3, archiveSetting)
		in.MustRun("topic create solo -p 3 -r 3")
		in.produce("solo", 6)
		in.Stop()
		old := in.snapshot()
		in.restart()
		in.AwaitHealthy()
		in.produce("solo", 6)
		in.awaitArchive()
		in.Stop()
		// Only raft/ stays, as on a disk of its own.
		current := in.snapshot()
		for i, m := range in.Machines {
			m.SetDisk(old[i])
		}
		in.putBack(current, "raft")
		in.restart()
		in.checkSoloRecovers()
	})
}

func TestStartupFindsLogsThatLackTopic(t *testing.T) {
	runWithArchive(t, func(in *incident) {
		in.Stop()
		old := in.snapshot()
		in.restart()
		in.MustRun("topic create solo -p 3 -r 1")
		in.produce("solo", 12)
		in.awaitArchive()
		in.Stop()
		in.putBack(old, "wal", "topics")
		in.restart()
		in.checkSoloRecovers()
	})
}

// checkLossLasts checks that the cluster reports a possible loss in a partition until an operator accepts it.
func (in *incident) checkLossLasts(partition string) {
	in.w.Helper()
	checkStatus := func() error {
		return checkContains(in.Run("cluster status").Output(), "degraded", "records that the backup had", partition)
	}
	in.w.Await(checkStatus)
	in.awaitArchive()
	in.crash()
	in.restart()
	in.w.Await(checkStatus)
	in.w.Must(checkContains(in.recover(""), partition, "restore the topic", "--accept-loss unknown"))
	in.AwaitHealthy()
	in.crash()
	in.restart()
	in.AwaitHealthy()
}

func TestOldWALWithoutStoreIsLoss(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 1, archiveSetting, rareCheckpoints)
		in.Stop()
		in.restart()
		old := in.snapshot()
		in.archiveMore()
		in.crash()
		w.SetStore(world.StoreFailing)
		in.putBack(old, "wal", "topics")
		in.remove(in.node(1), datadir.WatermarksFile) // it would reveal the old WAL
		in.restart()
		in.MustRun("produce orders new --partition 0 --timeout 10s")
		w.SetStore(world.StoreUp)
		in.checkLossLasts("orders-0")
	})
}

func TestAcceptedLossIsNotReportedAfterRestart(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 1, archiveSetting)
		in.MustRun("topic create solo -p 3")
		in.produce("solo", 6)
		in.awaitArchive()
		in.recycleWALs()
		in.remove(in.node(1), "topics/solo-*")
		w.SetStore(world.StoreFailing)
		in.restart()
		time.Sleep(30 * time.Second)
		in.recover(" --without-archive")
		time.Sleep(time.Minute)
		in.MustRun("produce solo new --partition 0 --timeout 10s")
		in.crash()
		in.restart()
		w.SetStore(world.StoreUp)
		in.awaitArchive()
		in.AwaitHealthy()
	})
}

// A member does not wait for the store while other nodes serve.
func TestOldWALOfMemberWithoutStoreIsLoss(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 3, archiveSetting, rareCheckpoints)
		old, partition := in.outdateOnlyReplica()
		in.awaitArchive()
		in.crash()
		in.putBack(old[:1], "wal")
		in.remove(in.node(1), datadir.WatermarksFile) // it would reveal the old WAL
		in.node(2).Start()
		in.node(3).Start()
		w.Must(awaitReady(in.Machines[1:]))
		w.SetStore(world.StoreFailing)
		in.node(1).Start()
		w.Must(awaitReady(in.Machines))
		w.SetStore(world.StoreUp)
		in.checkLossLasts("solo-" + partition)
	})
}
