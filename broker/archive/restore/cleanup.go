package restore

import (
	"slices"
	"strings"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
)

// CompactedBelow returns the offset below which a partition had been compacted at the point, or 0. The archive may
// still have the records that compaction removed, so a filled log must be compacted up to it before it is served.
func (p *Plan) CompactedBelow(id ident.TopicPartition) int64 {
	if part := p.partitions[id]; part == nil || part.topic.Internal {
		return 0
	}
	return p.snapshot.Positions[id].GetCompactedBelow()
}

// Settings returns the topic's own settings at the point.
func (t *Topic) Settings() map[string]string {
	settings := map[string]string{}
	for _, c := range t.configs {
		settings[c.Key] = c.Value
	}
	return settings
}

// InheritedSettings returns the retention and compaction settings that a topic had from the archived cluster's
// defaults, and that it would not get from the given ones. The restored topic needs them as settings of its own.
func (p *Plan) InheritedSettings(t *Topic, cluster *config.Config) (settings []*metapb.Config) {
	if t.Internal {
		return nil
	}
	own, defaults := t.Settings(), cluster.CleanupDefaults()
	for _, c := range archive.TopicDefaults(p.snapshot.Metadata) {
		_, isOwn := own[c.Key]
		if value, known := defaults[c.Key]; known && !isOwn && value != c.Value {
			settings = append(settings, c)
		}
	}
	return settings
}

// FormatSettings returns settings as KEY=VALUE, separated by commas.
func FormatSettings(settings []*metapb.Config) string {
	var pairs []string
	for _, c := range settings {
		pairs = append(pairs, c.Key+"="+c.Value)
	}
	return advice.Escape(strings.Join(pairs, ", "))
}

// describeCleanup returns the lines of Describe about retention and compaction.
func (p *Plan) describeCleanup() (lines []string) {
	if archive.TopicDefaults(p.snapshot.Metadata) == nil {
		return []string{"an older release took this point, so topics without their own retention.ms or cleanup.policy " +
			"get the defaults of the restoring nodes, and values that compaction had removed may be readable again"}
	}
	var inherited []*metapb.Config
	builtIn := config.New()
	for _, t := range p.Topics {
		for _, c := range p.InheritedSettings(t, builtIn) {
			if !slices.Contains(inherited, c) {
				inherited = append(inherited, c)
			}
		}
	}
	if len(inherited) > 0 {
		lines = append(lines, "defaults of the archived cluster that its topics keep: "+FormatSettings(inherited))
	}
	compacted := p.partitionNames(func(part *Partition) bool {
		return p.CompactedBelow(ident.TopicPartition{TopicID: part.topic.ID, Partition: part.Index}) > 0
	})
	if len(compacted) > 0 {
		lines = append(lines, "partitions that are compacted as far as they were at the point: "+
			humanize.FirstFew(compacted, maxNamed))
	}
	return lines
}
