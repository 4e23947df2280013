package scenarios

import (
	"bytes"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/test/sim/world"
)

const archiveSetting = "chronik.archive.url=" + world.ArchiveDir

// runBothWays runs a test through running nodes, and on their stopped directories.
func runBothWays(t *testing.T, size int, test func(in *incident), settings ...string) {
	t.Parallel()
	for _, way := range []string{"running", "stopped"} {
		t.Run(way, func(t *testing.T) {
			if way == "running" {
				skipLongTest(t)
			}
			t.Parallel()
			clitest.Run(t, 1, func(w *world.World) {
				in := newIncident(w, size, append(slices.Clone(settings), waitSetting)...)
				in.isOffline = way == "stopped"
				test(in)
			})
		})
	}
}

// archiveFlag returns the flag that stopped directories need, because their settings are in no file.
func (in *incident) archiveFlag() string {
	if in.isOffline {
		return " --archive " + world.ArchiveDir
	}
	return ""
}

// loseNewerNodes leaves node 3, which lacks 20 records of orders and the topic late.
func loseNewerNodes(in *incident) {
	in.node(3).Stop()
	in.produce("orders", 20)
	in.MustRun("topic create late -p 3 -r 2")
	in.produce("late", 6)
	in.MustRun("archive status --wait 30s")
	in.crash()
	in.remove(in.node(1), "*")
	in.remove(in.node(2), "*")
}

func TestRecoverRefillsFromArchive(t *testing.T) {
	runBothWays(t, 3, func(in *incident) {
		loseNewerNodes(in)
		in.restart()
		if in.isOffline {
			text, _ := in.plan(in.recoverLine())
			in.w.Must(checkContains(text, "Not read: the cluster's archive"))
		}
		in.w.Must(checkContains(in.recover(in.archiveFlag()), "orders  40    20 ", "late    6     6 "))
		in.checkRecords()
		in.w.Await(func() error { return in.Run("archive status --wait 30s").Err() })
	}, archiveSetting)
}

// TestRecoveredCopyLeavesArchiveAlone recovers a copy of a node, while the original goes on and writes its backup.
func TestRecoveredCopyLeavesArchiveAlone(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 1, archiveSetting)
		in.Stop()
		original := in.snapshot()[0]
		in.remove(in.node(1), "raft")
		in.isOffline = true
		text, apply := in.plan(in.recoverLine() + in.archiveFlag())
		w.Must(errors.Join(checkContains(text, "continue the backup"), in.typeIn(apply).Err()))
		recovered := in.snapshot()[0]
		in.node(1).SetDisk(original)
		in.Start()
		in.AwaitHealthy()
		in.produce("orders", 3)
		in.Stop()
		in.node(1).SetDisk(recovered)
		in.Start()
		time.Sleep(30 * time.Second)
		w.Must(checkContains(in.Run("archive status").Output(), "archive take-over"))
	})
}

// TestRecoverNeedsArchiveWithoutMetadata loses everything that says which cluster this is, and that it has an archive.
func TestRecoverNeedsArchiveWithoutMetadata(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 1, archiveSetting)
		in.MustRun("archive status --wait 30s")
		in.crash()
		in.remove(in.node(1), "raft", "wal/*", "identity.*")
		in.isOffline = true
		unmounted := path.Dir(in.node(1).DataDir()) + "/unmounted"
		w.Must(vfs.MkdirAll(in.node(1).Disk(), unmounted))
		w.Must(checkContains(in.typeIn(in.recoverLine()+" --archive "+unmounted).Output(), "add --without-archive"))
		in.recover(in.archiveFlag())
		in.checkRecords()
	})
}

func TestReplacedTopicIsShownAsDeleted(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 3, archiveSetting, waitSetting)
		in.MustRun("topic create late -p 3")
		in.MustRun("produce late earlier")
		in.MustRun("archive status --wait 30s")
		in.node(3).Stop()
		in.MustRun("topic delete late --yes")
		loseNewerNodes(in)
		in.restart()
		w.Must(checkContains(in.recover(""), "late (deleted)  1 "))
		in.checkRecords()
	})
}

