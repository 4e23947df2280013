// Package serve implements `chronik serve`, which runs a node as a process. It merges flags, environment and properties
// files into a configuration, runs the node of package embed, and reports its state to systemd.
//
// SIGTERM stops the process with exit code 0, during startup as well as later. A second signal kills it.
package serve

import (
	"os"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/cmd/chronik/cli/localnode"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/systemd"
)

// Command returns the command `chronik serve`.
func Command(a *output.App) *cobra.Command {
	o, restore := &usage.NodeFlags{}, &restoreFlags{}
	var announcesAsKafka bool
	cmd := &cobra.Command{
		Use:   "serve",
		Short: "Run a node",
		Long: `Run a node: a Kafka-compatible broker. The data directory is created if it does not exist.

Without flags, the node listens on 127.0.0.1:9092 and stores its data in ./chronik-data. When it
starts serving requests, it prints a "ready" line with its addresses to stderr, in plain text at
every --log-level and --log-format. SIGTERM or SIGINT shuts it down gracefully, with exit code 0,
and a second signal kills it. SIGHUP applies chronik.log.level, and logs which other changed settings
need a restart.

Settings come from these sources, in order of precedence:
  1.  Flags.
  2.  Environment variables: CHRONIKD_LISTEN, CHRONIKD_ADMIN_LISTEN, CHRONIKD_PEER_LISTEN,
      CHRONIKD_CONFIG, CHRONIKD_DATA_DIR, CHRONIKD_NODE_ID, and any key in upper case with _ for
      a dot, __ for an underscore and ___ for a hyphen, such as CHRONIKD_NUM_PARTITIONS.
  3.  The variables of Kafka's container images: KAFKA_CFG_*, then KAFKA_*.
  4.  Properties files (--config).
  5.  Defaults.

CHRONIKD_RESTORE, CHRONIKD_RESTORE_AT, CHRONIKD_RESTORE_ACCEPT_LOSS, CHRONIKD_RESTORE_OLD_ACCESS and
CHRONIKD_RESTORE_CONTINUE_ARCHIVE stand for the flags of a restore.

In a value, {hostname} stands for the host name up to its first dot, {ordinal} for the number at its
end, and {ordinal+N} for that number plus N, so that all nodes can share one configuration.

The data directory remembers its settings. A start that would drop authentication or an authorizer is
refused. One that drops the backup, or whose shorter retention would delete records at once, puts
deletions on hold. The setting chronik.accept.dropping accepts such a change beforehand.

A misspelled key is an error, and the message suggests the closest valid key. In a file, an unknown
key that may belong to Apache Kafka or a plug-in, such as one that begins with ssl., is ignored with a warning.`,
		Example: `  chronik serve
  chronik serve --data-dir /tmp/chronik --listen 127.0.0.1:0 --admin-listen 127.0.0.1:0
  chronik serve --set num.partitions=6 --set log.retention.hours=24
  chronik serve --restore /mnt/backup/prod --at 2026-03-01T14:05:00Z`,
		GroupID: usage.GroupRun,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			a.Err = systemd.KeepConnected(a.Err)
			defer func() { reportExit(err) }()
			cfg, err := o.ResolveConfig(cmd, os.Environ())
			if err != nil {
				return err
			}
			restoreOptions, err := restore.options(cmd)
			if err != nil {
				return err
			}
			if cfg.DataDir() == config.New().DataDir() && localnode.HasService(a.Host) {
				output.PrintLine(a.Err, "warning: this node, with its data in %s, is not the service of this host; to "+
					"run that instead, stop this node and run 'sudo systemctl start chronik'", cfg.DataDir())
			}
			err = runProcess(cmd.Context(), a, cfg, restoreOptions, announcesAsKafka, func() (*config.Config, error) {
				return o.ResolveConfig(cmd, os.Environ())
			})
			return addRemedy(err, a.Host.FS, cfg, o.ConfigFiles)
		},
	}
	o.AddFlags(cmd)
	restore.add(cmd)
	cmd.Flags().BoolVar(&announcesAsKafka, "announce-as-kafka", false,
		"when ready, also print the phrases that tools await in the log of Apache Kafka")
	return usage.WithEffect(cmd, usage.ChangesDir)
}
