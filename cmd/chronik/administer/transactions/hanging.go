package transactions

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/client/health"
	"chronik.dev/chronik/internal/client/kafkatext"
	"chronik.dev/chronik/internal/client/session"
)

// openTxn is a transaction that is open in a partition, according to the partition's leader.
type openTxn struct {
	kafkatext.TopicPartition
	producer         int64
	epoch            int16
	coordinatorEpoch int32 // epoch of the last coordinator that wrote a marker; -1 if unknown
	firstOffset      int64 // first offset of the transaction
	lastTimestamp    int64 // timestamp of the producer's last record, in ms
}

func (t openTxn) toRow() *txnRow {
	return &txnRow{
		State: stateHanging, Producer: t.producer, Epoch: t.epoch, Coordinator: -1,
		Age: health.SecondsSince(t.lastTimestamp), Partitions: []kafkatext.TopicPartition{t.TopicPartition},
		First: &t.firstOffset,
	}
}

// abortHangingCommand returns the command line that aborts a hanging transaction.
func abortHangingCommand(p kafkatext.TopicPartition, first int64) advice.Step {
	return advice.Command("txn abort").Flag("--topic", p.Topic).Flag("--partition", p.Partition).
		Flag("--start-offset", first)
}

// listOpenTxns asks the leaders of the partitions in set, or of all partitions if set is nil, for their open
// transactions. After an error it still returns those that it found.
func listOpenTxns(s *session.Session, set kadm.TopicsSet) ([]openTxn, error) {
	topics, err := s.Admin.DescribeProducers(s.Ctx, set)
	err = s.TranslateError(err)
	var open []openTxn
	for _, p := range topics.SortedPartitions() {
		err = session.FirstError(err, session.BrokerError(p.Err, p.ErrMessage))
		for _, d := range p.ActiveProducers.Sorted() {
			if d.CurrentTxnStartOffset >= 0 {
				open = append(open, openTxn{
					kafkatext.TopicPartition{Topic: p.Topic, Partition: p.Partition}, d.ProducerID, d.ProducerEpoch,
					d.CoordinatorEpoch, d.CurrentTxnStartOffset, d.LastTimestamp,
				})
			}
		}
	}
	if err != nil {
		err = s.RequestError("list the open transactions of all partitions", err,
			session.Needs(acl.Topic, acl.Read, acl.Wildcard)...)
	}
	return open, err
}

// findHangingTxns returns the transactions that are open in a partition but unknown to every coordinator. After an
// error it still returns those that it found.
func findHangingTxns(s *session.Session) ([]openTxn, error) {
	open, scanErr := listOpenTxns(s, nil)
	hanging, err := filterHanging(s, open)
	return hanging, session.FirstError(err, scanErr)
}

// filterHanging returns those of the open transactions that no coordinator knows.
//
// A coordinator adds a partition to a transaction before the first record is written, and removes it after the marker.
// A transaction is therefore hanging if it is open in the partition both before and after the coordinators are queried,
// and no coordinator reports it in between.
func filterHanging(s *session.Session, open []openTxn) ([]openTxn, error) {
	if len(open) == 0 {
		return nil, nil
	}
	if err := s.CheckCoordinatorTopic(metadata.TransactionTopic, "transactions"); err != nil {
		// The offline partition may belong to the coordinator of one of these transactions.
		return nil, err
	}
	var producers []int64
	for _, t := range open {
		producers = append(producers, t.producer)
	}
	slices.Sort(producers)
	listed, err := listTransactions(s, slices.Compact(producers))
	if err != nil {
		return nil, err
	}
	var known []*txnRow
	if len(listed) > 0 {
		if known, err = describeTransactions(s, listed.TransactionalIDs()...); err != nil {
			return nil, err
		}
	}
	open = slices.DeleteFunc(slices.Clone(open), func(t openTxn) bool { return findOwner(known, t) != nil })
	if len(open) == 0 {
		return nil, nil
	}
	// Query the partitions again, to exclude transactions that completed normally in the meantime.
	var set kadm.TopicsSet
	for _, t := range open {
		set.Add(t.Topic, t.Partition)
	}
	stillOpen, err := listOpenTxns(s, set)
	return slices.DeleteFunc(open, func(t openTxn) bool {
		return !slices.ContainsFunc(stillOpen, func(o openTxn) bool {
			return o.TopicPartition == t.TopicPartition && o.producer == t.producer && o.firstOffset == t.firstOffset
		})
	}), err
}

// findOwner returns the transactional ID that t belongs to, or nil if there is none.
func findOwner(known []*txnRow, t openTxn) *txnRow {
	i := slices.IndexFunc(known, func(l *txnRow) bool {
		return l.Producer == t.producer && slices.Contains(l.Partitions, t.TopicPartition)
	})
	if i < 0 {
		return nil
	}
	return known[i]
}
