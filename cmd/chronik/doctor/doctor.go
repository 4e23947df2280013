// Package doctor implements `chronik doctor`, which diagnoses directories, clusters and server logs.
package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/client/health"
	"chronik.dev/chronik/cmd/chronik/cli/inspect"
	"chronik.dev/chronik/cmd/chronik/cli/localnode"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/cmd/chronik/doctor/bundle"
	"chronik.dev/chronik/internal/units"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/repair"
	"chronik.dev/chronik/walinspect"
	"chronik.dev/chronik/walinspect/doctor"
)

// ClusterDoctor is the part of `doctor` that examines a running cluster.
type ClusterDoctor interface {
	// AddFlags adds the flags that select a cluster.
	AddFlags(cmd *cobra.Command)
	// Run prints the status of the cluster and the warnings.
	Run(ctx context.Context) error
	// StatusOf returns the status of the cluster with the given ID, whose node advertises the addresses.
	StatusOf(ctx context.Context, clusterID string, addresses []string) (*health.Status, error)
	// UseNode lets StatusOf use the admin endpoint, the CAs and the token of a node of this host.
	UseNode(n *localnode.Node)
	// Collect adds what the cluster reports to a bundle.
	Collect(ctx context.Context, b *bundle.Bundle) error
}

type doctorOptions struct {
	inspect.Options
	deep                  bool
	config, since, bundle string
	owner, log            string
	cluster               ClusterDoctor
	clusterFlags          []string // the names of the flags that cluster has added
	isNodeDown            bool     // the target is the directory of this host's node, which does not respond
}

const doctorHelp = `With the data directory of a stopped node, or those of all nodes, print the causes, the loss and the
next step. That is 'chronik recover' if files need a repair. A member of a cluster usually only needs
to be started. For a node on another machine, give the file that 'chronik recover collect' writes.

For Apache Kafka, give --config with the node's server.properties, or all its directories. doctor says
whether Kafka starts with them, exits with which error, or hides or truncates records, and what it
could not check. With --config, it also reads the ZooKeeper that zookeeper.connect names.

With Kafka's server log as PATH, or - for standard input, explain the error of its last start. --log
ranks the causes in the log together with those in the node's files.

With --live, doctor also asks the node that runs on PATH for the problems of its cluster, such as a
hanging transaction. The connection flags give the credentials for that. Without them, a secured node
is asked through its admin endpoint, if it is the node of this host or --config has its settings.

Without PATH, print the status of the running cluster, and then warn of nodes that cannot be stopped,
groups that will lose unread records within a day, and certificates that expire soon. The
exit code is that of 'chronik cluster status'; warnings do not change it.

--since prints a timeline instead, from the Raft log, the audit log, the incident log, the repairs and
the WAL. Give it the data directories of several nodes to merge their timelines, or none for the
node of this host.

--bundle writes a ZIP file to share, with the findings, the list of files, the timeline and the
settings. From a running cluster it collects the status, settings, log messages, metrics and
goroutines; with PATH, it does so only if a flag selects a cluster. It holds no records and no secrets.

Exit codes with PATH:
  0   the node or the cluster can start, and no file shows a loss
  1   the files are intact, but something else keeps the node from starting; with --live: the node
      has a critical problem or Kafka is broken
  3   corruption; for Apache Kafka, also anything else that stops it or hides records
  4   only an interrupted write ("torn")
  5   the node or Apache Kafka is running (use --live)
  6   I/O error
  10  ambiguous ("undecided") damage; for Apache Kafka, also a cause that remains unknown
  13  permission denied
  15  unknown format version`

// Command returns `chronik doctor`, which asks cluster about running nodes.
func Command(a *output.App, cluster ClusterDoctor) *cobra.Command {
	o := &doctorOptions{Options: inspect.Options{FS: a.Host.FS}, cluster: cluster}
	cmd := &cobra.Command{
		Use:   "doctor [PATH...]",
		Short: "Diagnose a data directory, or a stopped or running cluster",
		Long:  doctorHelp,
		Example: `  chronik doctor ./chronik-data
  chronik doctor node1/data node2/data node3/data
  chronik doctor --deep -o json ./chronik-data
  chronik doctor --config /etc/chronik/server.properties /var/lib/chronik
  chronik doctor --config /opt/kafka/config/server.properties
  chronik doctor --log server.log /var/lib/kafka/data
  kubectl logs --previous kafka-0 | chronik doctor -
  chronik doctor --bootstrap db1.example.org:9092
  chronik doctor node1/data node2/data --since 1h
  chronik doctor ./chronik-data --bundle report.zip`,
		GroupID: usage.GroupTrouble,
		Args:    o.checkArgs,
		RunE: func(cmd *cobra.Command, paths []string) error {
			if logs, others := o.splitLogPaths(paths); len(logs) > 0 {
				return o.runOnServerLog(cmd.Context(), a, logs[0], others)
			}
			if d := findLostData(o.FS, paths); d != nil && o.bundle+o.since == "" {
				d.StateConsequence()
				return cmp.Or(output.PrintDocument(a, "doctor", *d, liveDiagnosis.writeText), d.err())
			}
			if o.selectsKafka(paths) {
				return o.runOnKafka(cmd.Context(), a, paths, nil)
			}
			if o.config != "" {
				// A file that cannot be read is reported as a part of the diagnosis.
				var err error
				if o.Settings, err = config.ReadNodeFiles(vfs.OS, o.config); err != nil && o.since != "" {
					return fmt.Errorf("cannot read --config: %w", err)
				}
			}
			switch {
			case o.bundle != "":
				return o.writeBundle(cmd, a, paths)
			case o.since != "":
				return o.printTimeline(a, paths)
			case len(paths) == 0:
				return o.runWithoutPaths(cmd.Context(), a)
			case selectsStoppedCluster(a.Host.FS, paths):
				return o.runOnStoppedCluster(cmd.Context(), a, paths)
			}
			err := o.WithTarget(a, paths[0], func(target *walinspect.Target, bar *output.Progress) error {
				return o.run(cmd.Context(), a, target, bar)
			})
			if errors.Is(err, vfs.ErrLocked) {
				return o.explainLock(cmd.Context(), a, paths[0], err)
			}
			return err
		},
	}
	cluster.AddFlags(cmd)
	cmd.Flags().VisitAll(func(f *pflag.Flag) { o.clusterFlags = append(o.clusterFlags, f.Name) })
	o.AddFlags(cmd)
	inspect.AddArchiveFlags(cmd, &o.Archive)
	cmd.Flags().BoolVar(&o.deep, "deep", false, "decode every record and check every index, like 'wal verify --deep'")
	cmd.Flags().StringVar(&o.config, "config", "",
		"the node's properties `FILE`; its certificates or Kafka's directories are checked, and suggested commands use it")
	cmd.Flags().StringVar(&o.owner, "owner", "",
		"for Apache Kafka: the `USER` that runs it, by name or ID (default: the owner of most files)")
	cmd.Flags().StringVar(&o.log, "log", "", "for Apache Kafka: its server log, as a `FILE` or - for standard input")
	cmd.Flags().StringVar(&o.since, "since", "", "print what happened since `TIME`: "+units.TimeUsage)
	cmd.Flags().StringVar(&o.bundle, "bundle", "", "write a report to share to the ZIP `FILE`, which must not exist")
	return usage.Declare(a, cmd, usage.ReadOnly)
}

