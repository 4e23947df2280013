// Package topic implements `chronik topic`, which lists, creates, changes, copies, deletes and restores topics.
package topic

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/client/health"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
)

// Command returns `chronik topic` with its subcommands.
func Command(a *output.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "topic",
		Short: "List, describe, create, alter and delete topics",
		Long:  "List, describe, create, alter and delete the topics of a chronik or Apache Kafka cluster.",
		Example: `  chronik topic create orders --partitions 3
  chronik topic list`,
		GroupID: usage.GroupAdminister,
	}
	return usage.CommandGroup(cmd, newListCommand(a), newDescribeCommand(a), newCreateCommand(a), newAlterCommand(a),
		newAddPartitionsCommand(a), newDeleteCommand(a), newDeleteRecordsCommand(a), newRestoreCommand(a),
		newCopyCommand(a))
}

// topicRow is one topic in the output of `topic list`.
type topicRow struct {
	Topic       string `json:"topic"`
	ID          string `json:"topic_id,omitempty"`
	Internal    bool   `json:"internal"`
	Partitions  int    `json:"partitions"`
	Replication int    `json:"replication_factor"`
	health.TopicHealth
	Records *int64 `json:"records,omitempty"` // with --sizes: end minus start offsets; omitted if unknown
	Bytes   *int64 `json:"bytes,omitempty"`   // with --sizes: total of all replicas
	Error   string `json:"error,omitempty"`
}

// topicTotals is the summary of `topic list`.
type topicTotals struct {
	Topics          int `json:"topics"`
	Partitions      int `json:"partitions"`
	Offline         int `json:"offline"`
	UnderReplicated int `json:"under_replicated"`

	health.TopicProblems

	scope advice.Scope
}

func newListCommand(a *output.App) *cobra.Command {
	o := &remote.ClientOptions{}
	var internal, sizes, regex bool
	cmd := &cobra.Command{
		Use:   "list [PATTERN...]",
		Short: "List topics with their partitions, replication factor and health",
		Long: `List topics with their number of partitions, replication factor and health. --sizes adds record
counts and sizes on disk. Internal topics are listed only with --internal.

With patterns, only the topics whose whole name matches one of them are listed. A pattern is a glob
(*, ? and [a-z]), or a regular expression with --regex. Quote it, so that the shell does not expand
it.`,
		Example: `  chronik topic list --sizes
  chronik topic list 'orders*' '*.dlq'
  chronik topic list --regex 'orders-(eu|us)'
  chronik topic list -o ndjson --internal`,
		ValidArgsFunction: remote.CompleteTopics(o),
		RunE: o.WithSession(func(s *session.Session, patterns []string) error {
			matches, err := compilePatterns(patterns, regex)
			if err != nil {
				return err
			}
			view, err := s.Inspector().TopicView()
			if err != nil {
				return s.RequestError("list the topics", err)
			}
			all := view.Topics
			if !internal {
				all.FilterInternal()
			}
			maps.DeleteFunc(all, func(name string, _ kadm.TopicDetail) bool { return !matches(name) })
			if len(all) == 0 && len(patterns) > 0 && a.Format == output.FormatTable {
				_, err := fmt.Fprintln(a.Out, noMatchText(patterns, regex, internal))
				return err
			}
			lines := make([]topicRow, 0, len(all))
			for _, d := range all.Sorted() {
				line := newTopicRow(d)
				line.TopicHealth = view.Health(d)
				lines = append(lines, line)
			}
			// Internal topics come last.
			slices.SortStableFunc(lines, func(a, b topicRow) int {
				return strings.Compare(strconv.FormatBool(a.Internal), strconv.FormatBool(b.Internal))
			})
			if sizes && len(lines) > 0 {
				if err := addTopicSizes(s, lines, all); err != nil {
					return err
				}
			}
			// An application's user is used to seeing only its own topics, but an empty list suggests an empty cluster.
			if len(lines) == 0 {
				remote.WarnAboutUnlistedTopics(a, s)
			}
			return printTopics(a, lines, sizes, view.Problems(all))
		}),
	}
	cmd.Flags().BoolVar(&sizes, "sizes", false, "show record counts, and the size of all replicas on disk")
	cmd.Flags().BoolVar(&internal, "internal", false, "include internal topics")
	cmd.Flags().BoolVarP(&regex, "regex", "r", false, "treat the patterns as regular expressions")
	return o.Declare(a, cmd, usage.ReadOnly)
}

