package scenarios

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/vfs/vfstest"
	"chronik.dev/chronik/test/sim/world"
)

// In these tests all machines go back to snapshots, so that only the archive knows what has followed.

// revertTo kills the nodes, and gives them copies of earlier disks.
func (in *incident) revertTo(disks []*vfstest.Mem) {
	in.crash()
	for i, m := range in.Machines {
		m.SetDisk(disks[i].Kill())
	}
}

// archiveMore adds three records to each partition of orders, in several manifests.
func (in *incident) archiveMore() {
	for range 3 {
		in.produce("orders", 3)
		in.awaitArchive()
	}
}

// rollBackAll leaves the nodes stopped, without the records of archiveMore. It returns their disks.
func (in *incident) rollBackAll() []*vfstest.Mem {
	in.awaitArchive()
	old := in.snapshot()
	in.archiveMore()
	in.revertTo(old)
	return old
}

// startWithoutStore starts the nodes during an outage of the store, so that they notice no rollback.
func (in *incident) startWithoutStore() {
	in.w.SetStore(world.StoreFailing)
	in.Start()
	time.Sleep(20 * time.Second)
	in.w.SetStore(world.StoreUp)
	time.Sleep(20 * time.Second)
}

func (in *incident) checkNodesWait() {
	in.w.Helper()
	for _, m := range in.Machines {
		if m.IsReady() || !m.IsRunning() {
			in.w.Fatalf("node %d does not wait:\n%s", m.Number, m.Log())
		}
		in.w.Must(checkContains(m.Log(), "the archive is newer", "chronik recover"))
	}
}

func TestRollbackOfAllNodesIsBroughtForward(t *testing.T) {
	for _, hasStarted := range []bool{false, true} {
		t.Run(fmt.Sprint("started=", hasStarted), func(t *testing.T) {
			forBothSizes(t, func(t *testing.T, size int) {
				runBothWays(t, size, func(in *incident) {
					in.setEarlyMetadata()
					old := in.snapshot()
					in.changeMetadata()
					in.archiveMore()
					want := in.describeMetadata()
					in.revertTo(old)
					// Each startup uses some of the Raft indexes of the lost changes.
					for i := 0; hasStarted && i < 20/size; i++ {
						in.Start()
						time.Sleep(15 * time.Second)
						in.checkNodesWait()
						in.Stop()
					}
					in.restart()
					plan := in.recover(in.archiveFlag())
					in.w.Must(checkContains(plan, "gone back in time", "--accept-loss unknown"))
					if strings.Contains(plan, "No copy remains") {
						in.w.Fatalf("the plan has missed a topic in the trash:\n%s", plan)
					}
					in.checkMetadata(want)
					in.awaitArchive()
				}, securedArchive...)
			})
		})
	}
}

// The waiting nodes admit the empty one to their quorum, but it cannot register.
func TestRollbackWithLostDiskIsBroughtForward(t *testing.T) {
	runBothWays(t, 3, func(in *incident) {
		in.setEarlyMetadata()
		old := in.snapshot()
		in.changeMetadata()
		in.archiveMore()
		want := in.describeMetadata()
		in.revertTo(old)
		in.remove(in.node(3), "*")
		in.Start()
		time.Sleep(30 * time.Second)
		in.checkNodesWait()
		if in.isOffline {
			in.Stop()
		}
		in.recover(in.archiveFlag())
		in.checkMetadata(want)
	}, securedArchive...)
}

// The store loses records that a plan has counted, before the node has copied them.
func TestPlanAfterFailedRefill(t *testing.T) {
	for _, way := range []string{"lost", "returned", "without"} {
		t.Run(way, func(t *testing.T) {
			clitest.Run(t, 1, func(w *world.World) {
				in := newIncident(w, 1, archiveSetting, waitSetting)
				in.rollBackAll()
				in.isOffline = true
				_, apply := in.plan(in.recoverLine() + in.archiveFlag())
				w.Must(in.typeIn(apply).Err())
				store := w.ArchiveDisk()
				packs := slices.DeleteFunc(store.Files(), func(name string) bool {
					return !strings.Contains(name, "/packs/")
				})
				for i, name := range packs {
					w.Must(store.Rename(name, fmt.Sprint("/hidden", i)))
				}
				in.isOffline = false
				in.restart()
				flags, loss, lost := "", "at least 9", 9
				switch way {
				case "without":
					flags = " --without-archive"
				case "returned":
					loss = "none known"
					lost = 0
					for i, name := range packs {
						w.Must(store.Rename(fmt.Sprint("/hidden", i), name))
					}
				}
				w.Must(checkContains(in.recover(flags), loss))
				if missing := in.findMissing("orders"); len(missing) != lost {
					w.Fatalf("%v are missing", missing)
				}
				w.Must(checkContains(in.MustRun("produce orders new -p 0"), "offsets 10-10"))
			})
		})
	}
}

