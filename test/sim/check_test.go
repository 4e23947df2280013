package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"chronik.dev/chronik/test/sim/world"
)

// check ends the faults, makes the clusters healthy, and compares them with the model.
func (s *simulation) check() {
	s.checkAtRest()
	s.startClients()
}

// checkAtRest is like check, but leaves the producers stopped.
func (s *simulation) checkAtRest() {
	s.settle()
	for _, g := range sorted(s.groups) {
		s.wakeZombie(g, nil)
	}
	s.stopProducers(nil)
	s.checkTopicFacts()
	s.checkAccess()
	s.acceptLateLosses()
	s.flipped = nil
	for _, c := range s.sites {
		if c.damaged != nil {
			s.checkReplicas(c.damaged)
			s.awaitScrub(c.damaged)
		}
		c.damaged = nil
		c.wasFull = false
		c.hasWrongClock = false
	}
	for _, t := range s.liveTopics() {
		if !t.isIdle {
			s.checkWritable(t)
		}
	}
	for _, g := range s.groups {
		s.startGroup(g)
	}
	for _, t := range s.liveTopics() {
		s.checkGroups(t, s.checkRecords(t, t.home))
	}
	s.checkLink()
	if s.watch != nil {
		s.readOld(s.topicsWithHistory()...)
	}
	s.reportViolations()
	s.consents.expire()
	for _, c := range s.sites {
		s.checkBackup(c)
		c.operatorCause = ""
	}
}

// finish is the end of every script. It checks the trash, every replica, the files and the archive.
func (s *simulation) finish() {
	fmt.Printf("# the final checks begin after %v\n", s.Elapsed().Round(time.Second))
	s.killAfter = 0
	for _, t := range s.topics {
		t.isIdle = false
	}
	s.settle()
	s.checkTopicFacts()
	for _, t := range sorted(s.topics) {
		if t.exists.is(false) && t.isInTrash {
			s.require("undelete "+t.name, t.home.Run("undelete topic "+t.name+" --apply").Err())
			t.exists.value = true
		}
	}
	s.checkAtRest()
	s.stopClients(nil)
	for _, m := range s.machines() {
		s.checkReplicas(m)
	}
	c := s.lastSite()
	if c.hasArchive {
		s.awaitArchive(c)
	}
	s.endNodes(c.stopAll, c.Machines...)
	for _, m := range c.Machines {
		s.require("wal verify", s.exec(world.Command{Line: "wal verify --deep " + m.DataDir()}).Err())
	}
	if c.hasArchive {
		fmt.Printf("# the archive is restored after %v\n", s.Elapsed().Round(time.Second))
		s.restoreArchive(c, s.drawFinalArchive(c), true)
		s.checkRestored(c)
	}
	fmt.Printf("# passed after %v and %d records\n", s.Elapsed().Round(time.Second), s.serial)
}

func (s *simulation) checkRestored(c *site) {
	if len(s.sites) == 1 {
		s.checkAtRest()
		return
	}
	for _, t := range s.liveTopics() {
		if t.home == c || s.link.copies(t) {
			s.checkRecords(t, c)
		}
	}
}

func (s *simulation) liveTopics() []*topic {
	return slices.DeleteFunc(sorted(s.topics), func(t *topic) bool { return !t.exists.value })
}

// checkStatus checks that "healthy" is not said while a node with replicas is down.
func (s *simulation) checkStatus(arguments) {
	for _, c := range s.sites {
		isDown := slices.ContainsFunc(c.Machines, func(m *world.Machine) bool {
			return !m.IsRunning() && m.NodeID <= 3
		})
		if r := c.Run("cluster status"); r.Code == 0 && isDown && c.drained == nil {
			s.failf("cluster status exits with 0 while a node is down:\n%s", r.Output())
		}
	}
}

func (s *simulation) listTopics(c *site) (topics kadm.TopicDetails) {
	admin := c.admin()
	defer admin.Close()
	topics, err := admin.ListTopicsWithInternal(world.Within(requestTimeout))
	s.require("a healthy cluster does not list its topics", err)
	return topics
}

func (s *simulation) checkTopicFacts() {
	for _, t := range sorted(s.topics) {
		listed, exists := s.listTopics(t.home)[t.name]
		s.require(t.name, t.exists.judge("its existence", exists))
		if !exists {
			s.stopClients(t)
			continue
		}
		t.id = listed.ID
		s.require(t.name, t.partitions.judge("the number of partitions", len(listed.Partitions)))
		admin := t.home.admin()
		described, err := admin.DescribeTopicConfigs(world.Within(requestTimeout), t.name)
		admin.Close()
		s.require("describe "+t.name, err)
		for _, setting := range described[0].Configs {
			if setting.Key == "retention.ms" {
				retention := arguments{setting.MaybeValue() + "ms"}.duration(0)
				s.require(t.name, t.retentionSetting.judge("its retention", retention))
				t.setRetention(retention)
			}
		}
	}
}

