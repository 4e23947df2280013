package scenarios

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/test/sim/world"
)

// In these tests the nodes start while their store cannot show whether they have gone back in time.

// startCopies starts each node on a copy of its data directory, which is a sign that it may be outdated.
func (in *incident) startCopies() {
	for _, m := range in.Machines {
		m.Start(in.copyDirectory(m)...)
	}
	time.Sleep(15 * time.Second)
}

func (in *incident) checkNodesAwaitStore() {
	in.w.Helper()
	for _, m := range in.Machines {
		if m.IsReady() || !m.IsRunning() {
			in.w.Fatalf("node %d does not wait for the store:\n%s", m.Number, m.Log())
		}
		in.w.Must(checkContains(m.Log(), "waits for its archive", "is a copy of", "chronik recover"))
	}
	in.w.Must(checkContains(in.Run("cluster status").Output(), "waits for the archive: ", "make the store readable"))
	in.w.Must(checkContains(in.Run("topic list").Output(), "cannot read its archive"))
	diagnosis := in.w.Exec(world.Command{Line: "doctor " + in.copyDirectory(in.node(1))[1]})
	in.w.Must(checkContains(diagnosis.Output(), "waits for the archive", "\nnext: ", "--live"))
}

func TestNodesServeWithoutStore(t *testing.T) {
	runWithArchive(t, func(in *incident) {
		manifests, hidden := world.ArchiveDir+"/manifests", world.ArchiveDir+"/unmounted"
		store := in.w.ArchiveDisk()
		for _, outage := range []struct{ begin, end func() }{
			{func() { in.w.SetStore(world.StoreHanging) }, func() { in.w.SetStore(world.StoreUp) }},
			{func() { in.w.SetStore(world.StoreFailing) }, func() { in.w.SetStore(world.StoreUp) }},
			// An empty mount point responds, but says nothing about the archive.
			{
				func() { in.w.Must(store.Rename(manifests, hidden)) },
				func() { in.w.Must(store.Rename(hidden, manifests)) },
			},
		} {
			in.awaitArchive()
			in.crash()
			outage.begin()
			in.restart()
			in.MustRun("produce orders unchecked --timeout 5s")
			time.Sleep(time.Minute)
			in.w.Must(checkContains(in.Run("cluster status").Output(), "degraded", "backup"))
			outage.end()
			in.awaitArchive()
			in.AwaitHealthy()
			in.checkRecords()
		}
	})
}

func TestRollbackWithoutStoreKeepsBothBranches(t *testing.T) {
	runWithArchive(t, func(in *incident) {
		in.rollBackAll()
		before := in.w.ArchiveDisk().Files()
		in.w.SetStore(world.StoreHanging)
		in.Start()
		in.w.Must(awaitReady(in.Machines))
		in.MustRun("produce orders unchecked -p 0")
		// The archive no longer continues these logs, so no plan may append its records to them.
		in.w.Kill(in.Machines...)
		in.w.SetStore(world.StoreUp)
		in.restart()
		time.Sleep(5 * time.Minute)
		if after := in.w.ArchiveDisk().Files(); !slices.Equal(before, after) {
			in.w.Fatalf("the cluster has changed the objects of the archive from\n%q\nto\n%q", before, after)
		}
		in.w.Must(checkContains(in.Run("cluster status").Output(), "degraded", "rolled back", "archive take-over"))
		in.w.Must(checkContains(in.typeIn(in.recoverLine()).Stdout, "The archive is newer", "take-over --bootstrap"))
		advice := in.Run("archive take-over --apply").Output()
		restore := regexp.MustCompile(`chronik topic restore .* orders --as (\S+).*`).FindStringSubmatch(advice)
		if restore == nil {
			in.w.Fatalf("the take-over does not say how to restore the other branch:\n%s", advice)
		}
		in.w.Must(in.typeIn(restore[0] + " --apply").Err())
		in.written[restore[1]] = in.written["orders"]
		in.written["orders"] = []string{"unchecked"}
		in.checkRecords()
	})
}