// The nodes have served without their store, so the archive is another branch, and no continuation.
func TestClusterThatHasServedWithoutArchiveDoesNotWait(t *testing.T) {
	runWithArchive(t, func(in *incident) {
		in.rollBackAll()
		in.Start("--set", "chronik.archive.url=")
		time.Sleep(15 * time.Second)
		in.MustRun("produce orders without")
		in.Stop()
		in.restart()
		in.MustRun("produce orders with")
		in.w.Must(checkContains(in.typeIn(in.recoverLine()).Output(), "restore the archive"))
	})
}

// Users of etcd have reported watchers that miss events after the restore of a snapshot
// (https://github.com/etcd-io/etcd/issues/14303). Here the clients keep running, and one has a transaction open.
func TestClientsOutliveRollbackOfAllNodes(t *testing.T) {
	runWithArchive(t, func(in *incident) {
		consumer := in.Client(kgo.ConsumeTopics("orders"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
		defer consumer.Close()
		seen := map[string]bool{}
		consume := func(total int) {
			for len(seen) < total {
				fetches := consumer.PollFetches(world.Within(waitLimit))
				in.w.Must(fetches.Err())
				for _, r := range fetches.Records() {
					if seen[string(r.Value)] {
						in.w.Fatalf("%s is consumed twice", r.Value)
					}
					seen[string(r.Value)] = true
				}
			}
		}
		producer := in.Client(kgo.TransactionalID("spanning"), kgo.DefaultProduceTopic("orders"))
		defer producer.Close()
		in.w.Must(producer.BeginTransaction())
		in.w.Must(producer.ProduceSync(in.w.Context(), kgo.StringRecord("in-transaction")).FirstErr())
		in.awaitArchive()
		old := in.snapshot()
		in.w.Must(producer.EndTransaction(in.w.Context(), kgo.TryCommit))
		in.archiveMore()
		consume(30)
		in.revertTo(old)
		in.restart()
		time.Sleep(2 * time.Minute) // a node that waits must not abort the transaction
		in.recover("")
		in.checkRecords()
		consume(33)
		consumer = in.Client(kgo.ConsumeTopics("orders"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
		defer consumer.Close()
		clear(seen)
		consume(33)
	})
}

// Users of Litestream have reported a backup that misses the writes after a database has fallen behind it
// (https://github.com/benbjohnson/litestream/issues/781).
func TestBackupFollowsDeliberateRollback(t *testing.T) {
	runWithArchive(t, func(in *incident) {
		in.rollBackAll()
		in.restart()
		// No entry shows when the snapshots were taken, so the plan must name no time.
		in.w.Must(checkContains(in.recover(" --without-archive"), "ACLs and quotas may be lost"))
		in.Stop()
		in.restart()
		// Another replica must not refill the records when it becomes the leader.
		in.node(1).Stop()
		time.Sleep(15 * time.Second)
		in.node(1).Start()
		time.Sleep(15 * time.Second)
		if missing := in.findMissing("orders"); len(missing) != 9 {
			in.w.Fatalf("%v are missing", missing)
		}
		in.w.Must(checkContains(in.Run("archive status").Output(), "archive take-over"))
		in.MustRun("archive take-over --apply")
		in.w.Must(checkContains(in.MustRun("produce orders after-rollback -p 0"), "offsets 10-10"))
		in.awaitArchive()
		in.MustRun("topic restore orders --as copy --apply")
		in.w.Await(func() error { return checkContains(in.Run("consume copy --until-end").Stdout, "after-rollback") })
	})
}

func TestKnownRollbackOutlastsOutageOfStore(t *testing.T) {
	runWithArchive(t, func(in *incident) {
		in.rollBackAll()
		in.restart()
		in.crash()
		in.w.SetStore(world.StoreFailing)
		in.restart()
		in.checkNodesWait()
		if r := in.typeIn(in.recoverLine()); r.Code != exit.Refused {
			in.w.Fatalf("while the store fails, recover exits with %d, want %d:\n%s", r.Code, exit.Refused, r.Output())
		}
	})
}

func TestNodeWithoutStoreLearnsOfRollback(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 3, archiveSetting)
		in.rollBackAll()
		in.node(1).Start()
		in.node(2).Start("--set", archiveSetting+"/unmounted")
		in.node(3).Start()
		time.Sleep(15 * time.Second)
		in.checkNodesWait()
	})
}

// A crash can leave one manifest that the metadata does not know, so only its content shows this rollback.
func TestRollbackByOneManifest(t *testing.T) {
	for _, topic := range []string{"orders", "late"} {
		t.Run(topic, func(t *testing.T) {
			runWithArchive(t, func(in *incident) {
				producer := in.Client(kgo.DisableIdempotentWrite(), kgo.DefaultProduceTopic(topic))
				defer producer.Close()
				time.Sleep(20 * time.Second)
				old := in.snapshot()
				before := len(in.w.ArchiveDisk().Files())
				if topic == "late" {
					in.MustRun("topic create late")
				}
				in.w.Must(producer.ProduceSync(in.w.Context(), kgo.StringRecord("last")).FirstErr())
				in.written[topic] = append(in.written[topic], "last")
				for len(in.w.ArchiveDisk().Files()) == before {
					time.Sleep(100 * time.Millisecond)
				}
				in.revertTo(old)
				in.restart()
				in.w.Must(checkContains(in.recover(""), "--accept-loss unknown"))
				in.checkRecords()
			})
		})
	}
}

// The third node has the current metadata, but its crash has made it forget how far the others had reached.
func TestRollbackOfAllReplicasAfterCrash(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 3, archiveSetting)
		in.MustRun("topic create pairs -p 3 -r 2")
		in.produce("pairs", 3)
		time.Sleep(70 * time.Second) // until just after the checkpoints
		old := in.snapshot()
		for range 3 {
			in.produce("pairs", 3)
			in.awaitArchive()
		}
		in.crash()
		in.node(2).SetDisk(old[1])
		in.node(3).SetDisk(old[2])
		in.restart()
		w.Must(checkContains(in.joinLogs(), "of the archive has records that this node lacks"))
		in.recover("")
		in.checkRecords()
	})
}

