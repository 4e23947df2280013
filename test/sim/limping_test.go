package sim

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/test/sim/world"
)

const limps = "50ms|200ms|1s|hang|hang-sync|hang-read|hang-mkdir|pause|links|mtu"

// These faults slow a node down without stopping it. They last until the next step "heal" or "check".
var limpingActions = []action{
	{"slow NODE " + limps, 4, onMachine(func(s *simulation, m *world.Machine, a arguments) { s.slowDown(m, a[0]) })},
	{"limp NODE " + limps, 1, onMachine((*simulation).limp)},
	{"late NODE acl|retention peers|pause|clients|links", 1, onMachine((*simulation).delayChange)},
}

func (s *simulation) slowDown(m *world.Machine, kind string) {
	isSelf := func(other *world.Machine) bool { return other == m }
	others := slices.DeleteFunc(slices.Clone(s.siteOf(m).Machines), isSelf)
	switch calls, isHang := strings.CutPrefix(kind, "hang"); {
	case isHang:
		m.HangDisk(strings.TrimPrefix(calls, "-"))
	case kind == "pause":
		m.Pause()
	case kind == "links":
		for _, other := range others {
			s.SlowLink(m, other, 150*time.Millisecond)
		}
	case kind == "mtu":
		for _, other := range others {
			s.NarrowLink(m, other)
		}
	default:
		m.SlowDisk(arguments{kind}.duration(0))
	}
}

// The time that the cluster has to route around a slow node, and the latency that it must reach. A file operation
// counts as stalled only after five seconds, and a client gives up on a paused node only after its timeout.
const (
	detourTime     = 5 * time.Second
	slowDetourTime = 15 * time.Second
	quickWrite     = 20 * time.Millisecond
)

// limp slows one node of a healthy cluster down, and checks that clients are soon served quickly again. The fault
// stays, so later steps meet a demoted node.
func (s *simulation) limp(m *world.Machine, a arguments) {
	c := s.siteOf(m)
	if len(c.Machines) != 3 || c.drained != nil {
		skip("the rule is for three nodes")
		return
	}
	s.check()
	name := s.newName("probe")
	s.require("create "+name, c.Run("topic create "+name+" --partitions 3").Err())
	time.Sleep(time.Second) // the manual says that a node with a hanging disk may not know the newest topics
	limit := detourTime
	if slices.Contains([]string{"hang", "hang-mkdir", "pause"}, a[0]) {
		limit = slowDetourTime
	}
	s.slowDown(m, a[0])
	if a[0] == "hang-mkdir" {
		name = s.newName("probe")
		s.Start(world.Command{Line: "topic create " + name + " --partitions 3 --bootstrap " + c.Bootstrap()})
	}
	began := time.Now()
	var writers sync.WaitGroup
	for partition := range int32(3) {
		writers.Go(func() {
			if latency := s.measureProbe(c, name, partition, began.Add(limit)); latency > quickWrite {
				s.locked(func() {
					s.violatef("%v after node %d became slow (%s), a write to %s-%d takes %v", limit, m.Number, a[0], name,
						partition, latency)
				})
			}
		})
	}
	writers.Wait()
}

func (s *simulation) probeClient(c *site) *kgo.Client {
	return newClient(append(s.optionsFor(c), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.ProduceRequestTimeout(5*time.Second), kgo.RequestTimeoutOverhead(2*time.Second),
		kgo.UnknownTopicRetries(-1)))
}

// measureProbe writes to a partition without a break, and returns the median latency of nine writes after a time. The
// write that is in progress at that time counts with the rest of its wait.
func (s *simulation) measureProbe(c *site, topic string, partition int32, from time.Time) time.Duration {
	client := s.probeClient(c)
	defer client.Close()
	var latencies []time.Duration
	for len(latencies) < 9 {
		time.Sleep(50*time.Millisecond + rand.N(100*time.Millisecond))
		sent := time.Now()
		acknowledged := make(chan error, 1)
		client.Produce(s.Context(), &kgo.Record{Topic: topic, Partition: partition, Value: make([]byte, 2000)},
			func(_ *kgo.Record, err error) { acknowledged <- err })
		select {
		case err := <-acknowledged:
			if err != nil {
				return time.Hour
			}
		case <-time.After(time.Until(from) + 3*time.Second):
			return time.Since(sent)
		}
		if time.Now().After(from) {
			latencies = append(latencies, time.Since(sent))
		}
	}
	slices.Sort(latencies)
	return latencies[len(latencies)/2]
}

// awaitEndOfDemotions waits for the quiet period of demoted nodes, which is the advice for them.
func (c *site) awaitEndOfDemotions() {
	for range 40 {
		// The status also lists the demotions that have ended, so only its problems count.
		isDemotion := func(found condition.Condition) bool { return found.Kind == condition.NodeDemoted }
		if !slices.ContainsFunc(c.listProblems(), isDemotion) {
			return
		}
		time.Sleep(30 * time.Second)
	}
}

