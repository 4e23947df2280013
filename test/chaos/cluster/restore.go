package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sort"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/archivepb"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/test/support/harness/ledger"
	"chronik.dev/chronik/test/support/harness/node"
)

// With --restores, the cluster archives to a directory during all rounds. At the end, random points and offsets are
// restored onto a single node each and compared with the cluster's final logs, which the ledger has confirmed. The last
// restore is that of the newest point, which must have every acknowledged record.

const chainTopic = "chain"

func (o *options) hasArchive() bool { return o.archive || o.restores+o.restoreTimes > 0 }

func (o *options) archiveDir() string { return filepath.Join(o.dir, "archive") }

// record is a record of the original cluster.
type record struct {
	offset int64
	value  string
}

// contents is the records of topics, by partition.
type contents map[string]map[int32][]record

// readContents reads topics up to their high watermarks.
func readContents(
	ctx context.Context, adm *kadm.Client, seeds, topics []string, level kgo.IsolationLevel,
) (contents, error) {
	all := contents{}
	for _, topic := range topics {
		all[topic] = map[int32][]record{}
	}
	return all, node.InParallel(topics, func(topic string) error {
		return ledger.ReadAll(ctx, adm, seeds, topic, func(r *kgo.Record) {
			all[topic][r.Partition] = append(all[topic][r.Partition], record{r.Offset, string(r.Value)})
		}, kgo.FetchIsolationLevel(level), kgo.FetchMaxWait(100*time.Millisecond))
	})
}

// originals is what restores are compared with.
type originals struct{ written, committed contents }

func (p *program) comparedTopics() []string {
	return []string{topicName, chainTopic, p.copies.To, p.bursts.Topic}
}

// readOriginals reads the final logs. The workload must be stopped.
func (p *program) readOriginals(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	p.originals.written, err = readContents(ctx, p.adm, p.seeds, p.comparedTopics(), kgo.ReadUncommitted())
	if err == nil {
		p.originals.committed, err = readContents(ctx, p.adm, p.seeds, []string{p.bursts.Topic}, kgo.ReadCommitted())
	}
	return err
}

// restoreTarget is what one restore asks for, and what it must produce.
type restoreTarget struct {
	flags      []string
	point      archive.Point
	positions  map[string]map[int32]*archivepb.Position
	incomplete int // partitions, without those in the trash, which are not restored
	// With an offset as the target, partition 0 of this topic continues up to offset.
	topic  string
	offset int64
	newest bool
}

func (p *program) openArchive(ctx context.Context) (*archive.Archive, error) {
	s, err := store.Open(p.options.archiveDir(), store.Options{})
	if err != nil {
		return nil, err
	}
	return archive.Open(ctx, s)
}

// checkRestores verifies the archive, and restores random points of it. The nodes must be stopped.
func (p *program) checkRestores(ctx context.Context) error {
	a, err := p.openArchive(ctx)
	if err != nil {
		return err
	}
	report, err := a.Verify(ctx, archive.VerifyOptions{Deep: true})
	if err != nil {
		return err
	} else if len(report.Damage)+len(report.Losses) > 0 {
		return fmt.Errorf("the archive is damaged: %v, %v", report.Damage, report.Losses)
	}
	rng, partial, offsets := rand.New(rand.NewPCG(p.options.seed, 1)), 0, 0
	for i := range p.options.restores {
		target, err := p.chooseTarget(ctx, a, rng, i == p.options.restores-1)
		if err == nil {
			err = p.withRestoredNode(ctx, target.flags, func(ctx context.Context, adm *kadm.Client, s []string) error {
				return p.compareRestored(ctx, adm, s, target)
			})
		}
		if err != nil {
			return fmt.Errorf("restore with %v: %w", target.flags, err)
		}
		if target.point.Incomplete > 0 {
			partial++
		}
		if target.topic != "" {
			offsets++
		}
	}
	fmt.Printf("cluster: %d restores from %d points are exact; %d were to an offset, %d to a partial point\n",
		p.options.restores, a.Summary().Newest.Number, offsets, partial)
	return nil
}

