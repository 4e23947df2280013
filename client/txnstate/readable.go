package txnstate

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/client/logread"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/humanize"
)

const (
	// Patience is how long a command waits for a transaction that blocks committed records.
	Patience = 10 * time.Second
	// settleTime is how long it waits for any other one. A producer learns of its commit before the markers are
	// written.
	settleTime   = time.Second
	pollInterval = 100 * time.Millisecond
)

// Range is the offsets of a partition from First up to End.
type Range struct{ First, End int64 }

// Readable says how much of some ranges of a topic a read_committed consumer can read.
type Readable struct {
	// Ends are the ends of the ranges, or the last stable offsets where those are lower.
	Ends map[int32]int64
	// Blocked counts the offsets after Ends in the partitions that have committed records there. The records of the
	// open transactions themselves are not committed, so a reader does not miss them.
	Blocked map[int32]int64
}

// FindReadable waits briefly for the transactions that are open in the ranges of a topic.
func FindReadable(s *session.Session, topic kadm.TopicDetail, ranges map[int32]Range) (*Readable, error) {
	r := &Readable{Ends: map[int32]int64{}, Blocked: map[int32]int64{}}
	for number, wanted := range ranges {
		r.Ends[number] = wanted.End
	}
	open := maps.Clone(ranges)
	maps.DeleteFunc(open, func(_ int32, wanted Range) bool { return wanted.First >= wanted.End })
	if err := r.awaitStable(s, topic.Topic, open, settleTime); err != nil {
		return nil, err
	}
	for _, number := range slices.Sorted(maps.Keys(open)) {
		isBlocked, err := hasCommittedRecord(s, topic, number, Range{r.Ends[number], open[number].End})
		if err != nil {
			return nil, err
		}
		if !isBlocked {
			delete(open, number)
		}
	}
	if err := r.awaitStable(s, topic.Topic, open, Patience-settleTime); err != nil {
		return nil, err
	}
	for number, wanted := range open {
		r.Blocked[number] = wanted.End - r.Ends[number]
	}
	return r, nil
}

// awaitStable removes the ranges from open that the last stable offset passes in time, and updates their ends.
func (r *Readable) awaitStable(s *session.Session, topic string, open map[int32]Range, limit time.Duration) error {
	for deadline := time.Now().Add(limit); len(open) > 0; s.Sleep(pollInterval) {
		s.RenewTimeout()
		stable, err := s.ResolveInPartitions(session.EndPosition(), true, topic, slices.Collect(maps.Keys(open)))
		if err != nil {
			return err
		}
		maps.DeleteFunc(open, func(number int32, wanted Range) bool {
			r.Ends[number] = max(wanted.First, min(wanted.End, stable[number].End))
			return r.Ends[number] == wanted.End
		})
		if len(open) == 0 || !time.Now().Before(deadline) {
			break
		}
	}
	return nil
}

// hasCommittedRecord reports whether a range after the last stable offset has a record outside of the transactions that
// are open or aborted.
func hasCommittedRecord(s *session.Session, topic kadm.TopicDetail, number int32, in Range) (has bool, err error) {
	s.RenewTimeout()
	logs, err := s.ResolveInPartitions(session.EndPosition(), false, topic.Topic, []int32{number})
	if err != nil {
		return false, err
	}
	open := map[int64]bool{} // by producer ID
	err = logread.NewScanner(s, topic).ScanAll(number, in.First, logs[number].End, func(r *logread.Record) bool {
		switch {
		case r.IsMarker:
			has = open[r.ProducerID] && r.Outcome == logread.Committed
			delete(open, r.ProducerID)
		case r.Offset >= in.End:
			return len(open) > 0
		case r.Outcome == "" || r.Outcome == logread.Committed:
			has = true
		case r.Outcome != logread.Aborted:
			open[r.ProducerID] = true
		}
		return !has
	})
	if has || err != nil || len(open) == 0 {
		return has, err
	}
	// A commit may be decided while its marker is missing. Only a user who may describe the transaction learns that.
	brief := s.WithTimeout(settleTime)
	defer brief.Cancel()
	listed, _ := List(brief, slices.Collect(maps.Keys(open)))
	for _, t := range listed {
		has = has || t.State == "PrepareCommit"
	}
	return has, nil
}

// CountBlocked returns the sum of Blocked.
func (r *Readable) CountBlocked() (offsets int64) {
	for _, n := range r.Blocked {
		offsets += n
	}
	return offsets
}

// DescribeBlocked says which transactions block how many offsets of a topic, and what to do.
func (r *Readable) DescribeBlocked(s *session.Session, topic string) string {
	var places []string
	for _, number := range slices.Sorted(maps.Keys(r.Blocked)) {
		places = append(places, fmt.Sprintf("%s-%d from offset %d", topic, number, r.Ends[number]))
	}
	return fmt.Sprintf("an open transaction%s blocks %s with committed records among them, in %s; run the command "+
		"again when it has ended, which %s shows", r.nameBlockers(s, topic), humanize.Count(r.CountBlocked(), "offset"),
		humanize.FirstFew(places, 3), s.Quoted("txn list"))
}

// nameBlockers returns the transactional IDs in parentheses, as far as the user may see them.
func (r *Readable) nameBlockers(s *session.Session, topic string) string {
	brief := s.WithTimeout(settleTime)
	defer brief.Cancel()
	set := kadm.TopicsSet{}
	set.Add(topic, slices.Collect(maps.Keys(r.Blocked))...)
	open, _ := ListOpen(brief, set)
	var producers []int64
	for _, t := range open {
		if t.FirstOffset <= r.Ends[t.Partition] {
			producers = append(producers, t.Producer)
		}
	}
	if len(producers) == 0 {
		return ""
	}
	listed, _ := List(brief, producers)
	if len(listed) == 0 {
		return ""
	}
	var names []string
	for _, name := range slices.Sorted(maps.Keys(listed)) {
		names = append(names, fmt.Sprintf("%q", name))
	}
	return " (" + humanize.FirstFew(names, 3) + ")"
}
