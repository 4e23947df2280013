package clusterplan

import (
	"fmt"
	"maps"
	"slices"
	"strconv"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
)

// Loss is the acknowledged data that the cluster lacks, or may lack, after a plan.
type Loss struct {
	// Total counts the records and the changes of metadata, or is finding.LossUnknown. Order.AcceptLoss must equal it.
	Total  int64       `json:"total"`
	Topics []TopicLoss `json:"topics"`
	// Groups are the groups whose committed offsets may go back. A group of which no disk has a trace is not listed.
	Groups []string `json:"groups"`
	Other  []string `json:"other"` // sentences about metadata, and about records of unknown topics
}

// TopicLoss is the loss of one topic.
type TopicLoss struct {
	Topic      string  `json:"topic"`
	Partitions []int32 `json:"partitions"`
	Records    int64   `json:"records"` // or finding.LossUnknown
	// Gone lists those of Partitions that lose all their records, because no replica is left.
	Gone []int32 `json:"gone,omitempty"`
}

// lossTally collects a Loss.
type lossTally struct {
	records map[ident.PartitionName]int64
	gone    map[ident.PartitionName]bool
	groups  map[string]bool
	other   []string
	// otherCount is the size of what other describes.
	otherCount int64
}

func newLossTally() *lossTally {
	return &lossTally{
		records: map[ident.PartitionName]int64{}, gone: map[ident.PartitionName]bool{}, groups: map[string]bool{},
	}
}

func addCounts(a, b int64) int64 {
	if a == finding.LossUnknown || b == finding.LossUnknown {
		return finding.LossUnknown
	}
	return a + b
}

func (t *lossTally) addRecords(p ident.PartitionName, count int64) {
	t.records[p] = addCounts(t.records[p], count)
}

// addOwnRecords adds records that a node has and the cluster lacks. Several such nodes have the same ones.
func (t *lossTally) addOwnRecords(p ident.PartitionName, count int64) {
	if t.records[p] != finding.LossUnknown {
		t.records[p] = max(t.records[p], count)
	}
}

func (t *lossTally) addOther(count int64, lines ...string) {
	for _, line := range lines {
		if !slices.Contains(t.other, line) {
			t.other = append(t.other, line)
		}
	}
	t.otherCount = addCounts(t.otherCount, count)
}

func (t *lossTally) partitions() []ident.PartitionName {
	return slices.SortedFunc(maps.Keys(t.records), ident.PartitionName.Compare)
}

func (t *lossTally) loss() Loss {
	l := Loss{
		Total: t.otherCount, Topics: []TopicLoss{}, Other: append([]string{}, t.other...),
		Groups: append([]string{}, slices.Sorted(maps.Keys(t.groups))...),
	}
	for _, p := range t.partitions() {
		if n := len(l.Topics); n == 0 || l.Topics[n-1].Topic != p.Topic {
			l.Topics = append(l.Topics, TopicLoss{Topic: p.Topic})
		}
		topic := &l.Topics[len(l.Topics)-1]
		topic.Partitions = append(topic.Partitions, p.Partition)
		if t.gone[p] {
			topic.Gone = append(topic.Gone, p.Partition)
		}
		topic.Records = addCounts(topic.Records, t.records[p])
		l.Total = addCounts(l.Total, t.records[p])
	}
	return l
}

// The limits keep the text of a plan short, whatever the size of the cluster.
const (
	maxTopicLines = 8
	maxListed     = 10
)

// Describe returns the loss as lines for an operator.
func (l *Loss) Describe() (lines []string) {
	var internal, rest []string
	// A certain loss comes first, because the list may be cut.
	topics := slices.Clone(l.Topics)
	slices.SortStableFunc(topics, func(a, b TopicLoss) int { return min(len(b.Gone), 1) - min(len(a.Gone), 1) })
	for _, t := range topics {
		switch {
		case t.Topic == metadata.OffsetsTopic:
			internal = append(internal, "committed offsets may go back or be missing: "+l.describeGroups())
		case t.Topic == metadata.TransactionTopic:
			internal = append(internal, "the state of transactions may go back, so an open one may be aborted")
		case t.Topic == metadata.ShareStateTopic:
			internal = append(internal, "share groups may deliver records again, or none until their offsets are reset")
		case len(lines) == maxTopicLines:
			rest = append(rest, t.Topic)
		case len(t.Gone) > 0:
			line := fmt.Sprintf("topic %s: all records in %s, of which no replica is left", t.Topic,
				describePartitions(t.Gone))
			others := where(t.Partitions, func(p int32) bool { return !slices.Contains(t.Gone, p) })
			if len(others) > 0 {
				line += ", and possibly some in " + describePartitions(others)
			}
			lines = append(lines, line)
		case t.Records == finding.LossUnknown:
			lines = append(lines, fmt.Sprintf("topic %s: an unknown number of records, possibly none, in %s", t.Topic,
				describePartitions(t.Partitions)))
		default:
			lines = append(lines, fmt.Sprintf("topic %s: %s in %s", t.Topic, humanize.Count(t.Records, "record"),
				describePartitions(t.Partitions)))
		}
	}
	if len(rest) > 0 {
		lines = append(lines, fmt.Sprintf("and records of %s, which -o json lists: %s",
			humanize.Count(len(rest), "further topic"), humanize.FirstFew(rest, maxListed)))
	}
	return slices.Concat(lines, internal, l.Other)
}

func (l *Loss) describeGroups() string {
	if len(l.Groups) == 0 {
		return "those of any group, although no disk names one"
	}
	return fmt.Sprintf("those of %s (%s), and of any group that no disk names", humanize.Count(len(l.Groups), "group"),
		humanize.FirstFew(l.Groups, maxListed))
}

// describePartitions returns a phrase such as "partitions 0-3, 7" for sorted numbers.
func describePartitions(numbers []int32) string {
	var ranges []string
	for i := 0; i < len(numbers); i++ {
		first := i
		for i+1 < len(numbers) && numbers[i+1] == numbers[i]+1 {
			i++
		}
		text := strconv.Itoa(int(numbers[first]))
		if i > first {
			text += "-" + strconv.Itoa(int(numbers[i]))
		}
		ranges = append(ranges, text)
	}
	if len(numbers) == 1 {
		return "partition " + ranges[0]
	}
	return "partitions " + humanize.FirstFew(ranges, maxListed)
}
