package remote

import (
	"errors"
	"fmt"

	"github.com/spf13/pflag"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/reassign"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
)

const cancelKind = "partition-reassign-cancel"

// ThrottleFlag adds --throttle to f.
func ThrottleFlag(f *pflag.FlagSet, r *reassign.Rate) {
	usage.RateFlag(f, (*int64)(r), "throttle", usage.RateSyntax{BareUnit: "B"},
		"limit what each node sends and receives for new replicas to `RATE`")
}

// WarnAboutPlan prints what an operator may not expect of a plan. st must have been measured.
func WarnAboutPlan(a *output.App, s *session.Session, st *reassign.State, plan reassign.Plan) {
	for _, node := range plan.Crowded {
		a.Warn(fmt.Sprintf("node %d gets less than its share, because its disk lacks the space; to use it fully, "+
			"enlarge the disk and plan again", node))
	}
	for _, warning := range st.Transfer(plan).SpaceWarnings() {
		a.Warn(warning)
	}
	if warning := plan.CheckMinISR(s, st); warning != "" {
		a.Warn(warning)
	}
}

// ApplyPlan submits a plan, and prints which reassignments the cluster accepted. started reports whether it accepted
// any.
func ApplyPlan(
	a *output.App, s *session.Session, st *reassign.State, plan reassign.Plan, rate reassign.Rate,
) (started bool, err error) {
	if len(plan.Partitions) == 0 && a.Format == output.FormatTable {
		_, err := fmt.Fprintln(a.Out, "nothing to reassign")
		return false, err
	}
	result, err := reassign.Apply(s, st, plan, rate)
	if err == nil {
		err = ReportChanges(a, s, "partition-reassign", "reassign", "partition", result.Changes)
	}
	printNotes(a, result)
	return result.Started(), errors.Join(err, result.Err)
}

// ThrottleOngoing gives the rate of a repeated command, whose plan is empty, to the reassignments that it has started.
func ThrottleOngoing(
	a *output.App, s *session.Session, st *reassign.State, chosen func(reassign.Ongoing) bool, rate reassign.Rate,
) error {
	result, err := reassign.ThrottleOngoing(s, st, chosen, rate)
	printNotes(a, result)
	return err
}

// CancelReassignments cancels the reassignments of the given partitions, or all if set is nil, and prints the result.
func CancelReassignments(a *output.App, s *session.Session, set kadm.TopicsSet) error {
	result, err := reassign.Cancel(s, set)
	if err != nil {
		return err
	}
	if len(result.Changes) == 0 && a.Format == output.FormatTable {
		return output.PrintLine(a.Out, "no reassignment is in progress")
	}
	err = ReportChanges(a, s, cancelKind, "cancel the reassignment of", "partition", result.Changes)
	printNotes(a, result)
	return err
}

// PreviewCancel prints the reassignments that CancelReassignments would cancel.
func PreviewCancel(a *output.App, s *session.Session, set kadm.TopicsSet) error {
	moves, err := reassign.ListOngoing(s)
	if err != nil {
		return err
	}
	var ongoing kadm.TopicsSet
	for _, m := range moves {
		ongoing.Add(m.Topic, m.Partition)
	}
	if set == nil {
		set = ongoing
	}
	var all []session.Change
	for _, name := range kafkatext.SortedNames(set) {
		c := session.Change{
			Name: name.String(), Result: "would be canceled",
			Phrase: "would no longer be reassigned",
		}
		if !ongoing.Lookup(name.Topic, name.Partition) {
			c.Err = kerr.NoReassignmentInProgress
		}
		all = append(all, c)
	}
	if len(all) == 0 && a.Format == output.FormatTable {
		return output.PrintLine(a.Out, "no reassignment is in progress")
	}
	return ReportChanges(a, s, cancelKind, "cancel the reassignment of", "partition", all)
}

// PreviewUnthrottle prints the topics whose throttles Unthrottle would remove.
func PreviewUnthrottle(a *output.App, s *session.Session) error {
	topics, err := reassign.ThrottledTopics(s)
	if err != nil {
		return err
	}
	var all []session.Change
	for _, topic := range topics {
		all = append(all, session.Change{Name: topic, Result: "would be unthrottled"})
	}
	return reportUnthrottled(a, s, all)
}

// Unthrottle removes the throttles of all topics, and prints the result.
func Unthrottle(a *output.App, s *session.Session) error {
	result, err := reassign.Unthrottle(s)
	if err != nil {
		return err
	}
	return reportUnthrottled(a, s, result.Changes)
}

func reportUnthrottled(a *output.App, s *session.Session, all []session.Change) error {
	WarnAboutUnlistedTopics(a, s)
	if len(all) == 0 && a.Format == output.FormatTable {
		return output.PrintLine(a.Out, "no topic is throttled")
	}
	return ReportChanges(a, s, cancelKind, "remove the throttle of", "topic", all)
}

func printNotes(a *output.App, result reassign.Result) {
	for _, note := range result.Notes {
		Notef(a, "%s", note)
	}
	output.PrintEach(a.Err, "warning: %s", result.Warnings)
}

// Notef prints a line after the result of a command. If the output format is not table, the line goes to standard
// error.
func Notef(a *output.App, format string, args ...any) {
	to := a.Out
	if a.Format != output.FormatTable {
		to = a.Err
	}
	fmt.Fprintf(to, "%s\n", advice.Escape(fmt.Sprintf(format, args...)))
}

// PreviewPlan prints the reassignments that ApplyPlan would submit.
func PreviewPlan(a *output.App, s *session.Session, plan reassign.Plan) error {
	if len(plan.Partitions) == 0 && a.Format == output.FormatTable {
		return output.PrintLine(a.Out, "nothing to reassign")
	}
	var all []session.Change
	for _, p := range plan.Partitions {
		all = append(all, session.Change{
			Name: fmt.Sprintf("%s-%d", p.Topic, p.Partition), Result: "would be reassigned",
			Detail: "to nodes " + kafkatext.JoinIDs(p.Replicas),
		})
	}
	return ReportChanges(a, s, "partition-reassign", "reassign", "partition", all)
}
