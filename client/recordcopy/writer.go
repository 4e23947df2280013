package recordcopy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/tick"
)

// transactionTimeout is how long the transaction of a killed run blocks the target's read_committed consumers.
const transactionTimeout = 30 * time.Second

const minBatchBytes = 512 // of the client library

// writer is the transactional producer. It is not used after an error, because the client library would then take a
// new epoch, and continue beside the run that has fenced it.
type writer struct {
	*Copy
	session *session.Session
	stored  *progress // the committed progress, with the offsets of its transaction
	rivals  *rivals
	watch   *watch // nil unless the target may be compacted
}

// openWriter ends the transaction of an earlier run and fences that run, so the progress must be read after it.
func (c *Copy) openWriter(ctx context.Context, connect Connect) (*writer, error) {
	s, err := connect(ctx,
		kgo.TransactionalID(c.identity.key), kgo.TransactionTimeout(transactionTimeout),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.Lz4Compression()),
		kgo.ManualFlushing(), kgo.MaxBufferedRecords(transactionRecords+1),
		// By default, the client waits up to 5 s before it looks for a new leader.
		kgo.MetadataMinAge(retryPause),
		kgo.ProducerBatchMaxBytesFn(func(topic string) int32 {
			if topic == c.ProgressTopic {
				return progressBatchBytes
			}
			return int32(max(c.limits.chooseBatchBytes(c.plan.largest), minBatchBytes))
		}))
	if err != nil {
		return nil, err
	}
	w := &writer{Copy: c, session: s}
	err = s.RetryCoordinator(func() error {
		_, _, err := s.ProducerID(s.Ctx)
		return err
	})
	if err != nil {
		defer s.Close()
		return nil, w.explain("begin the copy", err)
	}
	return w, nil
}

// awaitQuota waits between two transactions, where a delay counts against no timeout. It fails if ctx has ended.
func (w *writer) awaitQuota(ctx context.Context) error {
	if delay := w.session.QuotaDelay(); delay > 0 {
		tick.Sleep(ctx, delay)
	}
	return ctx.Err()
}

// commit writes records and the progress that includes them in one transaction.
func (w *writer) commit(records []outgoing, after *progress) error {
	s := w.session
	s.RenewTimeout()
	if err := s.BeginTransaction(); err != nil {
		return w.explain("begin a transaction", err)
	}
	offset, err := w.send(records, after)
	if err != nil {
		s.RenewTimeout()
		err = w.explain("write to "+w.Target.Topic, err)
	} else {
		err = w.rivals.check(records, offset)
	}
	if err == nil && w.watch != nil {
		err = w.watch.check(records, after.Producers)
	}
	s.RenewTimeout()
	if err != nil {
		// If this fails, the next run or the coordinator's timeout aborts the transaction.
		if !isFenced(err) && s.AbortBufferedRecords(s.Ctx) == nil {
			_ = s.EndTransaction(s.Ctx, kgo.TryAbort)
		}
		return err
	}
	if err := s.EndTransaction(s.Ctx, kgo.TryCommit); err != nil {
		return w.explain("confirm the last transaction, which the count omits", err)
	}
	for _, r := range slices.Backward(records) {
		if after.Written[r.Partition].Following > 0 {
			after.Written[r.Partition] = written{r.Offset, r.ProducerEpoch, computeChecksum(r.Record), 0}
		}
	}
	w.stored = after
	return nil
}

// send adds the records to the progress, sends both, and waits for the responses. It returns the progress's offset.
func (w *writer) send(records []outgoing, after *progress) (offset int64, err error) {
	s := w.session
	producer, _, err := s.ProducerID(s.Ctx)
	if err != nil {
		return 0, err
	}
	if len(records) > 0 {
		after.Producers = addDistinct(after.Producers, producer)
	}
	for _, r := range records {
		last, exists := after.Written[r.Partition]
		if !exists {
			last.Offset = -1
		}
		last.Following++
		after.Written[r.Partition] = last
	}
	value, err := json.Marshal(after)
	if err != nil {
		return 0, err
	}
	results := make(chan error, len(records)+1)
	report := func(_ *kgo.Record, err error) { results <- err }
	// The progress is first, because a quota delays only the requests after a large one.
	stored := &kgo.Record{Topic: w.ProgressTopic, Key: []byte(w.identity.key), Value: value}
	s.Produce(s.Ctx, stored, report)
	for _, r := range records {
		s.Produce(s.Ctx, r.Record, report)
	}
	// An idempotent producer does not give a record up once it is sent, but Flush returns at the timeout.
	err = s.Flush(s.Ctx)
	for i := 0; i < cap(results) && err == nil; i++ {
		err = <-results
	}
	if err != nil {
		return 0, err
	}
	return stored.Offset, nil
}

func isFenced(err error) bool {
	return errors.Is(err, kerr.ProducerFenced) || errors.Is(err, kerr.InvalidProducerEpoch)
}

func (w *writer) explain(action string, err error) error {
	if isFenced(err) {
		return fmt.Errorf("cannot %s: another run of this copy has begun, or a transaction took more than %v (%w)",
			action, transactionTimeout, err)
	}
	if errors.Is(err, kerr.InvalidTimestamp) {
		return fmt.Errorf("cannot %s: %w; pass --new-timestamps", action, err)
	}
	needs := slices.Concat(session.Needs(acl.Topic, acl.Write, w.Target.Topic, w.ProgressTopic),
		session.Needs(acl.TransactionalID, acl.Write, w.identity.key))
	return w.session.CoordinatorError(metadata.TransactionTopic, "transactions", action, err, needs...)
}
