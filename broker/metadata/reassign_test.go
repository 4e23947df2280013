package metadata

import (
	"fmt"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"chronik.dev/chronik/broker/metadata/metapb"
)

// reassignRun is a cluster of five nodes with one partition, which is reassigned while nodes fail. No disk is lost.
type reassignRun struct {
	t     rapid.TB
	s     *State
	p     *Proposer
	index uint64
}

func (m *reassignRun) apply(body proto.Message) Result {
	data, err := m.p.Encode(1, body)
	if err != nil {
		m.t.Fatal(err)
	}
	before := m.s.Image().Topics["t"]
	m.index++
	r := m.s.Apply(m.index, data)
	if before != nil {
		m.check(body, &before.Partitions[0], m.partition())
	}
	return r
}

func (m *reassignRun) partition() *Partition { return &m.s.Image().Topics["t"].Partitions[0] }

func (m *reassignRun) register(node int32, incarnation byte) {
	m.apply(&metapb.RegisterBroker{
		NodeId: node, Incarnation: bid(incarnation), Format: 2, Directory: bid(byte(node)), MinIsr: 2,
	})
}

// check verifies the invariants of one step.
func (m *reassignRun) check(body proto.Message, old, p *Partition) {
	fail := func(what string) {
		m.t.Helper()
		m.t.Fatalf("after %T %v: %s\nbefore: %+v\nafter:  %+v", body, body, what, *old, *p)
	}
	members := func(replicas []int32) []int32 { s := slices.Clone(replicas); slices.Sort(s); return s }
	if len(p.ISR) < min(2, p.Established()) {
		fail("the ISR is too small")
	}
	if slices.ContainsFunc(p.ISR, func(n int32) bool { return !slices.Contains(p.Replicas, n) }) ||
		(p.Leader >= 0 && !slices.Contains(p.ISR, p.Leader)) {
		fail("a leader that is not in sync, or a member that is no replica")
	}
	if !slices.Equal(members(p.Replicas), members(old.Replicas)) && p.Leader >= 0 && p.LeaderEpoch == old.LeaderEpoch {
		fail("the replicas changed without a new leader epoch")
	}
	if !slices.Equal(p.Joining, p.Replicas[p.Established():]) || (len(p.Target) == 0 && len(p.Joining) > 0) {
		fail("the joining replicas are not the last ones")
	}
	if alter, ok := body.(*metapb.AlterPartitions); ok && len(alter.Partitions[0].Isr) > 0 {
		// A joining replica has the same records as the others.
		old = &Partition{ISR: nil}
		for _, m := range alter.Partitions[0].Isr {
			old.ISR = append(old.ISR, m.NodeId)
		}
	}
	if left := filterNodes(old.ISR, func(n int32) bool { return slices.Contains(p.Replicas, n) }); len(left) == 0 {
		fail("no previous ISR member is left")
	}
	if p.UncleanEpoch != 0 {
		fail("an unclean election that was not requested")
	}
}

// proposeISR has the leader propose an ISR of itself and the replicas that pick selects.
func (m *reassignRun) proposeISR(pick func(int32) bool) Result {
	im, p := m.s.Image(), m.partition()
	if p.Leader < 0 {
		return Result{}
	}
	a := &metapb.Alteration{
		TopicId: bid(1), LeaderEpoch: uint32(p.LeaderEpoch), PartitionEpoch: uint32(p.PartitionEpoch),
	}
	for _, n := range p.Replicas {
		if n == p.Leader || pick(n) {
			a.Isr = append(a.Isr, &metapb.Member{NodeId: n, BrokerEpoch: im.Brokers[n].Epoch})
		}
	}
	return m.apply(&metapb.AlterPartitions{
		NodeId: p.Leader, BrokerEpoch: im.Brokers[p.Leader].Epoch, Partitions: []*metapb.Alteration{a}, MinIsr: 2,
	})
}

// TestReassignmentNeedsLiveTargets moves a partition to a replica that is down but still in the ISR.
func TestReassignmentNeedsLiveTargets(t *testing.T) {
	m := &reassignRun{t: t, s: New(), p: NewProposer(tid(30))}
	m.registerAll(1, 2, 3)
	m.apply(&metapb.CreateTopic{Name: "t", Id: bid(1), Partitions: assignment(1, 1, 2, 3)})
	for _, n := range []int32{3, 2} {
		m.apply(&metapb.FenceBroker{NodeId: n, BrokerEpoch: m.s.Image().Brokers[n].Epoch, MinIsr: 2})
	}
	m.apply(&metapb.AssignReplicas{
		Partitions: []*metapb.Reassignment{{TopicId: bid(1), Target: []int32{2}}}, MinIsr: 2,
	})
	if p := m.partition(); !slices.Contains(p.ISR, 2) || p.Leader != 1 || len(p.Target) == 0 {
		t.Errorf("the partition has moved to a node that is down: %+v", *p)
	}
}

