// Package context implements `chronik context`, which edits the file of named connection settings.
package context

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/cmd/chronik/cli/contexts"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
)

const changesFile usage.Effect = "Changes your contexts file: this command does not contact a cluster."

// Command returns `chronik context` with its subcommands.
func Command(a *output.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "context",
		Short: "Save the connection settings of clusters under names, and switch between them",
		Long: `A context is a name for the address of a cluster and for the files with its credentials. Contexts
are stored in chronik/contexts.yaml in your configuration directory (~/.config on Linux), or in the
file that ` + usage.EnvContextsFile + ` names. That file holds no passwords or keys.

The first of these that is given selects the cluster of a command:

  1.  --context NAME. Other flags override single settings of the context.
  2.  --bootstrap, or a --command-config file with bootstrap.servers. No context applies.
  3.  ` + usage.EnvContext + `, or an address in ` + usage.EnvBootstrap + ` or in the file
      ` + usage.EnvCommandConfig + `. A context and an address together are an error.
  4.  The current context, which 'chronik context use' sets.
  5.  127.0.0.1:9092.

A read-only context also guards its cluster if an address selects that cluster.`,
		Example: `  chronik context set prod --bootstrap db1:9093 --command-config prod.properties
  chronik context use prod
  chronik topic list --context staging`,
		GroupID: usage.GroupAdminister,
	}
	return usage.CommandGroup(cmd, newListCommand(a), newCurrentCommand(a), newSetCommand(a), newUseCommand(a),
		newDeleteCommand(a))
}

// contextRow is one context in the output of `context list` and `context current`.
type contextRow struct {
	Name    string `json:"name"`
	Current bool   `json:"current"` // commands without connection flags use it
	contexts.Settings
}

type contextTotals struct {
	Contexts int    `json:"contexts"`
	File     string `json:"file"`
}

func newListCommand(a *output.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the contexts",
		Long:  "List the contexts. A * marks the one that commands use if they have no connection flags.",
		Example: `  chronik context list
  chronik context list -o json`,
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error { return listContexts(a) },
	}
	return usage.Declare(a, cmd, usage.ReadOnly)
}

func listContexts(a *output.App) error {
	f, err := contexts.LoadFile()
	if err != nil {
		return err
	}
	target, _ := contexts.Resolve("", contexts.Settings{}) // warnIfOverridden reports the error
	p := a.NewPrinter("context-list", &output.Tabular[contextRow, contextTotals]{
		Headers: []string{"", "context", "bootstrap", "command config", "admin", "access"},
		Row: func(c contextRow) []string {
			mark := ""
			if c.Current {
				mark = "*"
			}
			access := "read-write"
			if c.ReadOnly {
				access = "read-only"
			}
			return []string{
				mark, c.Name, output.OrDash(c.Bootstrap), output.OrDash(c.CommandConfig), output.OrDash(c.Admin),
				access,
			}
		},
		End: func(sum contextTotals, w io.Writer) error {
			return output.PrintLine(w, "%s in %s", humanize.Count(sum.Contexts, "context"), output.OrDash(sum.File))
		},
	})
	for _, name := range f.Names() {
		s := f.Contexts[name]
		s.Bootstrap = s.BootstrapAddress()
		p.Add(contextRow{name, name == target.Context, s})
	}
	if err := p.Close(contextTotals{len(f.Contexts), f.Path}); err != nil {
		return err
	}
	warnIfOverridden(a, f.Current)
	return nil
}

// warnIfOverridden warns if commands in this environment do not use the current context.
func warnIfOverridden(a *output.App, current string) {
	target, err := contexts.Resolve("", contexts.Settings{})
	switch {
	case err != nil:
		fmt.Fprintf(a.Err, "warning: %v\n", err)
	case current != "" && target.Context != current:
		variable := usage.EnvContext
		if target.Context == "" {
			variable = target.AddressVariable()
		}
		fmt.Fprintf(a.Err, "warning: %s is set, and takes precedence over the current context %s\n", variable, current)
	}
}

