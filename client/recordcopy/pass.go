package recordcopy

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/client/placement"
	"chronik.dev/chronik/client/recordtext"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
)

// pass goes once over the records that are left to copy, and counts them.
type pass struct {
	*Copy
	verb    string
	reader  *mergingReader
	placer  *placement.Placer
	choose  kgo.TopicPartitioner
	summary Summary
	bytes   map[int32]int64 // by partition of the target

	hasKeys  bool
	newestMs int64
	largest  int // the size of a batch with the largest record
}

// origin is where and when a record was in the source.
type origin struct {
	partition int32
	offset    int64
	timeMs    int64
}

// outgoing is a record that is ready to be sent.
type outgoing struct {
	*kgo.Record
	origin origin
}

func (c *Copy) newPass(verb string) *pass {
	p := &pass{Copy: c, verb: verb, reader: c.newReader(), bytes: map[int32]int64{}, newestMs: math.MinInt64}
	p.summary = Summary{
		Source: c.Source.Topic, Target: c.Target.Topic, NewTimestamps: c.NewTimestamps || c.limits.setsTimestamps,
		Partitions: map[int32]int64{}, Resumes: c.plan.resumes, Creates: c.creation,
	}
	// The ID depends on that of the target, which a plan to create it does not know.
	if c.hasTarget {
		p.summary.TransactionalID = c.identity.key
	}
	for number, wanted := range c.plan.wanted {
		p.summary.EarlierOffsets += c.plan.earlier.Partitions[number].Covered.within(wanted).count()
	}
	p.placer = &placement.Placer{
		Topic: c.Target.Topic, Named: c.plan.partitioner, Upcoming: p.reader.yieldUpcoming, SkipsOrder: true,
		KeepsPartitions: c.KeepsPartitions, IgnoresPartitions: c.IgnoresPartitions,
		SourcePartitions: len(c.Source.detail.Partitions),
	}
	for _, earlier := range c.plan.listPlacements() {
		if p.placer.Earlier == nil {
			p.placer.Earlier = placement.Find(earlier.Partitioner)
		}
	}
	p.placer.Start(c.Target.Session, len(c.Target.detail.Partitions))
	p.choose = p.placer.ForTopic(c.Target.Topic)
	return p
}

// summarize returns the counts so far.
func (p *pass) summarize() *Summary {
	s := p.summary
	s.Partitions = maps.Clone(s.Partitions)
	s.Partitioner = p.placer.Chosen()
	s.Skipped = p.reader.skipped
	s.Undecided = p.reader.undecided
	for _, records := range p.reader.copied {
		s.CopiedByOthers += records
	}
	s.Shortfalls = slices.Clone(p.plan.shortfalls)
	s.Complete = p.reader.isDone() && len(s.Shortfalls) == 0
	return &s
}

func (p *pass) describePlacement() keyPlacement {
	return keyPlacement{p.placer.Chosen(), p.KeepsPartitions, len(p.Target.detail.Partitions)}
}

// hasNewHoles reports whether compaction has removed records from the range since the plan.
func (p *pass) hasNewHoles() bool { return p.reader.holes > p.plan.holes }

// next returns the next record. Its Record is nil at the end of the run.
func (p *pass) next() (outgoing, error) {
	if p.Count > 0 && p.summary.Records >= p.Count {
		return outgoing{}, nil
	}
	r, err := p.reader.next(func(done, total int64) { p.ShowProgress(p.verb, int(done), int(total), "offset") })
	if r == nil {
		return outgoing{}, err
	}
	from := origin{r.Partition, r.Offset, r.Timestamp.UnixMilli()}
	if err := p.prepare(r); err != nil {
		return outgoing{}, fmt.Errorf("offset %d of %s-%d: %w", from.offset, p.Source.Topic, from.partition, err)
	}
	size := int64(sizeOf(r))
	p.summary.Records++
	p.summary.Bytes += size
	p.summary.Partitions[r.Partition]++
	p.bytes[r.Partition] += size
	p.hasKeys = p.hasKeys || r.Key != nil
	p.newestMs = max(p.newestMs, from.timeMs)
	return outgoing{r, from}, nil
}

func sizeOf(r *kgo.Record) int {
	size := len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		size += len(h.Key) + len(h.Value)
	}
	return size
}

// prepare turns a record of the source into one of the target, or returns why it must not be sent.
func (p *pass) prepare(r *kgo.Record) error {
	if err := p.placer.Prepare(r); err != nil {
		return err
	}
	partitions := len(p.Target.detail.Partitions)
	if r.Partition == recordtext.AnyPartition {
		if !p.choose.RequiresConsistency(r) {
			p.choose.(kgo.TopicPartitionerOnNewBatch).OnNewBatch() // so that such records are spread
		}
		r.Partition = int32(p.choose.Partition(r, partitions))
	}
	r.Topic = p.Target.Topic
	if int(r.Partition) >= partitions {
		return exit.Refusedf("topic %s has no partition %d; add partitions, or omit --keep-partitions", r.Topic,
			r.Partition)
	}
	if p.NewTimestamps {
		r.Timestamp = time.Time{}
	} else if err := p.checkTimestamp(r); err != nil {
		return err
	}
	const batchFraming, headerFraming = 100, 10 // upper bounds, in bytes
	size := sizeOf(r) + batchFraming + headerFraming*len(r.Headers)
	p.largest = max(p.largest, size)
	switch size = p.limits.addGrowth(size); {
	case size > p.limits.batchBytes:
		return exit.Refusedf("the record needs a batch of %s before compression, which exceeds the limit of topic %s; "+
			"raise it with %s", humanize.Size(int64(size)), r.Topic, p.adviseSetting(p.limits.batchSetting, size))
	case r.Key == nil && p.limits.needsKeys:
		return exit.Refusedf("the record has no key, which the compacted topic %s requires; to leave such records "+
			"out, pass --key-regex ''", r.Topic)
	}
	return nil
}

// adviseSetting returns the command that gives the target a setting.
func (c *Copy) adviseSetting(key string, value any) string {
	step := c.Target.Advice.Command("topic alter", c.Target.Topic)
	if t := c.creation; t != nil {
		step = c.Target.Advice.Command("topic create", c.Target.Topic).Flag("--partitions", t.Partitions)
		for _, other := range slices.Sorted(maps.Keys(t.Settings)) {
			if other != key {
				step = step.Flag("--set", other+"="+t.Settings[other])
			}
		}
	}
	return step.Flag("--set", fmt.Sprint(key, "=", value)).Quoted()
}

func (p *pass) checkTimestamp(r *kgo.Record) error {
	// The client library counts nanoseconds, which overflow before 1677 and after 2262.
	if !time.Unix(0, r.Timestamp.UnixNano()).Equal(r.Timestamp) {
		return exit.Refusedf("the timestamp %d is not a plausible time in milliseconds; pass --new-timestamps",
			r.Timestamp.UnixMilli())
	}
	now := time.Now()
	if key := p.limits.checkTimestampLimits(r.Timestamp, now); key != "" {
		return exit.Refusedf("topic %s would reject the timestamp %s because of its setting %s; pass "+
			"--new-timestamps, or run %s", r.Topic, r.Timestamp.UTC().Format(time.RFC3339), key,
			p.adviseSetting(key, int64(math.MaxInt64)))
	}
	if why := p.limits.retention.CheckAge(r.Timestamp, now); why != "" && !p.AcceptsDeletion && !p.inheritsRetention() {
		return exit.Refusedf("topic %s %s; pass --new-timestamps or a later --from, or accept that with --yes", r.Topic,
			why)
	}
	return nil
}
