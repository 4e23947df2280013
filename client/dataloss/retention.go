package dataloss

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/client/settings"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
)

// RetentionReport is the cost of a change of retention.
type RetentionReport struct {
	*Report
	// Estimated is set if the counts derive from the sizes of partitions. Otherwise they are upper bounds.
	Estimated      bool     `json:"estimated"`
	StartsDeleting []string `json:"starts_deleting,omitempty"` // compacted topics that had no retention limit
	// EndsTiering is set if the change deletes the records below the local start.
	EndsTiering bool `json:"ends_tiering,omitempty"`

	lookAhead        time.Duration // records that expire within this time count as deleted
	startsCompacting bool
	causes           map[string][]string // by topic: the settings that delete its records
}

// StartsCompacting reports whether the change turns on compaction, after which no record can be undeleted.
func (r *RetentionReport) StartsCompacting() bool { return r.startsCompacting }

// MayDestroy reports whether the change deletes records, or whether that is unknown.
func (r *RetentionReport) MayDestroy() bool {
	return r.Records > 0 || len(r.Unknown) > 0 || len(r.StartsDeleting) > 0
}

// nextRound is the default of log.retention.check.interval.ms. A record that expires within that time may be deleted
// together with those that have expired already.
const nextRound = 5 * time.Minute

// AssessSettings returns the cost of a change of settings and a sentence that states it. The report is nil if the
// change shortens no retention.
func AssessSettings(s *session.Session, c settings.Change) (report *RetentionReport, text string, err error) {
	subject := describeChange(c)
	if subject == "" {
		return nil, "", nil
	}
	if err := c.Validate(); err != nil {
		return nil, "", err
	}
	var topics []string
	if c.Target.Kind == settings.Topic {
		topics = []string{c.Target.Name}
	}
	report = assessValues(s, c.Target, topics, func(_ string, v values) values {
		return v.with(c.Target.Entity(), c.Set, c.Unset)
	})
	if report == nil {
		return nil, "", nil
	}
	return report, subject + " " + report.describe(), nil
}

// AssessTogether returns the cost of valid changes of topics and of the cluster's defaults, or nil if they shorten no
// retention. That may be more than the sum of their costs, as when a topic loses its override of a default that falls.
func AssessTogether(s *session.Session, changes []settings.Change) *RetentionReport {
	byTarget := map[settings.Target]settings.Change{}
	var topics []string
	for _, c := range changes {
		if describeChange(c) != "" {
			byTarget[c.Target] = c
			topics = append(topics, c.Target.Name)
		}
	}
	if len(byTarget) == 0 {
		return nil
	}
	scope := settings.Target{Kind: settings.Topic}
	cluster, changesCluster := byTarget[settings.Target{Kind: settings.Broker}]
	if changesCluster {
		scope = cluster.Target
		topics = nil
	}
	return assessValues(s, scope, topics, func(topic string, v values) values {
		own := byTarget[settings.Target{Kind: settings.Topic, Name: topic}]
		return v.with("cluster", cluster.Set, cluster.Unset).with("topic", own.Set, own.Unset)
	})
}

// assessValues returns the cost of changing the values of some topics, or of all if none is named.
func assessValues(
	s *session.Session, scope settings.Target, topics []string, change func(topic string, v values) values,
) *RetentionReport {
	isTieringEnded := false
	report, err := assessRetention(s, scope, topics, nextRound, func(d kadm.TopicDetail, v values) (tightening, bool) {
		before, knownBefore := v.policy()
		changed := change(d.Topic, v)
		after, knownAfter := changed.policy()
		t := compare(before, after)
		t.endsTiering = endsTiering(v, changed)
		t.compactsSooner = before.compact && after.compact && compactsSooner(v, changed)
		isTieringEnded = isTieringEnded || t.endsTiering
		return t, knownBefore && knownAfter
	})
	if err != nil {
		report = &RetentionReport{Report: &Report{Topics: []Topic{}, Unknown: []string{err.Error()}}}
	} else if report == nil {
		return nil
	}
	report.EndsTiering = isTieringEnded
	return report
}

