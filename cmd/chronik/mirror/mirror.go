// Package mirror implements `chronik mirror`, which manages the link that copies another cluster into this one. The
// nodes make every decision. The commands send operations of the private API and print their results.
package mirror

import (
	"fmt"
	"io"
	"regexp"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
)

const (
	// pollInterval is the time between two requests of a command that waits.
	pollInterval = 500 * time.Millisecond
	// maxListed limits the names in a sentence, and the problems of one kind. The other output formats have them all.
	maxListed = 10
)

// Command returns `chronik mirror`.
func Command(a *output.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "mirror",
		Short: "Copy a running Kafka cluster with equal offsets, take over from it, and go back",
		Long: `Copy a running cluster, the source, into this one. The source is Apache Kafka 3.1 or later, or
chronik. Offsets, topic IDs and producer IDs stay as they are, and so do settings, ACLs, quotas and the
offsets of groups.

To move, start the link with --forward-writes, point the applications at this cluster one at a time,
and promote it. To keep a standby, start the link without that flag.

The commands connect to this cluster, and not to the source. The nodes read their credentials for the
source from the file in chronik.mirror.client.file. 'status' needs DESCRIBE on the cluster; 'status
--verify' and the other commands need ALTER.`,
		Example: `  chronik mirror start --from kafka1:9092 --forward-writes
  chronik mirror status
  chronik mirror promote --write-back 7d`,
		GroupID: usage.GroupAdminister,
	}
	usage.CommandGroup(cmd, newStartCommand(a), newStatusCommand(a), newPromoteCommand(a), newRevertCommand(a),
		newStopCommand(a))
	return cmd
}

// changeOptions holds the flags of every command that changes the link.
type changeOptions struct {
	remote.ClientOptions
	dryRun, yes bool
}

// selection holds the flags that say which promotion is meant.
type selection struct {
	topics string
	idle   time.Duration
}

func (o *selection) addFlags(cmd *cobra.Command, verb string) {
	cmd.Flags().StringVar(&o.topics, "topics", "", verb+" only the topics whose whole name matches `REGEXP`")
	usage.DurationFlag(cmd.Flags(), &o.idle, "idle", operation.DefaultIdle,
		"require that no other client has written or committed on the source for `DURATION`")
}

func (o *selection) validate() error {
	return checkPattern("--topics", o.topics)
}

// addTo adds the flags that differ from their defaults to a step.
func (o *selection) addTo(step advice.Step) advice.Step {
	step = step.OptionalFlag("--topics", o.topics)
	if o.idle != operation.DefaultIdle {
		step = step.Flag("--idle", o.idle)
	}
	return step
}

func checkPattern(flag, pattern string) error {
	if _, err := regexp.Compile(pattern); err != nil {
		return usage.Errorf("%s is not a regular expression: %v; an example is 'orders|billing-.*'", flag, err)
	}
	return nil
}

// operate runs an operation with a full timeout, because a prompt or an earlier request may have used up the last one.
func operate[R any](s *session.Session, action, name string, apply bool, arguments any) (result R, err error) {
	s.RenewTimeout()
	err = s.Operate(action, session.AnyNode, name, apply, arguments, &result)
	return result, err
}

func readStatus(s *session.Session, query operation.MirrorQuery) (operation.Mirror, error) {
	m, err := operate[operation.Mirror](s, "read the status of the mirror", operation.MirrorStatus, false, query)
	bindAdvice(s.Advice, m.Problems)
	return m, err
}

// bindAdvice adds the user's connection flags to the commands that a node suggests.
func bindAdvice(scope advice.Scope, problems []condition.Condition) {
	for i := range problems {
		problems[i].Next = problems[i].Next.In(scope)
	}
}

// report collects the lines of a result for a human reader.
type report struct{ lines []string }

func (r *report) addf(format string, args ...any) {
	r.lines = append(r.lines, fmt.Sprintf(format, args...))
}

func (r *report) addNext(step advice.Step) { r.lines = append(r.lines, step.Next()) }

// addProblems adds each problem and its next step. Consecutive problems with the same next step share it.
func (r *report) addProblems(problems []condition.Condition) {
	for len(problems) > 0 {
		count := 1
		for count < len(problems) && problems[count].Kind == problems[0].Kind {
			count++
		}
		listed := problems[:min(count, maxListed)]
		for i, p := range listed {
			r.addf("%s", p.Text)
			if !p.Next.IsZero() && (i == len(listed)-1 || !listed[i+1].Next.Equal(p.Next)) {
				r.addNext(p.Next)
			}
		}
		if count > maxListed {
			r.addf("%s of this kind; -o json lists all", humanize.Count(count-maxListed, "more problem"))
		}
		problems = problems[count:]
	}
}

func (r *report) addNotes(scope advice.Scope, notes []string) {
	for _, note := range notes {
		r.addf("note: %s", scope.Complete(note))
	}
}

func (r *report) write(w io.Writer) error { return output.WriteLines(w, r.lines) }

// printResult prints the result of an operation in the selected format, which for a table is the report.
func printResult[T any](a *output.App, kind string, result T, r *report) error {
	return output.PrintDocument(a, kind, result, func(_ T, w io.Writer) error { return r.write(w) })
}

// countAndList returns a text such as "2 topics (orders, payments)".
func countAndList(names []string, noun string) string {
	if len(names) == 0 {
		return "no " + noun
	}
	return fmt.Sprintf("%s (%s)", humanize.Count(len(names), noun), humanize.FirstFew(names, maxListed))
}

func describeSource(link operation.MirrorSettings) remote.Cluster {
	return remote.Cluster{ID: link.SourceClusterID, Addresses: strings.Split(link.From, ",")}
}
