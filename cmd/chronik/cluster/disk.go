package cluster

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/diskspace"
	"chronik.dev/chronik/client/diskforecast"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
)

// diskTotals is the summary of `cluster disk`.
type diskTotals struct {
	Lasts bool     `json:"lasts_a_week"` // every disk is known to
	Next  []string `json:"next,omitempty"`
}

func newDiskCommand(a *output.App) *cobra.Command {
	o := &remote.ClientOptions{}
	var period time.Duration
	var cmd *cobra.Command
	cmd = &cobra.Command{
		Use:   "disk",
		Short: "Forecast whether the disks last, and name the topics that grow",
		Long: `Show for each node whether its disk lasts at the recent rates, which topics grow on it, and at what
size their retention stops them. For a disk that fills, the command names the step that helps.

A chronik node has measured its rates for up to ten minutes. The command itself watches the nodes of
Apache Kafka, and those that have just started, for the time of --for.

The exit code is 0 if every disk is known to last for a week, and 1 otherwise.`,
		Example: `  chronik cluster disk
  chronik cluster disk --for 1m -o json`,
		Args: cobra.NoArgs,
		PreRunE: func(*cobra.Command, []string) error {
			if period < time.Second {
				return usage.Errorf("--for %s is too short to measure a rate; use at least 1s", period)
			}
			return nil
		},
		RunE: o.WithSession(func(s *session.Session, _ []string) error {
			isWatching := false
			all, err := diskforecast.Read(cmd.Context(), s, period, func(nodes []int32) {
				isWatching = true
				a.Hint("Watching %s for %s.", condition.NameNodes(nodes), humanize.Duration(period.Seconds()))
			})
			if err != nil {
				return err
			}
			if !isWatching && cmd.Flags().Changed("for") {
				fmt.Fprintln(a.Err, "note: --for was not needed, because the nodes have measured their rates")
			}
			s.RenewTimeout()
			remote.WarnAboutUnlistedTopics(a, s)
			return printDisks(a, s, all)
		}),
	}
	usage.DurationFlag(cmd.Flags(), &period, "for", 10*time.Second,
		"watch the nodes that have no rates of their own for `DURATION`")
	return o.Declare(a, cmd, usage.ReadOnly)
}

func printDisks(a *output.App, s *session.Session, all []diskspace.Forecast) error {
	sum := diskTotals{Lasts: !slices.ContainsFunc(all, func(f diskspace.Forecast) bool {
		return !f.LastsFor(diskforecast.SafePeriod)
	})}
	for _, step := range diskforecast.Steps(all) {
		sum.Next = append(sum.Next, step.In(s.Advice).String())
	}
	p := a.NewPrinter("cluster-disk", &output.Tabular[diskspace.Forecast, diskTotals]{
		Headers: []string{"node", "free", "disk", "verdict", "measured for"},
		Row: func(f diskspace.Forecast) []string {
			row := []string{strconv.Itoa(int(f.Node)), "-", "-", f.Summary(), "-"}
			if f.Total > 0 {
				row[1], row[2] = humanize.Size(f.Free), humanize.Size(f.Total)
			}
			if f.Measured > 0 {
				row[4] = humanize.Duration(f.Measured)
			}
			return row
		},
		End: func(sum diskTotals, w io.Writer) error { return writeDiskDetails(w, all, sum) },
	})
	for _, f := range all {
		p.Add(f)
	}
	if err := p.Close(sum); err != nil || sum.Lasts {
		return err
	}
	return &exit.Error{Code: exit.Failed} // the output is the message
}

func writeDiskDetails(w io.Writer, all []diskspace.Forecast, sum diskTotals) error {
	if slices.ContainsFunc(all, func(f diskspace.Forecast) bool { return len(f.Topics) > 0 }) {
		fmt.Fprintln(w)
		topics := &output.Table{To: w, Headers: []string{"node", "topic", "size on node", "grows by", "levels off at"}}
		for _, f := range all {
			for _, t := range f.Topics {
				rate, level := describeGrowth(t)
				topics.Row(strconv.Itoa(int(f.Node)), t.Name, humanize.Size(t.Bytes), rate, level)
			}
		}
		if err := topics.Flush(); err != nil {
			return err
		}
	}
	var lines []string
	for i, f := range all {
		disk := fmt.Sprintf("node %d", f.Node)
		if (i > 0 && all[i-1].Node == f.Node) || (i+1 < len(all) && all[i+1].Node == f.Node) {
			disk += ", " + advice.Escape(f.Path)
		}
		switch {
		case f.Reason != "":
			lines = append(lines, fmt.Sprintf("%s: %s: %s", disk, f.Summary(), f.Reason))
		case f.Verdict == diskspace.Fills && f.IsBursty:
			lines = append(lines, fmt.Sprintf("%s: %s if the recent writes continue: %s", disk, f.Summary(),
				f.Explain().Text))
		case f.Verdict == diskspace.Fills:
			lines = append(lines, fmt.Sprintf("%s: %s: %s", disk, f.Summary(), f.Explain().Text))
		}
	}
	if sum.Lasts {
		lines = append(lines, "every disk lasts for at least a week at the recent rates")
	}
	if err := output.WriteLines(w, lines); err != nil {
		return err
	}
	return output.WriteNext(w, sum.Next...)
}

func describeGrowth(t diskspace.Topic) (rate, level string) {
	switch {
	case t.Rate == 0:
		return "-", "-"
	case t.LevelBytes == nil && t.IsCompacted:
		level = "depends on its keys"
	case t.LevelBytes == nil:
		level = "never"
	case *t.LevelIn == 0:
		level = "its present size"
	default:
		level = fmt.Sprintf("%s, in %s", humanize.Size(*t.LevelBytes), humanize.Duration(*t.LevelIn))
	}
	return diskspace.FormatRate(t.Rate), level
}
