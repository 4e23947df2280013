package recordcopy

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/client/session"
)

// The limits of a transaction. They bound what a read_uncommitted consumer sees twice after a run was killed.
const (
	transactionRecords = 5000
	transactionBytes   = 4 << 20
)

// The first transaction is small, and each is at most twice as large as the previous one. A quota or a slow link thus
// shows before it makes a transaction outlast its timeout.
const (
	firstTransactionBytes = 8 << 10
	usualTransactionTime  = transactionTimeout / 10
)

// Connect opens a further session with the target's cluster.
type Connect func(context.Context, ...kgo.Opt) (*session.Session, error)

// Apply copies the records of the plan. The summary counts the committed records, even after an error. When ctx ends,
// Apply finishes its transaction and fails.
func (c *Copy) Apply(ctx context.Context, connect Connect) (*Summary, error) {
	w, err := c.begin(ctx, connect)
	if err != nil {
		return nil, err
	}
	defer w.session.Close()
	p := c.newPass("copied")
	committed := p.summarize()
	for size, isLast := int64(firstTransactionBytes), false; !isLast; {
		// The records are read first, so that a slow source does not keep the transaction open.
		var records []outgoing
		if records, isLast, err = p.collect(size); err != nil {
			return committed, err
		}
		if err := w.awaitQuota(ctx); err != nil {
			return committed, err
		}
		began := time.Now()
		if err := w.commit(records, p.advance(w.stored)); err != nil {
			return committed, err
		}
		committed = p.summarize()
		size = resizeTransaction(size, time.Since(began)+w.session.QuotaDelay())
	}
	if p.hasNewHoles() {
		c.plan.holes = p.reader.holes
		if err := c.findStaleKeys(w.stored.Producers); err != nil {
			return committed, err
		}
	}
	// Only now are the offsets of the last transaction known, by which a later run recognizes a restored target.
	if committed = p.summarize(); committed.Records > 0 || w.stored.MayLackTombstones != c.plan.hasStaleKeys {
		if err := w.awaitQuota(ctx); err != nil {
			return committed, err
		}
		return committed, w.commit(nil, p.advance(w.stored))
	}
	return committed, nil
}

// begin creates the topics, and fences the earlier runs. It plans again if one of them has made progress meanwhile.
func (c *Copy) begin(ctx context.Context, connect Connect) (*writer, error) {
	if c.creation != nil {
		if err := c.createTarget(); err != nil {
			return nil, err
		}
	}
	if err := c.createProgressTopic(); err != nil {
		return nil, err
	}
	w, err := c.openWriter(context.WithoutCancel(ctx), connect)
	if err != nil {
		return nil, err
	}
	log, err := c.readProgress(true)
	if err == nil && !bytes.Equal(log.valueOf(c.identity.key), c.plan.stored) {
		if _, err = c.makePlan(log); err != nil {
			err = fmt.Errorf("another run of this copy has made progress since the check: %w", err)
		}
	}
	if err == nil {
		w.rivals, err = c.newRivals()
	}
	if err != nil {
		w.session.Close()
		return nil, err
	}
	w.stored, w.watch = c.plan.earlier, c.newWatch()
	return w, nil
}

// resizeTransaction returns the size of the next transaction, from the size and the duration of the previous one.
func resizeTransaction(size int64, took time.Duration) int64 {
	factor := min(2, usualTransactionTime.Seconds()/took.Seconds())
	return min(max(int64(float64(size)*factor), 1), transactionBytes)
}

// collect returns the records of the next transaction, which are at least one unless it is the last.
func (p *pass) collect(size int64) (records []outgoing, isLast bool, err error) {
	const framing = 16 // about that of a record, in bytes
	limit := transactionRecords
	if p.limits.chooseBatchBytes(p.plan.largest) < minBatchBytes {
		limit = 1
	}
	for len(records) < limit && size > 0 {
		r, err := p.next()
		if r.Record == nil {
			return records, true, err
		}
		records = append(records, r)
		size -= int64(sizeOf(r.Record) + framing)
	}
	return records, p.reader.isDone(), nil
}
