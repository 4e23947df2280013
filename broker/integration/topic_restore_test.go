package integration

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	. "chronik.dev/chronik/broker"
	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/archive/restorer"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/archive/store/storetest"
	"chronik.dev/chronik/broker/brokertest"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
	"chronik.dev/chronik/test/support/testenv"
)

// ownArchive lets a node restore topics from the store of its ArchiveOptions.
const ownArchive = "chronik.archive.url=/backup"

// startRestoring starts a single node that archives to a store, and can restore topics from it.
func startRestoring(t *testing.T, disk vfs.FS, s store.Store, pairs ...string) *brokertest.Node {
	t.Helper()
	n := newArchiving(t, disk, ArchiveOptions{Store: s, Timing: fastArchive}, append(pairs, ownArchive)...)
	n.Start()
	return n
}

func beginRestore(t *testing.T, b *brokertest.Node, args operation.TopicRestore) operation.RestorePlan {
	t.Helper()
	plan, err := restoreTopic(t, b, args, true)
	if err != nil {
		t.Fatal(err)
	}
	return plan
}

// awaitFill waits until a restore is ready or has failed, and returns the failure.
func awaitFill(t *testing.T, b *brokertest.Node, plan operation.RestorePlan) (failure string) {
	t.Helper()
	testenv.Eventually(t, "the end of the fill", func() bool {
		p, err := restoreStatus(t, b, operation.Reveal{ID: plan.ID}, false)
		failure = p.Failure
		if err != nil {
			failure = err.Error()
		}
		return p.Ready || failure != ""
	})
	return failure
}

func mustRestore(t *testing.T, b *brokertest.Node, args operation.TopicRestore) operation.RestorePlan {
	t.Helper()
	plan := beginRestore(t, b, args)
	if failure := awaitFill(t, b, plan); failure != "" {
		t.Fatalf("the restore failed to fill its topics: %s", failure)
	}
	reveal := operation.Reveal{ID: plan.ID, Name: args.Name, Replace: args.Replace}
	if _, err := finishRestore(t, b, reveal, true); err != nil {
		t.Fatal(err)
	}
	return plan
}

// expectRecords checks this node's replica of partition 0.
func expectRecords(t *testing.T, b *brokertest.Node, topic, want string) {
	t.Helper()
	l := b.Logs().OpenLog(ident.TopicPartition{TopicID: b.Image().Topics[topic].ID})
	var records []string
	for offset := l.LocalStart(); offset < l.LogEnd(); {
		excerpt, err := l.ReadExcerpt(offset, 1<<20)
		if err != nil {
			t.Fatal(err)
		}
		records, offset = append(records, describeRecords(t, excerpt.Batches, offset)...), excerpt.End
	}
	if got := strings.Join(records, " "); got != want {
		t.Errorf("%s has %q, want %q", topic, got, want)
	}
}

// newestPoint returns the number of a point that has everything that is committed.
func newestPoint(t *testing.T, b *brokertest.Node, topic string) string {
	t.Helper()
	flush(t, b)
	plan, err := restoreTopic(t, b, operation.TopicRestore{Topic: topic, Name: "unused"}, false)
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprint(plan.Point)
}

// A restore lacks what compaction had removed at its point, and nothing else. That also holds after the node has
// forgotten how far it has compacted, and after the topic has stopped being a compacted one.
func TestRestoreRepeatsCompaction(t *testing.T) { simulate(t, testRestoreRepeatsCompaction) }

func testRestoreRepeatsCompaction(t *testing.T) {
	disk, s := vfstest.NewMem(1), storetest.NewRemote()
	b := startRestoring(t, disk, s, "log.cleaner.backoff.ms=3600000")
	l := singleLog(t, b, "t", "cleanup.policy=compact", smallSegments)
	write(t, b, l, 0, "alice=secret", "alice", "bob=1", "carol=1", "dave=1")
	write(t, b, l, fillsSegment, "carol=2", "bob=2")
	write(t, b, l, 0, "bob=3")
	before := newestPoint(t, b, "t")
	testenv.Eventually(t, "a compaction", func() bool {
		flush(t, b)
		clean(t, b)
		p, _ := b.Unwrap(l).PositionAtGate()
		return p.CompactedBelow > 0
	})
	const compacted = "1:alice 2:bob=1 4:dave=1 5:carol=2 6:bob=2 7:bob=3"
	expectRecords(t, b, "t", compacted)
	flush(t, b)
	id := l.Identity().ID
	if _, err := b.Meta().Commit(t.Context(), &metapb.AlterConfigs{
		Resource: &metapb.AlterConfigs_TopicId{TopicId: id[:]},
		Sets:     []*metapb.Config{{Key: "cleanup.policy", Value: "delete"}},
	}); err != nil {
		t.Fatal(err)
	}
	b.Stop()

	b = startRestoring(t, disk, s, "log.cleaner.backoff.ms=3600000")
	mustRestore(t, b, operation.TopicRestore{Topic: "t", Name: "after", At: newestPoint(t, b, "t")})
	expectRecords(t, b, "after", compacted)
	mustRestore(t, b, operation.TopicRestore{Topic: "t", Name: "before", At: before})
	expectRecords(t, b, "before", "0:alice=secret 1:alice 2:bob=1 3:carol=1 4:dave=1 5:carol=2 6:bob=2 7:bob=3")
}

