package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// With --restore-times, the archive's store fails again and again during the rounds, while topics are created, emptied,
// deleted, purged and replaced. The timeline notes when each record was acknowledged, and when each topic was changed.

// steadyTopic is only written to. The other topics of the timeline go through changes.
const steadyTopic = "timeline-steady"

var timelineTopics = []string{steadyTopic, "timeline-a", "timeline-b", "timeline-c"}

// timeline is a workload, and the record of what it has done.
type timeline struct {
	options *options
	seeds   []string
	began   time.Time
	ended   time.Time
	starts  uint64
	stop    context.CancelFunc
	workers sync.WaitGroup

	mu      sync.Mutex
	records map[string]*timedRecord // by value
	changes map[string][]period     // by topic: the commands that may have removed records
	counts  map[string]int          // by the kind of event
	failed  error
}

// period is the time from the beginning of a request to its response.
type period struct{ began, ended time.Time }

// timedRecord is a record that was sent. Its period has no end unless it was acknowledged.
type timedRecord struct {
	topic string
	period
}

func newTimeline(o *options, seeds []string) *timeline {
	return &timeline{
		options: o, seeds: seeds, began: time.Now(), records: map[string]*timedRecord{}, changes: map[string][]period{},
		counts: map[string]int{},
	}
}

func (t *timeline) start() {
	var ctx context.Context
	ctx, t.stop = context.WithCancel(context.Background())
	run := func(work func(*rand.Rand) error) {
		t.starts++
		rng := rand.New(rand.NewPCG(t.options.seed, t.starts<<16))
		t.workers.Go(func() {
			err := work(rng)
			t.mu.Lock()
			defer t.mu.Unlock()
			t.failed = errors.Join(t.failed, err)
		})
	}
	run(func(rng *rand.Rand) error { return t.failStore(ctx, rng) })
	for _, topic := range timelineTopics {
		run(func(rng *rand.Rand) error { return t.runTopic(ctx, rng, topic) })
	}
}

// stopAndWait stops the workload, and waits until the archive has caught up.
func (t *timeline) stopAndWait() error {
	t.stop()
	t.workers.Wait()
	t.ended = time.Now()
	_, err := t.command(context.Background(), "archive", "status", "--wait", recoveryTimeout.String())
	return errors.Join(t.failed, err)
}

func (t *timeline) count(event string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.counts[event]++
}

func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}

func randomSeconds(rng *rand.Rand, least, most int) time.Duration {
	return time.Duration(1000*least+rng.IntN(1000*(most-least))) * time.Millisecond
}

// failStore moves the archive's directory away and back until ctx ends.
func (t *timeline) failStore(ctx context.Context, rng *rand.Rand) error {
	dir := t.options.archiveDir()
	for pause(ctx, randomSeconds(rng, 6, 20)) {
		if err := os.Rename(dir, dir+".away"); err != nil {
			return err
		}
		t.count("outages of the store")
		pause(ctx, randomSeconds(rng, 3, 25))
		if err := os.Rename(dir+".away", dir); err != nil {
			return err
		}
	}
	return nil
}

// command runs the command line against the cluster.
func (t *timeline) command(ctx context.Context, args ...string) (string, error) {
	args = append(args, "--bootstrap", strings.Join(t.seeds, ","))
	out, err := exec.CommandContext(ctx, t.options.bin, args...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("chronik %s: %w: %s", strings.Join(args, " "), err, out)
	}
	return string(out), err
}

// insist repeats a command until it succeeds or exits with a code that means that there is nothing to do.
func (t *timeline) insist(doneCode int, args ...string) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), recoveryTimeout)
	defer cancel()
	for ok := true; ok; ok = pause(ctx, 200*time.Millisecond) {
		_, err = t.command(ctx, args...)
		if err == nil || hasExitCode(err, doneCode) {
			return nil
		}
	}
	return err
}

// Exit codes of the command line.
const (
	exitRefused  = 7
	exitNotFound = 12
)

// hasExitCode reports whether err is that of a process that has exited with code.
func hasExitCode(err error, code int) bool {
	exit, ok := errors.AsType[*exec.ExitError](err)
	return ok && exit.ExitCode() == code
}

// runTopic writes to a topic for a while and then changes it, until ctx ends.
func (t *timeline) runTopic(ctx context.Context, rng *rand.Rand, topic string) error {
	for ctx.Err() == nil {
		if err := t.insist(0, "topic", "create", topic, "--partitions", "1", "--if-not-exists"); err != nil {
			return err
		}
		if err := t.write(ctx, topic, randomSeconds(rng, 2, 30)); err != nil {
			return err
		}
		if topic != steadyTopic && ctx.Err() == nil {
			if err := t.change(ctx, rng, topic); err != nil {
				return err
			}
		}
	}
	return nil
}

// write sends records one by one for some time. It has a client of its own, because the topic's ID may have changed.
func (t *timeline) write(ctx context.Context, topic string, d time.Duration) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(t.seeds...), kgo.MetadataMinAge(50*time.Millisecond),
		kgo.ProducerLinger(0), kgo.DialTimeout(2*time.Second))
	if err != nil {
		return err
	}
	defer client.Close()
	for began := time.Now(); time.Since(began) < d && pause(ctx, 100*time.Millisecond); {
		r := &timedRecord{topic: topic, period: period{began: time.Now()}}
		value := fmt.Sprint(topic, " ", r.began.UnixNano())
		if client.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte(value)}).FirstErr() == nil {
			r.ended = time.Now()
		}
		t.mu.Lock()
		t.records[value] = r
		t.mu.Unlock()
	}
	return nil
}

// change empties, deletes, purges or replaces a topic.
func (t *timeline) change(ctx context.Context, rng *rand.Rand, topic string) (err error) {
	began := time.Now()
	kind := []string{"emptied", "deleted", "purged", "replaced"}[rng.IntN(4)]
	if kind == "replaced" {
		limited, cancel := context.WithTimeout(ctx, 20*time.Second)
		defer cancel()
		// The restore fails while the store is down. Its outcome may be unknown, so the topic is purged then.
		if _, err := t.command(limited, "topic", "restore", topic, "--replace", "--apply"); err != nil {
			kind = "purged"
			if err := t.insist(exitNotFound, "topic", "restore", topic, "--cancel", "--apply"); err != nil {
				return err
			}
		}
	}
	switch kind {
	case "emptied":
		err = t.insist(0, "topic", "delete-records", topic, "--before", "end", "--yes")
	case "deleted":
		err = t.insist(exitNotFound, "topic", "delete", topic, "--yes")
	case "purged":
		err = t.insist(exitNotFound, "topic", "delete", topic, "--purge", "--yes")
	}
	t.count("topics " + kind)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.changes[topic] = append(t.changes[topic], period{began, time.Now()})
	return err
}

// required returns the records that a topic had at a time, among those that were acknowledged before a deadline. The
// workload must be stopped.
func (t *timeline) required(topic string, at, deadline time.Time) (values []string) {
	for value, r := range t.records {
		mayBeRemoved := func(change period) bool { return change.ended.After(r.began) && !change.began.After(at) }
		if r.topic == topic && !r.ended.IsZero() && r.ended.Before(deadline) &&
			!slices.ContainsFunc(t.changes[topic], mayBeRemoved) {
			values = append(values, value)
		}
	}
	return values
}