// The two branches have the same offsets in the same leader epoch.
func TestRefillTakesNothingFromOtherBranch(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 1, archiveSetting)
		in.Stop()
		old := in.snapshot()
		in.restart()
		in.archiveMore()
		in.revertTo(old)
		// The start without the URL also puts deletions on hold, as a recovery does.
		in.Start("--set", withoutConsent, "--set", "chronik.archive.url=")
		w.Must(awaitReady(in.Machines))
		w.Must(checkContains(in.Run("cluster status").Output(), "deletions are on hold"))
		in.MustRun("produce orders unchecked -p 0")
		in.Stop()
		// A node that has lost its marks compares every log with the archive.
		w.Must(vfs.WriteFile(in.node(1).Disk(), filepath.Join(in.node(1).DataDir(), datadir.RefillFile), []byte("{")))
		in.restart()
		in.MustRun("produce orders new -p 0")
		if missing := in.findMissing("orders"); len(missing) != 9 {
			w.Fatalf("the logs lack %v, want all nine records of the other branch", missing)
		}
		// Neither does a plan count on them.
		in.Stop()
		in.restart() // which recycles the WAL
		in.Stop()
		in.remove(in.node(1), "topics/orders-0")
		in.restart()
		in.recover("")
		if missing := in.findMissing("orders"); len(missing) != 9 {
			w.Fatalf("after a recovery the logs lack %v, want all nine records of the other branch", missing)
		}
	})
}

// A recovery of the quorum takes the archive for the continuation of the logs, so only their records show the fork.
func TestRecoveryDoesNotJoinTwoBranches(t *testing.T) {
	checkBranchesStayApart(t, func(in *incident, value string) { in.MustRun("produce solo " + value) })
}

// The last batch of each log is a marker.
func TestRecoveryDoesNotJoinTwoBranchesOfTransactions(t *testing.T) {
	checkBranchesStayApart(t, func(in *incident, value string) {
		client := in.Client(kgo.TransactionalID("writer"))
		defer client.Close()
		in.w.Must(client.BeginTransaction())
		in.w.Must(client.ProduceSync(in.w.Context(), &kgo.Record{Topic: "solo", Value: []byte(value)}).FirstErr())
		in.w.Must(client.EndTransaction(in.w.Context(), kgo.TryCommit))
	})
}

func checkBranchesStayApart(t *testing.T, write func(in *incident, value string)) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 3, archiveSetting, waitSetting)
		in.MustRun("topic create solo -p 1 -r 1")
		in.awaitArchive()
		in.Stop()
		old := in.snapshot()
		in.restart()
		for _, value := range []string{"a1", "a2"} {
			write(in, value)
			in.awaitArchive()
		}
		in.revertTo(old)
		w.SetStore(world.StoreFailing)
		in.restart()
		write(in, "b1")
		in.crash()
		w.SetStore(world.StoreUp)
		for _, m := range in.Machines {
			if exists, _ := vfs.Exists(m.Disk(), filepath.Join(m.DataDir(), "topics/solo-0")); !exists {
				m.Wipe()
			}
		}
		in.restart()
		_, apply := in.plan(in.recoverLine())
		in.typeIn(apply + " --timeout 1m")
		w.Must(checkContains(in.joinLogs(), "it is of another branch"))
		w.Must(checkContains(in.Run("cluster status").Output(), "solo-0", "--without-archive"))
		in.recover(" --without-archive")
		in.MustRun("produce solo new")
		in.expectValues("solo", "b1 new")
	})
}

func TestCopiesAwaitStore(t *testing.T) {
	runWithArchive(t, func(in *incident) {
		in.rollBackAll()
		for _, state := range []world.StoreState{world.StoreHanging, world.StoreFailing} {
			in.w.SetStore(state)
			in.startCopies()
			time.Sleep(2 * time.Minute)
			in.checkNodesAwaitStore()
			if state == world.StoreHanging {
				in.crash()
			}
		}
		in.w.SetStore(world.StoreUp)
		time.Sleep(15 * time.Second)
		in.checkNodesWait()
		in.recover("")
		in.checkRecords()
	})
}

