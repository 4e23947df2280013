package recover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/cmd/chronik/cli/exitcode"
	"chronik.dev/chronik/cmd/chronik/cli/inspect"
	"chronik.dev/chronik/cmd/chronik/cli/localnode"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/planning"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/repair"
	"chronik.dev/chronik/repair/cluster/clusterplan"
	"chronik.dev/chronik/repair/executor"
	kafkadoctor "chronik.dev/chronik/walinspect/kafka/doctor"
)

// recoverer plans and applies the recovery of a cluster.
type recoverer interface {
	Plan(ctx context.Context, choice clusterplan.Choice) (*clusterplan.Plan, error)
	Apply(ctx context.Context, order clusterplan.Order, report func(change func(*clusterplan.Progress))) error
}

const recoverHelp = `Plan the recovery of a node or a cluster. The plan covers damaged files, a lost controller
quorum, unclean elections and hanging transactions. It counts what the replicas and the archive still
have, states the loss by topic and group, and ends with the command that applies it. That command
returns when the cluster serves.

Without DIR, the command works through the running nodes, including those that wait and serve no
clients. Run it on the host of any node. It applies a plan only for a user who can read that node's
data directory. A node that exits instead of waiting must be started with chronik.recovery.wait=true.

With the data directories of the stopped nodes on this machine, it does the same without them. An
empty directory stands for a node that has lost its disk. The nodes finish the plan when they start.

A node is removed only if --lost names it, it does not respond, and no node has written to the
archive for 70 s. If the cluster has two branches, --keep chooses one. If the command or a node is
interrupted, run the same command again.

The subcommands do the recovery of the quorum in steps, with files, for nodes that cannot be started.
They also recover the metadata of Apache Kafka in KRaft mode; see docs/kafka-rescue/kraft.md.

Exit codes:
  0   planned, applied, or nothing to do
  5   a node is running on DIR
  7   no plan is possible yet, or --accept-loss is missing
  8   the cluster has changed since the plan was made
  9   a node is out of disk space
  11  no admin endpoint responds
  13  the user may not apply the plan
  14  the cluster does not serve within --timeout`

// recoverOptions holds the flags of `recover` itself.
type recoverOptions struct {
	app          *output.App
	cmd          *cobra.Command
	running      *runningCluster
	bar          *output.Progress // shows the reading of directories
	clusterFlags []string         // the names of the flags that running has added

	apply, undo string
	acceptLoss  int64
	lost        []int32
	keep        int32
	noStart     bool
	dryRun      bool
	timeout     time.Duration

	config         []string
	archive        repair.ArchiveFlags
	withoutArchive bool
	deep           bool
	verbose        bool
}

