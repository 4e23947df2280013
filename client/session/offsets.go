package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/ident"
)

// Position is a position in a partition, as given with --from or --to.
type Position struct {
	kind positionKind
	n    int64 // an offset, a distance from the end, or a Unix time in ms, depending on kind
}

type positionKind int8

const (
	atStart   positionKind = iota // the log start offset
	atEnd                         // the offset after the last record
	atOffset                      // offset n
	beforeEnd                     // n records before the end
	atTime                        // the first record at or after time n, or the end if there is none
)

// EndPosition returns the position after the last record of a partition.
func EndPosition() Position { return Position{kind: atEnd} }

// StartPosition returns the position of the log start offset.
func StartPosition() Position { return Position{kind: atStart} }

// PositionBeforeEnd returns the position n records before the end.
func PositionBeforeEnd(n int64) Position { return Position{beforeEnd, n} }

// PositionAtOffset returns the position of an offset.
func PositionAtOffset(offset int64) Position { return Position{atOffset, offset} }

// PositionAtTime returns the position of the first record at or after t.
func PositionAtTime(t time.Time) Position {
	// Negative timestamps have special meanings in ListOffsets.
	return Position{atTime, max(t.UnixMilli(), 0)}
}

// IsOffset reports whether p names an offset.
func (p Position) IsOffset() bool { return p.kind == atOffset }

// IsBefore reports whether p and other are of the same kind, and p is the earlier one.
func (p Position) IsBefore(other Position) bool {
	if p.kind == beforeEnd {
		return other.kind == beforeEnd && p.n > other.n
	}
	return p.kind == other.kind && p.n < other.n
}

// OffsetRange holds the log start offset and the end offset of a partition, and the offset that a Position resolves to.
type OffsetRange struct {
	Start, End, Offset int64
	Err                error // why the offsets are unknown, for example because there is no leader
}

// blockedAfter is the longest that a leader rejects ListOffsets before its partition counts as blocked.
const blockedAfter = 10 * time.Second

// ListOffsets calls list, one of the offset-listing methods of s.Admin. A Kafka error that affects only some
// partitions, such as a missing leader, is returned in their entries, so that the offsets of the others remain usable.
func (s *Session) ListOffsets(
	action string, list func(context.Context, ...string) (kadm.ListedOffsets, error), topics ...string,
) (kadm.ListedOffsets, error) {
	began := time.Now()
	all, err := list(s.Ctx, topics...)
	if all.Error() == nil {
		s.hasBlockedPartition.Store(false)
	} else if time.Since(began) > min(s.timeout/2, blockedAfter) {
		// The retries may have used up the timeout. The command needs time for the other partitions, and its further
		// listings need not wait again.
		s.hasBlockedPartition.Store(true)
		s.RenewTimeout()
	}
	var shards *kadm.ShardErrors
	if err == nil {
		return all, nil
	}
	if !errors.As(err, &shards) {
		return nil, s.RequestError(action, err, Needs(acl.Topic, acl.Describe, topics...)...)
	}
	for _, shard := range shards.Errs {
		request, ok := shard.Req.(*kmsg.ListOffsetsRequest)
		if code := (*kerr.Error)(nil); !ok || !errors.As(shard.Err, &code) {
			return nil, s.RequestError(action, err, Needs(acl.Topic, acl.Describe, topics...)...)
		}
		for _, t := range request.Topics {
			if all[t.Topic] == nil {
				all[t.Topic] = map[int32]kadm.ListedOffset{}
			}
			for _, p := range t.Partitions {
				all[t.Topic][p.Partition] = kadm.ListedOffset{
					Topic: t.Topic, Partition: p.Partition,
					Err: s.explainOffline(ident.PartitionName{Topic: t.Topic, Partition: p.Partition}, shard.Err),
				}
			}
		}
	}
	return all, nil
}

// ResolvePosition resolves p in every partition of the topics, which must exist. If committed is set, the end is the
// last stable offset.
func (s *Session) ResolvePosition(
	p Position, committed bool, topics ...string,
) (map[string]map[int32]OffsetRange, error) {
	starts, err := s.ListOffsets("read the start offsets", s.Admin.ListStartOffsets, topics...)
	if err != nil {
		return nil, err
	}
	list := s.Admin.ListEndOffsets
	if committed {
		list = s.Admin.ListCommittedOffsets
	}
	ends, err := s.ListOffsets("read the end offsets", list, topics...)
	if err != nil {
		return nil, err
	}
	var timed kadm.ListedOffsets
	if p.kind == atTime {
		after := func(ctx context.Context, topics ...string) (kadm.ListedOffsets, error) {
			return s.Admin.ListOffsetsAfterMilli(ctx, p.n, topics...)
		}
		if timed, err = s.ListOffsets("look up offsets by timestamp", after, topics...); err != nil {
			return nil, err
		}
	}
	found := map[string]map[int32]OffsetRange{}
	for topic, partitions := range ends {
		found[topic] = map[int32]OffsetRange{}
		for number, end := range partitions {
			start, _ := starts.Lookup(topic, number)
			first, _ := timed.Lookup(topic, number)
			if err := cmp.Or(start.Err, end.Err, first.Err); err != nil {
				found[topic][number] = OffsetRange{
					Err: s.RequestError(fmt.Sprintf("read the offsets of %s-%d", topic, number), err,
						Needs(acl.Topic, acl.Describe, topic)...),
				}
				continue
			}
			found[topic][number] = OffsetRange{
				Start: start.Offset, End: end.Offset, Offset: p.resolve(start.Offset, end.Offset, first.Offset),
			}
		}
	}
	return found, nil
}

// ResolveInPartitions is ResolvePosition for the given partitions of one topic, or for all if none are given. It fails
// if the topic or one of these partitions is missing or unavailable.
func (s *Session) ResolveInPartitions(
	p Position, committed bool, topic string, partitions []int32,
) (map[int32]OffsetRange, error) {
	if _, err := s.LookupTopics(topic); err != nil {
		return nil, err
	}
	found, err := s.ResolvePosition(p, committed, topic)
	if err != nil {
		return nil, err
	}
	all := found[topic]
	for _, number := range partitions {
		if _, ok := all[number]; !ok {
			return nil, exit.Errorf(exit.NotFound, "topic %s has no partition %d; its partitions are 0 to %d",
				topic, number, len(all)-1)
		}
	}
	for _, number := range slices.Sorted(maps.Keys(all)) {
		if len(partitions) > 0 && !slices.Contains(partitions, number) {
			delete(all, number)
		} else if all[number].Err != nil {
			return nil, all[number].Err
		}
	}
	return all, nil
}

// resolve returns the offset of the position in a partition with the given start and end offsets. timeOffset is the
// first offset at or after the position's time.
func (p Position) resolve(start, end, timeOffset int64) int64 {
	switch p.kind {
	case atStart:
		return start
	case atOffset:
		return p.n
	case beforeEnd:
		return max(start, end-p.n)
	case atTime:
		return min(timeOffset, end)
	}
	return end
}

// ResetOffset returns the position as a kgo.Offset, for the partitions of a group that have no committed offset.
func (p Position) ResetOffset() kgo.Offset {
	switch p.kind {
	case atStart:
		return kgo.NewOffset().AtStart()
	case atOffset:
		return kgo.NewOffset().At(p.n)
	case beforeEnd:
		return kgo.NewOffset().AtEnd().Relative(-min(p.n, math.MaxInt32))
	case atTime:
		return kgo.NewOffset().AfterMilli(p.n)
	}
	return kgo.NewOffset().AtEnd()
}
