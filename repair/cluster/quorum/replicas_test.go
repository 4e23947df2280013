package quorum

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/internal/ident"
)

func recoveredImage(t *testing.T, r *Recovery) *metadata.Image {
	t.Helper()
	state := metadata.New()
	if err := state.Restore(r.Metadata); err != nil {
		t.Fatal(err)
	}
	return state.Image()
}

func countCaveats(r *Recovery, text string) int {
	return len(slices.DeleteFunc(slices.Clone(r.Caveats), func(c string) bool { return !strings.Contains(c, text) }))
}

// withUnknownTopics adds the partitions of two topics that were created after the end of the survivor's Raft log.
func withUnknownTopics(s *Survivor) *Survivor {
	for i, name := range []string{"new", "newer"} {
		for number := range int32(2) {
			s.Partitions = append(s.Partitions, Replica{
				Topic: name, TopicID: ident.Hex([16]byte{byte(1 + i)}), Partition: number, End: 5, RaftIndex: 95,
			})
		}
	}
	return s
}

// The lost nodes can have had the other replicas. So can node 4, whose Raft log ends before the topics were created.
func TestRebuiltTopicsRegainReplicas(t *testing.T) {
	s := fiveNodeMetadata(t)
	r := mustPlan(t, withUnknownTopics(newSurvivor(t, s, 3, 2, 90)), newSurvivor(t, s, 4, 2, 90))
	image := recoveredImage(t, r)
	var got []string
	for _, name := range []string{"new", "newer", "gone"} {
		for _, p := range image.Topics[name].Partitions {
			got = append(got, fmt.Sprint(p.Leader, p.Replicas, p.ISR))
		}
	}
	want := []string{"3 [3 1 2] [3]", "3 [2 4 3] [3]", "3 [5 3 4] [3]", "3 [3 4 5] [3]", "-1 [1 2] []"}
	if !slices.Equal(got, want) {
		t.Errorf("leaders, replicas and ISRs: %q, want %q", got, want)
	}
	if countCaveats(r, "the replication factor of 2 topics is lost, and becomes up to 3") != 1 {
		t.Errorf("caveats: %q", r.Caveats)
	}
}

// A survivor that has lost its partitions becomes a replica, but is not preferred to a damaged one as the leader.
func TestEmptySurvivorDoesNotLead(t *testing.T) {
	s := fiveNodeMetadata(t)
	damaged, empty := withUnknownTopics(newSurvivor(t, s, 3, 2, 90)), newSurvivor(t, s, 4, 2, 90)
	for i := range damaged.Partitions {
		damaged.Partitions[i].Problem = "a batch is corrupt"
	}
	empty.Partitions = nil
	p := recoveredImage(t, mustPlan(t, damaged, empty)).Topics["new"].Partitions[1]
	if p.Leader != 3 || !slices.Equal(p.ISR, []int32{3}) || !slices.Contains(p.Replicas, 4) {
		t.Errorf("the recovered partition is %+v, "+
			"want node 3 as the leader and only member of the ISR, and node 4 as a replica", p)
	}
}

// The lost voters may have allocated producer IDs after the end of the survivor's log, whatever the clocks say.
func TestLostProducerIDsAreSkipped(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	known := metadata.ProducerIDsAt(now.UnixMilli())
	for name, c := range map[string]struct {
		collected, planned time.Time
		wantAtLeast        int64
	}{
		"all clocks are behind":      {now.Add(-time.Hour), now.Add(-time.Hour), known + 1<<20},
		"the plan's clock is behind": {now.Add(time.Hour), now, metadata.ProducerIDsAt(now.Add(time.Hour).UnixMilli())},
	} {
		s := fiveNodeMetadata(t)
		s.SkipProducerIDs(known)
		survivor := newSurvivor(t, s, 3, 2, 90)
		survivor.Read = c.collected
		r, err := New([]*Survivor{survivor}, [16]byte{9}, c.planned, "test")
		if err != nil {
			t.Fatal(err)
		}
		if next := recoveredImage(t, r).NextProducerID; next < c.wantAtLeast {
			t.Errorf("%s: the next producer ID is %d, want at least %d", name, next, c.wantAtLeast)
		}
	}
}

func TestCaveatAboutUsedOffsets(t *testing.T) {
	s := fiveNodeMetadata(t)
	intact, damaged := newSurvivor(t, s, 2, 2, 90), newSurvivor(t, s, 3, 2, 90)
	const caveat = "in 1 partition, another survivor knows of offsets"
	if r := mustPlan(t, intact, damaged); countCaveats(r, caveat) != 0 {
		t.Errorf("with equal logs: %q", r.Caveats)
	}
	damaged.Partitions[1].HighWatermark, damaged.Partitions[1].Problem = 12, "a file is short"
	if r := mustPlan(t, intact, damaged); countCaveats(r, caveat) != 1 {
		t.Errorf("with a high watermark after the leader's end: %q", r.Caveats)
	}
}

func TestRebuiltPartitionsSpreadTheirLeaders(t *testing.T) {
	for turn, want := range []int32{1, 2, 3, 1} {
		p := &metadata.Partition{Replicas: []int32{1, 2, 3}, ISR: []int32{1, 2, 3}}
		if addReplicas(p, nil, turn) || p.Replicas[0] != want || !slices.Equal(p.ISR, p.Replicas) {
			t.Errorf("partition %d has the replicas %v and the ISR %v", turn, p.Replicas, p.ISR)
		}
	}
}
