package recordcopy

import (
	"cmp"
	"errors"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/dataloss"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/client/settings"
	"chronik.dev/chronik/client/useraccess"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/tick"
)

// Limits on the size of a batch, in bytes.
const (
	defaultBatchBytes = 1000012  // below Kafka's default of max.message.bytes
	maxBatchBytes     = 90 << 20 // below Kafka's default of socket.request.max.bytes
)

// targetLimits is what the settings of the target mean for a copy.
type targetLimits struct {
	retention    dataloss.Target
	batchBytes   int    // before compression
	batchSetting string // the setting that gives batchBytes
	recompresses bool
	needsKeys    bool
	// mayCompact is also set if the settings cannot be read, unless the user accepts what they do.
	mayCompact     bool
	setsTimestamps bool
	// A timestamp may be this many milliseconds before or after the time of the broker.
	beforeMs, afterMs int64
}

func newLimits(effective map[string]string, acceptsUnknown bool) targetLimits {
	number := func(key string, otherwise int64) int64 {
		if n, err := strconv.ParseInt(effective[key], 10, 64); err == nil {
			return n
		}
		return otherwise
	}
	const oldTimestampLimit = "message.timestamp.difference.max.ms" // of Kafka before 4.0
	either := number(oldTimestampLimit, math.MaxInt64)
	limits := targetLimits{
		retention: dataloss.NewTarget(effective), batchSetting: "max.message.bytes",
		batchBytes:     int(min(number("max.message.bytes", defaultBatchBytes), maxBatchBytes)),
		recompresses:   !slices.Contains([]string{"producer", "uncompressed"}, effective["compression.type"]),
		needsKeys:      isCompacted(effective),
		mayCompact:     isCompacted(effective) || (len(effective) == 0 && !acceptsUnknown),
		setsTimestamps: effective["message.timestamp.type"] == "LogAppendTime",
		beforeMs:       min(either, number("message.timestamp.before.max.ms", math.MaxInt64)),
		afterMs:        min(either, number("message.timestamp.after.max.ms", math.MaxInt64)),
	}
	if segment := number("segment.bytes", math.MaxInt64); segment < int64(limits.batchBytes) {
		limits.batchBytes, limits.batchSetting = int(segment), "segment.bytes"
	}
	return limits
}

// addGrowth returns an upper bound for the size of a batch in the target. Kafka checks the size again after it has
// applied the topic's codec, which adds a little to records that do not compress.
func (l *targetLimits) addGrowth(size int) int {
	if !l.recompresses {
		return size
	}
	return size + size/100 + 64
}

// chooseBatchBytes returns the size to which the producer fills a batch. It exceeds the usual size only for a record
// that needs it.
func (l *targetLimits) chooseBatchBytes(largest int) int {
	usual := min(l.batchBytes, defaultBatchBytes)
	return max(largest, 2*usual-l.addGrowth(usual))
}

// NewTopic describes a target that is created like the source.
type NewTopic struct {
	Partitions int               `json:"partitions"`
	Replicas   int16             `json:"replicas"`
	Settings   map[string]string `json:"settings"`
}

// decisiveSettings decide which records a topic accepts and keeps. A new target gets the source's values even if those
// are defaults of its cluster.
var decisiveSettings = []string{
	"cleanup.policy", "retention.ms", "retention.bytes", "delete.retention.ms", "min.compaction.lag.ms",
	"max.message.bytes", "message.timestamp.type", "message.timestamp.before.max.ms", "message.timestamp.after.max.ms",
}

// planCreation asks the target's cluster what a topic like the source would be.
func (c *Copy) planCreation() error {
	c.Source.RenewTimeout()
	entries, err := settings.Describe(c.Source.Session, settings.Target{Kind: settings.Topic, Name: c.Source.Topic})
	if err != nil {
		return err
	}
	t := &NewTopic{len(c.Source.detail.Partitions), countReplicas(c.Source.detail, len(c.Target.brokers)),
		map[string]string{}}
	for _, e := range settings.FromSource(entries, "topic") {
		// The throttles of a reassignment name the replicas of the source, and another cluster may have no archive.
		isThrottle := strings.HasSuffix(e.Key, ".replication.throttled.replicas")
		isTiering := strings.HasPrefix(e.Key, "remote.") || strings.HasPrefix(e.Key, "local.retention.")
		if e.Value != nil && !isThrottle && (!isTiering || c.Source.clusterID == c.Target.clusterID) {
			t.Settings[e.Key] = *e.Value
		}
	}
	if n, err := strconv.Atoi(t.Settings["min.insync.replicas"]); err == nil && n > int(t.Replicas) {
		delete(t.Settings, "min.insync.replicas")
	}
	effective, err := c.requestCreation(t, false)
	if err != nil {
		return err
	}
	for _, key := range decisiveSettings {
		if e := settings.Find(entries, key); e != nil && e.Value != nil && effective[key] != *e.Value {
			t.Settings[key] = *e.Value
		}
	}
	maps.Copy(effective, t.Settings)
	c.creation, c.limits, c.isLikeSource = t, newLimits(effective, c.AcceptsDeletion), true
	c.Target.detail = kadm.TopicDetail{Topic: c.Target.Topic, Partitions: c.Source.detail.Partitions}
	return nil
}

