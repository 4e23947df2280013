package metadata

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"chronik.dev/chronik/broker/metadata/metapb"
)

// randomEntries returns mostly creations of topics, many of which are rejected or are retries.
func randomEntries(c *cluster, rng *rand.Rand) (entries [][]byte) {
	for range 60 {
		id := bid(byte(1 + rng.IntN(40)))
		switch rng.IntN(12) {
		case 0:
			entries = append(entries, nil, []byte("malformed")[:rng.IntN(2)])
		case 1:
			entries = append(entries, c.encode(&metapb.DeleteTopic{Id: id}))
		case 2, 3:
			if len(entries) > 0 {
				entries = append(entries, entries[rng.IntN(len(entries))])
			}
		default:
			entries = append(entries, c.encode(&metapb.CreateTopic{
				Name: fmt.Sprintf("t%c%d", "._"[rng.IntN(2)], rng.IntN(30)), Id: id,
				Partitions: assignment(rng.IntN(5), 1, 2), Hidden: rng.IntN(8) == 0,
			}))
		}
	}
	return entries
}

// Each member of the quorum receives the entries in different groups, and all must compute the same.
func TestApplyNextEqualsApply(t *testing.T) {
	describe := func(r Result) string { return fmt.Sprint(r.Index, r.Err, r.Duplicate, r.Topic != nil) }
	longest := 0
	for seed := range uint64(200) {
		single, grouped := newCluster(t, 1, 2), newCluster(t, 1, 2).s
		for entries := randomEntries(single, rand.New(rand.NewPCG(seed, 0))); len(entries) > 0; {
			published := grouped.Image()
			names, ids := len(published.Topics), len(published.TopicsByID)
			results := grouped.ApplyNext(single.index+1, entries)
			for i, got := range results {
				if want := single.apply(entries[i]); describe(got) != describe(want) {
					t.Fatalf("seed %d: the result is %s, want %s", seed, describe(got), describe(want))
				}
			}
			if grouped.Hash() != single.s.Hash() || grouped.Image().Index != single.s.Image().Index {
				t.Fatalf("seed %d: the states differ at index %d", seed, single.index)
			}
			if len(published.Topics) != names || len(published.TopicsByID) != ids {
				t.Fatalf("seed %d: the published image of index %d has changed", seed, published.Index)
			}
			// The node learns of a deletion by comparing consecutive images.
			if len(results) > 1 && len(grouped.Image().Deleted) != len(published.Deleted) {
				t.Fatalf("seed %d: a deletion shares the image of index %d with other entries", seed, single.index)
			}
			longest, entries = max(longest, len(results)), entries[len(results):]
		}
	}
	if longest < 10 {
		t.Errorf("at most %d entries were applied together", longest)
	}
}