// DescribeTopic says how many records a topic of the report loses, by which settings, and who has not read them.
func (r *RetentionReport) DescribeTopic(t Topic) string {
	text := r.qualifier() + " " + humanize.Count(t.Records, "record")
	if causes := r.causes[t.Topic]; len(causes) > 0 {
		text += " by " + strings.Join(causes, " and ")
	}
	return text + r.unreadClause(t) + r.unknownClause()
}

// describeChange names the part of a change that affects retention, as in "retention.ms=3600000 (1h)". It returns "" if
// there is none.
func describeChange(c settings.Change) string {
	var keys, parts []string
	switch c.Target.Kind {
	case settings.Topic:
		keys = append(slices.Clone(topicKeys), config.RemoteStorageEnable)
	case settings.Broker:
		keys = allBrokerKeys()
	}
	for _, p := range c.Set {
		// Turning tiering on deletes nothing.
		if slices.Contains(keys, p.Key) && !config.IsTieringSetting(p.Key, p.Value) {
			parts = append(parts, p.Key+"="+p.Value+withUnit(p))
		}
	}
	for _, key := range c.Unset {
		if slices.Contains(keys, key) {
			parts = append(parts, "unsetting "+key)
		}
	}
	return strings.Join(parts, " with ")
}

// withUnit repeats a limit with its unit, which exposes a value that was meant in days or gigabytes.
func withUnit(p settings.Pair) string {
	n, err := strconv.ParseInt(p.Value, 10, 64)
	switch {
	case err != nil || n < 0:
		return ""
	case strings.HasSuffix(p.Key, ".bytes"):
		return " (" + humanize.Size(n) + ")"
	case !strings.HasSuffix(p.Key, ".ms"):
		return ""
	}
	for _, unit := range []struct {
		ms   float64
		name string
	}{{86_400_000, "d"}, {3_600_000, "h"}, {60_000, "min"}, {1000, "s"}} {
		if count := float64(n) / unit.ms; count >= 1 {
			return " (" + strconv.FormatFloat(math.Round(count*10)/10, 'f', -1, 64) + " " + unit.name + ")"
		}
	}
	return fmt.Sprintf(" (%d ms)", n)
}

// describe returns the predicate of a sentence whose subject is the change.
func (r *RetentionReport) describe() string {
	text := "deletes "
	switch n := len(r.StartsDeleting); {
	case n == 1:
		text = "applies retention to the compacted topic " + r.StartsDeleting[0] +
			", which can then lose the latest record of a key; it deletes "
	case n > 1:
		text = fmt.Sprintf("applies retention to %d compacted topics, such as %s, which can then lose the latest "+
			"record of a key; it deletes ", n, r.StartsDeleting[0])
	case r.startsCompacting:
		text = "turns on compaction, which keeps only the latest record of each key; it deletes "
	case r.EndsTiering:
		text = "keeps only the records on the disks; it deletes "
	}
	return text + r.Report.describe(r.qualifier())
}

// qualifier returns the words that precede a count of records.
func (r *RetentionReport) qualifier() string {
	if r.Estimated {
		return "an estimated"
	}
	return "up to"
}

// retentionChange returns what a change deletes in a topic that has the given settings, and whether that is known.
type retentionChange func(kadm.TopicDetail, values) (t tightening, known bool)

// assessRetention returns the cost of a change of scope for the named topics, or for all if none is named. It returns
// nil if the change shortens the retention of no partition.
func assessRetention(
	s *session.Session, scope settings.Target, names []string, lookAhead time.Duration, change retentionChange,
) (*RetentionReport, error) {
	topics, err := s.Admin.ListTopicsWithInternal(s.Ctx, names...)
	if err != nil {
		return nil, fmt.Errorf("cannot list the topics: %w", s.TranslateError(err))
	}
	changes, err := findTightenings(s, scope, change, topics)
	if err != nil || len(changes) == 0 {
		return nil, err
	}
	report := &RetentionReport{lookAhead: lookAhead, causes: map[string][]string{}}
	ranges, unavailable, err := report.findRanges(s, topics, changes)
	if err != nil {
		return nil, err
	}
	addTieredRecords(s, ranges, changes)
	report.Report = Assess(s, ranges)
	report.Unknown = append(UnknownOffsets(unavailable), report.Unknown...)
	for p, t := range changes {
		if t.startsDeleting {
			report.StartsDeleting = append(report.StartsDeleting, p.Topic)
		}
		report.startsCompacting = report.startsCompacting || t.startsCompacting
	}
	slices.Sort(report.StartsDeleting)
	report.StartsDeleting = slices.Compact(report.StartsDeleting)
	return report, nil
}

