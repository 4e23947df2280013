package session

import (
	"github.com/twmb/franz-go/pkg/kadm"
)

// ReplicaID identifies one replica of a partition.
type ReplicaID struct {
	Broker    int32
	Topic     string
	Partition int32
}

// ReplicaSizes holds the sizes in bytes of the replicas on the brokers that reported them.
type ReplicaSizes struct {
	Bytes    map[ReplicaID]int64
	reported map[int32]bool
}

// ReplicaSizes returns the sizes of the replicas in set, or of all replicas if set is nil. Brokers that are too old or
// deny the request are left out, because a partial result is still useful.
func (s *Session) ReplicaSizes(set kadm.TopicsSet) ReplicaSizes {
	sizes := ReplicaSizes{Bytes: map[ReplicaID]int64{}, reported: map[int32]bool{}}
	dirs, err := s.Admin.DescribeAllLogDirs(s.Ctx, set)
	if err != nil && len(dirs) == 0 {
		return sizes
	}
	dirs.Each(func(d kadm.DescribedLogDir) {
		sizes.reported[d.Broker] = sizes.reported[d.Broker] || d.Err == nil
		d.Topics.Each(func(p kadm.DescribedLogDirPartition) {
			sizes.Bytes[ReplicaID{p.Broker, p.Topic, p.Partition}] += p.Size
		})
	})
	return sizes
}

// Total returns the sum of the sizes of the matching replicas, or nil if one of the given brokers did not report sizes.
func (s ReplicaSizes) Total(match func(ReplicaID) bool, brokers ...int32) *int64 {
	var sum int64
	for _, b := range brokers {
		if !s.reported[b] {
			return nil
		}
	}
	for replica, size := range s.Bytes {
		if match(replica) {
			sum += size
		}
	}
	return &sum
}

// Largest returns the size of the largest replica of a partition.
func (s ReplicaSizes) Largest(topic string, number int32) (largest int64) {
	for replica, size := range s.Bytes {
		if replica.Topic == topic && replica.Partition == number {
			largest = max(largest, size)
		}
	}
	return largest
}
