package administer

import (
	"context"
	"strconv"

	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/kafka"
)

// reserveKey says how many bytes of its disk a node keeps for recovery.
const reserveKey = "chronik.disk.reserve.bytes"

// unserved finds what nodes refuse though they answer: records because their disk is full, and everything about partitions that are stopped.
func (s *session) unserved(st *clusterStatus) {
	for _, n := range st.Nodes {
		if !n.Answers {
			continue
		}
		dirs := s.dirs(n.ID)
		if dirs == nil {
			continue
		}
		told := kafka.UnservedOf(dirs)
		if told.Clock != nil {
			st.ClockPauses = append(st.ClockPauses, clockPause{n.ID, *told.Clock})
		}
		if told.Full != "" || s.full(n.ID, dirs) {
			st.FullDisks = append(st.FullDisks, n.ID)
		}
		st.Blocked = append(st.Blocked, blockedOn(n.ID, told)...)
		for _, p := range told.Stopped {
			st.Stopped = append(st.Stopped, stoppedReplica{partition{p.Topic, p.Partition}, n.ID, p.Reason, p.Command})
		}
	}
}

// dirs asks a node for its directories, without the partitions in them; nil if it does not tell.
func (s *session) dirs(node int32) *kmsg.DescribeLogDirsResponse {
	ctx, cancel := context.WithTimeout(s.ctx, dialTimeout)
	defer cancel()
	req := kmsg.NewPtrDescribeLogDirsRequest()
	req.Topics = []kmsg.DescribeLogDirsRequestTopic{} // only the disks
	answer, err := s.Broker(int(node)).Request(ctx, req)
	if dirs, ok := answer.(*kmsg.DescribeLogDirsResponse); ok && err == nil {
		return dirs
	}
	return nil
}

// full says whether a node's disk has less room than it keeps for recovery. One that does not tell, such as an older one or Apache Kafka, which stops then, counts as having some.
func (s *session) full(node int32, dirs *kmsg.DescribeLogDirsResponse) bool {
	ctx, cancel := context.WithTimeout(s.ctx, dialTimeout)
	defer cancel()
	configs, err := s.admin.DescribeBrokerConfigs(ctx, node)
	if err != nil || len(configs) != 1 {
		return false
	}
	reserve := int64(-1)
	for _, c := range configs[0].Configs {
		if c.Key == reserveKey {
			reserve, _ = strconv.ParseInt(c.MaybeValue(), 10, 64) // what is no number is none
		}
	}
	for _, d := range dirs.Dirs {
		if d.TotalBytes > 0 && d.UsableBytes < config.DiskReserve(reserve, d.TotalBytes) {
			return true
		}
	}
	return false
}
