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

	"chronik.dev/chronik/broker/operation"
	"chronik.dev/chronik/cmd/chronik/administer/remote"
	"chronik.dev/chronik/cmd/chronik/output"
	"chronik.dev/chronik/cmd/chronik/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/client/kafkatext"
	"chronik.dev/chronik/internal/client/session"
	"chronik.dev/chronik/internal/humanize"
)

// Command returns `chronik undelete`.
func Command(a *output.App) *cobra.Command {
	o := &remote.ClientOptions{}
	cmd := &cobra.Command{
		Use:   "undelete",
		Short: "List and undo deletions of topics and groups, and offset resets",
		Long: `Without a subcommand, list the topics in the trash and the saved offsets of groups, and how long
each is kept. The cluster keeps them for chronik.undelete.ms, or until a disk needs the space.

The command needs a chronik cluster, and ALTER on the cluster.`,
		Example: `  chronik undelete
  chronik undelete topic orders --apply
  chronik undelete group billing --apply`,
		GroupID: usage.GroupAdminister,
	}
	usage.CommandGroup(cmd, newTopicCommand(a), newGroupCommand(a))
	cmd.RunE = o.WithSession(func(s *session.Session, _ []string) error { return list(a, s) })
	o.AddFlags(cmd)
	usage.FormatFlag(a, cmd)
	return usage.WithEffect(cmd, usage.ReadOnly)
}

// deletedTopic is a hidden topic, summed up over the nodes.
type deletedTopic struct {
	Topic      string    `json:"topic"`
	ID         string    `json:"topic_id"`
	Restoring  bool      `json:"restoring,omitempty"`
	Deleted    time.Time `json:"deleted"` // or when its restore began
	LeftMS     int64     `json:"left_ms"`
	Partitions int       `json:"partitions"`
	Leaderless int       `json:"leaderless_partitions"`
	Bytes      *int64    `json:"bytes"` // of one replica; nil unless the leaders of all partitions responded

	openTransactions int
}

// inventory is the output of `undelete`.
type inventory struct {
	Topics []deletedTopic           `json:"topics"`
	Groups []operation.SavedOffsets `json:"groups"`
	// Unknown has the errors of the nodes that did not respond. Their groups are missing.
	Unknown []string `json:"unknown,omitempty"`

	scope advice.Scope
}

// collect queries all live nodes. It fails only if none responds.
func collect(s *session.Session, what operation.Listing) (inventory, error) {
	all := inventory{Topics: []deletedTopic{}, Groups: []operation.SavedOffsets{}, scope: s.Advice}
	brokers, err := s.Admin.ListBrokers(s.Ctx)
	if err != nil {
		return all, s.RequestError("list the nodes", err)
	}
	parts, errs := session.OperateOnEach[operation.Deleted](s, "list the trash", brokers.NodeIDs(),
		operation.ListDeleted, what)
	if len(parts) == 0 {
		return all, cmp.Or(append(errs, errors.New("no node is live; run "+s.Quoted("cluster status")))...)
	}
	for _, err := range errs {
		all.Unknown = append(all.Unknown, err.Error())
	}
	totals := map[string]operation.HiddenTopic{}
	for _, part := range parts {
		all.Groups = append(all.Groups, part.Groups...)
		for _, t := range part.Topics {
			if sum, ok := totals[t.ID]; ok {
				t.Led += sum.Led
				t.Bytes += sum.Bytes
				t.LeftMS = min(t.LeftMS, sum.LeftMS)
				t.OpenTransactions += sum.OpenTransactions
			}
			totals[t.ID] = t
		}
	}
	for _, first := range parts[0].Topics {
		t := totals[first.ID]
		d := deletedTopic{
			Topic: t.Name, ID: t.ID, Restoring: t.Restoring, Deleted: t.Hidden, LeftMS: t.LeftMS,
			Partitions: t.Partitions, Leaderless: t.Leaderless, openTransactions: t.OpenTransactions,
		}
		if t.Led == t.Partitions {
			d.Bytes = &t.Bytes
		}
		all.Topics = append(all.Topics, d)
	}
	slices.SortFunc(all.Groups, func(x, y operation.SavedOffsets) int {
		return cmp.Or(cmp.Compare(x.Group, y.Group), cmp.Compare(x.ID, y.ID))
	})
	return all, nil
}

func list(a *output.App, s *session.Session) error {
	all, err := collect(s, operation.Listing{Groups: true})
	if err != nil {
		return err
	}
	for _, text := range all.Unknown {
		a.Warn("the list may be incomplete: " + text)
	}
	return output.PrintDocument(a, "undelete", all, inventory.print)
}

// formatTime formats the time of a deletion, which is unknown after a repair of lost metadata.
func formatTime(t time.Time) string {
	if t.UnixMilli() == 0 {
		return "an unknown time"
	}
	return t.Local().Format(time.RFC3339)
}

func formatLeft(ms int64) string { return humanize.Duration(float64(max(ms, 0)) / 1000) }

func (all inventory) print(w io.Writer) error {
	topics := output.Table{To: w, Headers: []string{"TOPIC", "ID", "DELETED", "KEPT FOR", "PARTITIONS", "SIZE"}}
	groups := output.Table{To: w, Headers: []string{"GROUP", "ID", "SAVED", "KEPT FOR", "PARTITIONS", "BEFORE"}}
	var errs []error
	var notes []string
	var next []advice.Step
	for _, t := range all.Topics {
		if t.Restoring {
			notes = append(notes, fmt.Sprintf("topic %s is hidden, because its restore of %s is not finished: "+
				"repeat that command, or discard it with %s", t.Topic, formatTime(t.Deleted),
				all.scope.Command("topic restore", t.Topic).Switch("--cancel", "--apply").Quoted()))
			continue
		}
		next = []advice.Step{all.scope.Command("undelete topic", t.Topic)}
		errs = append(errs, topics.Row(t.Topic, t.ID, formatTime(t.Deleted), formatLeft(t.LeftMS),
			strconv.Itoa(t.Partitions), kafkatext.Size(t.Bytes)))
	}
	if len(next) > 0 {
		errs = append(errs, topics.Flush())
	}
	for _, g := range all.Groups {
		errs = append(errs, groups.Row(g.Group, strconv.FormatInt(g.ID, 10), formatTime(g.Saved),
			formatLeft(time.Until(g.Expires).Milliseconds()), strconv.Itoa(g.Partitions), g.Reason))
	}
	if len(all.Groups) > 0 {
		if len(next) > 0 {
			fmt.Fprintln(w)
		}
		errs = append(errs, groups.Flush())
		newest := slices.MaxFunc(all.Groups, func(x, y operation.SavedOffsets) int { return cmp.Compare(x.ID, y.ID) })
		next = append(next, all.scope.Command("undelete group", newest.Group))
	}
	if len(next) == 0 {
		fmt.Fprintln(w, "nothing can be undeleted")
	}
	for _, note := range notes {
		fmt.Fprintln(w, note)
	}
	for _, command := range next {
		fmt.Fprintln(w, "next:", command)
	}
	return errors.Join(errs...)
}
