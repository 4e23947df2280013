package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/test/support/harness/ledger"
	"chronik.dev/chronik/test/support/harness/node"
)

const (
	topicName = "ledger"
	groupName = "followers"
	members   = 2 // members of the consumer group, and of the share group for each partition

	recoveryTimeout = 2 * time.Minute // how long an undisturbed cluster may take to become healthy
	readTimeout     = 10 * time.Minute
)

// program holds the state of one run.
type program struct {
	options *options
	faults  []fault
	began   time.Time
	round   int
	rng     *rand.Rand // reseeded for each round

	nodes  []*member
	seeds  []string
	ports  io.Closer // holds the reservation of the nodes' ports until the process exits
	client *kgo.Client
	adm    *kadm.Client

	ledger   *ledger.Ledger
	load     *ledger.Load
	consumer *ledger.GroupConsumer
	copies   *ledger.Transfer
	bursts   *ledger.Bursts
	churn    *churn             // nil without --pairs
	share    *ledger.ShareGroup // nil without --pairs
	chain    *ledger.Chain      // nil without --restores
	timeline *timeline          // nil without --restore-times
	loads    int                // the number of loads started so far

	ackGaps      map[string][]time.Duration // by fault
	originals    originals
	compared     int
	hasDestroyed bool // a destructive fault has been injected
	stalled      bool // a partition stalled, so the directories are kept
}

// member is a node together with its state in this run.
type member struct {
	node.Node
	id         int32
	down       bool
	damaged    bool       // its files were damaged on purpose while it was down
	copied     int        // the round in which its directory was copied for old-disk; 0 if there is no copy
	wantScrubs int        // the number of scrubs after which it must have found the damage
	disk       *node.Disk // its own file system, which loses power at a kill; nil without --disk
}

// start starts the cluster, creates the topics, and starts the workload.
func (p *program) start(ctx context.Context) error {
	if err := errors.Join(p.removeLeftovers(), p.configureNodes()); err != nil {
		return err
	}
	if err := p.startAll(p.nodes...); err != nil {
		return err
	}
	var err error
	if p.client, err = kgo.NewClient(kgo.SeedBrokers(p.seeds...), kgo.MetadataMinAge(50*time.Millisecond),
		kgo.DialTimeout(2*time.Second), kgo.RetryTimeout(recoveryTimeout)); err != nil {
		return err
	}
	p.adm = kadm.NewClient(p.client)
	p.ledger, p.ackGaps = ledger.New(), map[string][]time.Duration{}
	p.consumer = &ledger.GroupConsumer{Seeds: p.seeds, Group: groupName, Topic: topicName}
	p.copies = &ledger.Transfer{Seeds: p.seeds, Group: "movers", From: topicName, To: "copies"}
	p.bursts = &ledger.Bursts{
		Seeds: p.seeds, Topic: "bursts", Partitions: int32(p.options.partitions),
		Name: fmt.Sprintf("%x", p.began.UnixMilli()),
	}
	if p.options.restores > 0 {
		p.chain = &ledger.Chain{
			Seeds: p.seeds, Topic: chainTopic, Partitions: int32(p.options.partitions), Pause: p.options.pause / 4,
		}
	}
	if err := p.prepareTopics(ctx); err != nil {
		return err
	}
	if p.options.pairs {
		p.churn = &churn{}
		if err := p.churn.createTopics(ctx, p.adm); err != nil {
			return err
		}
		if err := p.configureShareGroup(ctx); err != nil {
			return err
		}
	}
	if p.options.restoreTimes > 0 {
		p.timeline = newTimeline(p.options, p.seeds)
	}
	return p.startWorkload()
}

// removeLeftovers removes an earlier run's recovery plans and its disk copies, which may predate a recovery.
func (p *program) removeLeftovers() error {
	var errs []error
	for _, kind := range []string{"copy*", "survivors-*.json", "recovery-*.json"} {
		names, err := filepath.Glob(filepath.Join(p.options.dir, kind))
		errs = append(errs, err)
		for _, name := range names {
			errs = append(errs, os.RemoveAll(name))
		}
	}
	return errors.Join(errs...)
}

