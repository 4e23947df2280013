package consume

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/logread"
	"chronik.dev/chronik/client/schemas"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/remote"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
)

// consumer prints records until a limit, a timeout, a signal or an error stops it.
type consumer struct {
	o          *consumeOptions
	topic      string
	next       map[int32]session.OffsetRange // Offset is the next offset to read
	end        map[int32]int64               // where --until or --until-end stops
	print      func(*kgo.Record) error
	flush      func() error
	outages    *remote.OutageReporter
	session    *session.Session
	timestamps timestampCache
	retries    retries

	decode  func(*kgo.Record) // sets decoded; nil without --decode
	decoded schemas.Record    // of the current record
	report  schemas.Report

	printed   int64
	skipped   int64             // records that the filter rejected
	undecided logread.Undecided // some of those
	reason    string            // why the consumer stopped

	mu sync.Mutex
	// assigned holds the partitions that the group has assigned to this consumer. It is nil before the first assignment
	// and without a group. The client's rebalance callbacks change it under mu.
	assigned map[int32]bool
	ackErr   error // of acknowledgements in a share group; guarded by mu
}

// consumeSummary is the summary in the output of `consume`.
type consumeSummary struct {
	Records int64  `json:"records"`
	Skipped int64  `json:"skipped,omitempty"` // by a filter
	Ended   string `json:"ended"`             // count, end, transaction, timeout, interrupt or failure

	Undecoded int64             `json:"undecoded,omitempty"` // with --decode, including skipped records
	Undecided logread.Undecided `json:"undecided,omitzero"`  // the skipped records on which --where has failed
}

func (c *consumer) summary() *consumeSummary {
	return &consumeSummary{c.printed, c.skipped, c.reason, c.report.Failed, c.undecided}
}

// run polls until the consumer is done. It creates a separate client from opts, because the partitions to consume are
// known only after the session has connected.
func (c *consumer) run(ctx context.Context, address string, opts []kgo.Opt, position session.Position) error {
	if c.isDone() {
		return nil
	}
	client, err := c.newClient(ctx, address, opts, position)
	if err != nil {
		return err
	}
	defer client.CloseAllowingRebalance()
	// With --until-end, the first idle period is short and triggers a check for empty batches. Only an idle period
	// after that check is a timeout.
	for checkedEmpty := !c.o.untilEnd; ; {
		maxRecords := 10000
		if c.o.count > 0 && len(c.o.filter) == 0 {
			maxRecords = int(min(c.o.count-c.printed, int64(maxRecords)))
		}
		pollCtx, cancel := context.WithCancel(ctx)
		if wait := c.o.idle; wait > 0 {
			cancel()
			if !checkedEmpty {
				wait = min(wait, quietPeriod)
			}
			pollCtx, cancel = context.WithTimeout(ctx, wait)
		}
		fetches, failures := c.poll(pollCtx, client, maxRecords)
		idle := pollCtx.Err() != nil
		cancel()
		if err := c.processFetches(ctx, client, fetches, failures); err != nil {
			c.reason = "failure"
			return err
		}
		// Rebalances were blocked since the poll, so the offsets were committed while the partitions were still
		// assigned.
		client.AllowRebalance()
		fetches.EachRecord((*kgo.Record).Recycle)
		switch idle = idle && fetches.NumRecords() == 0; {
		case !idle:
			checkedEmpty = !c.o.untilEnd
		case !checkedEmpty:
			c.skipEmptyBatches(ctx, client)
			checkedEmpty, idle = true, false
		}
		switch {
		case c.isDone():
			return nil
		case ctx.Err() != nil:
			c.reason = "interrupt"
			return nil
		case idle:
			c.reason = "timeout"
			return c.timeoutError(address)
		}
	}
}

