package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/test/sim/world"
)

// A group that transforms works like a Java application with exactly-once processing. Each member has a consumer and a
// transactional producer, and commits its offsets in the transaction of its output. It does not use franz-go's
// GroupTransactSession, which aborts by itself after a rebalance and would hide a coordinator that fences nothing.

const outputPartitions = 2

// addTransformer adds a group that writes one record to a new topic for each record of t.
func (s *simulation) addTransformer(t *topic, a arguments) {
	g := newGroup(a[0], a[1], t, t.home)
	g.output = &topic{name: g.name + "out", home: t.home}
	g.output.history = history{records: map[int]*record{}, retention: defaultRetention}
	if s.change(t.home, "topic create %s --partitions %d", g.output.name, outputPartitions) == committed {
		s.groups[g.name] = g
		s.outputs = append(s.outputs, g.output)
		s.startGroup(g)
	}
}

func (g *group) transactionalID(index int) string { return fmt.Sprintf("%s-%d", g.name, index) }

// startTransformer returns a producer that has fenced the earlier ones of its transactional ID. The caller must close
// it even after an error.
func startTransformer(ctx context.Context, id string, options []kgo.Opt) (*kgo.Client, error) {
	producer := newClient(append(options, kgo.TransactionalID(id), kgo.TransactionTimeout(10*time.Second)))
	_, _, err := producer.ProducerID(ctx)
	return producer, err
}

// batch is the result of one poll, with the identity that the member had then.
type batch struct {
	group      *group
	records    []*kgo.Record
	memberID   string
	generation int32 // or the member epoch
	txn        *write
}

func newBatch(g *group, consumer *kgo.Client, records []*kgo.Record) *batch {
	b := &batch{group: g, records: records, txn: &write{outcome: discarded}} // until the commit has been requested
	b.memberID, b.generation = consumer.GroupMetadata()
	return b
}

// transform processes a batch in one transaction. After an error, the member must start again from the group's offsets.
func (s *simulation) transform(ctx context.Context, b *batch, producer *kgo.Client) error {
	if err := s.prepare(ctx, b, producer); err != nil {
		return err
	}
	time.Sleep(rand.N(500 * time.Millisecond))
	if rand.N(20) == 0 {
		return errors.Join(errors.New("the application aborts"), producer.EndTransaction(ctx, kgo.TryAbort))
	}
	return s.commit(producer, b.txn)
}