func TestOperatorStartsCopiesWithoutStore(t *testing.T) {
	runWithArchive(t, func(in *incident) {
		in.rollBackAll()
		in.w.SetStore(world.StoreFailing)
		in.startCopies()
		in.w.Must(checkContains(in.typeIn(in.recoverLine()).Output(), "cannot read the archive", "--without-archive"))
		in.checkNodesAwaitStore()
		in.w.Must(checkContains(in.recover(" --without-archive"), "--accept-loss unknown"))
		in.MustRun("produce orders unchecked")
		// That consent lasts as long as the outage.
		time.Sleep(15 * time.Second)
		in.crash()
		in.startCopies()
		in.MustRun("produce orders unchecked")
	})
}

// The empty node has no sign of its own, and the others would follow it once it served.
func TestEmptyNodeWaitsBesideCopies(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 3, archiveSetting)
		in.rollBackAll()
		w.SetStore(world.StoreFailing)
		for _, m := range in.Machines[:2] {
			m.Start(in.copyDirectory(m)...)
		}
		in.node(3).Wipe()
		in.node(3).Start()
		time.Sleep(time.Minute)
		if slices.ContainsFunc(in.Machines, (*world.Machine).IsReady) {
			w.Fatalf("a node serves:\n%s", in.joinLogs())
		}
		w.Must(checkContains(in.node(3).Log(), "of another node was copied"))
		in.recover(" --without-archive")
		in.MustRun("produce orders unchecked")
	})
}

// A node that has replaced a disk must not wait for the next head before a copy of its directory can be noticed.
func TestNewNodeRecordsItsPlaceAtOnce(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 3, archiveSetting)
		in.awaitArchive()
		w.SetStore(world.StoreFailing)
		w.Kill(in.node(3))
		in.node(3).Wipe()
		in.node(3).Start()
		w.Must(awaitReady(in.Machines))
		in.crash()
		in.startCopies()
		w.Must(checkContains(in.node(3).Log(), "is a copy of"))
	})
}

func TestRollingRestartNeedsNoStore(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 3, archiveSetting)
		in.awaitArchive()
		w.SetStore(world.StoreHanging)
		w.Kill(in.node(2))
		in.node(2).Start()
		w.Must(awaitReady(in.Machines))
		in.checkRecords()
	})
}

// The data directory and the store may both be on volumes that are not mounted yet.
func TestEmptyNodeLeavesLateArchiveAlone(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 1, archiveSetting)
		in.awaitArchive()
		in.crash()
		before, m := w.ArchiveDisk().Files(), in.node(1)
		m.Wipe()
		checkRefused(w, m, "holds the archive of another cluster")
		w.SetStore(world.StoreFailing)
		in.restart()
		in.MustRun("produce new --create first")
		w.SetStore(world.StoreUp)
		time.Sleep(2 * time.Minute)
		w.Must(checkContains(in.Run("cluster status").Output(), "degraded", "which this cluster did not write"))
		if after := w.ArchiveDisk().Files(); !slices.Equal(before, after) {
			w.Fatalf("the new cluster has changed the objects of the archive from\n%q\nto\n%q", before, after)
		}
	})
}

func TestNewClusterStartsBeforeItsStore(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		w.SetStore(world.StoreFailing)
		c := w.NewCluster(3, append([]string{archiveSetting}, clitest.Settings...)...)
		c.Start()
		w.Must(awaitReady(c.Machines))
		c.MustRun("produce orders --create first")
		w.SetStore(world.StoreUp)
		w.Await(func() error { return c.Run("archive status --wait 30s").Err() })
	})
}

func TestPartialBackupNamesItsPartition(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 3, archiveSetting)
		in.MustRun("topic create solo -p 3 -r 1")
		in.awaitArchive()
		in.node(3).Stop()
		time.Sleep(2 * time.Minute)
		status := in.Run("cluster status").Output()
		w.Must(checkContains(status, "the backup continues, but", "has no leader"))
		if strings.Contains(status, "is failing") || strings.Contains(status, "s behind") {
			w.Fatalf("the status blames the whole backup for one partition:\n%s", status)
		}
	})
}