// prepareTopics creates the topics, or adopts the records that an earlier run left.
func (p *program) prepareTopics(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	topics, err := p.adm.ListTopics(ctx)
	if err != nil {
		return fmt.Errorf("list topics: %w", err)
	}
	partitions := int32(p.options.partitions)
	counts := map[string]int32{topicName: partitions, p.copies.To: 2 * partitions, p.bursts.Topic: partitions}
	if p.chain != nil {
		counts[chainTopic] = partitions
	}
	for name, count := range counts {
		if topics.Has(name) {
			continue
		}
		resp, err := p.adm.CreateTopic(ctx, count, int16(min(3, p.options.nodes)), nil, name)
		if err := errors.Join(err, resp.Err); err != nil {
			return fmt.Errorf("create topic %s: %w: %s", name, err, resp.ErrMessage)
		}
	}
	if topics.Has(topicName) {
		return p.ledger.Adopt(ctx, p.adm, p.seeds, topicName)
	}
	return p.waitHealthy(ctx)
}

// startWorkload starts the producers and consumers.
func (p *program) startWorkload() error {
	p.loads++
	p.load = &ledger.Load{
		Ledger: p.ledger, Seeds: p.seeds, Topic: topicName, Partitions: int32(p.options.partitions),
		Pause: p.options.pause, Bulk: p.options.bulk,
		Name: fmt.Sprintf("%x-%d-", p.began.UnixMilli(), p.loads), RequestTimeout: 3 * time.Second,
	}
	p.copies.Start(p.options.workers)
	p.bursts.Start(p.options.workers)
	if p.churn != nil {
		if err := errors.Join(p.churn.start(p.seeds), p.share.Start(members)); err != nil {
			return err
		}
	}
	if p.chain != nil {
		if err := p.chain.Start(); err != nil {
			return err
		}
	}
	if p.timeline != nil {
		p.timeline.start()
	}
	return errors.Join(p.load.Start(p.options.producers), p.consumer.Start(members))
}

// stopWorkload stops the clients other than the share group. Every record must have received a response.
func (p *program) stopWorkload() error {
	unanswered := p.load.Finish()
	p.consumer.Stop()
	p.copies.Stop()
	p.bursts.Stop()
	if p.churn != nil {
		p.churn.stopAndWait()
	}
	if p.chain != nil {
		if err := p.chain.Stop(); err != nil {
			return err
		}
	}
	if p.timeline != nil {
		if err := p.timeline.stopAndWait(); err != nil {
			return err
		}
	}
	if unanswered > 0 {
		return fmt.Errorf("%d records got no response from an undisturbed cluster within 30 s", unanswered)
	}
	return nil
}

