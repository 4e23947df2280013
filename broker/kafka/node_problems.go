package kafka

import (
	"context"
	"encoding/json"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker"
	"chronik.dev/chronik/broker/archive/archivereport"
	"chronik.dev/chronik/broker/condition"
	"chronik.dev/chronik/broker/operation"
)

// nodeProblemsTag is the tagged field (KIP-482) of a DescribeLogDirs directory in which a node reports its problems.
// Kafka's protocol has no field for them. Clients that do not know the tag skip it.
const nodeProblemsTag = 0x63686b // "chk", far from the tags that Kafka assigns

// maxReportedPartitions limits each list in the tagged field.
const maxReportedPartitions = 1000

// refreshTimeout limits how long a DescribeLogDirs response waits for the search for hanging transactions.
const refreshTimeout = 500 * time.Millisecond

// NodeProblems lists what a running node cannot do, and why.
type NodeProblems struct {
	Offline  []OfflinePartition `json:"stopped,omitempty"`
	Blocked  []BlockedReplica   `json:"blocked,omitempty"`
	DiskFull string             `json:"full,omitempty"` // why the node rejects records for lack of disk space

	Clock *ClockPause `json:"clock,omitempty"`

	Conditions []condition.Condition `json:"conditions,omitempty"`

	// Archive is set whenever the node has an archive, also if that has no problem.
	Archive *archivereport.Report `json:"archive,omitempty"`
	// Mirror is set whenever the cluster has a link.
	Mirror *operation.MirrorNode `json:"mirror,omitempty"`
}

// ClockPause explains why a node has paused time-based retention.
type ClockPause struct {
	Reason string `json:"reason"`
	Skewed bool   `json:"skewed"` // the node's clock disagrees with the other nodes' clocks
	Next   string `json:"next"`
}

// OfflinePartition is a partition that a node stores but does not serve.
type OfflinePartition struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Reason    string `json:"reason"`
	Command   string `json:"command"` // the command to run on that node's host
}

// BlockedReplica is a replica that waits for another node or for an operator, because it could lose acknowledged
// records.
type BlockedReplica struct {
	OfflinePartition
	Obstacle string  `json:"obstacle"` // a replica.Obstacle
	WaitsFor []int32 `json:"waits_for,omitempty"`
}

// attachNodeProblems adds the tagged field to dir, unless the node has nothing to report.
func attachNodeProblems(b *broker.Broker, dir *kmsg.DescribeLogDirsResponseDir) {
	ctx, cancel := context.WithTimeout(context.Background(), refreshTimeout)
	defer cancel()
	b.RefreshConditions(ctx)
	u := NodeProblems{
		DiskFull: b.DiskFullReason(), Conditions: b.Conditions(), Archive: b.ArchiveReport(), Mirror: b.MirrorNode(),
	}
	if c := b.Clock(); c.Paused != "" {
		u.Clock = &ClockPause{c.Paused, c.Skewed, c.Next}
	}
	for _, p := range b.OfflinePartitions() {
		if len(u.Offline) < maxReportedPartitions {
			u.Offline = append(u.Offline, OfflinePartition{p.Topic, p.Partition, p.OfflineReason, p.Command})
		}
	}
	for _, r := range b.BlockedReplicas() {
		if len(u.Blocked) < maxReportedPartitions {
			where := OfflinePartition{r.Topic, r.Partition, r.Reason, r.Command}
			u.Blocked = append(u.Blocked, BlockedReplica{where, string(r.Obstacle), r.Absent})
		}
	}
	if text, err := json.Marshal(u); err == nil && len(text) > len("{}") {
		dir.UnknownTags.Set(nodeProblemsTag, text)
	}
}

// ParseNodeProblems returns the problems that a node reports in a DescribeLogDirs response. The result is empty for a
// broker that does not send the tagged field, such as Apache Kafka.
func ParseNodeProblems(resp *kmsg.DescribeLogDirsResponse) (u NodeProblems) {
	for i := range resp.Dirs {
		resp.Dirs[i].UnknownTags.Each(func(tag uint32, value []byte) {
			if tag == nodeProblemsTag {
				// A value that does not parse is ignored.
				_ = json.Unmarshal(value, &u)
			}
		})
	}
	return u
}