// TestRecoverRetriesFailedRefill puts the archive's packs back after a refill has missed them.
func TestRecoverRetriesFailedRefill(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 1, archiveSetting)
		in.recycleWALs()
		in.remove(in.node(1), "topics/orders-0")
		in.isOffline = true
		_, apply := in.plan(in.recoverLine() + in.archiveFlag())
		w.Must(in.typeIn(apply).Err())
		packs := slices.DeleteFunc(w.ArchiveDisk().Files(), func(name string) bool {
			return !strings.Contains(name, "pack")
		})
		for _, name := range packs {
			w.Must(w.ArchiveDisk().Rename(name, name+".away"))
		}
		in.isOffline = false
		in.restart()
		text, _ := in.plan(in.recoverLine())
		w.Must(checkContains(text, "Not read: damaged or missing objects of the archive, such as"))
		w.Await(func() error { return checkContains(in.Run("archive status").Stdout, "packs/") })
		for _, name := range packs {
			w.Must(w.ArchiveDisk().Rename(name+".away", name))
		}
		w.Must(checkContains(in.recover(""), "Loss: nothing"))
		in.checkRecords()
	})
}

func TestAcceptedLossExcludesRefill(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 1, archiveSetting)
		in.recycleWALs()
		in.remove(in.node(1), "topics/orders-0") // it has 7 records
		in.isOffline = true
		damaged := in.snapshot()[0]
		_, apply := in.plan(in.recoverLine() + in.archiveFlag())
		for _, line := range []string{apply, "chronik repair plan --apply " + in.node(1).DataDir() + in.archiveFlag()} {
			if r := in.typeIn(line + " --accept-loss 7"); r.Code != exit.Refused {
				w.Fatalf("%s --accept-loss 7 exits with %d, want %d:\n%s", line, r.Code, exit.Refused, r.Output())
			}
			w.Must(in.typeIn(line + " --accept-loss 0").Err())
			in.node(1).SetDisk(damaged)
		}
	})
}

func TestDeletedRecordsAreNoLoss(t *testing.T) {
	runBothWays(t, 1, func(in *incident) {
		in.MustRun("topic delete-records orders --partition 0 --before 5 --yes")
		in.Stop()
		in.remove(in.node(1), "topics/orders-0")
		in.restart()
		in.w.Must(checkContains(in.recover(""), "orders  0     2 ", "--accept-loss 2"))
	})
}

// TestRecoverRefillsRolledBackNode puts back a disk that lacks records, a topic, a restart and some producer IDs.
func TestRecoverRefillsRolledBackNode(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 1, archiveSetting)
		in.MustRun("archive status --wait 30s")
		old := in.snapshot()[0]
		in.Stop()
		in.Start()
		in.AwaitHealthy()
		in.produce("orders", 9)
		in.MustRun("topic create late -p 3")
		in.produce("late", 6)
		in.MustRun("archive status --wait 30s")
		in.Stop()
		in.node(1).SetDisk(old)
		in.isOffline = true
		target := in.node(1).DataDir() + in.archiveFlag()
		for _, command := range []string{"doctor ", "wal verify "} {
			w.SetStore(world.StoreFailing)
			r := in.typeIn(command + target)
			w.Must(errors.Join(r.Err(), checkContains(r.Stdout, "not compared with the archive")))
			w.SetStore(world.StoreUp)
			in.expectRemedy(in.typeIn(command+target).Output(), "chronik recover "+target, "gone back in time")
		}
		w.Must(checkContains(in.recover(in.archiveFlag()), "orders  29    9 ", "late    6     6 ", "loss unknown"))
		in.checkRecords()
		in.checkRecords() // a reused producer ID would have made the new records duplicates
		w.Await(func() error { return in.Run("archive status --wait 30s").Err() })

		// A deliberate truncation is no rollback.
		in.Stop()
		truncate := "chronik wal truncate --partition late-0 --offset 1 --apply --accept-loss 1 "
		w.Must(in.typeIn(truncate + in.node(1).DataDir()).Err())
		w.Must(checkContains(in.typeIn("doctor "+target).Stdout, "Nothing is wrong"))
	})
}