// findTightenings returns the partitions whose retention the change shortens.
func findTightenings(
	s *session.Session, scope settings.Target, change retentionChange, topics kadm.TopicDetails,
) (map[ident.PartitionName]tightening, error) {
	var targets []settings.Target
	for _, name := range topics.Names() {
		targets = append(targets, settings.Target{Kind: settings.Topic, Name: name})
	}
	if len(targets) == 0 {
		return nil, nil
	}
	topicEntries, err := settings.DescribeKeys(s, targets, slices.Concat(topicKeys, tieringKeys))
	if err != nil {
		return nil, err
	}
	defaults := brokerDefaults(s)
	changes := map[ident.PartitionName]tightening{}
	for _, target := range targets {
		byBroker := map[string]tightening{}
		for _, p := range topics[target.Name].Partitions {
			t := noTightening
			for _, broker := range listDecidingBrokers(scope, p) {
				if _, done := byBroker[broker]; !done {
					v := values{}.add(topicEntries[target])
					if own, ok := defaults[settings.Target{Kind: settings.Broker, Name: broker}]; ok {
						v = values{}.add(own).add(overridesOnly(topicEntries[target]))
					}
					t, known := change(topics[target.Name], v)
					if !known {
						return nil, fmt.Errorf("cannot read the default retention of broker %s", broker)
					}
					byBroker[broker] = t
				}
				t = t.add(byBroker[broker])
			}
			if t != noTightening {
				changes[ident.PartitionName{Topic: p.Topic, Partition: p.Partition}] = t
			}
		}
	}
	return changes, nil
}

// everyBroker is the scope of the settings that the brokers have now, which differ during a rolling change.
var everyBroker = settings.Target{Kind: settings.Broker, Name: "*"}

// listDecidingBrokers returns the brokers whose settings count for a partition. The leader's settings apply. A broker's
// own settings count for all its replicas, because each of them may become the leader.
func listDecidingBrokers(scope settings.Target, p kadm.PartitionDetail) (brokers []string) {
	if scope != everyBroker && scope.Entity() != "broker" {
		return []string{strconv.Itoa(int(p.Leader))}
	}
	for _, id := range p.Replicas {
		if broker := strconv.Itoa(int(id)); scope == everyBroker || broker == scope.Name {
			brokers = append(brokers, broker)
		}
	}
	return brokers
}

// brokerDefaults returns the retention settings of each broker, or nil if the client may not read them. The settings of
// a topic then have to do. They include the defaults, but only those of the broker that responded, and Apache Kafka
// omits some.
func brokerDefaults(s *session.Session) map[settings.Target][]settings.Entry {
	brokers, err := s.Admin.ListBrokers(s.Ctx)
	if err != nil {
		return nil
	}
	var targets []settings.Target
	for _, id := range brokers.NodeIDs() {
		targets = append(targets, settings.Target{Kind: settings.Broker, Name: strconv.Itoa(int(id))})
	}
	all, _ := settings.DescribeKeys(s, targets, allBrokerKeys())
	return all
}

// overridesOnly returns a topic's overrides, without the values that they override.
func overridesOnly(entries []settings.Entry) []settings.Entry {
	overrides := settings.FromSource(entries, "topic")
	for i := range overrides {
		overrides[i].Synonyms = nil
	}
	return overrides
}

