package tiering_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/archivepb"
	"chronik.dev/chronik/broker/archive/archiver"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/archive/store/storetest"
	"chronik.dev/chronik/broker/archive/tiering"
	"chronik.dev/chronik/broker/brokertest"
)

// uploadOnly are the settings of a tiered topic that keeps its local segments.
const uploadOnly = "remote.storage.enable=true segment.ms=1000"

func (f *fixture) awaitUploaded() {
	f.await("the uploads", func() bool { h, _ := f.log().Whole().State(); return h.End == f.log().LogEnd() })
}

func (f *fixture) discard(first, end int64, isUnclaimed bool) {
	f.Helper()
	loss := tiering.DescribeRange(f.leader().Image(), f.index().ID, archive.Range{First: first, End: end})
	loss.IsUnclaimed = isUnclaimed
	var done operation.HistoryLosses
	accepted := operation.HistoryLosses{Ranges: []operation.HistoryLoss{loss}}
	f.must(f.leader().Apply(operation.DiscardHistory, accepted, &done))
	if done.Offsets() != end-first {
		f.Fatalf("%v was not discarded; problems: %v", loss, f.leader().Conditions())
	}
}

func TestCheckRewritesFromBackup(t *testing.T) {
	run(t, 1, tiered, func(f *fixture) {
		f.transact(map[string]*kgo.Client{}, interleaved)
		f.awaitRemote()
		damaged := f.index().At(0).Name
		f.corrupt(0) // in the encryption header, where it looks like another key
		f.must(f.leader().Archiver().Check(f.Context()))
		f.await("a new pack", func() bool { return f.index().At(0).Name != damaged })
		f.awaitProblem(condition.ArchiveDamaged, false)
		f.expectInterleaved()
	}, func(f *fixture) { f.useKeys(f.newKey()) })
}

func TestMissingPackKeepsSegment(t *testing.T) {
	run(t, 1, uploadOnly, func(f *fixture) {
		f.write(2, large)
		f.awaitUploaded()
		f.remove("history/")
		f.remove("packs/")
		f.set(tiered)
		f.awaitRemote()
		f.expect(0, "0 1")
	})
}

// The lost pack has an abort marker, without which a consumer would drop the producer's next transaction.
func TestAcceptedLoss(t *testing.T) {
	run(t, 1, tiered, func(f *fixture) {
		producers := map[string]*kgo.Client{}
		f.transact(producers, "a:x")
		f.write(1, large)
		f.transact(producers, "roll a:abort roll a:3 a:commit")
		f.awaitRemote()
		f.remove("packs/")
		f.corrupt(2)
		f.expectError(2, kerr.KafkaStorageError)
		time.Sleep(time.Minute)
		f.awaitProblem(condition.HistoryUnreadable, true)
		f.expectError(2, kerr.KafkaStorageError)
		f.discard(2, 3, false)
		f.expect(0, "1 3")
		f.expect(0, "1 3") // now from the cache, so that one response could have all blocks
		f.awaitProblem(condition.HistoryUnreadable, false)
	})
}

func TestHoleBeforeReplica(t *testing.T) {
	run(t, 1, tiered, func(f *fixture) {
		f.write(1, 0)
		f.awaitRemote()
		f.failStore("history/")
		f.write(2, 0)
		f.flush()
		f.log().DeleteRecords(2, func(int64, error) {}) // as a repair may
		time.Sleep(time.Second)
		f.expectError(1, kerr.KafkaStorageError)
		f.store.SetFault(nil)
		f.expect(0, "0 1 2")
	})
}

func TestMissingKey(t *testing.T) {
	var old string
	run(t, 1, tiered, func(f *fixture) {
		f.write(1, 0)
		f.awaitRemote()
		current := f.newKey()
		f.useKeys(current + old)
		f.restart()
		time.Sleep(150 * time.Second) // until only the history has the old key
		f.useKeys(current)
		f.restart()
		f.awaitProblem(condition.HistoryKeyMissing, true)
		f.write(1, 0)
		f.expectError(0, kerr.KafkaStorageError)
		f.must(f.leader().Archiver().Check(f.Context()))
		time.Sleep(20 * time.Second)
		f.expectStarts(0, 1)
		if all := f.leader().Conditions(); len(all) != 1 {
			f.Errorf("the problems are %v", all)
		}
		f.useKeys(current + old)
		f.restart()
		f.expect(0, "0 1")
	}, hurry, func(f *fixture) {
		old = f.newKey()
		f.useKeys(old)
	})
}

