package config

import (
	"strconv"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/client/settings"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
)

// override is one row of `config list`.
type override struct {
	Entity string `json:"entity"` // topic, broker or cluster
	Name   string `json:"name"`   // topic name or broker ID; empty for the cluster
	settings.Entry
}

func newListCommand(a *output.App) *cobra.Command {
	o := &remote.ClientOptions{}
	var start, internal bool
	cmd := &cobra.Command{
		Use:   "list [topic | broker | cluster]",
		Short: "List the overridden settings of all topics and brokers",
		Long: `List the dynamic settings of topics, of individual brokers and of the cluster: those that were set
while the cluster was running. --start adds the brokers' static configuration, and --internal adds
internal topics.`,
		Example: `  chronik config list
  chronik config list topic -o ndjson`,
		Args:      cobra.MatchAll(cobra.MaximumNArgs(1), cobra.OnlyValidArgs),
		ValidArgs: []cobra.Completion{"topic", "broker", "cluster"},
		RunE: o.WithSession(func(s *session.Session, args []string) error {
			only := ""
			if len(args) > 0 {
				only = args[0]
			}
			all, err := listOverrides(s, only, start, internal)
			if err != nil {
				return err
			}
			if only == "" || only == "topic" {
				remote.WarnAboutUnlistedTopics(a, s)
			}
			return printOverrides(a, all)
		}),
	}
	cmd.Flags().BoolVar(&internal, "internal", false, "include internal topics")
	cmd.Flags().BoolVar(&start, "start", false, "include the brokers' static configuration (file, environment, flags)")
	return o.Declare(a, cmd, usage.ReadOnly)
}

// listOverrides returns the overridden settings of all targets of one entity type, or of all types if only is empty.
func listOverrides(s *session.Session, only string, start, internal bool) ([]override, error) {
	meta, err := s.Admin.Metadata(s.Ctx)
	if err != nil {
		return nil, s.RequestError("list topics and brokers", err)
	}
	targets := []settings.Target{{Kind: settings.Broker}}
	for _, b := range meta.Brokers {
		targets = append(targets, settings.Target{Kind: settings.Broker, Name: strconv.Itoa(int(b.NodeID))})
	}
	if !internal {
		meta.Topics.FilterInternal()
	}
	for _, t := range meta.Topics.Sorted() {
		targets = append(targets, settings.Target{Kind: settings.Topic, Name: t.Topic})
	}
	all, err := settings.DescribeAll(s, targets)
	if err != nil {
		return nil, err
	}
	var owned []override
	for _, t := range targets {
		entity := t.Entity()
		if only != "" && only != entity {
			continue
		}
		for _, c := range all[t] {
			if c.Source == entity || (start && entity == "broker" && c.Source == "start") {
				owned = append(owned, override{Entity: entity, Name: t.Name, Entry: c})
			}
		}
	}
	return owned, nil
}

func printOverrides(a *output.App, all []override) error {
	p := a.NewPrinter("config-list", &output.Tabular[override, settings.Totals]{
		Headers: []string{"entity", "name", "key", "value", "source"},
		Row: func(c override) []string {
			return []string{c.Entity, output.OrDash(c.Name), c.Key, c.ValueText(), c.Source}
		},
		Empty: "no overrides: the defaults and the brokers' static configuration are in effect",
	})
	for _, c := range all {
		p.Add(c)
	}
	return p.Close(settings.Totals{Settings: len(all)})
}
