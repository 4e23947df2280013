package txnstate

import (
	"cmp"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/health"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/ident"
)

// Open is a transaction that is open in a partition, according to the partition's leader.
type Open struct {
	ident.PartitionName
	Producer         int64
	Epoch            int16
	CoordinatorEpoch int32 // epoch of the last coordinator that wrote a marker; -1 if unknown
	FirstOffset      int64 // first offset of the transaction
	lastTimestamp    int64 // timestamp of the producer's last record, in ms
	IsWrittenBack    bool  // set by FindHanging
}

// AsHanging returns the transaction as one that no coordinator knows.
func (t Open) AsHanging() *Transaction {
	return &Transaction{
		State: StateHanging, Producer: t.Producer, Epoch: t.Epoch, Coordinator: -1,
		Age: health.SecondsSince(t.lastTimestamp), Partitions: []ident.PartitionName{t.PartitionName},
		First: &t.FirstOffset, IsWrittenBack: t.IsWrittenBack,
	}
}

// AbortHangingStep returns the command line that aborts a hanging transaction.
func AbortHangingStep(p ident.PartitionName, first int64) advice.Step {
	return advice.Command("txn abort").Flag("--topic", p.Topic).Flag("--partition", p.Partition).
		Flag("--start-offset", first)
}

// ListOpen asks the leaders of the partitions in set, or of all partitions if set is nil, for their open
// transactions. After an error it still returns those that it found.
func ListOpen(s *session.Session, set kadm.TopicsSet) ([]Open, error) {
	topics, err := s.Admin.DescribeProducers(s.Ctx, set)
	err = s.TranslateError(err)
	var open []Open
	for _, p := range topics.SortedPartitions() {
		err = cmp.Or(err, session.BrokerError(p.Err, p.ErrMessage))
		for _, d := range p.ActiveProducers.Sorted() {
			if d.CurrentTxnStartOffset >= 0 {
				open = append(open, Open{
					ident.PartitionName{Topic: p.Topic, Partition: p.Partition}, d.ProducerID, d.ProducerEpoch,
					d.CoordinatorEpoch, d.CurrentTxnStartOffset, d.LastTimestamp, false,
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

// FindHanging returns the transactions that are open in a partition of set, or in any if set is nil, but unknown to
// every coordinator. After an error it still returns those that it found.
func FindHanging(s *session.Session, set kadm.TopicsSet) ([]Open, error) {
	open, scanErr := ListOpen(s, set)
	hanging, err := FilterHanging(s, open)
	for i := range hanging {
		hanging[i].IsWrittenBack = IsWrittenBack(s, hanging[i].Producer)
	}
	return hanging, cmp.Or(err, scanErr)
}

// MirroredTopics returns the topics that follow the source of a mirror, whose coordinators own the transactions in
// them. The result is empty if the cluster does not tell, as Apache Kafka does not. Such a transaction then looks like
// a hanging one, but its log rejects a marker.
func MirroredTopics(s *session.Session) map[string]bool {
	link, err := readLink(s)
	if err != nil {
		return nil
	}
	mirrored := map[string]bool{}
	for _, t := range link.TopicStates {
		mirrored[t.Name] = t.State == operation.Mirroring || t.State == operation.Holding
	}
	return mirrored
}

// WriteBackCaution says when a transaction of IsWrittenBack may be aborted.
const WriteBackCaution = "a chronik mirror has written it back, and ends it by itself; abort it only if that cluster " +
	"is lost or its link is stopped"

// IsWrittenBack reports whether a producer of a cluster that is not chronik has an ID of chronik. Its transactions then
// come from the write-back of a mirror, and are unknown to the coordinators even while they are healthy.
func IsWrittenBack(s *session.Session, producer int64) bool {
	if producer < metadata.SmallProducerIDs {
		return false
	}
	_, err := readLink(s)
	return errors.Is(err, session.ErrNoOperations)
}

func readLink(s *session.Session) (link operation.Mirror, err error) {
	query := operation.MirrorQuery{Brief: true}
	err = s.Operate("list the mirrored topics", session.AnyNode, operation.MirrorStatus, false, query, &link)
	return link, err
}

// FilterHanging returns those of the open transactions that no coordinator knows, except in mirrored topics.
//
// A coordinator adds a partition to a transaction before the first record is written, and removes it after the marker.
// A transaction is therefore hanging if it is open in the partition both before and after the coordinators are queried,
// and no coordinator reports it in between.
func FilterHanging(s *session.Session, open []Open) ([]Open, error) {
	if len(open) > 0 {
		mirrored := MirroredTopics(s)
		open = slices.DeleteFunc(slices.Clone(open), func(t Open) bool { return mirrored[t.Topic] })
	}
	if len(open) == 0 {
		return nil, nil
	}
	offline := s.CheckCoordinatorTopic(metadata.TransactionTopic, "transactions")
	var producers []int64
	for _, t := range open {
		producers = append(producers, t.Producer)
	}
	slices.Sort(producers)
	listed, err := List(s, slices.Compact(producers))
	if err != nil {
		return nil, err
	}
	var known []*Transaction
	if len(listed) > 0 {
		if known, err = Describe(s, listed.TransactionalIDs()...); err != nil {
			return nil, err
		}
	}
	isUnlisted := func(t Open) bool {
		return !slices.ContainsFunc(known, func(l *Transaction) bool { return l.Producer == t.Producer })
	}
	if offline != nil && slices.ContainsFunc(open, isUnlisted) {
		// The offline partition may belong to the coordinator of that transaction.
		return nil, offline
	}
	open = slices.DeleteFunc(open, func(t Open) bool { return findOwner(known, t) != nil })
	if len(open) == 0 {
		return nil, nil
	}
	// Query the partitions again, to exclude transactions that completed normally in the meantime.
	var set kadm.TopicsSet
	for _, t := range open {
		set.Add(t.Topic, t.Partition)
	}
	stillOpen, err := ListOpen(s, set)
	open = slices.DeleteFunc(open, func(t Open) bool {
		return !slices.ContainsFunc(stillOpen, func(o Open) bool {
			return o.PartitionName == t.PartitionName && o.Producer == t.Producer && o.FirstOffset == t.FirstOffset
		})
	})
	if slices.ContainsFunc(open, isUnlisted) {
		if err := checkAllIDsListed(s); err != nil {
			return nil, err
		}
	}
	return open, err
}

// checkAllIDsListed returns an error unless the user may describe every transactional ID. A coordinator omits the
// others from its list, so that their healthy transactions look like hanging ones. Only an ACL for all IDs matches the
// ID that is the wildcard.
func checkAllIDsListed(s *session.Session) error {
	req := kmsg.NewPtrDescribeTransactionsRequest()
	req.TransactionalIDs = []string{acl.Wildcard}
	// Any broker checks the permission before it looks for the coordinator.
	resp, _, err := health.FirstResponse(s.Ctx, s.Client.DiscoveredBrokers(), func() kmsg.Request { return new(*req) })
	if err == nil {
		if !slices.ContainsFunc(resp.(*kmsg.DescribeTransactionsResponse).TransactionStates,
			func(t kmsg.DescribeTransactionsResponseTransactionState) bool {
				return t.ErrorCode == kerr.TransactionalIDAuthorizationFailed.Code
			}) {
			return nil
		}
		err = kerr.TransactionalIDAuthorizationFailed
	}
	return s.RequestError("tell whether an open transaction is hanging", err,
		session.Needs(acl.TransactionalID, acl.Describe, acl.Wildcard)...)
}

// findOwner returns the transactional ID that t belongs to, or nil if there is none.
func findOwner(known []*Transaction, t Open) *Transaction {
	i := slices.IndexFunc(known, func(l *Transaction) bool {
		isLater := l.State == "Ongoing" && l.Epoch > t.Epoch
		return l.Producer == t.Producer && slices.Contains(l.Partitions, t.PartitionName) && !isLater
	})
	if i < 0 {
		return nil
	}
	return known[i]
}