func TestRecoverDoesNotTakeUnreadableStoreForEmpty(t *testing.T) {
	runBothWays(t, 3, func(in *incident) {
		loseNewerNodes(in)
		in.w.SetStore(world.StoreFailing)
		in.restart()
		if r := in.typeIn(in.recoverLine() + in.archiveFlag()); r.Code != exit.Refused ||
			checkContains(r.Stdout, "cannot be read", "--without-archive") != nil {
			in.w.Fatalf("recover exits with %d, "+
				"want %d because the archive cannot be read, and the advice --without-archive:\n%s",
				r.Code, exit.Refused, r.Output())
		}
		text, apply := in.plan(in.recoverLine() + " --without-archive")
		in.w.Must(checkContains(text, "Not read: the archive", "orders  20 "))
		in.w.Must(in.typeIn(apply).Err())
		if in.isOffline {
			in.Start()
			time.Sleep(30 * time.Second)
		}
		if missing := in.findMissing("orders"); len(missing) != 20 {
			in.w.Fatalf("%v are missing", missing)
		}
	}, archiveSetting)
}

// TestRecoverSkipsOffsetsOfGroups loses the WAL of an only replica. Only two groups know how far it had reached.
func TestRecoverSkipsOffsetsOfGroups(t *testing.T) {
	runBothWays(t, 3, func(in *incident) {
		in.MustRun("topic create solo -p 3 -r 1")
		in.MustRun("config set group workers share.auto.offset.reset=earliest")
		in.produce("solo", 9)
		in.MustRun("consume solo --group billing --count 9")
		in.produce("solo", 6)
		in.MustRun("consume solo --share --group workers --count 15")
		in.crash()
		in.remove(in.node(1), "wal", "topics/solo-*")
		in.restart()
		in.w.Must(checkContains(in.recover(""), "the next new one: billing (3), workers (5)"))
		for partition := range 3 {
			in.w.Must(checkContains(in.MustRun(fmt.Sprint("produce solo new --partition ", partition)), "offsets 5-5"))
		}
	})
}

// recycleWALs restarts the nodes, and stops them once their WALs no longer have any record.
func (in *incident) recycleWALs() {
	in.Stop()
	in.Start()
	in.AwaitHealthy()
	in.Stop()
}

func TestRecoverDiscardsCorruptBatch(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 3} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			runBothWays(t, size, func(in *incident) {
				in.recycleWALs()
				for _, m := range in.Machines {
					in.flip(m, "orders-value-10")
				}
				in.restart()
				text, apply := in.plan(in.recoverLine())
				in.w.Must(checkContains(text, "orders  6     1 ", "--accept-loss 1"))
				in.w.Must(in.typeIn(strings.Replace(apply, "--accept-loss 1", "--accept-loss unknown", 1)).Err())
				if r := in.typeIn(in.recoverLine()); r.Code != 0 || applyLine.MatchString(r.Stdout) {
					in.w.Fatalf("a second plan: %s", r.Output())
				}
				if in.isOffline {
					in.Start()
					time.Sleep(20 * time.Second)
				}
				if missing := in.findMissing("orders"); !slices.Equal(missing, []string{"orders-value-10"}) {
					in.w.Fatalf("%v are missing", missing)
				}
				in.AwaitHealthy()
			})
		})
	}
}

// TestFollowUpAcceptsNoFurtherLoss damages a second batch between the application and the startup.
func TestFollowUpAcceptsNoFurtherLoss(t *testing.T) {
	runIncident(t, func(in *incident) {
		in.recycleWALs()
		in.isOffline = true
		for _, m := range in.Machines {
			in.flip(m, "orders-value-10")
		}
		_, apply := in.plan(in.recoverLine())
		in.w.Must(in.typeIn(apply).Err())
		for _, m := range in.Machines {
			in.flip(m, "orders-value-16")
		}
		in.isOffline = false
		in.restart()
		in.w.Must(checkContains(in.recover(""), "--accept-loss 2"))
	})
}

func TestRecoverRestoresBatchFromWAL(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 1)
		in.Stop()
		name := in.node(1).DataDir() + "/topics/orders-1/00000000000000000000.log"
		content, err := in.node(1).Disk().Bytes(name)
		w.Must(errors.Join(err, in.node(1).Disk().Flip(name, int64(bytes.Index(content, []byte("value-10"))), 1)))
		w.Must(checkContains(in.typeIn("chronik repair plan "+in.node(1).DataDir()).Stdout, "orders  6     1 "))
		in.isOffline = true
		w.Must(checkContains(in.recover(""), "Loss: nothing"))
		in.checkRecords()
	})
}

