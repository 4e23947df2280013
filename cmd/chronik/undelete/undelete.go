// Package undelete implements `chronik undelete`, which lists the deletions that can be undone and undoes them.
package undelete

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/client/deletedrecords"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/client/trashlist"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
)

// Command returns `chronik undelete`.
func Command(a *output.App) *cobra.Command {
	o := &remote.ClientOptions{}
	cmd := &cobra.Command{
		Use:   "undelete",
		Short: "List and undo deletions of topics, records and groups",
		Long: `Without a subcommand, list the topics in the trash and the saved offsets of groups, and how long
each is kept. The cluster keeps them for chronik.undelete.ms, or until a disk needs the space.
The list also has the deleted records that the archive still holds.

The command needs a chronik cluster, and ALTER on the cluster.`,
		Example: `  chronik undelete
  chronik undelete topic orders --apply
  chronik undelete records orders --apply
  chronik undelete group billing --apply`,
		GroupID: usage.GroupAdminister,
	}
	usage.CommandGroup(cmd, newTopicCommand(a), newRecordsCommand(a), newGroupCommand(a))
	cmd.RunE = o.WithSession(func(s *session.Session, _ []string) error { return list(a, s) })
	return o.Declare(a, cmd, usage.ReadOnly)
}

// inventory is the output of `undelete`.
type inventory struct {
	trashlist.Inventory
	Records []deletedrecords.Topic `json:"records"`
}

func list(a *output.App, s *session.Session) error {
	trash, err := trashlist.Collect(s, operation.Listing{Groups: true})
	if err != nil {
		return err
	}
	records, unknown := deletedrecords.List(s)
	all := inventory{trash, records}
	all.Unknown = append(all.Unknown, unknown...)
	for _, text := range all.Unknown {
		a.Warn("the list may be incomplete: " + text)
	}
	return output.PrintDocument(a, "undelete", all, func(all inventory, w io.Writer) error {
		return printInventory(all, s, w)
	})
}

// formatTime formats the time of a deletion, which is unknown after a repair of lost metadata.
func formatTime(t time.Time) string {
	if t.UnixMilli() == 0 {
		return "an unknown time"
	}
	return t.Local().Format(time.RFC3339)
}

func formatLeft(ms int64) string { return humanize.Duration(float64(max(ms, 0)) / 1000) }

// adviseUndelete returns the command that brings a topic back. It chooses a free name if another topic has the old one.
func adviseUndelete(s *session.Session, topic string) advice.Step {
	const maxStem = 240 // a name has at most 249 characters
	step := s.Advice.Command("undelete topic", topic)
	s.RenewTimeout()
	existing, _ := s.Admin.ListTopics(s.Ctx) // after an error, the command itself reports a name that is in use
	if !existing.Has(topic) {
		return step
	}
	stem := topic[:min(len(topic), maxStem)] + "-old"
	name := stem
	for i := 2; existing.Has(name); i++ {
		name = fmt.Sprint(stem, i)
	}
	return step.Flag("--as", name)
}

func printInventory(all inventory, s *session.Session, w io.Writer) error {
	scope, lastTopic := s.Advice, ""
	topics := output.Table{To: w, Headers: []string{"TOPIC", "ID", "DELETED", "KEPT FOR", "PARTITIONS", "SIZE"}}
	groups := output.Table{To: w, Headers: []string{"GROUP", "ID", "SAVED", "KEPT FOR", "PARTITIONS", "BEFORE"}}
	var errs []error
	var notes []string
	var next []advice.Step
	for _, t := range all.Topics {
		if t.Restoring {
			notes = append(notes, fmt.Sprintf("topic %s is hidden, because its restore of %s is not finished: "+
				"repeat that command, or discard it with %s", t.Topic, formatTime(t.Deleted),
				scope.Command("topic restore", t.Topic).Switch("--cancel", "--apply").Quoted()))
			continue
		}
		lastTopic = t.Topic
		topics.Row(t.Topic, t.ID, formatTime(t.Deleted), formatLeft(t.LeftMS),
			strconv.Itoa(t.Partitions), kafkatext.Size(t.Bytes))
	}
	if lastTopic != "" {
		errs = append(errs, topics.Flush())
		next = append(next, adviseUndelete(s, lastTopic))
	}
	for _, g := range all.Groups {
		groups.Row(g.Group, strconv.FormatInt(g.ID, 10), formatTime(g.Saved),
			formatLeft(time.Until(g.Expires).Milliseconds()), strconv.Itoa(g.Partitions), g.Reason)
	}
	if len(all.Groups) > 0 {
		if len(next) > 0 {
			fmt.Fprintln(w)
		}
		errs = append(errs, groups.Flush())
		newest := slices.MaxFunc(all.Groups, func(x, y operation.SavedOffsets) int { return cmp.Compare(x.ID, y.ID) })
		next = append(next, scope.Command("undelete group", newest.Group))
	}
	if len(all.Records) > 0 {
		if len(next) > 0 {
			fmt.Fprintln(w)
		}
		errs = append(errs, printDeletedRecords(all.Records, w))
		next = append(next, scope.Command("undelete records", all.Records[0].Topic))
	}
	if len(next) == 0 {
		fmt.Fprintln(w, "nothing can be undeleted")
	}
	output.WriteLines(w, notes)
	output.WriteNext(w, next...)
	return errors.Join(errs...)
}
