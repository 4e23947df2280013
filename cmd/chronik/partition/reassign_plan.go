package partition

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/client/health"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/reassign"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
)

// reassignPlanOptions holds the flags of `partition reassign plan`.
type reassignPlanOptions struct {
	remote.ClientOptions
	onto     []int32
	topics   []string
	replicas int
	out      string
	apply    bool
	throttle reassign.Rate
}

func newReassignPlanCommand(a *output.App) *cobra.Command {
	o := &reassignPlanOptions{}
	cmd := &cobra.Command{
		Use:   "plan",
		Short: "Plan a reassignment that balances the nodes or changes the replication factor",
		Long: `Plan a reassignment that spreads bytes, replicas and leaders evenly over the running nodes, and
show each node before and after it. --topic limits it to some topics, --onto selects the target
nodes, and --replicas changes the replication factor.

The plan places the replicas of a partition in different racks, and gives a node with a small disk
only what leaves 15 % of it free. It moves nothing for a small difference in bytes. It leaves
out cordoned nodes, and counts a partition that is being reassigned where it will end up.

--apply starts the plan. --out writes it to a file for 'chronik partition reassign apply'. The file
has the format of Apache Kafka's kafka-reassign-partitions, and you can edit it. With both flags,
the command also saves a plan that rolls the change back.`,
		Example: `  chronik partition reassign plan
  chronik partition reassign plan --apply --throttle 50MiB/s
  chronik partition reassign plan --onto 1,2,4 --out plan.json`,
		Args: cobra.NoArgs,
		RunE: o.WithSession(func(s *session.Session, _ []string) error { return o.run(a, s) }),
	}
	f := cmd.Flags()
	f.Int32SliceVar(&o.onto, "onto", nil, "place replicas only on these comma-separated `NODES`")
	f.StringSliceVar(&o.topics, "topic", nil, "reassign only these comma-separated `TOPICS`")
	f.IntVar(&o.replicas, "replicas", 0, "set the replication factor to `N` (default: unchanged)")
	f.StringVar(&o.out, "out", "", "write the plan to `FILE`, which must not exist")
	usage.ApplyFlags(cmd, &o.apply, "start the reassignment")
	remote.ThrottleFlag(f, &o.throttle)
	return o.Declare(a, cmd, usage.ChangesClusterOnApply)
}

func (o *reassignPlanOptions) run(a *output.App, s *session.Session) error {
	if o.throttle > 0 && !o.apply {
		return usage.Errorf("--throttle is not part of a plan; add --apply, or give it to 'chronik partition reassign apply'")
	}
	st, err := reassign.ReadState(s)
	if err != nil {
		return err
	}
	for _, t := range o.topics {
		if !st.Topics.Has(t) {
			return s.TopicNotFound(t)
		}
	}
	if len(o.topics) == 0 {
		remote.WarnAboutUnlistedTopics(a, s)
	}
	nodes, cordoned := st.UsableNodes(s)
	for _, n := range o.onto {
		if slices.Contains(cordoned, n) {
			return exit.Refusedf("--onto %d: the node is cordoned and gets no new replicas; to use it again: %s", n,
				health.UncordonStep(n).In(s.Advice))
		}
		if _, up := nodes[n]; !up {
			return usage.Errorf("--onto %d: no running node has this ID; %s lists the nodes", n,
				s.Quoted("cluster status"))
		}
	}
	if len(o.onto) > 0 {
		maps.DeleteFunc(nodes, func(n int32, _ string) bool { return !slices.Contains(o.onto, n) })
	} else {
		for _, n := range cordoned {
			fmt.Fprintf(a.Err,
				"node %d is cordoned and gets no new replicas; to use it again: %s\n", n,
				health.UncordonStep(n).In(s.Advice))
		}
	}
	if o.replicas < 0 || o.replicas > len(nodes) {
		return usage.Errorf(
			"--replicas %d: the replication factor must be between 1 and the number of nodes, and the plan is for %s",
			o.replicas, humanize.Count(len(nodes), "node"))
	}
	chosen := func(p kadm.PartitionDetail) bool { return len(o.topics) == 0 || slices.Contains(o.topics, p.Topic) }
	st.Measure(s)
	plan := reassign.Spread(st, chosen, nodes, o.replicas)
	s.RenewTimeout() // planning takes seconds in a very large cluster
	transfer := st.Transfer(plan)
	if err := transfer.CheckSpace(); err != nil {
		return fmt.Errorf("%w; --topic and --onto limit the plan", err)
	}
	remote.WarnAboutPlan(a, s, st, plan)
	if o.out != "" {
		if err := plan.Save(a.Host.FS, o.out); err != nil {
			return err
		}
	}
	if len(plan.Partitions) == 0 && o.apply {
		isChosen := func(m reassign.Ongoing) bool { return chosen(kadm.PartitionDetail{Topic: m.Topic}) }
		if err := remote.ThrottleOngoing(a, s, st, isChosen, o.throttle); err != nil {
			return err
		}
	}
	// Other formats have one document. With --apply, that is the result.
	if !o.apply || a.Format == output.FormatTable {
		if err := o.printPlan(a, s, plan, transfer); err != nil || !o.apply {
			return err
		}
		if len(plan.Partitions) == 0 {
			return nil
		}
	}
	return startPlan(a, s, st, plan, o.throttle, o.out, "")
}