func TestRollbackToBeforeTiering(t *testing.T) {
	runWithArchive(t, func(in *incident) {
		in.awaitArchive()
		old := in.snapshot()
		in.MustRun("topic alter orders --set remote.storage.enable=true --set local.retention.ms=1000 --set segment.ms=1000")
		in.archiveMore()
		time.Sleep(7 * time.Minute) // for the uploads and the local retention
		in.archiveMore()
		in.revertTo(old)
		in.restart()
		in.w.Must(checkContains(in.recover(" --verbose"), "keep their archived offsets"))
		in.checkRecords()
		in.awaitArchive()
	})
}

func TestSecondRollbackToSameSnapshots(t *testing.T) {
	runWithArchive(t, func(in *incident) {
		old := in.rollBackAll()
		in.restart()
		in.recover("")
		in.archiveMore()
		in.revertTo(old)
		in.restart()
		in.checkNodesWait()
		in.w.Must(checkContains(in.typeIn(in.recoverLine()).Stdout, "restore the archive", "--without-archive"))
	})
}

func TestDoctorSaysThatArchiveIsAhead(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 3, archiveSetting)
		in.rollBackAll()
		in.isOffline = true
		line := "doctor" + in.archiveFlag() + " " + in.node(1).DataDir()
		w.Must(checkContains(in.typeIn(line).Stdout, "archive is ahead"))
	})
}

// Two restored nodes have continued the archive, in later leader epochs than the records that only the third one has.
func TestKeptBranchTakesNothingFromDroppedOne(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 3, archiveSetting, waitSetting)
		in.awaitArchive()
		w.SetStore(world.StoreFailing)
		old := in.snapshot()
		in.MustRun("topic create before")
		in.produce("orders", 9)
		w.Kill(in.Machines...)
		w.SetStore(world.StoreUp)
		for i, m := range in.Machines[:2] {
			m.SetDisk(old[i])
			m.Start()
		}
		time.Sleep(30 * time.Second)
		for i := range 25 {
			in.MustRun(fmt.Sprint("config set topic orders max.message.bytes=", 2_000_000+i))
			in.MustRun(fmt.Sprint("produce orders dropped -p ", i%3))
		}
		time.Sleep(15 * time.Second)
		in.restart()
		in.recover(" --keep 3")
		in.checkRecords()
		if served := in.MustRun("consume orders --until-end"); strings.Contains(served, "dropped") {
			w.Fatalf("the kept branch has records of the other one:\n%s", served)
		}
		in.awaitArchive()
		in.AwaitHealthy()
	})
}

// The kept nodes are a majority, so no recovery of the quorum marks the archive, which has followed the third node.
func TestKeptMajorityTakesNothingFromDroppedBranch(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 3, archiveSetting, waitSetting)
		in.MustRun("topic create solo -p 3 -r 1")
		in.awaitArchive()
		old := in.snapshot()
		in.MustRun("topic create before")
		for i := range 3 {
			in.MustRun(fmt.Sprint("produce solo dropped -p ", i))
			in.awaitArchive()
		}
		w.Kill(in.Machines...)
		w.SetStore(world.StoreFailing)
		for i, m := range in.Machines[:2] {
			m.SetDisk(old[i])
			m.Start()
		}
		time.Sleep(40 * time.Second)
		for i := range 25 {
			in.MustRun(fmt.Sprint("config set topic orders max.message.bytes=", 2_000_000+i))
		}
		in.produce("orders", 6)
		w.SetStore(world.StoreUp)
		in.restart()
		in.recover(" --keep 1")
		in.checkRecords()
		in.expectValues("solo", "")
		in.awaitArchive()
	})
}

// The nodes refill from the manifests up to their head, so a later plan must count those records.
func TestPlanReadsAbandonedArchiveUpToHead(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 1, archiveSetting, waitSetting)
		in.rollBackAll()
		in.restart()
		in.recover(" --without-archive")
		in.crash()
		in.remove(in.node(1), "topics/orders-0", "wal")
		in.restart()
		plan := in.recover("")
		w.Must(checkContains(plan, "FROM THE ARCHIVE"))
		if missing := in.findMissing("orders"); len(missing) != 9 || strings.Contains(plan, "--without-archive") {
			w.Fatalf("the logs lack %v, want the nine abandoned records; the plan was\n%s", missing, plan)
		}
	})
}
