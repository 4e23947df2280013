package config

import (
	"os"
	"slices"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/embed/preflight"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
)

// shownKey is one setting in the output of `config show`.
type shownKey struct {
	Key    string  `json:"key"`
	Value  *string `json:"value"`  // null if unset
	Origin string  `json:"origin"` // default, file, env or flag
	Where  string  `json:"where,omitempty"`
	// IsAutomatic means that the key is unset, and that the running node chooses its value.
	IsAutomatic bool `json:"automatic,omitempty"`
}

func (k shownKey) valueText() string {
	if k.IsAutomatic {
		return "(automatic)"
	}
	return kafkatext.OrEmpty(k.Value)
}

// shownTotals is the summary of `config show`.
type shownTotals struct {
	Settings int `json:"settings"`
}

// newShowCommand returns the command `chronik config show`.
func newShowCommand(a *output.App) *cobra.Command {
	o := &usage.NodeFlags{}
	var origin, all bool
	cmd := &cobra.Command{
		Use:   "show",
		Short: "Show the settings that 'chronik serve' would start with",
		Long: `Show the settings that 'chronik serve' would start with, given the same flags, environment and
properties files. Only settings that were set explicitly are listed, unless you pass --all. --origin
adds the flag, environment variable or line of a file that each value comes from. A default that depends
on the cluster, the machine or the topic is shown as (automatic).

If the data directory is readable, the command also compares the settings with those of its last start.
It exits with 7 if the node would refuse them, and warns if the node may put deletions on hold.

This command does not contact or start a node. To see the settings of a running node, use 'chronik
config describe broker ID'.`,
		Example: `  chronik config show --origin
  chronik config show --all --set num.partitions=6 -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg, err := o.ResolveConfig(cmd, os.Environ())
			if err != nil {
				return err
			}
			var checked preflight.Report
			checked.CheckSafeguards(a.Host.FS, cfg, cfg.DataDir())
			output.WriteLines(a.Err, slices.Concat(cfg.Warnings(), cfg.Overrides(), checked.Holds))
			if err := showConfig(a, cfg, origin, all); err != nil || len(checked.Obstacles) == 0 {
				return err
			}
			return checked.Obstacles[0].Err
		},
	}
	o.AddFlags(cmd)
	cmd.Flags().BoolVar(&origin, "origin", false, "show where each value comes from")
	cmd.Flags().BoolVar(&all, "all", false, "include settings that have their default value")
	return usage.Declare(a, cmd, usage.ReadOnly)
}

func showConfig(a *output.App, cfg *config.Config, origin, all bool) error {
	rows := &output.Tabular[shownKey, shownTotals]{
		Headers: []string{"key", "value"},
		Row:     func(k shownKey) []string { return []string{k.Key, k.valueText()} },
		Empty:   "nothing is set: all settings have their default values; --all lists them",
	}
	if origin {
		rows.Headers = append(rows.Headers, "origin", "where")
		rows.Row = func(k shownKey) []string { return []string{k.Key, k.valueText(), k.Origin, k.Where} }
	}
	p := a.NewPrinter("config-show", rows)
	var sum shownTotals
	for _, k := range config.BrokerKeys() {
		value, from, where, _ := cfg.Origin(k.Name)
		if from == config.Default && !all {
			continue
		}
		line := shownKey{Key: k.Name, Origin: from.String(), Where: where}
		line.IsAutomatic = from == config.Default && k.IsAdaptive
		if from != config.Default || (!k.NoDefault && !k.IsAdaptive) {
			line.Value = &value
		}
		p.Add(line)
		sum.Settings++
	}
	for _, key := range cfg.ScopedKeys() {
		value, from, where, _ := cfg.Origin(key)
		p.Add(shownKey{Key: key, Value: &value, Origin: from.String(), Where: where})
		sum.Settings++
	}
	return p.Close(sum)
}