// inheritsRetention reports whether the target deletes only what the source is about to delete. Retention keeps an old
// record for the sake of newer ones in its segment, so the copy must have those too.
func (c *Copy) inheritsRetention() bool {
	return c.isLikeSource && len(c.filter) == 0 && c.Count == 0 && c.Until == session.EndPosition()
}

// checkReaders notes who could read a new target in the source's cluster, but not the source.
func (c *Copy) checkReaders() error {
	s := c.Target.Session
	if c.hasTarget || c.Source.clusterID != c.Target.clusterID {
		return nil
	}
	s.RenewTimeout()
	bindings, err := session.DescribeACLs(s)
	switch {
	case errors.Is(err, session.ErrNoAuthorizer):
		return nil
	case exit.Code(err) == exit.Denied:
		c.noteShortfall(Exposed, 1, "the new topic may have readers that %s does not have: %v", c.Source.Topic, err)
		return nil
	case err != nil:
		return err
	}
	rules := useraccess.ReadNodeRules(s)
	rules.List = acl.NewList(bindings)
	var readers []string
	for _, who := range rules.NewReaders(c.Source.Topic, c.Target.Topic) {
		readers = addDistinct(readers, who.Principal)
	}
	c.noteShortfall(Exposed, int64(len(readers)), "%s may read a topic named %s, but not %s (%s); choose another "+
		"name, or first give it the same ACLs, which %s shows", humanize.Count(len(readers), "principal"),
		c.Target.Topic, c.Source.Topic, humanize.FirstFew(readers, 3), s.Quoted("acl list"))
	return nil
}

// requestCreation creates the target, or only validates it. It returns the effective settings, as far as the user may
// read them.
func (c *Copy) requestCreation(t *NewTopic, apply bool) (effective map[string]string, err error) {
	s, name := c.Target.Session, c.Target.Topic
	configs := map[string]*string{}
	for key, value := range t.Settings {
		configs[key] = &value
	}
	create := s.Admin.ValidateCreateTopics
	if apply {
		create = s.Admin.CreateTopics
	}
	s.RenewTimeout()
	all, err := create(s.Ctx, int32(t.Partitions), t.Replicas, configs, name)
	if err := cmp.Or(err, session.BrokerError(all[name].Err, all[name].ErrMessage)); err != nil {
		return nil, s.RequestError("create topic "+name+" like "+c.Source.Topic, err,
			session.Needs(acl.Topic, acl.Create, name)...)
	}
	effective = map[string]string{}
	for key, config := range all[name].Configs {
		effective[key] = kafkatext.OrEmpty(config.Value)
	}
	return effective, nil
}

// createTarget creates the planned target, and waits until its partitions have leaders.
func (c *Copy) createTarget() error {
	if _, err := c.requestCreation(c.creation, true); errors.Is(err, kerr.TopicAlreadyExists) {
		return exit.Refusedf("topic %s has been created meanwhile; run the command again", c.Target.Topic)
	} else if err != nil {
		return err
	}
	ctx, cancel := c.Target.FreshContext()
	defer cancel()
	for {
		err := c.Target.lookUp(acl.Write)
		if err == nil {
			c.plan.targetLogs, err = c.Target.listLogs(true)
		}
		// The brokers learn of a new topic one after another.
		if err == nil || (exit.Code(err) != exit.NotFound && !kerr.IsRetriable(err)) || !tick.Sleep(ctx, retryPause) {
			c.identity, c.hasTarget = c.identify(), true
			return err
		}
	}
}

// checkTimestampLimits returns the setting by which the target would reject a timestamp, or "".
func (l *targetLimits) checkTimestampLimits(timestamp, now time.Time) string {
	switch ahead := timestamp.UnixMilli() - now.UnixMilli(); {
	case l.setsTimestamps || timestamp.UnixMilli() == -1:
		return ""
	case ahead > l.afterMs:
		return "message.timestamp.after.max.ms"
	case -ahead > l.beforeMs:
		return "message.timestamp.before.max.ms"
	}
	return ""
}