// prepare begins the transaction of a batch, and sends its output and its offsets.
func (s *simulation) prepare(ctx context.Context, b *batch, producer *kgo.Client) error {
	if err := producer.BeginTransaction(); err != nil {
		return err
	}
	results := make(chan error, len(b.records))
	for _, r := range b.records {
		output := &record{write: b.txn, partition: rand.N[int32](outputPartitions)}
		s.locked(func() { output.input = b.group.topic.records[serialOf(r)] })
		s.send(producer, b.group.output, output, results)
	}
	for range b.records {
		select {
		case err := <-results:
			if err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return b.sendOffsets(ctx, producer)
}

func (b *batch) sendOffsets(ctx context.Context, producer *kgo.Client) (err error) {
	// A coordinator does not validate a commit that names no member.
	if b.memberID == "" || b.generation < 0 {
		return errors.New("the consumer is not a member")
	}
	request := kmsg.NewPtrTxnOffsetCommitRequest()
	request.TransactionalID = producer.OptValue(kgo.TransactionalID).(string)
	request.Group = b.group.name
	request.MemberID = b.memberID
	request.Generation = b.generation
	if request.ProducerID, request.ProducerEpoch, err = producer.ProducerID(ctx); err != nil {
		return err
	}
	last := map[int32]*kgo.Record{}
	for _, r := range b.records {
		last[r.Partition] = r
	}
	offsets := kmsg.TxnOffsetCommitRequestTopic{Topic: b.group.topic.name}
	for _, r := range last {
		offsets.Partitions = append(offsets.Partitions, kmsg.TxnOffsetCommitRequestTopicPartition{
			Partition: r.Partition, Offset: r.Offset + 1, LeaderEpoch: r.LeaderEpoch,
		})
	}
	request.Topics = append(request.Topics, offsets)
	response, err := request.RequestWith(ctx, producer)
	if err != nil {
		return err
	}
	for _, p := range response.Topics[0].Partitions {
		if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
			return err
		}
	}
	return nil
}

// checkOutput compares the output of a group with its history, and with the content of the group's topic.
func (s *simulation) checkOutput(g *group, input []stored) error {
	output, err := tryRead(g.site, g.output.name)
	if err != nil {
		return fmt.Errorf("has an output that cannot be read: %w", err)
	}
	s.locked(func() {
		if err = g.output.judge(output); err != nil {
			err = fmt.Errorf("has a wrong output: %w", err)
			return
		}
		err = g.judgeOutput(&g.topic.history, &g.output.history, input, output)
	})
	return err
}

// zombie is a member that has stalled with a batch, and does not know that others have taken over.
type zombie struct {
	*batch
	consumer, producer *kgo.Client
	isPrepared         bool
}

// addZombie lets one member read alone, stall, and be replaced by the group's members. The argument says what is stale
// when it continues:
//
//   - member: its session has expired.
//   - epoch: it has gone on sending heartbeats, and has lost partitions in a rebalance.
//   - producer: it had sent its output and its offsets, and a new producer has taken its transactional ID.
func (s *simulation) addZombie(g *group, a arguments) {
	if g.output == nil || g.zombie != nil {
		skip("it needs a group that transforms and has no zombie")
		return
	}
	g.stop()
	defer s.startGroup(g)
	time.Sleep(4 * time.Second) // so that the batch has records of several partitions
	began := time.Now()
	ctx := world.Within(requestTimeout)
	options := slices.Clip(s.optionsFor(g.site))
	process, kill := context.WithCancel(context.Background())
	id := g.transactionalID(maxMembers) // no member has it
	if a[0] == "producer" {
		id = g.transactionalID(0)
	}
	z := &zombie{}
	g.zombie = z
	var err error
	z.consumer, _ = joinGroup(ctx, g, append(options, kgo.WithContext(process)))
	context.AfterFunc(z.consumer.Context(), kill)
	z.producer, err = startTransformer(ctx, id, options)
	time.Sleep(time.Second) // so that every leader has responded to a fetch
	z.batch = newBatch(g, z.consumer, s.poll(ctx, g, z.consumer, began))
	if err == nil && len(z.records) > 0 && a[0] == "producer" {
		err = s.prepare(ctx, z.batch, z.producer)
		z.isPrepared = true
	}
	if err != nil || len(z.records) == 0 {
		skip("the member has not got a batch")
		g.closeZombie()
		return
	}
	if a[0] != "epoch" {
		kill()
	}
	z.consumer.AllowRebalance()
}

// wakeZombie lets a zombie complete its transaction. That may succeed only if no other member has got its records.
func (s *simulation) wakeZombie(g *group, _ arguments) {
	z := g.zombie
	if z == nil {
		return
	}
	defer g.closeZombie()
	var err error
	if !z.isPrepared {
		err = s.prepare(world.Within(5*time.Second), z.batch, z.producer)
	}
	if err == nil {
		err = s.commit(z.producer, z.txn)
	} else {
		// As an application would, it aborts, so that readers of the output need not wait for the timeout.
		_ = z.producer.EndTransaction(world.Within(5*time.Second), kgo.TryAbort)
	}
	if err != nil {
		fmt.Printf("#   the zombie of %s fails: %.80v\n", g.name, err)
		return
	}
	fmt.Printf("#   the zombie of %s commits\n", g.name)
	s.confirm(g, z.records)
}

func (g *group) closeZombie() {
	if z := g.zombie; z != nil {
		g.zombie = nil
		z.consumer.CloseAllowingRebalance()
		z.producer.Close()
	}
}
