// Package definitions implements `chronik cluster export` and `chronik cluster apply`, which keep topics, settings,
// ACLs and quotas in files.
package definitions

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/client/definitions"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
)

type exportOptions struct {
	remote.ClientOptions
	prefixes, sections []string
}

// ExportCommand returns `chronik cluster export`.
func ExportCommand(a *output.App) *cobra.Command {
	o := &exportOptions{}
	cmd := &cobra.Command{
		Use:   "export",
		Short: "Print topics, settings, ACLs and quotas as YAML",
		Long: `Print the topics, the cluster-wide settings, the ACLs and the quotas of a cluster as a YAML file,
which 'chronik cluster apply' reads. The file has no records, users, secrets or internal topics, and
only the topics that you may describe. The same definitions always give the same text.

--prefix selects topics by their name, ACLs by the name of their topic, group or transactional ID,
and quotas by their user, or by their client ID if they have no user.`,
		Example: `  chronik cluster export >cluster.yaml
  chronik cluster export --prefix shop. --only topics,acls >shop.yaml`,
		Args:              cobra.NoArgs,
		RunE:              func(cmd *cobra.Command, _ []string) error { return o.run(a, cmd) },
		ValidArgsFunction: cobra.NoFileCompletions,
	}
	f := cmd.Flags()
	f.StringArrayVar(&o.prefixes, "prefix", nil, "export only what has a name that begins with `PREFIX`; repeatable")
	f.StringSliceVar(&o.sections, "only", nil,
		"export only these `SECTIONS`: "+strings.Join(definitions.Sections, ", "))
	usage.CompleteFlag(cmd, "prefix", cobra.NoFileCompletions)
	usage.CompleteValues(cmd, "only", definitions.Sections...)
	return o.Declare(a, cmd, usage.ReadOnly)
}

// checkPrefixes rejects what an unset shell variable leaves, and a pattern, which would silently match nothing.
func checkPrefixes(flag string, prefixes []string) error {
	for _, prefix := range prefixes {
		if prefix == "" || strings.ContainsAny(prefix, "*, ") {
			return usage.Errorf("%s %q is not the beginning of a name, such as shop.; repeat the flag for several",
				flag, prefix)
		}
	}
	return nil
}

func (o *exportOptions) run(a *output.App, cmd *cobra.Command) error {
	if err := checkPrefixes("--prefix", o.prefixes); err != nil {
		return err
	}
	if cmd.Flags().Changed("only") && len(o.sections) == 0 {
		return usage.Errorf("--only is empty; give it a value, or omit it")
	}
	for _, section := range o.sections {
		if err := usage.CheckOneOf("--only", section, definitions.Sections...); err != nil {
			return err
		}
	}
	if len(o.prefixes) > 0 && slices.Contains(o.sections, definitions.ClusterSettings) {
		return usage.Errorf("no prefix selects %s; export them without --prefix", definitions.ClusterSettings)
	}
	s, err := o.Connect(cmd.Context())
	if err != nil {
		return err
	}
	defer s.Close()
	set, omitted, err := definitions.Export(s, o.prefixes, o.sections)
	if err != nil {
		return err
	}
	if len(o.sections) == 0 || slices.Contains(o.sections, definitions.Topics) {
		remote.WarnAboutUnlistedTopics(a, s)
	}
	for _, line := range omitted {
		a.Warn(line)
	}
	if a.Format == output.FormatTable {
		return set.Document().WriteYAML(a.Out) // a file is not wrapped, however narrow the terminal is
	}
	return output.PrintDocument(a, "cluster-export", set.Document(), (*definitions.Document).WriteYAML)
}