// findRanges returns what the new limits delete now, and the partitions for which that is unknown. It sets r.Estimated.
func (r *RetentionReport) findRanges(
	s *session.Session, topics kadm.TopicDetails, changes map[ident.PartitionName]tightening,
) (ranges []Range, unavailable []ident.PartitionName, err error) {
	var affected, limitedBySize kadm.TopicsSet
	limitedByAge := map[int64]map[string]bool{} // topics by their new retention.ms
	for p, t := range changes {
		affected.Add(p.Topic, p.Partition)
		if t.bytes != unlimited {
			limitedBySize.Add(p.Topic, p.Partition)
		}
		if t.ms != unlimited {
			if limitedByAge[t.ms] == nil {
				limitedByAge[t.ms] = map[string]bool{}
			}
			limitedByAge[t.ms][p.Topic] = true
		}
	}
	firstKept := map[int64]kadm.ListedOffsets{}
	for ms, names := range limitedByAge {
		// A segment is deleted only if it and all earlier ones have expired entirely. Whatever the order of the
		// timestamps, retention therefore stops at or before the first record that has not expired.
		after := func(ctx context.Context, names ...string) (kadm.ListedOffsets, error) {
			return s.Admin.ListOffsetsAfterMilli(ctx, max(time.Now().Add(r.lookAhead).UnixMilli()-ms, 0), names...)
		}
		firstKept[ms], err = s.ListOffsets("look up offsets by timestamp", after, slices.Collect(maps.Keys(names))...)
		if err != nil {
			return nil, nil, err
		}
	}
	offsets, err := s.ResolvePosition(session.EndPosition(), false, affected.Topics()...)
	if err != nil {
		return nil, nil, err
	}
	var sizes session.ReplicaSizes
	if len(limitedBySize) > 0 {
		sizes = s.ReplicaSizes(limitedBySize)
	}
	for _, p := range kafkatext.SortedNames(affected) {
		t := changes[p]
		log, listed := offsets[p.Topic][p.Partition]
		kept, searched := firstKept[t.ms].Lookup(p.Topic, p.Partition)
		if !listed || log.Err != nil || (t.ms != unlimited && (!searched || kept.Err != nil)) {
			unavailable = append(unavailable, p)
			continue
		}
		deleted := Range{PartitionName: p, Start: log.Start, Before: log.Start, End: log.End}
		if t.ms != unlimited {
			deleted.Before = min(max(kept.Offset, log.Start), log.End)
		}
		leader := topics[p.Topic].Partitions[p.Partition].Leader
		size, sized := sizes.WithHistory(session.ReplicaID{Broker: leader, Topic: p.Topic, Partition: p.Partition})
		if t.startsCompacting || t.compactsSooner || (t.bytes != unlimited && !sized) {
			// The only known bound is the whole log.
			deleted.Before = log.End
		} else if before := estimateBySize(deleted, size, t.bytes); before > log.Start && deleted.Before < log.End {
			// The size limit may delete more than the time limit, even if its estimate is lower.
			deleted.Before, deleted.estimated, r.Estimated = max(deleted.Before, before), true, true
		}
		if t.startsCompacting {
			r.addCause(p.Topic, cleanupPolicy, "compact")
		}
		if t.ms != unlimited && kept.Offset > log.Start {
			r.addCause(p.Topic, retentionMs, t.ms)
		}
		if t.bytes != unlimited && (!sized || size > t.bytes) {
			r.addCause(p.Topic, retentionBytes, t.bytes)
		}
		ranges = append(ranges, deleted)
	}
	return ranges, unavailable, nil
}

// addTieredRecords extends the ranges of the partitions whose tiering ends up to their local starts.
func addTieredRecords(s *session.Session, ranges []Range, changes map[ident.PartitionName]tightening) {
	localStarts := map[string]kadm.ListedOffsets{}
	for i := range ranges {
		r := &ranges[i]
		if !changes[r.PartitionName].endsTiering {
			continue
		}
		if _, isListed := localStarts[r.Topic]; !isListed {
			// A failure leaves partitions out.
			localStarts[r.Topic], _ = s.Admin.ListLocalLogStartOffsets(s.Ctx, r.Topic)
		}
		if local, ok := localStarts[r.Topic].Lookup(r.Topic, r.Partition); ok && local.Err == nil {
			r.Before = min(max(r.Before, local.Offset), r.End)
		} else {
			r.Before = r.End // the only known bound is the whole log
		}
	}
}

// addCause records that a setting deletes records of a topic.
func (r *RetentionReport) addCause(topic, key string, value any) {
	if cause := formatSetting(key, value); !slices.Contains(r.causes[topic], cause) {
		r.causes[topic] = append(r.causes[topic], cause)
	}
}

// estimateBySize returns the offset from which a log of the given size fits into limit, if its records are equally
// large.
func estimateBySize(log Range, size, limit int64) int64 {
	if size <= limit {
		return log.Start
	}
	return log.End - int64(float64(log.End-log.Start)*float64(limit)/float64(size))
}