func (p *program) chooseTarget(
	ctx context.Context, a *archive.Archive, rng *rand.Rand, newest bool,
) (t restoreTarget, err error) {
	summary := a.Summary()
	number := summary.Newest.Number
	t.newest = newest
	if !newest {
		number = summary.Oldest.Number + rng.Uint64N(number-summary.Oldest.Number+1)
		t.flags = []string{"--at", fmt.Sprint(number)}
	}
	snapshot, err := a.Snapshot(ctx, number)
	if err != nil {
		return t, err
	}
	t.setPoint(snapshot)
	if t.positions[chainTopic] == nil { // the point is older than the topics
		return p.chooseTarget(ctx, a, rng, newest)
	}
	if topic := []string{topicName, p.bursts.Topic, "", ""}[rng.IntN(4)]; topic != "" && !newest {
		later := slices.DeleteFunc(slices.Clone(p.originals.written[topic][0]), func(r record) bool {
			return r.offset < t.positions[topic][0].End
		})
		if len(later) > 0 {
			t.topic, t.offset = topic, later[rng.IntN(min(len(later), 20))].offset
			t.flags = []string{"--at", fmt.Sprintf("%s:0:%d", topic, t.offset)}
			point, _, err := a.PointsAroundOffset(ctx, t.positions[topic][0].Key.ID(), t.offset, summary.Newest.Number)
			if err == nil {
				snapshot, err = a.Snapshot(ctx, point.Number)
			}
			if err != nil {
				return t, err
			}
			t.setPoint(snapshot)
		}
	}
	if t.point.Incomplete > 0 && !newest {
		t.flags = append(t.flags, "--accept-loss", fmt.Sprint(t.incomplete))
	}
	return t, nil
}

func (t *restoreTarget) setPoint(s *archive.Snapshot) {
	t.point, t.incomplete, t.positions = s.Point, 0, map[string]map[int32]*archivepb.Position{}
	for _, topic := range s.Metadata.Topics {
		t.positions[topic.Name] = map[int32]*archivepb.Position{}
		for id, position := range s.Positions {
			if string(id.TopicID[:]) == string(topic.Id) {
				t.positions[topic.Name][id.Partition] = position
				if position.Incomplete && topic.Hidden == nil {
					t.incomplete++
				}
			}
		}
	}
}

// withRestoredNode restores onto a new node, and calls check with it. The node's directory stays until the next call.
func (p *program) withRestoredNode(
	ctx context.Context, flags []string, check func(context.Context, *kadm.Client, []string) error,
) (err error) {
	ctx, cancel := context.WithTimeout(ctx, recoveryTimeout)
	defer cancel()
	n := &node.Node{
		Bin: p.options.bin, Dir: filepath.Join(p.options.dir, "restored"), Listen: p.seeds[0],
		Settings: node.SmallFiles, Flags: append([]string{"--restore", p.options.archiveDir()}, flags...),
	}
	if n.Log, err = openNodeLog(p.options.dir, 0); err != nil {
		return err
	}
	defer n.Log.Close()
	if err := os.RemoveAll(n.Dir); err != nil {
		return err
	}
	if _, err := n.Start(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, n.Kill()) }()
	seeds := []string{n.Listen}
	client, err := kgo.NewClient(kgo.SeedBrokers(seeds...), kgo.MetadataMinAge(50*time.Millisecond))
	if err != nil {
		return err
	}
	defer client.Close()
	return check(ctx, kadm.NewClient(client), seeds)
}