// registerAll registers nodes, and raises the format to the one that has reassignments.
func (m *reassignRun) registerAll(nodes ...int32) {
	for _, n := range nodes {
		m.apply(&metapb.RegisterBroker{NodeId: n, Incarnation: bid(byte(n)), Format: 2})
	}
	m.apply(&metapb.RaiseFormat{Format: 2})
	for _, n := range nodes {
		m.register(n, byte(n))
	}
}

// TestReassignment checks that the ISR stays large enough whatever fails during a reassignment, and that the
// reassignment completes once all nodes are back.
func TestReassignment(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := &reassignRun{t: t, s: New(), p: NewProposer(tid(30))}
		nodes := []int32{7, 11, 42, 43, 99}
		m.registerAll(nodes...)
		replicas := func() []int32 {
			return rapid.SliceOfNDistinct(rapid.SampledFrom(nodes), 1, 5, rapid.ID[int32]).Draw(t, "replicas")
		}
		if r := m.apply(&metapb.CreateTopic{Name: "t", Id: bid(1), Partitions: assignment(1, replicas()...)}); r.Err !=
			nil {
			t.Fatal(r.Err)
		}
		var target []int32
		for step := range rapid.IntRange(1, 30).Draw(t, "steps") {
			n := rapid.SampledFrom(nodes).Draw(t, "node")
			b := m.s.Image().Brokers[n]
			switch rapid.IntRange(0, 7).Draw(t, "what") {
			case 0, 1:
				target = replicas()
				if r := m.apply(&metapb.AssignReplicas{
					Partitions: []*metapb.Reassignment{{TopicId: bid(1), Target: target}}, MinIsr: 2,
				}); r.Err != nil || len(r.Rejected) > 0 {
					t.Fatalf("the reassignment to %v returned %+v, want no error and no rejected partition", target, r)
				}
			case 2:
				p := m.partition()
				if r := m.apply(&metapb.AssignReplicas{
					Partitions: []*metapb.Reassignment{{TopicId: bid(1)}}, MinIsr: 2,
				}); len(r.Rejected) == 0 {
					target = p.Replicas[:p.Established()]
				}
			case 3:
				m.apply(&metapb.FenceBroker{NodeId: n, BrokerEpoch: b.Epoch, MinIsr: 2})
			case 4:
				m.register(n, byte(100+step))
			case 5:
				m.apply(&metapb.ElectLeaders{Partitions: []*metapb.Election{{TopicId: bid(1), NodeId: n}}, MinIsr: 2})
			default:
				m.proposeISR(func(int32) bool { return rapid.Bool().Draw(t, "in sync") })
			}
		}
		for _, n := range nodes {
			m.register(n, byte(200+n%50))
		}
		for range 3 {
			m.proposeISR(func(int32) bool { return true })
		}
		if p := m.partition(); len(p.Target) > 0 || (target != nil && !slices.Equal(p.Replicas, target)) ||
			len(p.ISR) != len(p.Replicas) || p.Leader < 0 {
			t.Fatalf("target %v: it ends as %+v", target, *p)
		}
	})
}

// TestUncleanElection checks that an unclean election is allowed only without a leader, and that its epoch stays
// recorded.
func TestUncleanElection(t *testing.T) {
	c := newReplicatedCluster(t)
	c.fence(42)
	elect := func(node int32, unclean bool) string {
		r := c.mustApply(&metapb.ElectLeaders{
			Partitions: []*metapb.Election{{TopicId: bid(1), NodeId: node, Unclean: unclean}},
		})
		return fmt.Sprint(r.Rejected)
	}
	if elect(11, true) != "[0]" {
		t.Error("an unclean election succeeded although there is a leader")
	}
	c.fence(7)
	c.fence(11)
	c.mustApply(&metapb.RegisterBroker{NodeId: 42, Incarnation: bid(42), Format: 2, Directory: bid(42)})
	c.checkPartition("only a replica outside the ISR is live", "-1 in epoch 1 with [7 11]")
	if elect(42, false) != "[0]" || elect(7, true) != "[0]" || elect(42, true) != "[]" {
		t.Error("only an unclean election of the live replica may succeed")
	}
	c.checkPartition("an unclean election", "42 in epoch 2 with [42]")
	c.mustApply(&metapb.RegisterBroker{NodeId: 7, Incarnation: bid(7), Format: 2, Directory: bid(7)})
	if p := c.s.Image().Topics["t"].Partitions[0]; p.UncleanEpoch != 2 || !c.proposeISR(nil, 7, 42) {
		t.Errorf("after the unclean election, the partition is %+v; want unclean epoch 2, and the ISR [7 42] to be "+
			"accepted", p)
	}
	if elect(7, false) != "[]" || c.s.Image().Topics["t"].Partitions[0].UncleanEpoch != 2 {
		t.Error("the preferred leader does not lead again, or the loss is forgotten")
	}
}
