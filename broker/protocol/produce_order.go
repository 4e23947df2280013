package protocol

import (
	"encoding/binary"
	"errors"
	"maps"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/cluster/serving"
	"chronik.dev/chronik/broker/coordinator/txn"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/internal/ident"
)

// The batches that one connection sends to a partition enter the log in the order in which they were sent, also when
// one of them is rejected with an error that the client retries:
//
//   - A batch waits for an expired lease to be renewed instead of being rejected.
//   - After a batch without a producer ID is rejected, the batches pipelined after it are rejected too.
//   - After a batch with a producer ID is rejected, its sequence is the highest with which the producer may begin. Once
//     the log knows the producer, sequence numbers keep the order.

const (
	// leaseWait covers a controller election and a heartbeat. A node that has no lease after that long is probably
	// partitioned from the cluster, so the connection does not wait again for leaseWaitPause and its client can look
	// for the new leader.
	leaseWait      = 3 * time.Second
	leaseWaitPause = 10 * time.Second
	leasePoll      = 2 * time.Millisecond

	// pipelineLimit ends the rejection of pipelined batches on a connection whose input never drains.
	pipelineLimit = 2 * time.Second
	// retryLimit is how long a producer is expected to retry a batch: the default delivery.timeout.ms.
	retryLimit = 2 * time.Minute

	maxRejected = 4096 // partitions tracked for one connection
)

// produceTarget is a partition as a Produce request names it: by topic name, or by topic ID.
type produceTarget struct {
	topic string
	id    [16]byte
	index int32
}

// rejectedBatch is the earliest batch for a partition that the client has yet to send again.
type rejectedBatch struct {
	code     int16
	producer txn.Producer
	sequence int32
	expires  time.Time
}

// rejectedBatches belongs to the reader of a connection. It is empty unless batches were rejected recently.
type rejectedBatches map[produceTarget]*rejectedBatch

// producerOf returns the producer and the first sequence of a batch that has not been validated yet.
func producerOf(records []byte) (txn.Producer, int32) {
	be := binary.BigEndian
	if len(records) < batch.HeaderSize || int64(be.Uint64(records[producerIDOffset:])) < 0 {
		return txn.NoProducer, batch.NoSequence
	}
	p := txn.Producer{
		ID: int64(be.Uint64(records[producerIDOffset:])), Epoch: int16(be.Uint16(records[producerEpochOffset:])),
	}
	return p, int32(be.Uint32(records[baseSequenceOffset:]))
}

// find returns the rejected batch that records must not overtake, or nil.
func (r rejectedBatches) find(t *kmsg.ProduceRequestTopic, index int32, records []byte) *rejectedBatch {
	if len(r) == 0 {
		return nil
	}
	earlier := r[produceTarget{t.Topic, t.TopicID, index}]
	// Order only matters among the batches of one producer ID and epoch.
	if producer, _ := producerOf(records); earlier == nil || earlier.producer != producer {
		return nil
	}
	return earlier
}

// blocksLaterBatches reports whether later batches are rejected outright, because they have no sequence numbers that
// would order them.
func (b *rejectedBatch) blocksLaterBatches() bool { return b != nil && b.producer == txn.NoProducer }

// firstSequence is the value of broker.AppendOptions.FirstSequence for later batches.
func (b *rejectedBatch) firstSequence() *int32 {
	if b == nil {
		return nil
	}
	return &b.sequence
}

// noteRetry marks a failed partition if its batch was not written and clients send it again.
func (r *produceResult) noteRetry() {
	switch r.code {
	case kerr.NotLeaderForPartition.Code, kerr.LeaderNotAvailable.Code, kerr.UnknownTopicOrPartition.Code,
		kerr.UnknownTopicID.Code, kerr.NotEnoughReplicas.Code, kerr.KafkaStorageError.Code,
		kerr.ConcurrentTransactions.Code:
		// The code is stored atomically, because noteRejected reads it on the reader while appends may still be
		// completing.
		atomic.StoreInt32(&r.retryCode, int32(r.code))
		r.call.hasRetriable.Store(true)
	}
}