// checkArgs rejects the combinations of paths and flags in which one of them would have no effect.
func (o *doctorOptions) checkArgs(cmd *cobra.Command, paths []string) error {
	if logs, others := o.splitLogPaths(paths); len(logs) > 0 || cmd.Flags().Changed("log") {
		return o.checkLogArgs(cmd, logs, others)
	}
	pathFlag := usage.FirstGiven(cmd, "deep", "config", "live", "format", "archive", "key-file")
	nodeFlag := usage.FirstGiven(cmd, "config", "live", "format")
	clusterFlag := usage.FirstGiven(cmd, o.clusterFlags...)
	_, validTime := units.ParseTime(o.since, time.Now())
	isKafka := o.selectsKafka(paths)
	switch {
	case cmd.Flags().Changed("since") && !validTime:
		return usage.Errorf("--since %q is not %s", o.since, units.TimeUsage)
	case cmd.Flags().Changed("bundle") && o.bundle == "":
		return usage.Errorf("--bundle needs the name of a file, for example report.zip")
	case isKafka && clusterFlag != "" && !o.Live:
		return usage.Errorf("--%s is for a running cluster; omit either it or the node's files", clusterFlag)
	case o.Archive != (repair.ArchiveFlags{}) && (isKafka || o.since+o.bundle != ""):
		return usage.Errorf("--archive and --key-file are only for the diagnosis of chronik's data directories")
	case isKafka:
	case o.owner != "":
		return usage.Errorf("--owner is only for the log directories of Apache Kafka")
	case len(paths) == 0 && pathFlag != "":
		return usage.Errorf("--%s needs the PATH of a data directory", pathFlag)
	case len(paths) == 0 && o.since != "" && (clusterFlag != "" || o.bundle != ""):
		return usage.Errorf("--since needs the PATH of a data directory")
	case len(paths) > 1 && o.config != "":
		return usage.Errorf("--config describes one node; specify only one PATH with it")
	case o.bundle != "":
	case selectsStoppedCluster(o.FS, paths) && o.since == "" && nodeFlag != "":
		return usage.Errorf("--%s is for one directory; omit it to diagnose a stopped cluster", nodeFlag)
	case len(paths) > 0 && clusterFlag != "" && (!o.Live || o.since != ""):
		return usage.Errorf("--%s is for a running cluster; omit either it or PATH", clusterFlag)
	case o.since != "" && o.deep:
		return usage.Errorf("--deep has no effect on the timeline; omit either it or --since")
	}
	return nil
}

func (o *doctorOptions) run(
	ctx context.Context, a *output.App, target *walinspect.Target, bar *output.Progress,
) error {
	d, err := doctor.Diagnose(target, inspect.LevelOf(false, o.deep))
	bar.Clear()
	if err != nil && !errors.Is(err, walinspect.ErrNodeStarted) {
		return fmt.Errorf("cannot examine %s: %w", target.Path, err)
	}
	result := o.addClusterProblems(ctx, a.Host, target, d)
	result.addVolume(o.FS, target.Path)
	result.LossReport = cmp.Or(result.LossReport, o.preview().CompleteNode(ctx, &result.Diagnosis))
	var startup startupCheck
	if target.Kind == walinspect.DataDir || o.config != "" {
		startup = o.checkStartup(a.Host, &result.Diagnosis)
		startup.addTo(&result.Diagnosis, target.DoctorCommand())
	}
	result.StateConsequence()
	if o.isNodeDown {
		stateNodeIsDown(&result.Diagnosis)
	}
	if printErr := output.PrintDocument(a, "doctor", result, liveDiagnosis.writeText); printErr != nil {
		return printErr
	}
	if what, next := vfs.FileSystemWarning(target.Path); what != "" {
		output.Printf(a.Err, "note: %s; %s\n", what, next)
	}
	if err != nil {
		return inspect.NodeStartedError(target.Path, "", err)
	}
	return cmp.Or(result.err(), startup.failure)
}

func (o *doctorOptions) preview() inspect.RecoveryPreview {
	return inspect.NewPreview(&o.Options, inspect.LevelOf(false, o.deep))
}