func (c *consumer) newClient(
	ctx context.Context, address string, opts []kgo.Opt, position session.Position,
) (*kgo.Client, error) {
	if c.o.group != "" && c.o.share {
		opts = append(opts, c.shareOptions()...)
	} else if c.o.group != "" {
		opts = append(opts, kgo.ConsumerGroup(c.o.group), kgo.ConsumeTopics(c.topic),
			kgo.ConsumeResetOffset(position.ResetOffset()), kgo.DisableAutoCommit(),
			kgo.BlockRebalanceOnPoll(), kgo.OnPartitionsAssigned(c.onAssigned), kgo.OnPartitionsRevoked(c.onRevoked),
			kgo.OnPartitionsLost(c.onRevoked))
	} else {
		begin := map[int32]kgo.Offset{}
		for p, b := range c.next {
			begin[p] = kgo.NewOffset().At(b.Offset)
		}
		opts = append(opts, kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{c.topic: begin}),
			// An out-of-range offset is an error, so that no records are skipped silently.
			kgo.ConsumeResetOffset(kgo.NoResetOffset()))
	}
	opts = append(opts, c.limitFetches()...)
	s, err := c.o.Connect(ctx, append(opts, kgo.KeepRetryableFetchErrors())...) // see poll
	if err != nil {
		return nil, err
	}
	// Each poll has its own timeout.
	s.Cancel()
	return s.Client, nil
}

func (c *consumer) onAssigned(_ context.Context, _ *kgo.Client, topics map[string][]int32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.assigned == nil {
		c.assigned = map[int32]bool{}
	}
	for _, p := range topics[c.topic] {
		c.assigned[p] = true
	}
}

func (c *consumer) onRevoked(_ context.Context, _ *kgo.Client, topics map[string][]int32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, p := range topics[c.topic] {
		delete(c.assigned, p)
	}
}

// processFetches prints the records of one poll, flushes the output, and only then commits their offsets.
func (c *consumer) processFetches(
	ctx context.Context, client *kgo.Client, fetches kgo.Fetches, failures []kgo.FetchError,
) error {
	var corrupt []int32
	for _, e := range failures {
		if truncated, ok := errors.AsType[*kgo.ErrDataLoss](e.Err); ok {
			if c.o.group == "" || !c.isSkipped(ctx, client, truncated) {
				return c.truncatedLogError(truncated)
			}
			continue
		}
		if errors.Is(e.Err, errCorruptBatch) {
			corrupt = append(corrupt, e.Partition)
			continue
		}
		action := fmt.Sprintf("read %s-%d", e.Topic, e.Partition)
		if e.Topic == "" { // an error of the group belongs to no partition
			action = "read " + c.topic
		}
		return c.session.RequestError(action, e.Err,
			append(session.Needs(acl.Topic, acl.Read, c.topic), session.Needs(acl.Group, acl.Read, c.o.group)...)...)
	}
	// The records before a corrupt batch are intact.
	if err := c.printAndCommit(ctx, client, fetches); err != nil {
		return err
	}
	for _, p := range corrupt {
		if (c.o.count == 0 || c.printed < c.o.count) && (!c.o.untilEnd || c.next[p].Offset < c.end[p]) {
			return c.corruptBatchError(client, p)
		}
		client.PauseFetchPartitions(map[string][]int32{c.topic: {p}})
	}
	return nil
}

// truncatedLogError returns the error for a log that was truncated below the consumer's position.
func (c *consumer) truncatedLogError(e *kgo.ErrDataLoss) error {
	reader := "this command"
	next := c.session.Advice.Command("consume", e.Topic).Flag("--partition", e.Partition).Flag("--from", e.ResetTo)
	if c.o.group != "" {
		reader = "group " + c.o.group
		next = c.o.resetStep(c.session, e.Topic, e.Partition, e.ResetTo)
	}
	return fmt.Errorf("%s-%d was truncated at offset %d after %s had reached offset %d, and new records may have "+
		"the offsets in between; to read them, run %s", e.Topic, e.Partition, e.ResetTo, reader, e.ConsumedTo, next)
}

// corruptBatchError returns the error for a partition whose next batch does not match its CRC.
func (c *consumer) corruptBatchError(client *kgo.Client, partition int32) error {
	offset, known := c.next[partition].Offset, true
	if c.o.group != "" {
		committed, ok := client.CommittedOffsets()[c.topic][partition]
		offset, known = committed.Offset, ok && committed.Offset > 0
	}
	where := ""
	if known {
		where = fmt.Sprintf(" from offset %d", offset)
	}
	return fmt.Errorf("cannot read %s-%d%s: the next batch is corrupt (wrong CRC); unless another replica "+
		"repairs it, run %s", c.topic, partition, where,
		c.session.Quoted("recover"))
}

