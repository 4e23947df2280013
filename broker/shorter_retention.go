package broker

import (
	"context"
	"math"
	"slices"
	"strings"
	"time"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/startup"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
)

// CompareWithMembers returns how the settings protect less than those of the other brokers, if the data directory does
// not record its own.
func (b *Broker) CompareWithMembers(ctx context.Context) (config.Weakening, error) {
	if !b.env.IsClustered() || b.env.PeerServer == nil {
		return config.Weakening{}, nil
	}
	return b.membership.CompareWithMembers(ctx, b.env.ContactAddresses())
}

// HoldDeletions puts deletions on hold because of the node's settings. The hold is in effect even after an error, but
// may then not outlast this process.
func (b *Broker) HoldDeletions(cause string) error {
	return b.addToHold("the settings of a node have changed: " + cause + "; if that is a mistake, correct them first")
}

// addToHold puts deletions on hold. An operator who ends the hold must still see its earlier reasons.
func (b *Broker) addToHold(cause string) error {
	reason := b.deletions.HoldReason()
	if reason == "" {
		reason = datadir.DatedHoldReason(cause, b.clock.Now())
	} else if !strings.Contains(reason, cause) {
		reason += "; also, " + cause
	}
	return b.deletions.HoldAgain(reason)
}

// retentionChange compares the retention that is in effect with an earlier one.
type retentionChange struct {
	*Broker
	before, after *config.Config
	nowMs         int64 // the time of the first check
	lacksReplicas bool  // the node has yet to copy them, so any topic may have old records
}

// DescribeExpiring names what this node would delete at its first check, and would have kept with the retention of
// earlier settings. It returns "" if there is nothing. What the node cannot date counts as old.
func (b *Broker) DescribeExpiring(earlier config.Safeguards, lacksReplicas bool) string {
	c := retentionChange{
		Broker: b, before: b.Config().WithRetentionOf(earlier), after: b.Config(), lacksReplicas: lacksReplicas,
		nowMs: b.clock.Now().UnixMilli() + b.Config().RetentionCheckIntervalMs(),
	}
	var all, topics []string
	for _, t := range b.Image().TopicsByID {
		if !t.Internal && c.deletesFrom(t) {
			topics = append(topics, t.ClientName())
		}
	}
	if len(topics) > 0 {
		slices.Sort(topics)
		all = append(all, "records of "+humanize.FirstFew(slices.Compact(topics), 3))
	}
	if c.expiresOffsets() {
		all = append(all, "the offsets of idle groups")
	}
	if c.prunesArchive() {
		all = append(all, "old points of the backup")
	}
	return strings.Join(all, " and ")
}

// anyReplica reports whether a condition may hold for a replica of a topic on this node.
func (c *retentionChange) anyReplica(t *metadata.Topic, holds func(*partition.Log) bool) bool {
	for index := range int32(len(t.Partitions)) {
		entry := c.logs.Entry(ident.TopicPartition{TopicID: t.ID, Partition: index})
		if c.lacksReplicas || entry.State == node.LogOffline || (entry.Log != nil && holds(entry.Log)) {
			return true
		}
	}
	return false
}

func (c *retentionChange) deletesFrom(t *metadata.Topic) bool {
	before, after := c.before.Topic(t.Configs), c.after.Topic(t.Configs)
	if after.Compact && !before.Compact && c.anyReplica(t, func(l *partition.Log) bool { return l.Size() > 0 }) {
		return true
	}
	if !before.Delete {
		before.RetentionMs = -1
		before.RetentionBytes = -1
	}
	isShorter := config.IsLower(after.RetentionMs, before.RetentionMs) ||
		config.IsLower(after.RetentionBytes, before.RetentionBytes)
	if !after.Delete || !isShorter {
		return false
	}
	if c.Image().HasHistory(t) {
		c.awaitHead()
	}
	return c.anyReplica(t, func(l *partition.Log) bool {
		earlierEnd, _ := c.keeper.FindExpiredEnd(l, before.RetentionMs, before.RetentionBytes, c.nowMs)
		end, isKnown := c.keeper.FindExpiredEnd(l, after.RetentionMs, after.RetentionBytes, c.nowMs)
		return !isKnown || end > earlierEnd
	})
}

// awaitHead gives the archiver a moment to read the newest manifest, which dates the archived offsets.
func (c *retentionChange) awaitHead() {
	for c.archiver != nil && c.archiver.Status().SummaryHead == 0 && time.Since(c.started) < startup.StorePatience &&
		c.life.Sleep(rollbackPause/10) {
	}
}

// expiresOffsets reports whether a commit may be older than a lower offsets.retention.minutes. Without that setting,
// the offsets only follow their records. The coordinators have not loaded yet, so the oldest batch stands for them all.
func (c *retentionChange) expiresOffsets() bool {
	limit := func(cfg *config.Config) int64 { return cfg.OffsetsLimitMinutes(cfg.Topic(nil).RetentionMs) }
	t, isSet := c.Image().Topics[metadata.OffsetsTopic], c.before.HasOffsetsRetention() || c.after.HasOffsetsRetention()
	if t == nil || !isSet || !config.IsLower(limit(c.after), limit(c.before)) {
		return false
	}
	return c.anyReplica(t, func(l *partition.Log) bool {
		raw, err := l.Read(partition.ReadRequest{
			Offset: l.LocalStart(), UpTo: math.MaxInt64, MaxBytes: 1, AtLeastOne: true,
		})
		if len(raw) == 0 {
			return err != nil
		}
		first, err := batch.Parse(raw)
		return err != nil || c.nowMs-first.MaxTimestamp > limit(c.after)*time.Minute.Milliseconds()
	})
}

// prunesArchive reports whether the archive may be older than a shorter window. Even an idle cluster writes manifests
// at a fixed interval, so their number limits its running time.
func (c *retentionChange) prunesArchive() bool {
	if c.archiver == nil || c.after.ArchiveRetention() >= c.before.ArchiveRetention() {
		return false
	}
	head, _, _ := archive.ParseManifestName(c.Image().Archive.Head)
	return time.Duration(head)*c.archiver.Timing.Idle > c.after.ArchiveRetention()
}
