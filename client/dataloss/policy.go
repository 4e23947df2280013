package dataloss

import (
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/client/settings"
)

// The topic settings that decide which records are deleted.
const (
	retentionMs    = "retention.ms"
	retentionBytes = "retention.bytes"
	cleanupPolicy  = "cleanup.policy"
	compactionLag  = "min.compaction.lag.ms"
	tombstoneMs    = "delete.retention.ms"
)

var topicKeys = []string{retentionMs, retentionBytes, cleanupPolicy, compactionLag, tombstoneMs}

// tieringKeys decide whether a topic keeps the records below its local start. They have no defaults of the broker.
var tieringKeys = []string{config.RemoteStorageEnable, config.RemoteDeleteOnDisable}

// brokerKeys lists, for each topic key, the broker keys that provide its default, by descending precedence.
var brokerKeys = map[string][]string{
	retentionMs:    {"log.retention.ms", "log.retention.minutes", "log.retention.hours"},
	retentionBytes: {"log.retention.bytes"},
	cleanupPolicy:  {"log.cleanup.policy"},
	compactionLag:  {"log.cleaner.min.compaction.lag.ms"},
	tombstoneMs:    {"log.cleaner.delete.retention.ms"},
}

// unitMs has the broker keys whose unit is not that of their topic key.
var unitMs = map[string]int64{"log.retention.minutes": 60_000, "log.retention.hours": 3_600_000}

func allBrokerKeys() []string { return slices.Concat(slices.Collect(maps.Values(brokerKeys))...) }

// sourcedKey is a key at one level of precedence. source is as in settings.Entry.
type sourcedKey struct{ source, key string }

// values holds the values of the retention settings at all levels, so that the effective values can be computed before
// and after a change.
type values map[sourcedKey]string

// add adds the effective and the overridden values of the entries of a topic or a broker.
func (v values) add(entries []settings.Entry) values {
	for _, e := range entries {
		key := e.Key
		if defaults := brokerKeys[key]; defaults != nil && e.Source != "topic" {
			// The topic inherits this value, and the broker has converted it to the unit of the topic key.
			key = defaults[0]
		}
		if e.Value != nil {
			v[sourcedKey{e.Source, key}] = *e.Value
		}
		for _, s := range e.Synonyms {
			if s.Value != nil {
				v[sourcedKey{s.Source, s.Key}] = *s.Value
			}
		}
	}
	return v
}

// with returns a copy of the values after a change at one level.
func (v values) with(source string, set []settings.Pair, unset []string) values {
	changed := maps.Clone(v)
	for _, p := range set {
		changed[sourcedKey{source, p.Key}] = p.Value
	}
	for _, key := range unset {
		delete(changed, sourcedKey{source, key})
	}
	return changed
}

// effective returns the value of a topic key, and the key that provides it. That key is empty if no level has a value.
func (v values) effective(topicKey string) (value, key string) {
	if value, ok := v[sourcedKey{"topic", topicKey}]; ok {
		return value, topicKey
	}
	for _, key := range brokerKeys[topicKey] {
		for _, source := range []string{"broker", "cluster", "start", "default"} {
			if value, ok := v[sourcedKey{source, key}]; ok {
				return value, key
			}
		}
	}
	return "", ""
}

func (v values) isTrue(topicKey string) bool {
	value, _ := v.effective(topicKey)
	return strings.EqualFold(strings.TrimSpace(value), "true")
}

// endsTiering reports whether a change turns tiering off in the way that a broker accepts.
func endsTiering(before, after values) bool {
	return before.isTrue(config.RemoteStorageEnable) && !after.isTrue(config.RemoteStorageEnable) &&
		after.isTrue(config.RemoteDeleteOnDisable)
}

// compactsSooner reports whether a change lets compaction remove replaced values or tombstones earlier. A time that
// cannot be read counts as 0.
func compactsSooner(before, after values) bool {
	ms := func(v values, topicKey string) int64 {
		text, _ := v.effective(topicKey)
		n, _ := strconv.ParseInt(strings.TrimSpace(text), 10, 64)
		return n
	}
	return ms(after, compactionLag) < ms(before, compactionLag) || ms(after, tombstoneMs) < ms(before, tombstoneMs)
}

// unlimited is the limit of a policy that deletes nothing.
const unlimited = math.MaxInt64

// policy is the effective retention of a partition.
type policy struct {
	ms, bytes int64 // unlimited if the setting is negative, or if cleanup.policy does not include delete
	compact   bool
}

// policy returns the effective retention. ok is false if a value is missing or invalid.
func (v values) policy() (p policy, ok bool) {
	text, key := v.effective(cleanupPolicy)
	words := strings.FieldsFunc(text, func(r rune) bool { return r == ',' || r == ' ' })
	p = policy{ms: unlimited, bytes: unlimited, compact: slices.Contains(words, "compact")}
	if key == "" || !slices.Contains(words, "delete") {
		return p, key != ""
	}
	for topicKey, limit := range map[string]*int64{retentionMs: &p.ms, retentionBytes: &p.bytes} {
		text, key := v.effective(topicKey)
		n, err := strconv.ParseInt(strings.TrimSpace(text), 10, 64)
		if err != nil {
			return p, false
		}
		if n >= 0 {
			*limit = n * max(unitMs[key], 1)
		}
	}
	return p, true
}

// tightening is what a new policy deletes that the previous one kept.
type tightening struct {
	ms, bytes int64 // the new limits if they are lower; otherwise unlimited
	// startsCompacting is set if the partition was not compacted before, and startsDeleting if it was compacted and had
	// no limit.
	startsCompacting, startsDeleting bool
	compactsSooner                   bool // see compactsSooner
	endsTiering                      bool // the records below the local start are deleted
}

// noTightening is the result of a change that deletes nothing more.
var noTightening = tightening{ms: unlimited, bytes: unlimited}

// add returns what either tightening deletes.
func (t tightening) add(other tightening) tightening {
	return tightening{
		ms: min(t.ms, other.ms), bytes: min(t.bytes, other.bytes), endsTiering: t.endsTiering || other.endsTiering,
		startsCompacting: t.startsCompacting || other.startsCompacting,
		startsDeleting:   t.startsDeleting || other.startsDeleting,
		compactsSooner:   t.compactsSooner || other.compactsSooner,
	}
}

func compare(before, after policy) tightening {
	t := noTightening
	if after.ms < before.ms {
		t.ms = after.ms
	}
	if after.bytes < before.bytes {
		t.bytes = after.bytes
	}
	t.startsDeleting = before == policy{unlimited, unlimited, true} && t != noTightening
	t.startsCompacting = after.compact && !before.compact
	return t
}