// noteRejected updates the connection's rejected batches with the outcome of a request before its response is sent.
func (c *conn) noteRejected(req *kmsg.ProduceRequest, p *produceCall) {
	parts := p.parts
	for _, t := range req.Topics {
		for i, part := range t.Partitions {
			code := int16(atomic.LoadInt32(&parts[i].retryCode))
			c.noteOutcome(produceTarget{t.Topic, t.TopicID, part.Partition}, part.Records, code)
		}
		parts = parts[len(t.Partitions):]
	}
	c.expireRejected()
}

// noteOutcome records what became of one batch. code is 0 unless the client will retry it.
func (c *conn) noteOutcome(to produceTarget, records []byte, code int16) {
	producer, sequence := producerOf(records)
	earlier := c.rejected[to]
	same := earlier != nil && earlier.producer == producer
	// A later batch must not replace the entry of the earliest one, which the client has yet to send again.
	if same && (earlier.blocksLaterBatches() || sequence > earlier.sequence) {
		return
	}
	delete(c.rejected, to)
	if code == 0 || len(c.rejected) >= maxRejected || len(to.topic) > ident.MaxTopicName {
		return
	}
	limit := retryLimit
	if producer == txn.NoProducer {
		limit = pipelineLimit
	}
	if c.rejected == nil {
		c.rejected = rejectedBatches{}
	}
	// The name aliases the frame, which is reused, so the map needs a copy.
	to.topic = strings.Clone(to.topic)
	c.rejected[to] = &rejectedBatch{code: code, producer: producer, sequence: sequence, expires: time.Now().Add(limit)}
}

// expireRejected removes the rejected batches that later requests can no longer overtake. For batches without a
// producer ID that is so once no further request has arrived: the client sends the next one after the response.
func (c *conn) expireRejected() {
	now := time.Now()
	var checked, pipelined bool
	maps.DeleteFunc(c.rejected, func(_ produceTarget, b *rejectedBatch) bool {
		// inputPending can block for a few milliseconds, so it is called at most once.
		if b.blocksLaterBatches() && !checked {
			checked, pipelined = true, c.inputPending()
		}
		return now.After(b.expires) || (b.blocksLaterBatches() && !pipelined)
	})
}

// inputPending reports whether the first byte of another request has arrived, or does within a few milliseconds.
func (c *conn) inputPending() bool {
	if c.reader.Buffered() > 0 {
		return true
	}
	c.setReadDeadline(time.Now().Add(5 * time.Millisecond))
	// The short deadline has replaced the idle deadline. Clearing renewDeadlineAt makes readFrame set that again.
	c.renewDeadlineAt = time.Time{}
	_, err := c.reader.Peek(1)
	return err == nil
}

// awaitLog returns the log of a partition. It waits briefly where the partition is only unavailable because this node
// has not seen the latest metadata or has to renew its lease.
func (r *produceResult) awaitLog(t *kmsg.ProduceRequestTopic) (serving.LeaderLog, error) {
	l, err := r.lookUpLog(t)
	if err == nil {
		return l, nil
	}
	if r.call.ca.syncMetadataIfUnknown(err) {
		l, err = r.lookUpLog(t)
	}
	r.call.ca.conn.awaitLease(func() error {
		if errors.Is(err, node.ErrLeaseExpired) {
			l, err = r.lookUpLog(t)
		}
		return err
	})
	return l, err
}

// awaitLease repeats a lookup while it fails because the node's lease has expired, for about leaseWait at most.
func (c *conn) awaitLease(lookup func() error) {
	if time.Since(c.leaseTimedOut) < leaseWaitPause {
		return
	}
	// Polls are counted, not timed: a further pause of the process must not use up the wait.
	for polls := leaseWait / leasePoll; errors.Is(lookup(), node.ErrLeaseExpired); polls-- {
		if polls == 0 || c.ctx.Err() != nil || c.server.isStopping() {
			c.leaseTimedOut = time.Now()
			return
		}
		time.Sleep(leasePoll)
	}
}