func newCurrentCommand(a *output.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "current",
		Short: "Print the name of the context that commands use",
		Long: "Print the name of the context that commands use in this environment if they have no connection " +
			"flags. If they use none, the exit code is 12.",
		Example: `  chronik context current`,
		Args:    cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			target, err := contexts.Resolve("", contexts.Settings{})
			if err != nil {
				return err
			}
			if target.Context == "" {
				why := "select one with 'chronik context use NAME'"
				if variable := target.AddressVariable(); variable != "" {
					why = variable + " selects the cluster"
				}
				return exit.Errorf(exit.NotFound, "no context is in use; %s", why)
			}
			return output.PrintDocument(a, "context-current", contextRow{target.Context, true, target.Settings},
				func(c contextRow, w io.Writer) error {
					return output.PrintLine(w, "%s", c.Name)
				})
		},
	}
	return usage.Declare(a, cmd, usage.ReadOnly)
}

func newUseCommand(a *output.App) *cobra.Command {
	var none, dryRun bool
	cmd := &cobra.Command{
		Use:   "use (NAME | --none)",
		Short: "Set the current context",
		Long: "Set the current context, which commands in all your shells use unless a flag or the environment " +
			"selects a cluster. To switch only one shell, set " + usage.EnvContext + " instead.",
		Example: `  chronik context use prod
  chronik context use --none`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: remote.FirstArgOnly(contexts.CompleteNames),
		RunE: func(_ *cobra.Command, args []string) error {
			if none == (len(args) == 1) {
				return usage.Errorf("give either the name of a context or --none")
			}
			f, err := contexts.LoadFile()
			if err != nil {
				return err
			}
			f.Current = ""
			verb := "is"
			if dryRun {
				verb = "would be"
			}
			result := "there " + verb + " no current context"
			if !none {
				s, err := f.Lookup(args[0])
				if err != nil {
					return err
				}
				f.Current = args[0]
				result = fmt.Sprintf("the current context %s %s (%s)", verb, f.Current,
					output.OrDash(cmp.Or(s.BootstrapAddress(), s.Admin)))
			}
			if err := f.Save(dryRun); err != nil {
				return err
			}
			fmt.Fprintln(a.Out, result)
			if !dryRun {
				warnIfOverridden(a, f.Current)
			}
			return nil
		},
	}
	usage.DryRunFlag(cmd, &dryRun)
	cmd.Flags().BoolVar(&none, "none", false, "use no context, so that commands connect to 127.0.0.1:9092")
	return usage.WithEffect(cmd, changesFile)
}

func newDeleteCommand(a *output.App) *cobra.Command {
	var dryRun bool
	cmd := &cobra.Command{
		Use:   "delete NAME...",
		Short: "Delete contexts",
		Long: "Delete contexts. The files that they refer to stay. After the current context is deleted, there is " +
			"no current context.",
		Example:           `  chronik context delete staging`,
		Args:              cobra.MinimumNArgs(1),
		ValidArgsFunction: contexts.CompleteNames,
		RunE: func(_ *cobra.Command, args []string) error {
			f, err := contexts.LoadFile()
			if err != nil {
				return err
			}
			var report string
			for _, name := range slices.Compact(slices.Sorted(slices.Values(args))) {
				if _, err := f.Lookup(name); err != nil {
					return err
				}
				if dryRun {
					report += "context " + name + " would be deleted\n"
					continue
				}
				delete(f.Contexts, name)
				report += "context " + name + " deleted"
				if f.Current == name {
					f.Current = ""
					report += "; there is no current context"
				}
				if os.Getenv(usage.EnvContext) == name {
					report += "; unset " + usage.EnvContext + ", which still names it"
				}
				report += "\n"
			}
			if err := f.Save(dryRun); err != nil {
				return err
			}
			_, err = io.WriteString(a.Out, report)
			return err
		},
	}
	usage.DryRunFlag(cmd, &dryRun)
	return usage.WithEffect(cmd, changesFile)
}