// delayChange gives up a change that a fault holds back at one node, and then makes the opposite change through another
// node. The fault ends afterwards, and the later change must stand.
func (s *simulation) delayChange(m *world.Machine, a arguments) {
	c := s.siteOf(m)
	s.check()
	topics := s.liveTopics()
	if len(c.Machines) < 3 || c != s.sites[0] || len(topics) == 0 {
		skip("no other node could make the later change")
		return
	}
	t := topics[0]
	early, later := aclRequests("alice")
	if a[0] == "retention" {
		early, later = retentionRequest(t, time.Millisecond), retentionRequest(t, defaultRetention)
	}
	client := s.connectTo(m)
	switch a[1] {
	case "peers":
		for _, other := range c.Machines {
			if other != m {
				s.Cut(m, other)
			}
		}
	case "clients":
		s.Cut(m, nil)
	case "pause":
		m.Pause()
	case "links":
		// The node learns that its metadata is current after 0.8 s, so its command is in the link when the client
		// leaves.
		for _, other := range c.Machines {
			s.SlowLink(m, other, 400*time.Millisecond)
		}
	}
	_, _ = client.SeedBrokers()[0].Request(world.Within(900*time.Millisecond), early) // it may succeed
	client.Close()
	other := s.connectTo(c.Machines[(slices.Index(c.Machines, m)+1)%len(c.Machines)])
	defer other.Close()
	s.Await(func() error {
		return errorOfChange(other.SeedBrokers()[0].Request(world.Within(requestTimeout), later))
	})
	if a[0] == "acl" {
		s.users["alice"].mayRead.note(committed, false)
	} else {
		t.retentionSetting.note(committed, defaultRetention)
		t.setRetention(time.Millisecond) // the first change may have preceded the second
		t.setRetention(defaultRetention)
	}
	time.Sleep(rand.N(3 * time.Second))
	s.check()
}

// connectTo returns a client that has a connection to one node, and does not retry.
func (s *simulation) connectTo(m *world.Machine) *kgo.Client {
	client := newClient(append(s.ClientOptions(), kgo.SeedBrokers(m.Address(world.KafkaPort)), kgo.RequestRetries(0)))
	s.Await(func() error {
		_, err := client.SeedBrokers()[0].Request(world.Within(requestTimeout), kmsg.NewPtrMetadataRequest())
		return err
	})
	return client
}

// aclRequests returns the requests that grant a user the right to read, and that revoke all of its rights.
func aclRequests(user string) (grant, revoke kmsg.Request) {
	principal := "User:" + user
	grant = &kmsg.CreateACLsRequest{Creations: []kmsg.CreateACLsRequestCreation{{
		ResourceType: kmsg.ACLResourceTypeTopic, ResourceName: "*", ResourcePatternType: kadm.ACLPatternLiteral,
		Principal: principal, Host: "*", Operation: kadm.OpRead, PermissionType: kmsg.ACLPermissionTypeAllow,
	}}}
	revoke = &kmsg.DeleteACLsRequest{Filters: []kmsg.DeleteACLsRequestFilter{{
		ResourceType: kmsg.ACLResourceTypeAny, ResourcePatternType: kadm.ACLPatternAny, Principal: &principal,
		Operation: kadm.OpAny, PermissionType: kmsg.ACLPermissionTypeAny,
	}}}
	return grant, revoke
}

func retentionRequest(t *topic, retention time.Duration) kmsg.Request {
	setting := kmsg.IncrementalAlterConfigsRequestResourceConfig{
		Name: "retention.ms", Value: new(fmt.Sprint(retention.Milliseconds())),
	}
	return &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: t.name,
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{setting},
	}}}
}

func errorOfChange(response kmsg.Response, err error) error {
	switch r := response.(type) {
	case *kmsg.DeleteACLsResponse:
		return errors.Join(err, kerr.ErrorForCode(r.Results[0].ErrorCode))
	case *kmsg.IncrementalAlterConfigsResponse:
		return errors.Join(err, kerr.ErrorForCode(r.Resources[0].ErrorCode))
	}
	return err
}

// improviseWithLimping mixes the faults of this file with the loss of nodes and with the commands that change facts.
func (s *simulation) improviseWithLimping(steps int) {
	actions := slices.Clone(limpingActions)
	for i := range actions {
		actions[i].weight = 8
	}
	const verbs = "heal check power kill start cut cut-clients wipe acl user retention delete undelete reassign controller"
	for verb := range strings.FieldsSeq(verbs) {
		a, _ := findAction(verb)
		actions = append(actions, a)
	}
	s.step(s.expand("cluster 3 archive"))
	s.populate()
	s.do("transact", "transform", "join")
	// Every seed loses a second node during a demotion.
	s.step(s.expand("limp NODE 50ms|200ms|1s|links|mtu"))
	s.step(s.expand("power|kill NODE"))
	s.step("wait 10s")
	s.improvise(steps/2, actions)
}