// runRound injects one fault under load, waits for recovery, and verifies the data.
func (p *program) runRound(ctx context.Context) error {
	p.rng = rand.New(rand.NewPCG(p.options.seed, uint64(p.round)<<32))
	for range 8 { // discard the first values, which are similar for adjacent seeds
		p.rng.Uint64()
	}
	f := p.faults[p.rng.IntN(len(p.faults))]
	time.Sleep(p.randomDuration(p.options.calmMax/5, p.options.calmMax))
	acked := p.ledger.Acked()
	p.ledger.ResetAckGaps()
	began := time.Now()
	end := p.watchForStall()
	defer end()
	p.hasDestroyed = p.hasDestroyed || f.isDestructive()
	victims, err := f.inject(ctx, p)
	if err != nil {
		return fmt.Errorf("%s: %w", f.name, err)
	}
	if err := p.verifyAndRestart(); err != nil {
		return fmt.Errorf("%s of %s: %w", f.name, victims, err)
	}
	if err := errors.Join(p.waitHealthy(ctx), p.waitForScrubs(), p.waitHealthy(ctx)); err != nil {
		return fmt.Errorf("%s of %s: %w", f.name, victims, err)
	}
	healed := time.Since(began)
	silence, where, err := p.waitForProgress()
	if err != nil {
		return fmt.Errorf("%s of %s: %w", f.name, victims, err)
	}
	p.ackGaps[f.name] = append(p.ackGaps[f.name], silence)
	fmt.Printf(
		`{"round":%d,"fault":%q,"nodes":%q,"acked_before":%d,"acked":%d,"silent_ms":%d,`+
			`"silent_partition":%d,"whole_after_ms":%d,"commits":%d,"transactions":%d}`+"\n",
		p.round, f.name, victims, acked, p.ledger.Acked(), silence.Milliseconds(), where, healed.Milliseconds(),
		p.consumer.Commits(), p.copies.Ended()+p.bursts.Ended())
	if kept := end(); kept != "" {
		p.stalled = true
		fmt.Println("cluster: diagnostics of the stall are in", kept)
	}
	if err := errors.Join(p.checkRecords(ctx), p.checkUnattended()); err != nil {
		return fmt.Errorf("after %s of %s: %w", f.name, victims, err)
	}
	if p.round%p.options.every == 0 {
		if err := p.compareReplicas(ctx); err != nil {
			return fmt.Errorf("after %s of %s, with the nodes stopped: %w", f.name, victims, err)
		}
		if err := p.startAll(p.nodes...); err != nil {
			return err
		}
		if err := p.waitHealthy(ctx); err != nil {
			return err
		}
		return p.startWorkload()
	}
	return nil
}

// waitForProgress waits until every partition acknowledges records and the group commits again. It returns the longest
// acknowledgement gap of the round.
func (p *program) waitForProgress() (silence time.Duration, where int32, err error) {
	began := time.Now()
	for ; ; time.Sleep(20 * time.Millisecond) {
		since, where := p.ledger.CurrentAckGap()
		if since < time.Second {
			break
		}
		if time.Since(began) > recoveryTimeout {
			return 0, 0, fmt.Errorf("the cluster is healthy, but partition %d has acknowledged nothing for %v", where,
				since.Round(time.Millisecond))
		}
	}
	silence, where = p.ledger.LongestAckGap()
	for commits := p.consumer.Commits(); p.consumer.Commits() == commits; time.Sleep(20 * time.Millisecond) {
		if time.Since(began) > recoveryTimeout {
			return 0, 0, fmt.Errorf("the cluster is healthy, but group %s has committed nothing for %v", groupName,
				recoveryTimeout)
		}
	}
	return silence, where, nil
}

// checkRecords compares the topic and the committed offsets with what was acknowledged.
func (p *program) checkRecords(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	v, err := p.ledger.ReadBack(ctx, p.adm, p.seeds, topicName)
	if err != nil {
		return err
	}
	if v.Bad() {
		return fmt.Errorf("acknowledged records and the log differ: %d acknowledged, %d read, %d lost, %d moved, %d "+
			"invented, %d duplicated, %d reordered\n  %s",
			v.Acked, v.Read, v.Lost, v.Moved, v.Invented, v.Duplicated, v.Reordered, strings.Join(v.Examples, "\n  "))
	}
	return p.consumer.Check(ctx, p.adm)
}

// finish compares the replicas a last time and prints the summary.
func (p *program) finish(ctx context.Context) error {
	if err := p.compareReplicas(ctx); err != nil {
		return err
	}
	p.client.Close()
	if p.options.restores > 0 {
		if err := p.checkRestores(ctx); err != nil {
			return err
		}
	}
	if p.timeline != nil {
		if err := p.checkRestoresByTime(ctx); err != nil {
			return err
		}
	}
	p.printSummary()
	return p.unmount()
}

func (p *program) randomDuration(least, most time.Duration) time.Duration {
	return least + time.Duration(p.rng.Int64N(int64(most-least)+1))
}

// openNodeLog opens a node's log file for appending.
func openNodeLog(dir string, id int32) (*os.File, error) {
	return os.OpenFile(filepath.Join(dir, fmt.Sprintf("node%d.log", id)), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
}
