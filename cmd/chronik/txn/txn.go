// Package txn implements `chronik txn`, which lists, describes and aborts transactions, including hanging ones
// that no coordinator knows.
package txn

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/client/txnstate"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
)

// Command returns `chronik txn` with its subcommands.
func Command(a *output.App) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "txn",
		Short: "List, describe and abort transactions",
		Long: `Inspect the transactions of a chronik or Apache Kafka cluster, and abort those that block
consumers. A read_committed consumer cannot read past the first record of an open transaction.`,
		Example: `  chronik txn list --older-than 1m
  chronik txn describe billing-1`,
		GroupID: usage.GroupAdminister,
	}
	return usage.CommandGroup(cmd, newListCommand(a), newDescribeCommand(a), newAbortCommand(a))
}

var txnStates = []string{
	"Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort", txnstate.StateHanging,
}

type txnTotals struct {
	IDs     int `json:"transactional_ids"`
	Open    int `json:"open"`
	Hanging int `json:"hanging"`

	nextCommand advice.Step // the command that aborts the first hanging transaction
}

type listOptions struct {
	remote.ClientOptions
	states []string
	older  time.Duration
}

func newListCommand(a *output.App) *cobra.Command {
	o := &listOptions{}
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List transactional IDs and hanging transactions",
		Long: `List all transactional IDs with the state of their latest transaction and how long it has been
open.

A transaction that is open in a partition but unknown to every coordinator has the state Hanging. It
blocks read_committed consumers until you run 'chronik txn abort'. On chronik, the partition's leader
also aborts it once its producer has been idle for transaction.max.timeout.ms plus 5 minutes.`,
		Example: `  chronik txn list
  chronik txn list --state Ongoing --older-than 1m
  chronik txn list --state Hanging -o json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			for _, state := range o.states {
				if err := usage.CheckOneOf("--state", state, txnStates...); err != nil {
					return err
				}
			}
			return o.WithSession(func(s *session.Session, _ []string) error { return o.run(a, s) })(cmd, args)
		},
	}
	cmd.Flags().StringSliceVar(&o.states, "state", nil, "list only transactions in this `STATE`: Empty, Ongoing, "+
		"PrepareCommit, PrepareAbort, CompleteCommit, CompleteAbort, Hanging")
	usage.DurationFlag(cmd.Flags(), &o.older, "older-than", 0,
		"list only transactions that have been open for at least `DURATION`")
	usage.CompleteValues(cmd, "state", txnStates...)
	return o.Declare(a, cmd, usage.ReadOnly)
}

func (o *listOptions) run(a *output.App, s *session.Session) error {
	lines, err := txnstate.Describe(s)
	if err != nil {
		return err
	}
	var scanErr error
	if len(o.states) == 0 || slices.Contains(o.states, txnstate.StateHanging) {
		remote.WarnAboutUnlistedTopics(a, s)
		var hanging []txnstate.Open
		if hanging, scanErr = txnstate.FindHanging(s, nil); scanErr == nil || len(hanging) > 0 {
			for _, t := range hanging {
				lines = append(lines, t.AsHanging())
			}
		}
	}
	p := a.NewPrinter("txn-list", &output.Tabular[*txnstate.Transaction, txnTotals]{
		Headers: []string{"transactional id", "state", "age", "timeout", "coordinator", "partitions"},
		Row:     transactionCells, End: txnTotals.writeText,
	})
	var sum txnTotals
	for _, t := range lines {
		if (len(o.states) > 0 && !slices.Contains(o.states, t.State)) ||
			(o.older > 0 && (!t.IsOpen() || *t.Age < o.older.Seconds())) {
			continue
		}
		sum.add(t)
		p.Add(t)
	}
	sum.nextCommand = sum.nextCommand.In(s.Advice)
	if err := p.Close(sum); err != nil {
		return err
	}
	if scanErr != nil {
		return scanErr
	}
	return s.CheckCoordinatorTopic(metadata.TransactionTopic, "transactions")
}

func (t *txnTotals) add(line *txnstate.Transaction) {
	if line.IsOpen() {
		t.Open++
	}
	if line.State != txnstate.StateHanging {
		t.IDs++
		return
	}
	t.Hanging++
	if t.nextCommand.IsZero() {
		t.nextCommand = txnstate.AbortHangingStep(line.Partitions[0], *line.First)
		if line.IsWrittenBack {
			t.nextCommand = t.nextCommand.Switch("--dry-run").Because(txnstate.WriteBackCaution)
		}
	}
}

func (t txnTotals) writeText(w io.Writer) error {
	fmt.Fprintf(w, "%s, %d open\n", humanize.Count(t.IDs, "transactional ID"), t.Open)
	if t.Hanging > 0 {
		fmt.Fprintf(w, "%s: unknown to every coordinator, and open until an operator or its leader ends it\n",
			humanize.Count(t.Hanging, "hanging transaction"))
		return output.WriteNext(w, t.nextCommand)
	}
	return nil
}

func transactionCells(t *txnstate.Transaction) []string {
	age, timeout, coordinator := "-", "-", "-"
	if t.IsOpen() {
		age = kafkatext.Duration(*t.Age)
	}
	if t.State != txnstate.StateHanging {
		timeout = kafkatext.Duration(t.Timeout)
		coordinator = strconv.Itoa(int(t.Coordinator))
	}
	where := output.OrDash(kafkatext.FirstFew(t.Partitions, 3))
	if t.First != nil {
		where += fmt.Sprintf(" from offset %d", *t.First)
	}
	return []string{output.OrDash(t.ID), t.State, age, timeout, coordinator, where}
}

// completeTransactionalIDs offers transactional IDs.
func completeTransactionalIDs(o *remote.ClientOptions) cobra.CompletionFunc {
	return remote.Complete(o, func(s *session.Session) ([]string, error) {
		all, err := s.Admin.ListTransactions(s.Ctx, nil, nil)
		return all.TransactionalIDs(), err
	})
}
