package recordcopy

import (
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/logread"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/client/settings"
)

// Endpoint is a topic and a session with its cluster.
type Endpoint struct {
	*session.Session
	Topic string

	detail    kadm.TopicDetail
	clusterID string
	brokers   kadm.BrokerDetails
	mayRead   bool // also if the broker does not tell
}

func (e *Endpoint) lookUp(purpose acl.Operation) (err error) {
	e.RenewTimeout()
	e.Purpose = purpose
	if e.clusterID, e.brokers, err = e.ListBrokers(); err != nil {
		return e.RequestError("read the cluster's ID", err)
	}
	all, err := e.LookupTopics(e.Topic)
	if err != nil {
		return err
	}
	e.detail = all[e.Topic]
	// A denied fetch would be audited.
	all, _ = e.Admin.ListTopicsWithInternal(kadm.WithAuthorizedOps(e.Ctx), e.Topic)
	operations := all[e.Topic].AuthorizedOperations
	e.mayRead = len(operations) == 0 || slices.Contains(operations, kmsg.ACLOperationRead)
	return nil
}

// listLogs returns the offsets of some partitions, or of all if none is given. With isStable, the offsets end at the
// last stable offset.
func (e *Endpoint) listLogs(isStable bool, partitions ...int32) (map[int32]span, error) {
	e.RenewTimeout()
	all, err := e.ResolveInPartitions(session.EndPosition(), isStable, e.Topic, partitions)
	logs := map[int32]span{}
	for number, log := range all {
		logs[number] = span{log.Start, log.End}
	}
	return logs, err
}

// scanCommitted calls visit for the committed records in stable ranges of the partitions, until it returns an error.
func (e *Endpoint) scanCommitted(ranges map[int32]span, visit func(*logread.Record) error) (failure error) {
	scanner := logread.NewScanner(e.Session, e.detail)
	for _, number := range slices.Sorted(maps.Keys(ranges)) {
		err := scanner.ScanAll(number, ranges[number].First, ranges[number].End, func(r *logread.Record) bool {
			if !r.IsMarker && r.Outcome != logread.Aborted {
				failure = visit(r)
			}
			return failure == nil
		})
		if err != nil {
			return err
		}
		if failure != nil {
			return failure
		}
	}
	return nil
}

// readRecord returns the record or the marker at an offset, or nil if the offset has none.
func (e *Endpoint) readRecord(partition int32, offset int64) (found *logread.Record, err error) {
	_, err = logread.NewScanner(e.Session, e.detail).Scan(partition, offset, offset+1, func(r *logread.Record) bool {
		found = r
		return false
	})
	return found, err
}

// readSettings returns the effective settings of a topic. They are empty if the user may not read them.
func readSettings(e *Endpoint, topic string) map[string]string {
	e.RenewTimeout()
	all, _ := settings.Describe(e.Session, settings.Target{Kind: settings.Topic, Name: topic})
	effective := map[string]string{}
	for _, entry := range all {
		effective[entry.Key] = kafkatext.OrEmpty(entry.Value)
	}
	return effective
}

func isCompacted(effective map[string]string) bool {
	return strings.Contains(effective["cleanup.policy"], "compact")
}

// countReplicas returns the replication factor of a topic, but at most limit. A partition that is being reassigned
// lists more replicas than it keeps.
func countReplicas(topic kadm.TopicDetail, limit int) int16 {
	for _, p := range topic.Partitions {
		limit = min(limit, len(p.Replicas))
	}
	return int16(limit)
}

// isSameAs reports whether two endpoints lead to one topic. Their addresses may differ, because a cluster can have
// several listeners. A restored cluster has the IDs of its original, so only its offsets tell it apart.
func (e *Endpoint) isSameAs(other *Endpoint) (bool, error) {
	if e.Topic != other.Topic || e.clusterID != other.clusterID || e.detail.ID != other.detail.ID {
		return false, nil
	}
	var samples [3]map[int32]session.OffsetRange
	for i, end := range []*Endpoint{e, other, e} {
		offsets, err := end.ResolvePosition(session.EndPosition(), false, end.Topic)
		if err != nil {
			return false, err
		}
		samples[i] = offsets[end.Topic]
	}
	return mayBeOneLog(samples[0], samples[1], samples[2]), nil
}

// mayBeOneLog reports whether three samples of the offsets of a topic can have been taken in this order.
func mayBeOneLog(first, second, third map[int32]session.OffsetRange) bool {
	for number, b := range second {
		a, c := first[number], third[number]
		isKnown := a.Err == nil && b.Err == nil && c.Err == nil
		isOrdered := a.Start <= b.Start && b.Start <= c.Start && a.End <= b.End && b.End <= c.End
		if isKnown && !isOrdered {
			return false
		}
	}
	return true
}