// planRow is one partition in the output of `partition reassign plan`.
type planRow struct {
	reassign.Assignment
	Now   []int32 `json:"now"`
	Bytes int64   `json:"bytes"` // to be copied to new replicas, as far as the nodes report sizes
}

type planTotals struct {
	Partitions int    `json:"partitions"`
	Bytes      int64  `json:"bytes"`
	File       string `json:"file,omitempty"`

	Nodes []reassign.NodeChange `json:"nodes"`
}

func (o *reassignPlanOptions) printPlan(
	a *output.App, s *session.Session, plan reassign.Plan, transfer reassign.Transfer,
) error {
	p := a.NewPrinter(planKind, &output.Tabular[planRow, planTotals]{
		Headers: []string{"partition", "replicas", "planned", "transfer"},
		Row: func(m planRow) []string {
			return []string{
				fmt.Sprintf("%s-%d", m.Topic, m.Partition), kafkatext.JoinIDs(m.Now), kafkatext.JoinIDs(m.Replicas),
				humanize.Size(m.Bytes),
			}
		},
		End: func(sum planTotals, w io.Writer) error { return o.writeTotals(w, s, sum) },
	})
	sum := planTotals{Partitions: len(plan.Partitions), File: o.out, Nodes: transfer.Nodes()}
	for _, m := range plan.Partitions {
		move := planRow{Assignment: m, Now: m.Current, Bytes: transfer.BytesOf(m)}
		sum.Bytes += move.Bytes
		p.Add(move)
	}
	return p.Close(sum)
}

func (o *reassignPlanOptions) writeTotals(w io.Writer, s *session.Session, sum planTotals) error {
	if sum.Partitions > 0 {
		fmt.Fprintln(w)
	}
	nodes := &output.Table{To: w, Headers: []string{"node", "replicas", "leaders", "size", "free"}}
	change := func(before, after string) string {
		if before == after {
			return before
		}
		return before + " -> " + after
	}
	for _, n := range sum.Nodes {
		nodes.Row(strconv.Itoa(int(n.Node)), change(strconv.Itoa(n.Before.Replicas), strconv.Itoa(n.After.Replicas)),
			change(strconv.Itoa(n.Before.Leaders), strconv.Itoa(n.After.Leaders)),
			change(kafkatext.Size(n.Before.Bytes), kafkatext.Size(n.After.Bytes)),
			change(kafkatext.Size(n.Before.Free), kafkatext.Size(n.After.Free)))
	}
	if err := nodes.Flush(); err != nil {
		return err
	}
	line := humanize.Count(sum.Partitions, "partition") + ", " + humanize.Size(sum.Bytes) + " to copy"
	switch {
	case sum.Partitions == 0:
		line = "nothing to reassign"
	case o.apply:
	case sum.File != "":
		line += "; " + s.Advice.Command("partition reassign apply", sum.File).Because("to start").String()
	default:
		line += "; add --apply to start, or --out FILE to save the plan"
	}
	return output.PrintLine(w, "%s", line)
}