func (c *consumer) printAndCommit(ctx context.Context, client *kgo.Client, fetches kgo.Fetches) error {
	var done []*kgo.Record
	finished := map[int32]bool{}
	for it := fetches.RecordIter(); !it.Done() && (c.o.count == 0 || c.printed < c.o.count); {
		r := it.Next()
		b := c.next[r.Partition]
		if end := c.end[r.Partition]; c.o.untilEnd && r.Offset >= end {
			// The partition is finished even if its last offsets before the end held no record, as after compaction
			// or an aborted transaction.
			b.Offset = max(b.Offset, end)
			c.next[r.Partition] = b
			finished[r.Partition] = true
			continue
		}
		if c.decode != nil && !r.Attrs.IsControl() {
			c.decode(r)
			if ctx.Err() != nil {
				break // an interrupt may have ended the lookup, so the record is neither printed nor committed
			}
		}
		b.Offset = r.Offset + 1
		c.next[r.Partition] = b
		if c.o.group != "" {
			done = append(done, r)
		}
		if r.Attrs.IsControl() {
			// Transaction markers are not printed.
			continue
		}
		if err := c.timestamps.restoreTimestamp(ctx, c, client, r); err != nil {
			return err
		}
		if isMatch, err := c.o.filter.Matches(r, &c.decoded, &c.undecided); err != nil {
			return err
		} else if !isMatch {
			c.skipped++
			continue
		}
		if err := c.print(r); err != nil {
			return err
		}
		c.printed++
	}
	if len(finished) > 0 {
		client.PauseFetchPartitions(map[string][]int32{c.topic: slices.Collect(maps.Keys(finished))})
	}
	if err := c.flush(); err != nil {
		return err
	}
	if len(done) == 0 {
		return nil
	}
	// The commit must outlive an interrupt, because the records have already been printed.
	commit, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.o.Timeout)
	defer cancel()
	if c.o.share {
		return c.accept(commit, client, done)
	}
	if err := client.CommitRecords(commit, done...); err != nil {
		return fmt.Errorf(
			"cannot commit offsets for group %s: %w; the most recently printed records will be consumed again",
			c.o.group, err)
	}
	return nil
}

// isDone reports whether --count or --until-end has been reached, and records which.
func (c *consumer) isDone() bool {
	switch {
	case c.o.count > 0 && c.printed >= c.o.count:
		c.reason = "count"
	case c.o.untilEnd && len(c.unfinishedPartitions()) == 0:
		c.reason = "end"
	}
	return c.reason != ""
}

// unfinishedPartitions returns the partitions of this consumer that have not reached their end offset.
func (c *consumer) unfinishedPartitions() []ident.PartitionName {
	c.mu.Lock()
	defer c.mu.Unlock()
	var all []ident.PartitionName
	for p, end := range c.end {
		if c.next[p].Offset < end && (c.assigned == nil || c.assigned[p]) {
			all = append(all, ident.PartitionName{Topic: c.topic, Partition: p})
		}
	}
	return all
}

func (c *consumer) timeoutError(address string) error {
	if c.o.count == 0 && !c.o.untilEnd {
		// The timeout was the only stop condition, so it is not an error.
		return nil
	}
	what := fmt.Sprintf("%s of %d", humanize.Count(c.printed, "record"), c.o.count)
	if c.o.untilEnd {
		what = "did not reach the end of " + kafkatext.FirstFew(c.unfinishedPartitions(), 10)
	}
	cause := "no record"
	if down := c.outages.CurrentOutage(); down != "" {
		cause = down + ", and no record"
	} else if why := c.session.DiagnoseTopic(c.topic, "", false); why != nil {
		return fmt.Errorf("%s: %w", what, why)
	}
	return exit.Errorf(exit.Timeout,
		"%s arrived from %s within %v: %s; check the broker's log, or raise --timeout",
		cause, address, c.o.idle, what)
}