// checkAccess tries the password and the permission of each user on every node.
func (s *simulation) checkAccess() {
	for name, u := range s.users {
		s.require(name, u.mayRead.judge("the ACL", s.hasACL(s.sites[0], name)))
		for _, m := range s.sites[0].Machines {
			client := newClient(append(s.ClientOptions(), kgo.SeedBrokers(m.Address(saslPort)), kgo.RequestRetries(0),
				kgo.SASL(scram.Auth{User: name, Pass: password}.AsSha256Mechanism())))
			response, err := kmsg.NewPtrMetadataRequest().RequestWith(world.Within(requestTimeout),
				client.SeedBrokers()[0])
			client.Close()
			where := fmt.Sprintf("%s on node %d (%v)", name, m.Number, err)
			s.require(where, u.exists.judge("the authentication", err == nil))
			if err == nil {
				s.require(where, u.mayRead.judge("the permission", len(response.Topics) > 0))
			}
		}
	}
}

func (s *simulation) hasACL(c *site, user string) bool {
	r := c.Run("acl list")
	s.require("acl list", r.Err())
	return strings.Contains(r.Stdout, user)
}

// checkWritable writes a record to each partition of a topic.
func (s *simulation) checkWritable(t *topic) {
	client := t.home.Client(clientOptions...)
	defer client.Close()
	results := make(chan error, 1)
	for partition := range int32(t.partitions.value) {
		s.send(client, t, &record{partition: partition}, results)
		select {
		case err := <-results:
			s.require("a healthy cluster rejects a write to "+t.name, err)
		case <-time.After(requestTimeout):
			s.failf("a healthy cluster does not acknowledge a write to %s-%d", t.name, partition)
		}
	}
}

// checkReplicas makes a node the leader of its replicas, and reads them.
func (s *simulation) checkReplicas(m *world.Machine) {
	c := s.siteOf(m)
	if len(c.Machines) == 1 {
		return
	}
	s.require("a healthy cluster does not transfer its leaders", world.Retry(time.Minute, func() error {
		return s.transferLeaders(m)
	}))
	for _, t := range s.liveTopics() {
		if t.home == c {
			s.checkRecords(t, c)
		}
	}
	s.makeHealthy(c) // a read may have found damage
}

// transferLeaders returns nil once a node leads every partition of which it has a replica.
func (s *simulation) transferLeaders(m *world.Machine) (err error) {
	c, id := s.siteOf(m), int32(m.NodeID)
	leaders := map[int32]bool{}
	s.listTopics(c).EachPartition(func(p kadm.PartitionDetail) {
		if p.Leader != id && slices.Contains(p.Replicas, id) {
			leaders[p.Leader] = true
			err = fmt.Errorf("node %d leads %s-%d, and not node %d", p.Leader, p.Topic, p.Partition, id)
		}
	})
	for leader := range leaders {
		err = errors.Join(err, c.Run(fmt.Sprintf("cluster transfer-leader %d --from %d", id, leader)).Err())
	}
	return err
}

// awaitScrub waits until a member has found and repaired the corruption that no client has read.
func (s *simulation) awaitScrub(m *world.Machine) {
	if !s.isCorrupted[m] {
		return
	}
	s.require("a corrupted member", world.Retry(time.Minute, func() error {
		if !m.HasScrubbed() {
			return fmt.Errorf("node %d has not scrubbed its partitions", m.Number)
		}
		return nil
	}))
	s.makeHealthy(s.siteOf(m))
	delete(s.isCorrupted, m)
}

func (s *simulation) checkRecords(t *topic, c *site) []stored {
	content := s.read(t, c)
	s.locked(func() {
		s.require("topic "+t.name, t.judge(content))
		c.notePastOfRecords(&t.history, content)
	})
	return content
}

