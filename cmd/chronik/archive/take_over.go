package archive

import (
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
)

func newTakeOverCommand(a *output.App) *cobra.Command {
	o := &struct {
		remote.ClientOptions
		apply bool
		operation.TakeOverArguments
	}{}
	cmd := &cobra.Command{
		Use:   "take-over",
		Short: "Make a cluster continue an archive that it has stopped writing",
		Long: `A cluster stops archiving when the store has a manifest that the cluster did not write, or lacks the
one that it wrote last. That happens to a copy of a cluster, to a cluster that was rolled back to a
disk snapshot, and after chronik.archive.url has changed. It also stops when a new active controller
finds one of the newest manifests damaged.

This command makes the cluster continue after the newest usable manifest in the store, or begin a new
archive if the store is empty. All partitions are uploaded again, unless the archive ends with this
cluster's own newest manifest, as after a move. Older points stay until they leave the window, except
those from a damaged manifest on. Any other cluster that writes to the archive stops doing so. Its
archived offsets are safe while it runs, and for one window after that.

Tiered and undeleted records exist only in the archive. If the store lacks any, the command lists them
and needs --accept-loss. An object that is offline or needs another key stops the command. To move an
archive, copy all of its objects instead. After a rollback, the command also lists the later records
of all topics. To keep those, restore the archive instead.

Without --apply, the command only describes the archive. It needs ALTER on the cluster.`,
		Example: `  chronik archive take-over
  chronik archive take-over --apply`,
		Args: cobra.NoArgs,
		RunE: o.WithSession(func(s *session.Session, _ []string) error {
			var r operation.TakeOverResult
			run := func(apply bool) error {
				s.RenewTimeout()
				defer remote.ShowPlanProgress(a, s)()
				return s.Operate("take the archive over", session.AnyNode, operation.TakeOver, apply,
					o.TakeOverArguments, &r)
			}
			accept := s.Advice.Command("archive take-over").Switch("--apply")
			err := run(false)
			if err == nil && o.apply && r.Needed {
				err = checkAcceptedLoss(a.Err, r.LostHistory, o.AcceptLoss, accept)
			}
			if err == nil && o.apply {
				err = run(true)
			}
			if err != nil {
				return err
			}
			change := describeTakeOver(r, o.apply)
			err = remote.ReportChanges(a, s, "archive-take-over", "take over", "archive", []session.Change{change})
			if err == nil {
				writeNewer(a.Err, r, s.Advice)
			}
			if err == nil && r.Needed && !o.apply {
				fmt.Fprintf(a.Err, "Archiving has stopped because %s.\nNothing was changed; add --apply.\n", r.Stopped)
				if r.ClusterID != "" {
					fmt.Fprintln(a.Err, "If another cluster serves records from this archive, this one may delete "+
						"those records once the other has been down for the window.")
				}
				writeLosses(a.Err, r.LostHistory, accept)
			}
			return err
		}),
		ValidArgsFunction: cobra.NoFileCompletions,
	}
	usage.ApplyFlags(cmd, &o.apply, "take the archive over; without it, nothing changes")
	cmd.Flags().Int64Var(&o.AcceptLoss, "accept-loss", 0, "discard the `N` archived offsets that the plan lists")
	o.Timeout = session.PlanTimeout
	return o.Declare(a, cmd, usage.ChangesClusterOnApply)
}

func describeTakeOver(r operation.TakeOverResult, applied bool) session.Change {
	c := session.Change{Name: r.URL, Result: "would be taken over"}
	c.Detail = "it has no manifest, so a new archive begins, with any archived offsets that the store has"
	if r.Manifest > 0 {
		age := (time.Duration(r.AgeMS) * time.Millisecond).Round(time.Second)
		c.Detail = fmt.Sprintf("cluster %s wrote its newest manifest, %d, %v ago", r.ClusterID, r.Manifest, age)
		if r.ClusterID == "" {
			c.Detail = "none of its manifests is usable, so a new archive begins"
		}
	}
	if r.KeepsLogs {
		c.Detail += "; no record is uploaded again"
	} else if r.ClusterID != "" {
		c.Detail += "; all partitions are uploaded again"
	}
	if n := r.LostHistory.Offsets(); n > 0 {
		c.Detail += fmt.Sprintf("; %d archived offsets are lost", n)
	}
	if n := r.Newer.Offsets(); n > 0 {
		c.Detail += fmt.Sprintf("; this cluster may lack %s", humanize.Count(n, "backed-up offset"))
	}
	switch {
	case !r.Needed:
		c.Result, c.Detail = "unchanged", "this cluster already writes it"
	case applied:
		c.Result = "taken over"
	}
	return c
}

// writeNewer lists the records that a cluster may lack after a rollback.
func writeNewer(w io.Writer, r operation.TakeOverResult, scope advice.Scope) {
	all := r.Newer.Ranges
	if len(all) == 0 {
		return
	}
	fmt.Fprintln(w, "These were archived after the last manifest that this cluster knows:")
	for _, l := range all[:min(len(all), maxListedLosses)] {
		fmt.Fprintf(w, "  %s\n", advice.Escape(l.String()))
	}
	if len(all) > maxListedLosses {
		fmt.Fprintf(w, "  and %d more ranges\n", len(all)-maxListedLosses)
	}
	restore := operation.RestoreBeside(all[0].Topic, r.LastPoint).In(scope)
	fmt.Fprintf(w, "Point %d keeps them until it leaves the window:\n"+
		"  %s\n", r.LastPoint, restore.Line())
}
