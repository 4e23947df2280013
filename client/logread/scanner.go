package logread

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/tick"
)

// leaderPause is the time between two attempts to fetch from a partition whose leader has failed.
const leaderPause = 250 * time.Millisecond

// Scanner reads whole records and markers for a long job. Unlike Read, it follows a change of a leader.
type Scanner struct {
	session *session.Session
	topic   kadm.TopicDetail
}

// NewScanner returns a scanner for a topic that the session has looked up.
func NewScanner(s *session.Session, topic kadm.TopicDetail) *Scanner { return &Scanner{s, topic} }

// Scan makes one fetch, and calls visit for its records from offset from up to end, until that returns false. It
// returns the offset at which to continue, which is larger than from unless there is an error.
func (sc *Scanner) Scan(partition int32, from, end int64, visit func(*Record) bool) (next int64, err error) {
	r := &reader{Topic: sc.topic.Topic, MaxBytes: math.MaxInt, fetch: sc.fetch}
	return r.scan(partition, from, end, visit)
}

// ScanAll calls visit for the records from offset from up to end, until that returns false.
func (sc *Scanner) ScanAll(partition int32, from, end int64, visit func(*Record) bool) (err error) {
	for wantsMore := true; wantsMore && from < end && err == nil; {
		from, err = sc.Scan(partition, from, end, func(r *Record) bool {
			wantsMore = visit(r)
			return wantsMore
		})
	}
	return err
}

// fetch tries until the session's timeout expires. The delay by a quota does not count. The topic keeps its ID, so that
// it is not confused with a new one of the same name.
func (sc *Scanner) fetch(partition int32, offset int64, committed bool) (*kmsg.FetchResponseTopicPartition, error) {
	sc.session.AwaitQuota()
	ctx, cancel := sc.session.FreshContext()
	defer func() { cancel() }()
	name := sc.topic.Topic
	for {
		fetched, err := Fetch(ctx, sc.session.Client, sc.topic, partition, offset, committed)
		if err == nil {
			err = kerr.ErrorForCode(fetched.ErrorCode)
		}
		if err == nil {
			return fetched, nil
		}
		if errors.Is(err, errThrottled) {
			cancel()
			sc.session.AwaitQuota()
			ctx, cancel = sc.session.FreshContext()
			continue
		}
		code, hasCode := errors.AsType[*kerr.Error](err)
		if (hasCode && !code.Retriable) || !tick.Sleep(ctx, leaderPause) {
			if errors.Is(ctx.Err(), context.Canceled) {
				return nil, ctx.Err()
			}
			return nil, sc.session.RequestError(fmt.Sprintf("read %s-%d from offset %d", name, partition, offset), err,
				session.Needs(acl.Topic, acl.Read, name)...)
		}
		// After a failure of the lookup, the next fetch has the error that counts.
		all, _ := sc.session.Admin.ListTopicsWithInternal(ctx, name)
		if d := all[name]; d.ID == sc.topic.ID && len(d.Partitions) >= len(sc.topic.Partitions) {
			sc.topic = d
		}
	}
}