// TestRecoverEndsWhatCoordinatorsHaveLost loses the state of an open transaction and of a share group.
func TestRecoverEndsWhatCoordinatorsHaveLost(t *testing.T) {
	runBothWays(t, 3, func(in *incident) {
		in.MustRun("config set group workers share.auto.offset.reset=earliest")
		in.MustRun("consume orders --share --group workers --count 20")
		client := in.Client(kgo.TransactionalID("payer"), kgo.TransactionTimeout(10*time.Minute),
			kgo.RecordPartitioner(kgo.ManualPartitioner()))
		in.w.Must(client.BeginTransaction())
		in.w.Must(client.ProduceSync(in.w.Context(), &kgo.Record{Topic: "orders", Value: []byte("open")}).FirstErr())
		client.Close()
		in.produce("orders", 3)
		in.Stop()
		for _, m := range in.Machines {
			in.remove(m, "topics/__transaction_state-*", "topics/__share_group_state-*")
		}
		in.restart()
		in.w.Must(checkContains(in.recover(""), "aborts 1 transaction whose result is lost, in orders-0"))
		if in.isOffline {
			time.Sleep(10 * time.Second)
		}
		in.checkRecords()
		in.MustRun("consume orders --share --group workers --count 26 --timeout 30s")
	})
}

// TestRecoverRestoresCommitMarker keeps a replica that has the records of a transaction, but not its marker.
func TestRecoverRestoresCommitMarker(t *testing.T) {
	runBothWays(t, 3, func(in *incident) {
		in.MustRun("topic create payments -p 3 -r 2 --set min.insync.replicas=1")
		client := in.Client(kgo.TransactionalID("payer"), kgo.TransactionTimeout(10*time.Minute),
			kgo.RecordPartitioner(kgo.ManualPartitioner()))
		in.w.Must(client.BeginTransaction())
		for partition := range int32(3) {
			r := &kgo.Record{Topic: "payments", Partition: partition, Value: fmt.Append(nil, "paid-", partition)}
			in.w.Must(client.ProduceSync(in.w.Context(), r).FirstErr())
		}
		in.node(3).Stop()
		in.w.Must(client.EndTransaction(in.w.Context(), kgo.TryCommit))
		client.Close()
		in.crash()
		in.remove(in.node(2), "*")
		in.Start()
		time.Sleep(30 * time.Second)
		if in.isOffline {
			in.Stop()
		}
		if text := in.recover(""); strings.Contains(text, "aborts") {
			in.w.Fatalf("the plan aborts a committed transaction:\n%s", text)
		}
		in.MustRun("consume payments --count 3 --timeout 30s")
	})
}

// TestRecoverBringsBackOnlyReplica lets two nodes return on their old disks, after they were declared lost.
func TestRecoverBringsBackOnlyReplica(t *testing.T) {
	runIncident(t, func(in *incident) {
		in.MustRun("topic create solo -p 3 -r 1")
		in.produce("solo", 9)
		in.w.Kill(in.node(2), in.node(3))
		time.Sleep(15 * time.Second)
		in.w.Must(checkContains(in.Run("recover --lost 2,3,7").Stdout, "and not node 7"))
		in.w.Must(checkContains(in.Run("recover --lost 2,3 --keep 9").Stdout, "Node 9 is not among"))
		in.recover(" --lost 2,3")
		in.restart()
		in.w.Must(checkContains(in.recover(""), "move the files to quarantine/", "Loss: nothing"))
		in.checkRecords()
	})
}

func TestChoiceOfHistoryCountsRecords(t *testing.T) {
	runBothWays(t, 3, func(in *incident) {
		disks := in.snapshot()
		in.MustRun("topic create before")
		in.produce("orders", 20)
		in.crash()
		for _, id := range []int{1, 2} {
			in.node(id).SetDisk(disks[id-1])
			in.node(id).Start()
		}
		time.Sleep(time.Minute)
		in.produce("orders", 3)
		if in.isOffline {
			in.crash()
		}
		in.restart()
		text := in.typeIn(in.recoverLine()).Stdout
		better := strings.Index(text, "--keep 3, the known loss is 3 ")
		worse := strings.Index(text, "loss is 20 records")
		if better < 0 || worse < better {
			in.w.Fatalf("recover printed\n%s\nwant --keep 3 with a loss of 3 records before the choice that loses 20",
				text)
		}
	})
}

