package recordcopy

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/logread"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/tick"
)

const (
	// progressBatchBytes leaves room for the progress of about 30,000 partitions.
	progressBatchBytes = 8 << 20
	retryPause         = 250 * time.Millisecond
)

// progressLog is what the progress topic says about all copies.
type progressLog struct {
	committed map[string]*logread.Record // by key
	open      map[int64]*logread.Record  // by producer ID, until its marker
	end       int64
}

func newProgressLog() *progressLog {
	return &progressLog{committed: map[string]*logread.Record{}, open: map[int64]*logread.Record{}}
}

func (l *progressLog) add(r *logread.Record) {
	switch {
	case r.IsMarker:
		if last := l.open[r.ProducerID]; last != nil && r.Outcome == logread.Committed {
			l.committed[string(last.Key)] = last
		}
		delete(l.open, r.ProducerID)
	case r.Outcome == "":
		l.committed[string(r.Key)] = r // an operator's tombstone makes the copy start again
	default:
		l.open[r.ProducerID] = r
	}
}

func (l *progressLog) isOpen(key string) bool {
	for _, r := range l.open {
		if string(r.Key) == key {
			return true
		}
	}
	return false
}

// findStableEnd returns the offset of the first record whose transaction is open, or else the end.
func (l *progressLog) findStableEnd() int64 {
	end := l.end
	for _, r := range l.open {
		end = min(end, r.Offset)
	}
	return end
}

func (l *progressLog) valueOf(key string) []byte {
	if r := l.committed[key]; r != nil {
		return r.Value
	}
	return nil
}

// parse returns the committed progress of a key, which is empty if there is none. It returns false if this version
// cannot read it.
func (l *progressLog) parse(key string) (*progress, bool) {
	p, r := &progress{}, l.committed[key]
	if r == nil || r.Value == nil {
		return p, true
	}
	if json.Unmarshal(r.Value, p) != nil || p.Version != progressVersion {
		return nil, false
	}
	if p.SourceHash == "" {
		// The value has none of the optional fields, so its record stands in for two of them.
		p.Producers = []int64{r.ProducerID}
		p.noteTimestamp(r.Timestamp.UnixMilli())
	}
	return p, true
}

// errUndecided means that the outcome of an earlier run's last transaction is not in the log yet.
var errUndecided = errors.New("the last transaction of an earlier run has not ended")

// readProgress reads the progress topic. With isFenced, the topic exists and no earlier run can write any more, and the
// progress of this copy is final.
func (c *Copy) readProgress(isFenced bool) (*progressLog, error) {
	s := c.Target.Fork()
	defer s.Cancel()
	s.Purpose = acl.Read
	for {
		log, err := c.readProgressLog(s)
		isMissing := exit.Code(err) == exit.NotFound
		switch {
		case isMissing && !isFenced:
			return newProgressLog(), nil
		case err == nil && isFenced && log.isOpen(c.identity.key):
			err = errUndecided
		case err == nil:
			return log, nil
		}
		// The brokers learn of a new topic one after another.
		mayPass := isMissing || kerr.IsRetriable(err) || errors.Is(err, errUndecided)
		if !mayPass || !tick.Sleep(s.Ctx, retryPause) {
			return nil, fmt.Errorf("cannot read the progress of the copy: %w", err)
		}
	}
}

// readProgressLog reads past the last stable offset, so that the open transaction of another copy hides nothing.
func (c *Copy) readProgressLog(s *session.Session) (*progressLog, error) {
	topics, err := s.LookupTopics(c.ProgressTopic)
	if err != nil {
		return nil, err
	}
	if policy := readSettings(&c.Target, c.ProgressTopic)["cleanup.policy"]; policy != "" && policy != "compact" {
		return nil, exit.Refusedf("refused: topic %s has cleanup.policy=%s, and would forget the progress; set it to "+
			"compact, or pass another --progress-topic", c.ProgressTopic, policy)
	}
	offsets, err := s.ResolveInPartitions(session.StartPosition(), false, c.ProgressTopic, []int32{0})
	if err != nil {
		return nil, err
	}
	log := newProgressLog()
	log.end = offsets[0].End
	scanner := logread.NewScanner(s, topics[c.ProgressTopic])
	return log, scanner.ScanAll(0, offsets[0].Start, offsets[0].End, func(r *logread.Record) bool {
		log.add(r)
		return true
	})
}

// createProgressTopic gives the progress as many replicas as the records have.
func (c *Copy) createProgressTopic() error {
	s := c.Target.Session
	s.RenewTimeout()
	if _, err := s.LookupTopics(c.ProgressTopic); exit.Code(err) != exit.NotFound {
		return err
	}
	create := func(configs map[string]*string) error {
		configs["cleanup.policy"] = new("compact")
		configs["max.message.bytes"] = new(fmt.Sprint(progressBatchBytes))
		replicas := countReplicas(c.Target.detail, len(c.Target.brokers))
		response, err := s.Admin.CreateTopic(s.Ctx, 1, replicas, configs, c.ProgressTopic)
		return cmp.Or(session.BrokerError(response.Err, response.ErrMessage), err)
	}
	// Small segments are compacted early, which keeps the topic quick to read. Hosted services may forbid them.
	err := create(map[string]*string{"segment.bytes": new(fmt.Sprint(2 * progressBatchBytes))})
	if errors.Is(err, kerr.PolicyViolation) {
		err = create(map[string]*string{})
	}
	if err != nil && !errors.Is(err, kerr.TopicAlreadyExists) {
		return s.RequestError("create topic "+c.ProgressTopic+" for the progress of the copy", err,
			session.Needs(acl.Topic, acl.Create, c.ProgressTopic)...)
	}
	return nil
}
