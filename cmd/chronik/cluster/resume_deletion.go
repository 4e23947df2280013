package cluster

import (
	"cmp"
	"io"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/client/dataloss"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
)

// resumption is the output of `cluster resume-deletion`.
type resumption struct {
	OnHold  bool              `json:"on_hold"` // after the command
	Resumed bool              `json:"resumed"`
	Reason  string            `json:"reason,omitempty"`
	Deletes *dataloss.Overdue `json:"deletes,omitempty"`
	Next    advice.Step       `json:"next,omitzero"`

	UnknownHistory string `json:"history_doubt,omitempty"`
}

func newResumeDeletionCommand(a *output.App) *cobra.Command {
	o := &remote.ClientOptions{}
	var apply bool
	cmd := &cobra.Command{
		Use:   "resume-deletion",
		Short: "End the hold on deletions",
		Long: `A recovery that may have lost metadata can bring back older settings, such as a shorter retention.
It therefore puts retention, compaction and every other expiry on hold in the whole cluster. So does
a node that starts without its backup, or with a shorter retention that would delete records at once.

Without --apply, this command shows what the current settings would delete: the records of each
topic, the setting that deletes them, and the groups that have not read them. Correct the settings
with 'chronik config set', and then end the hold with --apply.

The command needs ALTER on the cluster. It lists only the topics and groups that you may describe.`,
		Example: `  chronik cluster resume-deletion
  chronik cluster resume-deletion --apply`,
		Args: cobra.NoArgs,
		RunE: o.WithSession(func(s *session.Session, _ []string) error {
			r, err := resumeDeletion(s, apply)
			if err != nil {
				return err
			}
			return output.PrintDocument(a, "cluster-resume-deletion", r, (*resumption).write)
		}),
		ValidArgsFunction: cobra.NoFileCompletions,
	}
	usage.ApplyFlags(cmd, &apply, "end the hold; without it, nothing changes")
	return o.Declare(a, cmd, usage.ChangesClusterOnApply)
}

func resumeDeletion(s *session.Session, apply bool) (*resumption, error) {
	var hold operation.DeletionHold
	err := s.Operate("read the hold on deletions", session.AnyNode, operation.ResumeDeletion, false, struct{}{}, &hold)
	if err != nil || hold.Reason == "" {
		return &resumption{}, err
	}
	r := &resumption{OnHold: !apply, Resumed: apply, Reason: hold.Reason, Deletes: dataloss.AssessOverdue(s)}
	if !apply {
		r.Next = s.Advice.Command("cluster resume-deletion").Switch("--apply")
		r.UnknownHistory = hold.UnknownHistory
		if r.UnknownHistory != "" {
			r.Next = s.Advice.Command("archive take-over")
		}
		return r, nil
	}
	// The assessment may have used up the timeout on a node that does not respond.
	s.RenewTimeout()
	return r, s.Operate("end the hold on deletions", session.AnyNode, operation.ResumeDeletion, true, struct{}{}, &hold)
}

func (r *resumption) write(w io.Writer) error {
	if r.Deletes == nil {
		return output.WriteLines(w, []string{"Deletions are not on hold."})
	}
	lines := []string{"Deletions are on hold: " + advice.Escape(r.Reason), "The current settings would delete:"}
	if r.Resumed {
		lines = []string{"The hold on deletions has ended.", "The current settings delete:"}
	}
	for _, line := range r.Deletes.Lines() {
		lines = append(lines, "  "+line)
	}
	lines = append(lines, "Idle producers, idle transactional IDs and old points of an archive also expire without the hold.")
	if r.UnknownHistory != "" {
		lines = append(lines, "Warning: "+advice.Escape(r.UnknownHistory)+".",
			"Without the hold, they may skip those records. Take the archive over first, unless it is permanently lost.")
	}
	if r.OnHold {
		lines = append(lines, "Nothing was changed. Correct any wrong setting before you end the hold.")
		return cmp.Or(output.WriteLines(w, lines), output.WriteNext(w, r.Next))
	}
	return output.WriteLines(w, lines)
}