func TestNodeWithoutURL(t *testing.T) {
	run(t, 1, tiered, func(f *fixture) {
		f.write(1, 0)
		f.awaitRemote()
		f.useStore(nil)
		f.nodes[0].Settings = append(f.nodes[0].Settings, "chronik.archive.url=")
		f.restart()
		f.awaitProblem(condition.HistoryUnreadable, true)
		f.write(1, 0)
		time.Sleep(10 * time.Second)
		f.expectStarts(0, 1)
		f.expectError(0, kerr.KafkaStorageError)
	})
}

// writeAsCopy adds a manifest as a copy of the cluster would.
func (f *fixture) writeAsCopy(change func(*archive.Draft)) {
	// The copy works on a fast replica of the store, so that the node writes no manifest meanwhile.
	replica := storetest.NewMemory()
	f.copyObjects(f.store, replica, "")
	_, err := archiver.Adopt(f.Context(), replica, f.leader().ClusterID(), time.Hour,
		func(context.Context, proto.Message) error { return nil }, change)
	f.must(err)
	f.copyObjects(replica, f.store, "manifests/")
}

func (f *fixture) takeOver(acceptLoss int64) error {
	f.awaitProblem(condition.ArchiveStopped, true)
	return f.leader().Apply(operation.TakeOver, operation.TakeOverArguments{AcceptLoss: acceptLoss}, nil)
}

func TestOnlyOwnerDropsSegments(t *testing.T) {
	run(t, 1, uploadOnly+" local.retention.ms=40000", func(f *fixture) {
		f.write(1, 0)
		time.Sleep(35 * time.Second)
		f.writeAsCopy(func(*archive.Draft) {}) // an idle writer does not notice that for a minute
		time.Sleep(20 * time.Second)
		f.expectStarts(0, 0)
		f.must(f.takeOver(0))
		f.awaitRemote()
	})
}

func TestTakeOverCancelsPurge(t *testing.T) {
	run(t, 1, tiered, func(f *fixture) {
		f.write(2, large)
		f.awaitRemote()
		f.writeAsCopy(func(d *archive.Draft) { d.EndHistory(f.index().ID, true) })
		f.await("the claim", func() bool { return len(f.objects("claims/")) > 0 })
		f.must(f.takeOver(0))
		time.Sleep(150 * time.Second)
		if claims := f.objects("claims/"); len(claims) > 0 {
			f.Errorf("the owner is held back by its own claims: %v", claims)
		}
		f.expect(0, "0 1")
	}, hurry)
}

func TestTakeOverWithoutManifests(t *testing.T) {
	run(t, 1, tiered, func(f *fixture) {
		f.write(2, large)
		f.awaitRemote()
		f.remove("manifests/")
		f.must(f.takeOver(0))
		f.restart()
		f.expect(0, "0 1")
	}, func(f *fixture) { f.useKeys(f.newKey()) })
}

func TestTakeOverOfEmptyStore(t *testing.T) {
	run(t, 1, tiered, func(f *fixture) {
		f.write(2, 0)
		f.awaitRemote()
		f.set("local.retention.ms=-2")
		f.write(1, 0)
		f.awaitUploaded()
		old := f.store
		f.store = storetest.NewRemote()
		f.useStore(f.store)
		f.restartWithoutArchive()
		if f.takeOver(0) == nil || f.takeOver(3) == nil {
			f.Fatal("the take-over did not need the exact loss")
		}
		f.expectStarts(0, 2)
		f.must(f.takeOver(2))
		f.set(tiered)
		f.awaitRemote()
		f.expect(0, "2")

		f.copyObjects(old, f.store, "history/")
		f.awaitReturn(0)
		f.expect(0, "0 1 2")
	})
}

func TestUnclaimedHistoryStays(t *testing.T) {
	run(t, 1, "", func(f *fixture) {
		n := f.nodes[0]
		f.flush()
		before := n.Snapshot()
		f.set(tiered)
		f.write(2, 0)
		f.awaitRemote()
		n.Kill()
		n.Disk = before
		f.startWithoutStore(n)
		f.must(f.takeOver(0))
		time.Sleep(150 * time.Second)
		f.awaitProblem(condition.HistoryUnclaimed, true)
		if len(f.objects("history/")) == 0 {
			f.Fatal("packs were deleted because the metadata lacks their history")
		}
		f.discard(0, 2, true)
		f.await("the deletion", func() bool { return len(f.objects("history/")) == 0 })
	}, hurry)
}