// checkGroups waits until the groups of a topic have received all its records.
func (s *simulation) checkGroups(t *topic, content []stored) {
	for _, g := range s.groupsOf(t) {
		owed := content
		judge := func() (err error) {
			s.locked(func() { err = g.judge(&t.history, owed) })
			return err
		}
		err := world.Retry(20*time.Second, judge)
		if err != nil {
			owed = s.recordsOwed(g, content)
			err = world.Retry(max(100*time.Second, 100*s.pace), judge)
		}
		if err != nil { // the link may have reported its problem only meanwhile
			owed = s.recordsOwed(g, content)
			err = judge()
		}
		if err == nil && g.output != nil {
			err = world.Retry(100*time.Second, func() error { return s.checkOutput(g, content) })
		}
		if err != nil {
			s.failf("%s group %s on %s %v", g.kind, g.name, t.name, err)
		}
		s.locked(func() {
			if g.mayRepeat {
				g.forgetAll()
				g.mayRepeat = false
			}
		})
	}
}

// read returns the committed records of a topic, once no transaction is open.
func (s *simulation) read(t *topic, c *site) (content []stored) {
	s.require("a healthy cluster does not serve "+t.name, world.Retry(2*time.Minute, func() (err error) {
		content, err = tryRead(c, t.name)
		return err
	}))
	return content
}

// tryRead returns the committed records of a topic. With an error, it returns those that it could read.
func tryRead(c *site, name string) (content []stored, err error) {
	records, err := fetchTopic(c, name)
	return listStored(records), err
}

// fetchTopic is tryRead with the records as a client gets them.
func fetchTopic(c *site, name string) (content []*kgo.Record, err error) {
	ctx := world.Within(requestTimeout)
	client := c.Client(clientOptions...)
	defer client.Close()
	admin := kadm.NewClient(client)
	topics, listErr := admin.ListTopics(ctx, name)
	starts, err := admin.ListStartOffsets(ctx, name)
	if err := errors.Join(listErr, topics.Error(), err, starts.Error()); err != nil {
		return nil, err
	}
	for _, p := range topics[name].Partitions.Sorted() {
		records, readErr := readPartition(ctx, client.Broker(int(p.Leader)), topics[name].ID, p.LeaderEpoch,
			starts[name][p.Partition])
		if readErr != nil && err == nil {
			err = fmt.Errorf("partition %d: %w", p.Partition, readErr)
		}
		content = append(content, records...)
	}
	return content, err
}

// readPartition sends its own fetches, because a consumer cannot tell that it has reached the end of a compacted log.
func readPartition(
	ctx context.Context, leader *kgo.Broker, id [16]byte, epoch int32, from kadm.ListedOffset,
) ([]*kgo.Record, error) {
	var content []*kgo.Record
	var wait time.Duration
	for {
		fetched, next, err := fetchOnce(ctx, leader, id, epoch, from, wait)
		content = append(content, fetched.Records...)
		switch {
		case err != nil || fetched.Err != nil:
			return content, errors.Join(err, fetched.Err)
		case fetched.LastStableOffset < fetched.HighWatermark:
			return content, fmt.Errorf("a transaction is open at offset %d", fetched.LastStableOffset)
		case next >= fetched.HighWatermark:
			return content, nil
		case next == from.Offset && wait > 0:
			return content, fmt.Errorf("a fetch at offset %d of %d returns nothing", next, fetched.HighWatermark)
		}
		from.Offset = next
		wait = time.Second // the log has more, which the leader may have to download
	}
}

// fetchOnce sends one fetch with read_committed, and returns the offset at which a consumer would continue.
func fetchOnce(
	ctx context.Context, leader *kgo.Broker, id [16]byte, epoch int32, from kadm.ListedOffset, wait time.Duration,
) (fetched kgo.FetchPartition, next int64, err error) {
	wanted := kmsg.NewFetchRequestTopicPartition()
	wanted.Partition = from.Partition
	wanted.CurrentLeaderEpoch = epoch
	wanted.FetchOffset = from.Offset
	wanted.PartitionMaxBytes = 8 << 20
	request := kmsg.NewPtrFetchRequest()
	request.IsolationLevel = 1
	request.MinBytes = 1
	request.MaxWaitMillis = int32(wait.Milliseconds())
	request.Topics = []kmsg.FetchRequestTopic{{TopicID: id, Partitions: []kmsg.FetchRequestTopicPartition{wanted}}}
	response, err := request.RequestWith(ctx, leader)
	if err != nil {
		return fetched, 0, err
	}
	fetched, next = kgo.ProcessFetchPartition(
		kgo.ProcessFetchPartitionOpts{Offset: from.Offset, IsolationLevel: kgo.ReadCommitted()},
		&response.Topics[0].Partitions[0], kgo.DefaultDecompressor(), nil)
	return fetched, next, nil
}

func listStored(records []*kgo.Record) (content []stored) {
	for _, r := range records {
		content = append(content, stored{serialOf(r), r.Partition, r.Offset})
	}
	return content
}