// The positions of groups are durable before the topic is revealed, so they need nothing from the command afterwards.
func TestCarriedGroupsSurvivePowerFailures(t *testing.T) {
	simulate(t, testCarriedGroupsSurvivePowerFailures)
}

func testCarriedGroupsSurvivePowerFailures(t *testing.T) {
	b := startRestoring(t, vfstest.NewMem(1), storetest.NewRemote())
	write(t, b, singleLog(t, b, "t"), 0, "a=1", "b=2", "c=3")
	plan := beginRestore(t, b, operation.TopicRestore{Topic: "t", Name: "t", Replace: true, At: newestPoint(t, b, "t")})
	if failure := awaitFill(t, b, plan); failure != "" {
		t.Fatalf("the restore failed to fill its topic: %s", failure)
	}
	plan.Carry.ID = plan.ID
	// The second run stands for a repeated command, whose positions replace those of the first.
	for _, offset := range []int64{2, 1} {
		plan.Carry.Archived = []operation.GroupOffset{{Group: "billing", Offset: offset}}
		testenv.Eventually(t, "all coordinators to store the positions", func() bool {
			carried, err := carryGroups(t, b, plan.Carry, true)
			return err == nil && len(carried.Coordinated) == carried.Partitions
		})
		b.PowerOff()
		b.Start()
	}
	if _, err := finishRestore(t, b, operation.Reveal{ID: plan.ID, Name: "t", Replace: true}, true); err != nil {
		t.Fatal(err)
	}
	b.PowerOff()
	b.Start()

	req := &kmsg.OffsetFetchRequest{
		Version: 7, Group: "billing", Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "t", Partitions: []int32{0}}},
	}
	var resp *kmsg.OffsetFetchResponse
	testenv.Eventually(t, "the coordinator to load", func() bool {
		responses := make(chan *kmsg.OffsetFetchResponse, 1)
		b.Groups().OffsetFetch(req, func(r *kmsg.OffsetFetchResponse) { responses <- r })
		resp = <-responses
		return resp.ErrorCode == 0
	})
	if got := resp.Topics[0].Partitions[0].Offset; got != 1 {
		t.Errorf("the first fetch after the restore returned the offset %d, want 1", got)
	}
}

// A restore that does not fit is not begun, and one whose space goes to others gives way. The trash loses nothing.
func TestRestoreLeavesRoom(t *testing.T) { simulate(t, testRestoreLeavesRoom) }

func testRestoreLeavesRoom(t *testing.T) {
	disk, s := vfstest.NewMem(1), storetest.NewRemote()
	b := startRestoring(t, disk, s, "chronik.disk.reserve.bytes=16777216")
	l := singleLog(t, b, "big")
	write(t, b, l, 900_000, "a=1", "b=2", "c=3", "d=4")
	write(t, b, singleLog(t, b, "precious"), 0, "k=v")
	mustDelete(t, b, "precious")
	args := operation.TopicRestore{Topic: "big", Name: "copy", At: newestPoint(t, b, "big")}
	if err := b.Storage().Checkpoint(); err != nil {
		t.Fatal(err)
	}

	leaveFree(t, disk, b.Space().LowBelow()+6<<20)
	plan := beginRestore(t, b, args)
	if room, _ := checkRestoreRoom(t, b, plan.Needs, false); room.Shortage == "" {
		t.Errorf("%v fits", plan.Needs)
	}
	failure := awaitFill(t, b, plan)
	fed := slices.DeleteFunc(slices.Collect(maps.Values(b.Image().HiddenTopics)), (*metadata.Topic).InTrash)
	if !strings.Contains(failure, restorer.ErrNoRoom.Error()) || len(fed) != 1 {
		t.Fatalf("the restore ended with %q", failure)
	}
	if size := b.Logs().OpenLog(ident.TopicPartition{TopicID: fed[0].ID}).Size(); size > 0 {
		t.Errorf("the restore has written %d bytes", size)
	}
	if _, err := cancelRestore(t, b, operation.Topics{Names: []string{"copy"}}, true); err != nil {
		t.Fatal(err)
	}

	leaveFree(t, disk, 1<<30)
	if failure := awaitFill(t, b, beginRestore(t, b, args)); failure != "" {
		t.Fatalf("with 1 GiB free, the restore failed: %s", failure)
	}
	if err := b.Storage().Checkpoint(); err != nil {
		t.Fatal(err)
	}
	leaveFree(t, disk, b.Space().LowBelow()-500_000)
	testenv.Eventually(t, "space to be freed", func() bool { return !b.Space().IsLow() })
	if names := trashNames(b); !slices.Equal(names, []string{"precious"}) || len(b.Image().HiddenTopics) != 1 {
		t.Errorf("the trash has %v of %d hidden topics", names, len(b.Image().HiddenTopics))
	}
}
