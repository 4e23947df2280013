package broker_test

import (
	"slices"
	"testing"
	"time"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// TestMaxCompactionLag checks that max.compaction.lag.ms holds without a regular checkpoint: old values disappear in
// the first round after the lag, and the tombstone of an idle topic in the first round after delete.retention.ms.
func TestMaxCompactionLag(t *testing.T) { simulate(t, testMaxCompactionLag) }

func testMaxCompactionLag(t *testing.T) {
	const hour = 3_600_000
	b := startBroker(t, vfstest.NewMem(1), nil, "chronik.checkpoint.interval.ms=3600000", "log.cleanup.policy=compact",
		"log.cleaner.backoff.ms=3600000", "log.cleaner.max.compaction.lag.ms=3600000",
		"log.cleaner.delete.retention.ms=7200000")
	l, began := mustCreate(t, b, "table"), time.Now().UnixMilli()-10*hour
	put := func(at int64, key string, value []byte) {
		builder, done := batch.NewBuilder(batch.None), make(chan error, 1)
		builder.Append(began+at, []byte(key), value, nil)
		raw, err := builder.Bytes(0, 0, -1, -1, -1)
		if err != nil {
			t.Fatal(err)
		}
		l.Append(raw, partition.AppendInfo{LeaderEpoch: l.LeaderEpoch(), Internal: true},
			func(_ partition.Appended, err error) { done <- err })
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	}
	round := func(at int64, wantCheckpoints uint64, want ...int64) {
		t.Helper()
		before := b.Storage().CheckpointCount()
		b.Cleaner().CompactionRound(began+at, nil)
		checkpoints := b.Storage().CheckpointCount() - before
		got, err := readOffsets(b, "table")
		if err != nil || !slices.Equal(got, want) || checkpoints != wantCheckpoints {
			t.Fatalf("after %d ms: offsets %v (%v) and %d checkpoints, want %v and %d", at, got, err, checkpoints, want,
				wantCheckpoints)
		}
	}
	put(0, "a", []byte("secret"))
	put(0, "a", nil)
	put(0, "b", []byte("old"))
	round(hour/2, 0, 0, 1, 2)
	round(hour+1, 1, 1, 2)
	round(2*hour, 0, 1, 2)
	round(3*hour+1, 1, 2)
	put(4*hour, "b", []byte("new"))
	round(5*hour+1, 1, 3)
	round(9*hour, 0, 3)
}
