package restore

import (
	"fmt"
	"slices"

	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
)

// maxNamed limits the items that one line of a description names.
const maxNamed = 10

// Describe returns the plan as lines of text. The first one is a summary, and the others are what an operator must
// know.
func (p *Plan) Describe() []string {
	var topics, partitions int
	var skipped, excluded []string
	for _, t := range p.Topics {
		if t.Internal {
			continue
		}
		topics, partitions = topics+1, partitions+len(t.Partitions)
		if t.Partitions[0].Excluded {
			excluded = append(excluded, t.Name)
		}
		for _, part := range t.Partitions {
			if part.End < part.UsedEnd {
				skipped = append(skipped, fmt.Sprintf("%s (%d to %d)", part.Name(), part.End, part.UsedEnd-1))
			}
		}
	}
	lines := []string{fmt.Sprintf("point %d of cluster %s, taken at %s: %s with %s, %s", p.Point, p.ClusterID,
		formatTime(p.Time), humanize.Count(topics, "topic"), humanize.Count(partitions, "partition"),
		humanize.Size(p.Bytes))}
	lines = append(lines, p.describeHistory()...)
	if p.Age != nil {
		lines = append(lines, p.Age.String())
	}
	lines = append(lines, p.Notes...)
	if cut := p.partitions[p.cutID()]; cut != nil {
		line := fmt.Sprintf("%s ends before offset %d", cut.Name(), cut.End)
		if p.StoppedAtCommit {
			line += ", which commits a transaction that the other partitions do not have at the point"
		}
		lines = append(lines, line)
	}
	var nodes []string
	for _, n := range p.NodeConfigs {
		nodes = append(nodes, fmt.Sprint(n))
	}
	for _, list := range []struct {
		what  string
		items []string
	}{
		{"partitions that may lack records", p.Incomplete()},
		{"topics that were not archived and come back empty", excluded},
		{"deleted topics that are not restored", p.Trash},
		{"nodes whose own dynamic settings are not restored", nodes},
		{"users that were removed or changed since, and come back as they were", p.Users},
		{"ACLs that were removed since, and come back", p.ACLs},
		{"offsets that were used after the point, and that new records skip", skipped},
	} {
		if len(list.items) > 0 {
			lines = append(lines, list.what+": "+advice.Escape(humanize.FirstFew(list.items, maxNamed)))
		}
	}
	lines = slices.Concat(lines, p.DescribeMirrored(), p.describeCleanup())
	lines = append(lines, p.describeAccess()...)
	return append(lines, p.describeOmissions())
}

// describeOmissions names the kinds of state that no restore of this scope brings back.
func (p *Plan) describeOmissions() string {
	if p.isCluster {
		return "not restored: the cluster ID, transactional IDs, group members, the saved offsets that undelete " +
			"lists, and the link of a mirror"
	}
	return "not restored: the topic ID, and what share groups have finished after their start offsets"
}

// String returns the age as a line of a description.
func (a *Age) String() string {
	text := fmt.Sprintf("the point is %s older than the requested time", formatSeconds(a.Seconds))
	switch {
	case a.InGap:
		return text + ", which is in a gap of the archive: it lacks what was written after " + formatTime(a.LacksAfter)
	case a.LacksAfter.IsZero():
		return text + ", and nothing was written in between"
	}
	return text + ", and lacks what was written after " + formatTime(a.LacksAfter)
}

func formatSeconds(seconds float64) string {
	if seconds < 10 {
		return fmt.Sprintf("%.1f s", seconds)
	}
	return humanize.Duration(seconds)
}

// ClientAdvice says what applications need after the restore of a cluster.
const ClientAdvice = "restart transactional producers, and delete the local state of Kafka Streams applications"

// Cautions returns what an operator who restores this topic to undo a mistake may not expect: that the point already
// has the mistake.
func (t *Topic) Cautions() (lines []string) {
	hasRecords := slices.ContainsFunc(t.Partitions, func(p *Partition) bool { return p.Start < p.End || p.Excluded })
	if !hasRecords && slices.ContainsFunc(t.Partitions, func(p *Partition) bool { return p.Start > 0 }) {
		lines = append(lines, "all records had been deleted at this point; to get them back, pass an earlier time to --at")
	}
	for _, c := range t.configs {
		if (c.Key == "retention.ms" || c.Key == "retention.bytes") && c.Value != "-1" {
			lines = append(lines, fmt.Sprintf("the topic comes back with %s=%s, which applies after a pause of one day",
				c.Key, c.Value))
		}
	}
	return lines
}