func TestAcceptedLossOfPartlyDeletedPack(t *testing.T) {
	run(t, 1, tiered, func(f *fixture) {
		f.write(3, 0)
		f.awaitRemote()
		f.deleteRecords(1)
		damaged := f.index().At(1).Name
		f.remove("packs/")
		f.remove("history/")
		f.expectError(1, kerr.KafkaStorageError)
		time.Sleep(time.Minute)
		f.discard(1, 3, false)
		f.await("the replacement", func() bool { return f.index().At(0).Name != damaged })
	})
}

// The replica has the rest of the pack, and nothing has its deleted offsets.
func TestRepairOfPartlyDeletedPack(t *testing.T) {
	run(t, 1, uploadOnly, func(f *fixture) {
		f.write(3, 0)
		f.awaitUploaded()
		f.deleteRecords(1)
		f.flush()
		damaged := f.index().At(1).Name
		f.remove("packs/")
		f.remove("history/")
		f.must(f.leader().Archiver().Check(f.Context()))
		f.await("a new pack", func() bool { return f.index().At(1).Name != damaged })
		f.restart()
		time.Sleep(time.Minute) // until the first maintenance
		f.await("the end of the damage", func() bool {
			a, err := archive.Open(f.Context(), f.store)
			f.must(err)
			return !slices.ContainsFunc(a.Summary().Damage, func(d *archivepb.Damage) bool { return d.Name == damaged })
		})
		f.expect(1, "1 2")
	})
}

// rollBackAfter runs a change, and then starts the node with its disk from before that.
func (f *fixture) rollBackAfter(change func()) {
	n := f.nodes[0]
	f.flush()
	before := n.Snapshot()
	change()
	f.flush()
	n.Kill()
	n.Disk = before
	f.startWithoutStore(n)
}

// startWithoutStore starts a node during an outage of the store, so that it serves although the archive is ahead.
func (f *fixture) startWithoutStore(n *brokertest.Node) {
	f.failStore("")
	defer f.store.SetFault(nil)
	n.Start()
}

// A hold may be left from an earlier recovery, so it does not show that the archive's start is this cluster's.
func TestTakeOverDuringHoldCancelsDeletion(t *testing.T) {
	run(t, 1, tiered, func(f *fixture) {
		f.write(2, large)
		f.awaitRemote()
		f.must(f.leader().Deletions().Hold("a test"))
		time.Sleep(5 * time.Second)
		f.rollBackAfter(func() {
			f.deleteRecords(1)
			time.Sleep(70 * time.Second)
		})
		f.must(f.takeOver(0))
		f.expect(0, "0 1")
	})
}

func TestTakeOverAfterRollbackStatesLoss(t *testing.T) {
	run(t, 1, tiered, func(f *fixture) {
		f.write(1, 0)
		f.awaitRemote()
		f.rollBackAfter(func() {
			f.restart()
			f.restart() // the abandoned records have the highest leader epoch
			f.leader().Write("t", time.Now(), 0, "abandoned=")
			f.awaitRemote()
		})
		f.write(1, 0)
		if f.takeOver(0) == nil {
			f.Fatal("the take-over has dropped history without consent")
		}
		f.must(f.takeOver(1))
		f.awaitRemote()
		// Only the packs themselves now show which of them is the right one.
		f.remove("manifests/")
		f.must(f.takeOver(0))
		f.expect(0, "0 1")
	})
}

// The abandoned records have the same offsets and leader epochs as the right ones, so only the branch shows them.
func TestTakeOverRejectsAbandonedBranch(t *testing.T) {
	for name, keepsManifests := range map[string]bool{"old copy": true, "no manifests": false} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, tiered, func(f *fixture) {
				f.write(1, 0)
				f.awaitRemote()
				f.rollBackAfter(func() {
					f.restart()
					f.leader().Write("t", time.Now(), 0, "abandoned=")
					f.awaitRemote()
				})
				old := storetest.NewMemory()
				for _, name := range f.objects("") {
					if keepsManifests || strings.HasPrefix(name, "history/") {
						data, err := f.store.Get(f.Context(), name, 0, store.ToEnd)
						f.must(errors.Join(err, old.Put(f.Context(), name, data)))
					}
				}
				f.write(1, 0)
				f.must(f.takeOver(1))
				f.awaitRemote()
				f.useStore(old)
				if keepsManifests {
					f.restart()
				} else {
					f.restartWithoutArchive()
				}
				if f.takeOver(0) == nil {
					f.Fatal("the take-over has listed the abandoned record in place of the lost one")
				}
				f.must(f.takeOver(1))
				time.Sleep(time.Minute) // the leader searches the store
				f.expect(0, "0")
			})
		})
	}
}