func TestElectShowsInventory(t *testing.T) {
	runIncident(t, func(in *incident) {
		disks := in.snapshot()
		in.produce("orders", 6)
		in.crash()
		in.node(3).SetDisk(disks[2])
		in.remove(in.node(1), "wal")
		in.remove(in.node(2), "wal")
		in.restart()
		in.w.Must(checkContains(in.Run("partition elect orders-0 --unclean --dry-run").Output(), "7     at least 2"))
		if text, _ := in.plan(in.recoverLine()); strings.Contains(text, "--no-start") {
			in.w.Fatalf("a plan without repairs has nothing to undo:\n%s", text)
		}
	})
}

func TestElectWithoutArchive(t *testing.T) {
	t.Parallel()
	t.Run("no group", func(t *testing.T) { electWithoutArchive(t, false) })
	t.Run("group past the end", func(t *testing.T) { electWithoutArchive(t, true) })
}

func electWithoutArchive(t *testing.T, hasGroup bool) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 1, archiveSetting)
		if !hasGroup {
			in.MustRun("group delete billing --yes")
		}
		in.Stop()
		in.remove(in.node(1), "topics/orders-0")
		in.isOffline = true
		_, apply := in.plan(in.recoverLine() + in.archiveFlag())
		w.Must(in.typeIn(apply).Err())
		// The store fails after the startup has listed its manifests.
		w.SetStoreFilter(func(_, name string, _ int) error {
			if strings.Contains(name, "packs") {
				return syscall.EIO
			}
			return nil
		})
		in.Start()
		w.Must(awaitReady(in.Machines))
		w.SetStore(world.StoreFailing)
		time.Sleep(30 * time.Second)
		w.Must(checkContains(in.Run("partition elect orders-0 --unclean --yes").Stderr, "add --without-archive"))
		in.MustRun("partition elect orders-0 --unclean --yes --without-archive")
		time.Sleep(5 * time.Second)
		in.isOffline = false
		w.Must(checkContains(in.recover(" --without-archive"), "7 "))
		w.Must(checkContains(in.MustRun("produce orders --partition 0 next"), "offsets 7-7"))
	})
}

// TestRecoverAfterCompaction damages a node whose last compaction no checkpoint has followed.
func TestRecoverAfterCompaction(t *testing.T) {
	t.Parallel()
	for _, damage := range []string{"batch", "wal"} {
		t.Run(damage, func(t *testing.T) {
			t.Parallel()
			clitest.Run(t, 1, func(w *world.World) {
				in := newIncident(w, 1)
				client := in.Client(kgo.TransactionalID("payer"))
				const often = " segment.ms=1000 min.cleanable.dirty.ratio=0.01"
				in.MustRun("topic create table --set cleanup.policy=compact")
				for i, key := range []string{"a", "a", "b", "a", "c", "a"} {
					w.Must(client.BeginTransaction())
					r := &kgo.Record{Topic: "table", Key: []byte(key), Value: []byte("value-of-" + key)}
					w.Must(client.ProduceSync(w.Context(), r).FirstErr())
					w.Must(client.EndTransaction(w.Context(), kgo.TryCommit))
					if i == 0 {
						in.MustRun("config set topic table --yes" + often)
						in.MustRun("config set topic __transaction_state --yes" + often)
					}
					time.Sleep(2 * time.Second)
				}
				client.Close()
				for strings.Count(in.MustRun("consume table --until-end"), "value-of-a") == 4 {
					if w.Elapsed() > 10*time.Minute {
						w.Fatalf("the topic is not compacted")
					}
					time.Sleep(time.Second)
				}
				in.crash()
				if damage == "wal" {
					in.remove(in.node(1), "wal")
				} else {
					in.flip(in.node(1), "value-of-b")
				}
				text := in.typeIn("chronik repair plan --verbose " + in.node(1).DataDir()).Stdout
				if !applyLine.MatchString(text) || strings.Contains(text, "cannot be read completely") {
					w.Errorf("repair plan printed\n%s\nwant a command that applies the plan, "+
						"and no \"cannot be read completely\"", text)
				}
				in.isOffline = true
				in.recover("")
				w.Must(checkContains(in.MustRun("consume table --until-end"), "value-of-c"))
				in.Stop()
				w.Must(in.typeIn("chronik wal verify " + in.node(1).DataDir()).Err())
			})
		})
	}
}