// compareRestored checks a node that was restored to a target.
func (p *program) compareRestored(ctx context.Context, adm *kadm.Client, seeds []string, t restoreTarget) error {
	if err := errors.Join(p.compareRecords(ctx, adm, seeds, t), p.checkGroupOffsets(ctx, adm, t)); err != nil {
		return err
	}
	if t.newest {
		if verdict, err := p.ledger.ReadBack(ctx, adm, seeds, topicName); err != nil || verdict.Bad() {
			return fmt.Errorf("the newest point differs from the ledger: %+v, %v", verdict, err)
		}
	}
	if t.point.Incomplete > 0 {
		return nil // a partial point promises no consistency between partitions
	}
	copies := &ledger.Transfer{Seeds: seeds, Group: p.copies.Group, From: p.copies.From, To: p.copies.To}
	bursts := &ledger.Bursts{Seeds: seeds, Topic: p.bursts.Topic}
	checks := []func() error{
		func() error { return copies.Check(ctx, adm) },
		func() error { return bursts.Check(ctx, adm) },
		func() error { return p.chain.CheckPrefix(ctx, adm, seeds) },
		func() error { return p.compareCommitted(ctx, adm, seeds) },
	}
	return node.InParallel(checks, func(check func() error) error { return check() })
}

// compareRecords checks that each partition has exactly the original's records below the end of its position.
func (p *program) compareRecords(ctx context.Context, adm *kadm.Client, seeds []string, t restoreTarget) error {
	restored, err := readContents(ctx, adm, seeds, p.comparedTopics(), kgo.ReadUncommitted())
	if err != nil {
		return err
	}
	for topic, partitions := range restored {
		for number, position := range t.positions[topic] {
			got, original := partitions[number], p.originals.written[topic][number]
			below := func(end int64) int {
				return sort.Search(len(original), func(i int) bool { return original[i].offset >= end })
			}
			least, most := below(position.End), below(position.End)
			if topic == t.topic && number == 0 {
				// A transactional partition stops early at a commit marker that the point does not know.
				most = below(t.offset)
				if topic != p.bursts.Topic {
					least = most
				}
			}
			if position.Incomplete && position.Start > 0 {
				continue // the archive had none of the partition's records
			}
			if len(got) < least || len(got) > most || !slices.Equal(got, original[:len(got)]) {
				return fmt.Errorf("%s-%d has %d records, which must be the first %d to %d of the original", topic,
					number, len(got), least, most)
			}
		}
	}
	return nil
}

// compareCommitted checks that the committed records are a prefix of those that the original committed, apart from
// transactions that were still open at the point.
func (p *program) compareCommitted(ctx context.Context, adm *kadm.Client, seeds []string) error {
	topic := p.bursts.Topic
	restored, err := readContents(ctx, adm, seeds, []string{topic}, kgo.ReadCommitted())
	if err != nil {
		return err
	}
	for number, got := range restored[topic] {
		original := p.originals.committed[topic][number]
		for _, r := range got {
			i := slices.Index(original, r)
			if i < 0 {
				return fmt.Errorf("%s-%d: offset %d is committed, but not in the original", topic, number, r.offset)
			}
			original = original[i+1:]
		}
		// Each producer has at most one open transaction, of at most five records.
		skipped := len(p.originals.committed[topic][number]) - len(original) - len(got)
		if skipped > 5*p.options.workers {
			return fmt.Errorf("%s-%d: %d records that the original committed are aborted", topic, number, skipped)
		}
	}
	return nil
}

func (p *program) checkGroupOffsets(ctx context.Context, adm *kadm.Client, t restoreTarget) error {
	ends, err := adm.ListEndOffsets(ctx, topicName)
	if err = errors.Join(err, ends.Error()); err != nil {
		return err
	}
	for _, group := range []string{groupName, p.copies.Group} {
		offsets, err := adm.FetchOffsets(ctx, group)
		if err != nil && t.newest {
			return fmt.Errorf("fetch the offsets of %s: %w", group, err)
		}
		for number, o := range offsets[topicName] {
			if end := ends[topicName][number].Offset; o.At > end {
				return fmt.Errorf("%s has offset %d in partition %d, which ends at %d", group, o.At, number, end)
			}
		}
	}
	if t.newest {
		return p.consumer.Check(ctx, adm)
	}
	return nil
}