// addTopicSizes fills in the record counts and sizes, with one round of requests for all topics.
func addTopicSizes(s *session.Session, lines []topicRow, all kadm.TopicDetails) error {
	found, err := s.ResolvePosition(session.EndPosition(), false, all.Names()...)
	if err != nil {
		return err
	}
	disks := s.ReplicaSizes(all.TopicsSet())
	byTopic := disks.ByTopic()
	for i := range lines {
		var records int64
		lines[i].Records = &records
		for _, b := range found[lines[i].Topic] {
			records += b.End - b.Start
			if b.Err != nil {
				lines[i].Records = nil // the sum is unknown
			}
		}
		if disks.HaveReported(replicaHosts(all[lines[i].Topic].Partitions)...) {
			lines[i].Bytes = new(byTopic[lines[i].Topic])
		}
	}
	return nil
}

func printTopics(a *output.App, lines []topicRow, sizes bool, problems health.TopicProblems) error {
	rows := &output.Tabular[topicRow, topicTotals]{
		Headers: []string{"topic", "partitions", "replicas", "state"},
		Row: func(t topicRow) []string {
			return []string{t.Topic, strconv.Itoa(t.Partitions), strconv.Itoa(t.Replication), t.stateText()}
		},
		End: topicTotals.writeText,
	}
	if sizes {
		rows.Headers = []string{"topic", "partitions", "replicas", "records", "size of all replicas", "state"}
		rows.Row = func(t topicRow) []string {
			return []string{
				t.Topic, strconv.Itoa(t.Partitions), strconv.Itoa(t.Replication), kafkatext.Offset(t.Records),
				kafkatext.Size(t.Bytes), t.stateText(),
			}
		}
	}
	p := a.NewPrinter("topic-list", rows)
	sum := topicTotals{TopicProblems: problems, scope: a.Advice}
	for _, line := range lines {
		sum.Topics++
		sum.Partitions += line.Partitions
		sum.Offline += line.Offline
		sum.UnderReplicated += line.UnderReplicated
		p.Add(line)
	}
	return p.Close(sum)
}

func newTopicRow(d kadm.TopicDetail) topicRow {
	line := topicRow{
		Topic: d.Topic, ID: kafkatext.TopicID(d.ID), Internal: d.IsInternal, Partitions: len(d.Partitions),
		Replication: d.Partitions.NumReplicas(),
	}
	if d.Err != nil {
		line.Error = d.Err.Error()
	}
	return line
}

// stateText describes the health of the topic.
func (t topicRow) stateText() string {
	var notes []string
	if t.Error != "" {
		notes = append(notes, t.Error)
	}
	notes = append(notes, t.Notes()...)
	if t.Reassigning > 0 {
		notes = append(notes, humanize.Count(t.Reassigning, "partition")+" reassigning")
	}
	if t.Internal {
		notes = append(notes, "internal")
	}
	if len(notes) == 0 {
		return "ok"
	}
	return strings.Join(notes, ", ")
}

func (t topicTotals) writeText(w io.Writer) error {
	if t.Topics == 0 {
		return output.PrintLine(w, "no topics; create one with %s", t.scope.Command("topic create", "NAME").Quoted())
	}
	line := humanize.Count(t.Topics, "topic") + ", " + humanize.Count(t.Partitions, "partition")
	if t.Offline > 0 {
		line += fmt.Sprintf(", %d offline", t.Offline)
	}
	if t.UnderReplicated > 0 {
		line += fmt.Sprintf(", %d under-replicated", t.UnderReplicated)
	}
	fmt.Fprintln(w, line)
	return output.WriteLines(w, t.TopicProblems.Lines())
}

// replicaHosts returns the brokers that host replicas of the partitions, with duplicates.
func replicaHosts(partitions kadm.PartitionDetails) []int32 {
	var ids []int32
	for _, p := range partitions {
		ids = append(ids, p.Replicas...)
	}
	return ids
}
