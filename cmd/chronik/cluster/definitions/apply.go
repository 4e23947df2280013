package definitions

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/client/definitions"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
)

type applyOptions struct {
	remote.ClientOptions
	prune      []string
	apply, yes bool
}

// ApplyCommand returns `chronik cluster apply`.
func ApplyCommand(a *output.App) *cobra.Command {
	o := &applyOptions{}
	cmd := &cobra.Command{
		Use:   "apply FILE...",
		Short: "Compare a cluster with YAML files, and make it match them",
		Long: `Compare the topics, settings, ACLs and quotas in YAML files with a cluster, and print a plan. The
exit code is 0 if the cluster matches, and 16 if it differs. 'chronik cluster export' writes such a file.
A directory stands for the YAML and JSON definitions below it, and - for stdin.

The plan states which records a shorter retention deletes, which keys move to new partitions, and
what each principal gains and loses. --apply asks for confirmation if records are deleted, keys move,
the removal of an ACL widens access, or you or a connected client lose access; without a terminal,
pass --yes. Apache Kafka does not list its clients, so any loss of access counts there. If the command
is interrupted, the same command makes the remaining changes.

What the files do not have is left alone. --prune removes it within a prefix, which selects as in
'chronik cluster export': topics, their settings, ACLs and quotas, if some file has that section. It
spares the topics that applications create, such as changelogs, and what a file lists under keep.`,
		Example: `  chronik cluster apply shop.yaml
  chronik cluster apply shop.yaml --prune shop. --apply`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return o.run(a, cmd, args) },
	}
	f := cmd.Flags()
	f.StringArrayVar(&o.prune, "prune", nil,
		"delete what the files do not have, if its name begins with `PREFIX`; repeatable")
	f.BoolVar(&o.yes, "yes", false, "with --apply, accept the consequences without a prompt")
	usage.ApplyFlags(cmd, &o.apply, "make the changes")
	usage.CompleteFlag(cmd, "prune", cobra.NoFileCompletions)
	return o.Declare(a, cmd, usage.ChangesClusterOnApply)
}

// result is the document of the command.
type result struct {
	Drift   bool `json:"drift"` // before any change
	Applied bool `json:"applied"`
	*definitions.Plan
}

func (o *applyOptions) run(a *output.App, cmd *cobra.Command, files []string) error {
	if err := checkPrefixes("--prune", o.prune); err != nil {
		return err
	}
	if o.yes && !o.apply {
		return usage.Errorf("--yes has no effect without --apply")
	}
	var reader definitions.Reader
	wanted, err := reader.Read(a.Host.FS, a.In, files)
	if err != nil {
		return err
	}
	s, err := o.Connect(cmd.Context())
	if err != nil {
		return err
	}
	defer s.Close()
	plan, err := definitions.NewPlan(s, wanted, definitions.Options{Prune: o.prune, WillApply: o.apply})
	if err != nil {
		return err
	}
	if len(o.prune) > 0 {
		remote.WarnAboutUnlistedTopics(a, s)
	}
	r := result{Drift: plan.HasDrift(), Plan: plan}
	if a.Format == output.FormatTable {
		if err := output.WriteLines(a.Out, describePlan(plan)); err != nil {
			return err
		}
	}
	failure := o.carryOut(a, &r)
	return errors.Join(failure, output.PrintDocument(a, "cluster-apply", r, func(r result, w io.Writer) error {
		switch {
		case !r.Drift:
			return output.PrintLine(w, "The cluster matches the files.")
		case r.Applied && failure != nil:
			return output.WriteLines(w, plan.DescribeChanges(true))
		case r.Applied:
			return output.PrintLine(w, "Made %s.", humanize.Count(len(plan.Changes), "change"))
		case !o.apply && len(plan.Conflicts) == 0:
			return output.WriteUnchanged(w, usage.Invocation(cmd, "apply").Switch("--apply"))
		}
		return nil
	}))
}

// carryOut applies the plan if the flags and the operator allow it, and returns the error of the command.
func (o *applyOptions) carryOut(a *output.App, r *result) error {
	switch {
	case !r.Drift:
		return nil
	case !o.apply:
		return exit.Errorf(exit.Drift, "the cluster differs from the files in %s",
			humanize.Count(len(r.Changes)+len(r.Conflicts), "point"))
	case len(r.Conflicts) > 0:
		return exit.Refusedf("the plan has %s, so nothing was changed", humanize.Count(len(r.Conflicts), "conflict"))
	}
	if n := r.CountHarmful(); n > 0 && !o.yes {
		if a.Format != output.FormatTable && a.CanAsk() {
			output.WriteLines(a.Err, describePlan(r.Plan))
		}
		question := fmt.Sprintf("the plan has %s for records or access", humanize.Count(n, "consequence"))
		if err := a.ConfirmChange(false, question); err != nil {
			return err
		}
	}
	r.Applied = true
	if err := r.Apply(); err != nil {
		return errors.Join(err, errors.New("the plan is not complete; the same command makes the remaining changes"))
	}
	return nil
}

func describePlan(p *definitions.Plan) []string {
	lines := p.DescribeChanges(false)
	for _, text := range p.Conflicts {
		lines = append(lines, "conflict: "+text)
	}
	for _, c := range p.Consequences {
		if c.IsHarmful {
			lines = append(lines, "consequence: "+c.Text)
		} else {
			lines = append(lines, "note: "+c.Text)
		}
	}
	for _, text := range p.Notes {
		lines = append(lines, "note: "+text)
	}
	return lines
}
