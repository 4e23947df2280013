// Package transactions implements `chronik txn`, which lists, describes and aborts transactions, including hanging ones
// that no coordinator knows.
package transactions

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/cmd/chronik/administer/remote"
	"chronik.dev/chronik/cmd/chronik/output"
	"chronik.dev/chronik/cmd/chronik/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/client/health"
	"chronik.dev/chronik/internal/client/kafkatext"
	"chronik.dev/chronik/internal/client/session"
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

// stateHanging is the state of a transaction that is open in a partition but unknown to every coordinator. The other
// states are Kafka's.
const stateHanging = "Hanging"

var txnStates = []string{
	"Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort", stateHanging,
}

// txnRow is one transactional ID, or one hanging transaction.
type txnRow struct {
	ID          string  `json:"transactional_id,omitempty"` // empty for a hanging transaction
	State       string  `json:"state"`
	Producer    int64   `json:"producer_id"`
	Epoch       int16   `json:"producer_epoch"`
	Coordinator int32   `json:"coordinator"`     // -1 for a hanging transaction
	Timeout     float64 `json:"timeout_seconds"` // until the coordinator aborts it; 0 means never
	// null unless open; if hanging, since its last record
	Age        *float64                   `json:"age_seconds"`
	Partitions []kafkatext.TopicPartition `json:"partitions"` // only while it is open
	First      *int64                     `json:"first_offset,omitempty"`
}

// isOpen reports whether the transaction can block read_committed consumers.
func (t *txnRow) isOpen() bool { return t.Age != nil }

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
			if o.older < 0 {
				return usage.Errorf("--older-than %v cannot be negative; use a duration such as 1m", o.older)
			}
			return o.WithSession(func(s *session.Session, _ []string) error { return o.run(a, s) })(cmd, args)
		},
	}
	cmd.Flags().StringSliceVar(&o.states, "state", nil, "list only transactions in this `STATE`: Empty, Ongoing, "+
		"PrepareCommit, PrepareAbort, CompleteCommit, CompleteAbort, Hanging")
	usage.DurationFlag(cmd.Flags(), &o.older, "older-than", 0,
		"list only transactions that have been open for at least `DURATION`")
	// This fails only if the flag does not exist.
	_ = cmd.RegisterFlagCompletionFunc("state", cobra.FixedCompletions(txnStates, cobra.ShellCompDirectiveNoFileComp))
	o.AddFlags(cmd)
	usage.FormatFlag(a, cmd)
	return usage.WithEffect(cmd, usage.ReadOnly)
}