// bind makes a group of commands also the command that recovers a cluster.
func (o *recoverOptions) bind(cmd *cobra.Command) *cobra.Command {
	o.cmd = cmd
	o.running.AddFlags(cmd)
	f := cmd.Flags()
	f.VisitAll(func(flag *pflag.Flag) { o.clusterFlags = append(o.clusterFlags, flag.Name) })
	f.StringVar(&o.apply, "apply", "", "apply the `PLAN` whose ID the command has printed")
	f.Var((*planning.LossValue)(&o.acceptLoss), "accept-loss", "accept the plan's loss of `N` records: a number, or \"unknown\"")
	f.Int32SliceVar(&o.lost, "lost", nil, "continue without these `NODES`, whose data is permanently lost")
	f.Int32Var(&o.keep, "keep", 0, "of two branches, continue the one that `NODE` has")
	f.BoolVar(&o.noStart, "no-start", false,
		"with --apply, leave the nodes waiting, until the plan is applied again or undone")
	f.StringVar(&o.undo, "undo", "", "revert a `PLAN` that was applied with --no-start")
	f.StringArrayVar(&o.config, "config", nil, "with DIR, the node's properties `FILE` (default: the one beside DIR)")
	inspect.AddArchiveFlags(cmd, &o.archive)
	f.BoolVar(&o.withoutArchive, "without-archive", false,
		"do without the archive: its store is gone, or you meant to go back to snapshots")
	f.BoolVar(&o.deep, "deep", false, "with DIR, decode every record and check every index")
	f.BoolVar(&o.verbose, "verbose", false, "print every topic and remark, however long the plan gets")
	usage.DurationFlag(f, &o.timeout, "timeout", 30*time.Minute, "stop waiting after `DURATION`")
	usage.DryRunFlag(cmd, &o.dryRun)
	usage.FormatFlag(o.app, cmd)
	rejectSubcommand := cmd.Args
	cmd.Args = func(cmd *cobra.Command, dirs []string) error {
		if len(dirs) > 0 && !strings.ContainsAny(dirs[0], `/\`) {
			if exists, err := vfs.Exists(o.app.Host.FS, dirs[0]); !exists && err == nil {
				return rejectSubcommand(cmd, dirs)
			}
		}
		return o.check(dirs)
	}
	cmd.RunE = func(cmd *cobra.Command, dirs []string) error { return o.run(cmd.Context(), dirs) }
	return usage.WithEffect(cmd, usage.ChangesClusterOnApply)
}

// check rejects the combinations of flags in which one would have no effect.
func (o *recoverOptions) check(dirs []string) error {
	isGiven := o.cmd.Flags().Changed
	dirFlag := usage.FirstGiven(o.cmd, "config", "archive", "key-file", "deep")
	clusterFlag, applyFlag := usage.FirstGiven(o.cmd, o.clusterFlags...),
		usage.FirstGiven(o.cmd, "accept-loss", "no-start")
	switch {
	case (isGiven("apply") && o.apply == "") || (isGiven("undo") && o.undo == ""):
		return usage.Errorf("the ID of the plan is empty; 'chronik recover' prints it")
	case strings.HasPrefix(o.apply, "-"):
		return usage.Errorf("--apply needs the ID of a plan; 'chronik recover' prints it")
	case o.apply != "" && o.undo != "":
		return usage.Errorf("--apply and --undo exclude each other")
	case o.dryRun && o.apply+o.undo != "":
		return usage.Errorf("--dry-run excludes --apply and --undo; without them, the command changes nothing")
	case o.apply == "" && applyFlag != "":
		return usage.Errorf("--%s needs --apply PLAN", applyFlag)
	case len(dirs) > 0 && clusterFlag != "":
		return usage.Errorf("--%s is for running nodes; omit either it or the directories", clusterFlag)
	case len(dirs) == 0 && dirFlag != "":
		return usage.Errorf("--%s is for stopped nodes; add their data directories", dirFlag)
	case o.withoutArchive && o.archive != repair.ArchiveFlags{}:
		return usage.Errorf("--without-archive excludes --archive and --key-file")
	case slices.ContainsFunc(o.lost, func(id int32) bool { return id < 0 }) || o.keep < 0:
		return usage.Errorf("a node ID cannot be negative")
	case o.timeout <= 0:
		return usage.Errorf("--timeout %v must be positive", o.timeout)
	case len(dirs) > 0 && kafkadoctor.IsNode(o.app.Host.FS, dirs, ""):
		return usage.Errorf("%s belongs to Apache Kafka; run %s", dirs[0], advice.Command("doctor", dirs).Quoted())
	}
	return nil
}

func (o *recoverOptions) run(ctx context.Context, dirs []string) error {
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	if len(dirs) == 0 && o.apply+o.undo != "" {
		if err := o.running.checkUnguarded(ctx); err != nil {
			return err
		}
	}
	// The command that applies a plan for a stopped node names its directory.
	if len(dirs) == 0 && o.apply+o.undo == "" && usage.FirstGiven(o.cmd, o.clusterFlags...) == "" {
		n, err := o.running.findStoppedNode(ctx)
		if err != nil {
			return err
		}
		if n != nil {
			n.Announce(o.app.Err)
			dirs = []string{n.DataDir()}
			_ = o.cmd.Flags().Parse([]string{"--", n.DataDir()}) // arguments alone cannot fail
		}
	}
	o.bar = o.app.NewProgress()
	defer o.bar.Clear()
	var cluster recoverer = o.running
	if len(dirs) > 0 {
		stopped, err := o.openDirectories(dirs)
		if err != nil {
			return err
		}
		cluster = stopped
	}
	slices.Sort(o.lost)
	choice := clusterplan.Choice{Lost: slices.Compact(o.lost), WithoutArchive: o.withoutArchive}
	if o.cmd.Flags().Changed("keep") {
		choice.Keep = &o.keep
	}
	if o.apply != "" || o.undo != "" {
		return o.carryOut(ctx, cluster, choice, dirs)
	}
	plan, err := o.makePlan(ctx, cluster, choice)
	o.bar.Clear()
	if err != nil {
		return err
	}
	o.addCommands(plan, choice, dirs)
	err = output.PrintDocument(o.app, "recover-cluster-plan", plan, o.writePlan)
	if err != nil || !plan.IsBlocked {
		return err
	}
	return &exit.Error{Code: exit.Refused} // the plan is the message
}

// makePlan makes the plan, and explains the wait that --lost may cause.
func (o *recoverOptions) makePlan(
	ctx context.Context, cluster recoverer, choice clusterplan.Choice,
) (*clusterplan.Plan, error) {
	var plan *clusterplan.Plan
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		plan, err = cluster.Plan(ctx, choice)
	}()
	select {
	case <-done:
	case <-time.After(hintInterval):
		if len(choice.Lost) > 0 {
			o.bar.Clear()
			o.app.Hint("if the cluster has an archive, the plan waits until no node has written to it for %d s",
				archive.IdleSilence/time.Second)
		}
		<-done
	}
	return plan, err
}

func (o *recoverOptions) openDirectories(dirs []string) (*clusterplan.Cluster, error) {
	options := clusterplan.DirectoryOptions{
		ArchiveURL: o.archive.URL, ArchiveKeyFile: o.archive.KeyFile, IsDeep: o.deep, Dial: o.app.Host.Dial,
		CountRead: inspect.CountReads(o.app.Host.FS, dirs, o.bar.Update),
	}
	if len(o.config) > 0 {
		settings, err := config.ReadNodeFiles(o.app.Host.FS, o.config...)
		if err != nil {
			return nil, fmt.Errorf("--config: %w", err)
		}
		options.Settings = settings
	} else if n, err := localnode.Find(o.app.Host); err == nil && slices.Equal(dirs, []string{n.DataDir()}) {
		options.Settings = n.Settings()
	}
	var paths []string
	for _, dir := range dirs {
		paths = append(paths, filepath.Clean(dir))
	}
	cluster := clusterplan.Directories(o.app.Host.FS, paths, output.BuildInfo().Version, exitcode.Of)
	cluster.Configure(options)
	return cluster, nil
}

// command returns the invocation with a choice, and without the flags that apply a plan.
func (o *recoverOptions) command(choice clusterplan.Choice) advice.Step {
	step := usage.Invocation(o.cmd, "apply", "undo", "accept-loss", "no-start", "lost", "keep", "verbose",
		"without-archive")
	if choice.WithoutArchive {
		step = step.Switch("--without-archive")
	}
	if len(choice.Lost) > 0 {
		step = step.Flag("--lost", kafkatext.JoinIDs(choice.Lost))
	}
	if choice.Keep != nil {
		step = step.Flag("--keep", *choice.Keep)
	}
	return step
}

// addCommands adds the commands that continue from a plan to its next steps. That which applies it is the last.
func (o *recoverOptions) addCommands(p *clusterplan.Plan, choice clusterplan.Choice, dirs []string) {
	for i, text := range p.Next {
		p.Next[i] = o.running.client.Scope().Complete(text)
	}
	if p.ShouldStart {
		p.Next = slices.Concat(advice.Strings(findNextSteps(o.app.Host.FS, dirs)), p.Next)
	}
	for _, option := range p.Options {
		p.Next = append(p.Next, o.command(option.Choice).Because("%s", option.Reason).String())
	}
	if p.ID == "" {
		return
	}
	switch {
	case p.IsHeld:
		p.Next = append(p.Next, o.command(choice).Flag("--undo", p.ID).Because("to revert the plan").String())
	case !p.ChangesFiles:
	case len(dirs) > 0:
		p.Notes = append(p.Notes, "'chronik repair undo' reverts the repair of a directory until its node starts.")
	default:
		p.Notes = append(p.Notes, "The nodes start at once, and the plan is final. To keep an undo, add --no-start.")
	}
	apply := o.command(choice).Flag("--apply", p.ID)
	if p.Loss.Total != 0 {
		apply = apply.Flag("--accept-loss", executor.LossText(p.Loss.Total))
	}
	p.Next = append(p.Next, apply.String())
}

// hintInterval is how often the command repeats what it waits for, if that has changed.
const hintInterval = 10 * time.Second

// carryOut applies or undoes a plan.
func (o *recoverOptions) carryOut(
	ctx context.Context, cluster recoverer, choice clusterplan.Choice, dirs []string,
) error {
	order := clusterplan.Order{Choice: choice, Plan: o.apply + o.undo, NoStart: o.noStart, Undo: o.undo != ""}
	if o.cmd.Flags().Changed("accept-loss") {
		order.AcceptLoss = &o.acceptLoss
	}
	progress := &clusterplan.Progress{Plan: order.Plan, Events: []string{}, Next: []string{}}
	hinted, hintedAt := "", time.Now()
	err := cluster.Apply(ctx, order, func(change func(*clusterplan.Progress)) {
		change(progress)
		if progress.Waiting != hinted && progress.Waiting != "" && time.Since(hintedAt) >= hintInterval {
			hinted, hintedAt = progress.Waiting, time.Now()
			o.bar.Clear()
			o.app.Hint("waiting for %s", advice.Escape(hinted))
		}
	})
	o.bar.Clear()
	if errors.Is(err, context.DeadlineExceeded) {
		err = exit.Errorf(exit.Timeout, "after %v, still waiting for %s; the nodes continue, and so does the same command",
			o.timeout, cmp.Or(progress.Waiting, "the nodes"))
	}
	if err != nil {
		for _, event := range progress.Events {
			o.app.Hint("%s", advice.Escape(event))
		}
		return fmt.Errorf("recover: %w", err)
	}
	progress.IsDone = true
	progress.Next = append(progress.Next, advice.Strings(o.stepsAfter(order, progress, dirs))...)
	return output.PrintDocument(o.app, "recover-cluster", progress, func(p *clusterplan.Progress, w io.Writer) error {
		output.WriteLines(w, p.Events)
		output.WriteNext(w, p.Next...)
		return nil
	})
}

func (o *recoverOptions) stepsAfter(order clusterplan.Order, p *clusterplan.Progress, dirs []string) []advice.Step {
	switch {
	case order.NoStart:
		return []advice.Step{
			o.command(order.Choice).Flag("--apply", order.Plan).Because("to start the nodes"),
			o.command(order.Choice).Flag("--undo", order.Plan).Because("or, to revert the plan"),
		}
	case len(dirs) > 0:
		return findNextSteps(o.app.Host.FS, dirs)
	case p.IsDeletionOnHold:
		resume := o.running.client.Scope().Command("cluster resume-deletion")
		return []advice.Step{resume.Because("deletions are on hold; review the settings, users and ACLs " +
			"(docs/guide/recovery.md), and then run")}
	}
	return nil
}
