package raft

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/raftdump"
)

func newRaftCompare(a *output.App) *cobra.Command {
	o := new(newRaftOptions(a))
	cmd := &cobra.Command{
		Use:   "compare DIR DIR...",
		Short: "Find the first divergence between members of the controller quorum",
		Long: `Compare the Raft logs, snapshots and metadata of several members, and report the first point at
which they must agree but do not: a committed entry, or the metadata at an index that all of them
have applied.

The report names a suspect: the member that disagrees with two or more others, or whose disk shows
damage. Otherwise the suspect is "unknown". A member is not suspected if the others have elected an
active controller without an entry that it had committed.

Logs that differ only in uncommitted entries at the end have not diverged, because the active
controller replaces those entries. Such differences are listed as notes.

Exit codes: 0 no divergence in what could be compared, 1 nothing could be compared, 3 divergence or a
committed entry that no member has intact, 5 a node is running (use --live), 7 the directories are
not from the same quorum.`,
		Example: `  chronik raft compare ./node-7 ./node-11 ./node-42
  chronik raft compare --live -o json ./node-7 ./node-11`,
		Args: cobra.MinimumNArgs(2),
		RunE: func(_ *cobra.Command, args []string) error { return raftCompare(a, o, args) },
	}
	o.addFlags(cmd)
	return usage.Declare(a, cmd, usage.ReadOnly)
}

func (o *raftOptions) compare(paths []string) (*raftdump.Comparison, error) {
	if slices.ContainsFunc(paths, func(path string) bool { return raftdump.IsKafka(o.FS, path) }) {
		return raftdump.CompareKafka(o.FS, paths, o.Live)
	}
	var dirs []*raftdump.Dir
	for _, path := range paths {
		d, err := o.open(path)
		if err != nil {
			return nil, err
		}
		dirs = append(dirs, d)
	}
	return raftdump.Compare(dirs)
}

func raftCompare(a *output.App, o *raftOptions, paths []string) error {
	c, err := o.compare(paths)
	switch {
	case errors.Is(err, raftdump.ErrNodeStarted) && !o.Live:
		return exit.Errorf(exit.Running, "%w; stop it, or use --live", err)
	case errors.Is(err, raftdump.ErrDifferentClusters):
		return exit.Refusedf("%w", err)
	case err != nil:
		return err
	}
	if err := output.PrintDocument(a, "raft-compare", c, raftCompareText); err != nil {
		return err
	}
	switch {
	case c.Divergence != nil || c.FirstDamaged > 0:
		return &exit.Error{Code: exit.Corrupt}
	case c.IsEmpty():
		return &exit.Error{Code: exit.Failed}
	}
	return nil
}

// describeAgreement returns the verdict of a comparison that has found no divergence.
func describeAgreement(c *raftdump.Comparison) string {
	compared := fmt.Sprintf("%d shared entries are identical", c.Entries)
	if c.State > 0 {
		compared += fmt.Sprintf(", and so is the metadata at index %d", c.State)
	}
	switch {
	case c.FirstDamaged > 0:
		return fmt.Sprintf("unknown: no member has the committed entry at index %d intact", c.FirstDamaged)
	case c.IsEmpty():
		return "unknown: the members have no entry and no metadata that can be compared; start them, let them catch " +
			"up, and compare them again"
	case len(c.Unchecked) > 0 || c.State == 0:
		return "no divergence in what could be compared: " + compared
	}
	return "no divergence: " + compared
}

func raftCompareText(c *raftdump.Comparison, w io.Writer) error {
	t := &output.Table{
		To: w, Headers: []string{"member", "node", "term", "committed", "entries", "snapshot", "recovery epoch"},
	}
	for _, m := range c.Members {
		t.Row(m.Path, fmt.Sprint(m.Node), fmt.Sprint(m.Term), fmt.Sprint(m.Commit),
			fmt.Sprintf("%d-%d", m.First, m.Last), fmt.Sprint(m.Snapshot), fmt.Sprint(m.Epoch))
	}
	if err := t.Flush(); err != nil {
		return err
	}
	output.WriteLines(w, c.Notes)
	d := c.Divergence
	output.PrintEach(w, "not compared: %s", c.Unchecked)
	if d == nil {
		return output.PrintLine(w, "%s", describeAgreement(c))
	}
	where := d.Kind
	if d.Index > 0 {
		where = fmt.Sprintf("%s at index %d", d.Kind, d.Index)
	}
	output.Printf(w, "first divergence: %s\n", where)
	for i, has := range d.Values {
		if has == "" {
			has = "nothing"
		}
		output.Printf(w, "  %s: %s\n", c.Members[i].Path, has)
	}
	return output.Printf(w, "suspect: %s: %s\n", d.Suspect, d.Explanation)
}