func (o *listOptions) run(a *output.App, s *session.Session) error {
	lines, err := describeTransactions(s)
	if err != nil {
		return err
	}
	var scanErr error
	if len(o.states) == 0 || slices.Contains(o.states, stateHanging) {
		var hanging []openTxn
		if hanging, scanErr = findHangingTxns(s); scanErr == nil || len(hanging) > 0 {
			for _, t := range hanging {
				lines = append(lines, t.toRow())
			}
		}
	}
	p := a.NewPrinter("txn-list", &output.Tabular[*txnRow, txnTotals]{
		Headers: []string{"transactional id", "state", "age", "timeout", "coordinator", "partitions"},
		Row:     (*txnRow).cells, End: txnTotals.writeText,
	})
	var sum txnTotals
	for _, t := range lines {
		if (len(o.states) > 0 && !slices.Contains(o.states, t.State)) ||
			(o.older > 0 && (!t.isOpen() || *t.Age < o.older.Seconds())) {
			continue
		}
		sum.add(t)
		if err := p.Item(t); err != nil {
			return err
		}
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

func (t *txnTotals) add(line *txnRow) {
	if line.isOpen() {
		t.Open++
	}
	if line.State != stateHanging {
		t.IDs++
		return
	}
	t.Hanging++
	if t.nextCommand.IsZero() {
		t.nextCommand = abortHangingCommand(line.Partitions[0], *line.First)
	}
}

func (t txnTotals) writeText(w io.Writer) error {
	fmt.Fprintf(w, "%s, %d open\n", output.Pluralize(t.IDs, "transactional ID"), t.Open)
	if t.Hanging > 0 {
		fmt.Fprintf(w, "%s: unknown to every coordinator, and open until an operator aborts it\nnext: %s\n",
			output.Pluralize(t.Hanging, "hanging transaction"), t.nextCommand)
	}
	return nil
}

func (t *txnRow) cells() []string {
	age, timeout, coordinator := "-", "-", "-"
	if t.isOpen() {
		age = kafkatext.Duration(*t.Age)
	}
	if t.State != stateHanging {
		timeout = kafkatext.Duration(t.Timeout)
		coordinator = strconv.Itoa(int(t.Coordinator))
	}
	where := "-"
	if len(t.Partitions) > 0 {
		where = kafkatext.FirstFew(t.Partitions, 3)
	}
	if t.First != nil {
		where += fmt.Sprintf(" from offset %d", *t.First)
	}
	return []string{output.OrDash(t.ID), t.State, age, timeout, coordinator, where}
}

// describeTransactions describes the named transactional IDs, or all of them if no names are given.
func describeTransactions(s *session.Session, names ...string) ([]*txnRow, error) {
	if len(names) == 0 {
		listed, err := listTransactions(s, nil)
		if err != nil || len(listed) == 0 {
			return nil, err
		}
		names = listed.TransactionalIDs()
	}
	var described kadm.DescribedTransactions
	err := s.RetryCoordinator(func() (err error) {
		described, err = s.Admin.DescribeTransactions(s.Ctx, names...)
		for _, t := range described {
			err = session.FirstError(err, t.Err)
		}
		return s.TranslateError(err)
	})
	// An ID may have expired since it was listed, which is not an error.
	if err != nil && !errors.Is(err, kerr.TransactionalIDNotFound) {
		return nil, s.CoordinatorError(metadata.TransactionTopic, "transactions", "describe transactions", err,
			session.Needs(acl.TransactionalID, acl.Describe, names...)...)
	}
	var lines []*txnRow
	for _, t := range described.Sorted() {
		if t.Err != nil {
			continue
		}
		line := &txnRow{
			ID: t.TxnID, State: t.State, Producer: t.ProducerID, Epoch: t.ProducerEpoch, Coordinator: t.Coordinator,
			Timeout: float64(t.TimeoutMillis) / 1000, Partitions: []kafkatext.TopicPartition{},
		}
		if slices.Contains(health.OpenTxnStates, t.State) {
			line.Age = health.SecondsSince(t.StartTimestamp)
		}
		for _, topic := range t.Topics.Sorted() {
			for _, number := range topic.Partitions {
				line.Partitions = append(line.Partitions, kafkatext.TopicPartition{
					Topic: topic.Topic, Partition: number,
				})
			}
		}
		lines = append(lines, line)
	}
	return lines, nil
}

// listTransactions lists the transactional IDs of the given producer IDs, or all of them if producers is empty.
func listTransactions(s *session.Session, producers []int64) (kadm.ListedTransactions, error) {
	var listed kadm.ListedTransactions
	err := s.RetryCoordinator(func() (err error) {
		listed, err = s.Admin.ListTransactions(s.Ctx, producers, nil)
		return s.TranslateError(err)
	})
	if err != nil {
		return nil, s.CoordinatorError(metadata.TransactionTopic, "transactions", "list the transactions", err)
	}
	return listed, nil
}

// completeTransactionalIDs offers transactional IDs.
func completeTransactionalIDs(o *remote.ClientOptions) remote.CompletionFunc {
	return remote.Complete(o, func(s *session.Session) ([]string, error) {
		all, err := s.Admin.ListTransactions(s.Ctx, nil, nil)
		return all.TransactionalIDs(), err
	})
}
