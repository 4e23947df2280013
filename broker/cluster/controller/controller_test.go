package controller

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
)

// cluster simulates the nodes 7, 11 and 42. One shared state machine stands in for the controller quorum. Each node has
// a Controller and a LeaseKeeper.
type cluster struct {
	t     *testing.T
	mu    sync.Mutex
	state *metadata.State
	p     *metadata.Proposer
	index uint64

	leader      int32 // the active controller, or 0
	term        uint64
	cut         map[int32]bool // nodes that can neither send nor receive
	controllers map[int32]*Controller
	keepers     map[int32]*LeaseKeeper
	registered  map[int32]int           // how often each node has registered again
	leases      map[int32]time.Duration // what the nodes announce in place of testLease
	balance     func() bool
	full        map[int32]bool // nodes with a full disk
	commitDelay time.Duration  // how long a Controller's command takes to commit
	// uncommitted has the commands of a leader without a quorum. Raft appends them, and may commit them later.
	uncommitted []proto.Message
}

const testLease = 1500 * time.Millisecond

var nodes = []int32{7, 11, 42}

func id(n int32) (id [16]byte) { id[0] = byte(n); return }

// startCluster starts a cluster with node 7 as the active controller.
func startCluster(t *testing.T) *cluster {
	c := &cluster{t: t, state: metadata.New(), p: metadata.NewProposer(id(1)), leader: 7, term: 1,
		cut: map[int32]bool{}, full: map[int32]bool{},
		controllers: map[int32]*Controller{}, keepers: map[int32]*LeaseKeeper{}, registered: map[int32]int{},
		balance: func() bool { return false }}
	for _, n := range nodes {
		incarnation := id(n)
		c.commit(&metapb.RegisterBroker{NodeId: n, Incarnation: incarnation[:], Format: 2})
	}
	c.commit(&metapb.RaiseFormat{Format: 2})
	for _, n := range nodes {
		c.register(n)
	}
	topic := id(1)
	create := &metapb.CreateTopic{
		Name: "t", Id: topic[:], Configs: []*metapb.Config{{Key: metadata.MinISRKey, Value: "2"}},
	}
	for range 120 {
		create.Partitions = append(create.Partitions, &metapb.Assignment{Replicas: nodes})
	}
	c.commit(create)
	for _, n := range nodes {
		c.controllers[n] = New(Options{
			NodeID:            n,
			Speeds:            &SpeedReports{},
			MayDemote:         func() bool { return true },
			Lease:             testLease,
			IsLeader:          func() (uint64, bool) { return c.leads(n) },
			ConfirmLeadership: func(context.Context) error { return c.confirm(n) },
			Image:             c.state.Image,
			Propose: func(_ context.Context, command proto.Message) (metadata.Result, error) {
				if err := c.confirm(n); err != nil {
					c.set(func() { c.uncommitted = append(c.uncommitted, command) })
					return metadata.Result{}, err
				}
				time.Sleep(c.commitDelay)
				return c.commit(command), nil
			},
			MinISR: func() uint32 { return 1 },
			AutoRebalance: func() bool {
				c.mu.Lock()
				balance := c.balance
				c.mu.Unlock()
				return balance()
			},
			IsDiskFull: func(n int32) bool {
				c.mu.Lock()
				defer c.mu.Unlock()
				return c.full[n]
			},
		})
	}
	for _, n := range nodes {
		c.startKeeper(n)
	}
	t.Cleanup(func() {
		for _, n := range nodes {
			c.keepers[n].Close()
			c.controllers[n].Close()
		}
	})
	return c
}

func (c *cluster) startKeeper(n int32) {
	c.keepers[n] = NewLeaseKeeper(LeaseKeeperOptions{NodeID: n, Directory: id(n), Image: c.state.Image,
		Lease:     c.leaseOf(n),
		Heartbeat: func(ctx context.Context, epoch int64) (time.Duration, error) { return c.heartbeat(ctx, n, epoch) },
		Register: func(context.Context) error {
			if c.isCut(n) {
				return errors.New("cut off")
			}
			c.registered[n]++
			c.register(n)
			return nil
		},
	})
}

func (c *cluster) commit(command proto.Message) metadata.Result {
	c.mu.Lock()
	defer c.mu.Unlock()
	data, err := c.p.Encode(1, command)
	if err != nil {
		c.t.Error(err)
	}
	c.index++
	r := c.state.Apply(c.index, data)
	if r.Err != nil {
		c.t.Errorf("the state rejected the command %T: %v", command, r.Err)
	}
	return r
}

func (c *cluster) register(n int32) {
	i := id(n)
	c.commit(&metapb.RegisterBroker{NodeId: n, Incarnation: i[:], Directory: i[:], Format: 2})
}

func (c *cluster) isCut(n int32) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.cut[n]
}

func (c *cluster) leads(n int32) (uint64, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.term, c.leader == n
}

// confirm simulates a round trip to the other members.
func (c *cluster) confirm(n int32) error {
	time.Sleep(5 * time.Millisecond)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.leader != n || c.cut[n] {
		return errors.New("no quorum")
	}
	return nil
}

// heartbeat delivers a heartbeat to the active controller, with a latency of up to 210 ms each way.
func (c *cluster) heartbeat(ctx context.Context, n int32, epoch int64) (time.Duration, error) {
	way := time.Duration(n) * 5 * time.Millisecond
	defer time.Sleep(way)
	time.Sleep(way)
	c.mu.Lock()
	to, lost := c.leader, c.leader == 0 || (n != c.leader && (c.cut[n] || c.cut[c.leader]))
	c.mu.Unlock()
	if lost {
		<-ctx.Done()
		return 0, ctx.Err()
	}
	for _, other := range c.controllers {
		other.SetLeaseDuration(n, c.leaseOf(n))
	}
	return c.controllers[to].HandleHeartbeat(ctx, n, epoch)
}

func (c *cluster) leaseOf(n int32) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if d, ok := c.leases[n]; ok {
		return d
	}
	return testLease
}

func (c *cluster) set(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
}

func (c *cluster) fenced(n int32) bool { return c.state.Image().Brokers[n].Fenced }

// untilFenced returns how long it takes until a node is fenced, and gives up after a minute. If silence is set, it also
// checks that the node's lease had expired by then.
func (c *cluster) untilFenced(n int32, silence bool) time.Duration {
	for begin := time.Now(); ; time.Sleep(time.Millisecond) {
		took := time.Since(begin)
		if c.fenced(n) || took > time.Minute {
			if silence && c.keepers[n].HoldsLease() {
				c.t.Errorf("node %d was fenced for missed heartbeats while it still holds its lease", n)
			}
			return took
		}
	}
}

func checkBetween(t *testing.T, what string, got, least, most time.Duration) {
	t.Helper()
	if got < least || got > most {
		t.Errorf("%s: after %v, want %v to %v", what, got, least, most)
	}
}

// TestSilence checks that heartbeats keep a lease alive. A partitioned node must lose its lease before it is fenced,
// and register again when it reconnects.
func TestSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		time.Sleep(time.Second)
		for range 600 {
			for _, n := range nodes {
				if !c.keepers[n].HoldsLease() || c.fenced(n) {
					t.Fatalf("node %d sends heartbeats but has no lease", n)
				}
			}
			time.Sleep(100 * time.Millisecond)
		}
		c.set(func() { c.cut[42] = true })
		checkBetween(t, "silence", c.untilFenced(42, true), testLease-heartbeatInterval,
			testLease+2*checkInterval)
		time.Sleep(time.Minute)
		if c.registered[42] != 0 || c.keepers[42].HoldsLease() {
			t.Error("a node that is cut off registers, or serves")
		}
		c.set(func() { c.cut[42] = false })
		time.Sleep(time.Second)
		if c.fenced(42) || !c.keepers[42].HoldsLease() || c.registered[42] != 1 || len(c.registered) != 1 {
			t.Errorf("a node is back, fenced %t, registered %v", c.fenced(42), c.registered)
		}
	})
}

// TestTooLate checks that a heartbeat gets no lease while the command that fences its node is being committed.
func TestTooLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		c.commitDelay = testLease / 2
		time.Sleep(time.Second)
		c.set(func() { c.cut[42] = true })
		time.Sleep(testLease + 2*checkInterval)
		c.set(func() { c.cut[42] = false })
		if took := c.untilFenced(42, true); took > testLease {
			t.Errorf("fenced after %v", took)
		}
	})
}

// TestLostConnection checks that a lost connection fences a node, unless it sends another heartbeat in time.
func TestLostConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		time.Sleep(time.Second)
		c.keepers[42].Close()
		for _, n := range nodes {
			c.controllers[n].ReportDisconnect(42)
		}
		checkBetween(t, "a lost connection", c.untilFenced(42, false), DisconnectGrace,
			DisconnectGrace+2*fastCheckInterval)
		c.controllers[7].ReportDisconnect(11)
		epoch := c.state.Image().Brokers[11].Epoch
		time.Sleep(DisconnectGrace / 2)
		if lease, err := c.heartbeat(t.Context(), 11, epoch); err != nil || lease != testLease {
			t.Fatalf("lease %v, %v", lease, err)
		}
		time.Sleep(time.Minute)
		if c.fenced(11) || c.registered[11] > 0 {
			t.Error("a node that sends heartbeats was fenced")
		}
	})
}

// TestReset resets connections between live nodes at many different moments. No node may be fenced.
func TestReset(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		for range 200 {
			time.Sleep(1037 * time.Millisecond)
			c.controllers[7].ReportDisconnect(11)
			c.keepers[11].HeartbeatSoon()
		}
		if c.registered[11] > 0 {
			t.Errorf("node 11 was fenced %d times", c.registered[11])
		}
	})
}

// TestNewLeader checks that a new active controller gives every node a full lease, but acts at once on a lost
// connection.
func TestNewLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		time.Sleep(10 * time.Second)
		c.set(func() { c.leader = 0 }) // no heartbeat is delivered
		time.Sleep(10 * time.Second)
		for _, n := range nodes {
			if c.keepers[n].HoldsLease() || c.fenced(n) {
				t.Errorf("without a leader, node %d serves, or is fenced", n)
			}
		}
		c.keepers[42].Close()
		c.set(func() { c.leader, c.term = 11, 2 })
		checkBetween(t, "silence under a new leader", c.untilFenced(42, true), testLease,
			testLease+3*checkInterval)
		if c.fenced(7) || !c.keepers[7].HoldsLease() || !c.keepers[11].HoldsLease() {
			t.Error("nodes that send heartbeats were fenced")
		}
		c.keepers[11].Close()
		c.set(func() { c.leader = 0 }) // the active controller's process exits
		c.controllers[7].ReportDisconnect(11)
		time.Sleep(time.Second)
		c.set(func() { c.leader, c.term = 7, 3 })
		checkBetween(t, "after the active controller exited", c.untilFenced(11, false), 0, 2*fastCheckInterval)
	})
}

// TestNoQuorum checks that a controller that cannot confirm its leadership grants no lease, not even to itself, and
// fences no node.
func TestNoQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		time.Sleep(time.Second)
		c.set(func() { c.cut[7] = true })
		time.Sleep(testLease)
		for _, n := range nodes {
			if c.keepers[n].HoldsLease() || c.fenced(n) {
				t.Errorf("node %d serves, or is fenced", n)
			}
		}
		time.Sleep(time.Minute)
		c.set(func() {
			if len(c.uncommitted) > 0 {
				t.Errorf("a later leader may commit %T %[1]v", c.uncommitted[0])
			}
		})
	})
}

// TestFenceEndsWithTerm lets the controller be deposed and elected again while it waits for the quorum. Another
// controller may have granted a lease in between, so the node must get a full lease again.
func TestFenceEndsWithTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		time.Sleep(time.Second)
		c.keepers[42].Close()
		controller := c.controllers[7]
		epoch := c.state.Image().Brokers[42].Epoch
		time.AfterFunc(time.Millisecond, func() { c.set(func() { c.term = 3 }) })
		controller.fenceBroker(1, 42, epoch)
		if c.fenced(42) {
			t.Error("a decision of term 1 has fenced a node in term 3")
		}
		controller.fenceBroker(3, 42, epoch)
		if !c.fenced(42) {
			t.Error("a decision of the current term has no effect")
		}
	})
}

// TestPaused checks that a controller whose process was paused does not fence nodes for the heartbeats that it missed.
func TestPaused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		time.Sleep(time.Second)
		pause := func() bool {
			c.set(func() { c.balance, c.cut[11], c.cut[42] = func() bool { return false }, true, true })
			time.Sleep(30 * time.Second)
			c.set(func() { clear(c.cut) })
			return false
		}
		c.set(func() { c.balance = pause })
		time.Sleep(time.Minute)
		for _, n := range nodes {
			if c.fenced(n) || c.registered[n] > 0 || !c.keepers[n].HoldsLease() {
				t.Errorf("node %d was fenced", n)
			}
		}
	})
}

// TestRemoved checks that an unregistered node neither serves nor registers again.
func TestRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		time.Sleep(time.Second)
		c.set(func() { c.cut[42] = true })
		c.untilFenced(42, true)
		c.commit(&metapb.UnregisterBroker{NodeId: 42})
		c.set(func() { c.cut[42] = false })
		time.Sleep(time.Minute)
		if c.state.Image().Brokers[42] != nil || c.keepers[42].HoldsLease() {
			t.Error("the removed node is registered or holds a lease")
		}
	})
}

// leaderCount returns the number of partitions that a node leads.
func (c *cluster) leaderCount(n int32) (count int) {
	for _, p := range c.state.Image().Topics["t"].Partitions {
		if p.Leader == n {
			count++
		}
	}
	return count
}

// TestFull checks that a node with a full disk leads no partition, unless all disks are full, and that it regains them
// once it has space.
func TestFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		c.set(func() { c.balance = func() bool { return true } })
		for _, step := range []struct {
			full   []int32
			leader int32
		}{
			{nil, 7}, {[]int32{7}, 11}, {[]int32{7, 11}, 42}, {[]int32{7, 11, 42}, 42}, {[]int32{11, 42}, 7},
			{[]int32{7}, 11},
		} {
			c.set(func() {
				clear(c.full)
				for _, n := range step.full {
					c.full[n] = true
				}
			})
			time.Sleep(time.Second)
			if c.leaderCount(step.leader) != 120 {
				t.Errorf("with full disks on %v, node %d leads %d partitions of 120 after a second", step.full,
					step.leader, c.leaderCount(step.leader))
			}
			time.Sleep(2 * preferredLeaderDelay)
			if c.leaderCount(step.leader) != 120 {
				t.Errorf("with full disks on %v, node %d leads %d partitions of 120 in the end", step.full, step.leader,
					c.leaderCount(step.leader))
			}
		}
	})
}

// TestBalance checks that preferred leaders are elected in batches, once they have been in sync for a while.
func TestBalance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		led := c.leaderCount
		c.set(func() { c.leader, c.term = 11, 2 })
		c.commit(&metapb.FenceBroker{NodeId: 7, BrokerEpoch: c.state.Image().Brokers[7].Epoch})
		time.Sleep(time.Second)
		if led(11) != 120 || c.fenced(7) {
			t.Fatalf("node 11 leads %d", led(11))
		}
		topic := id(1)
		back := &metapb.AlterPartitions{NodeId: 11, BrokerEpoch: c.state.Image().Brokers[11].Epoch}
		for i, p := range c.state.Image().Topics["t"].Partitions {
			a := &metapb.Alteration{
				TopicId: topic[:], Partition: uint32(i), LeaderEpoch: uint32(p.LeaderEpoch),
				PartitionEpoch: uint32(p.PartitionEpoch),
			}
			for _, n := range nodes {
				a.Isr = append(a.Isr, &metapb.Member{NodeId: n, BrokerEpoch: c.state.Image().Brokers[n].Epoch})
			}
			back.Partitions = append(back.Partitions, a)
		}
		c.commit(back)
		time.Sleep(time.Minute)
		if led(7) != 0 {
			t.Error("leadership moves, though auto.leader.rebalance.enable is off")
		}
		c.set(func() { c.balance = func() bool { return true } })
		time.Sleep(preferredLeaderDelay / 2)
		if led(7) != 0 {
			t.Error("leadership moves at once")
		}
		var steps []int
		for range 100 {
			time.Sleep(balanceInterval / 4)
			if n := led(7); len(steps) == 0 || n != steps[len(steps)-1] {
				steps = append(steps, n)
			}
		}
		if !slices.Equal(steps, []int{0, maxBalanceBatch, 2 * maxBalanceBatch, 120}) {
			t.Errorf("node 7 leads %v partitions", steps)
		}
	})
}

func TestMemory(t *testing.T) {
	var m, later PositionTracker
	if got := m.Observe(id(1), DurablePosition{10, 5}); got.IsBehind(DurablePosition{10, 5}) ||
		got != (DurablePosition{10, 5}) {
		t.Errorf("the first Observe of a directory = %+v, want the observed position %+v", got, DurablePosition{10, 5})
	}
	m.Observe(id(2), DurablePosition{7, 7})
	if err := later.Decode(m.Encode()); err != nil {
		t.Fatal(err)
	}
	back := DurablePosition{12, 4} // a disk that has lost the end of its Raft log
	if highest := later.Observe(id(1), back); !back.IsBehind(highest) || highest != (DurablePosition{12, 5}) {
		t.Errorf("highest position %+v", highest)
	}
	if same := (DurablePosition{7, 7}); same.IsBehind(later.Observe(id(2), same)) {
		t.Error("an unchanged disk counts as rolled back")
	}
	if err := later.Decode(make([]byte, 33)); err == nil {
		t.Error("a truncated file is accepted")
	}
}

// TestLeaseOfEachNode restarts a node with another chronik.lease.ms. Neither the active controller nor its successor
// may fence the node while it holds its lease.
func TestLeaseOfEachNode(t *testing.T) {
	for _, announced := range []time.Duration{time.Second, 10 * time.Second} {
		for _, successor := range []int32{7, 11} {
			synctest.Test(t, func(t *testing.T) {
				c := startCluster(t)
				c.keepers[42].Close()
				c.set(func() { c.leases = map[int32]time.Duration{42: announced} })
				process, dir := id(43), id(42)
				c.commit(&metapb.RegisterBroker{NodeId: 42, Incarnation: process[:], Directory: dir[:], Format: 2})
				c.startKeeper(42)
				time.Sleep(time.Minute)
				c.set(func() {
					c.cut[42] = true
					if c.leader != successor {
						c.leader, c.term = successor, 2
					}
				})
				checkBetween(t, "silence", c.untilFenced(42, true), announced-heartbeatInterval,
					announced+3*checkInterval)
			})
		}
	}
}

// TestUnheardNodeIsFencedFirst silences a node with a short lease, and one of which the controller has not heard.
func TestUnheardNodeIsFencedFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		time.Sleep(time.Second)
		c.keepers[42].Close()
		c.set(func() { c.cut[11], c.cut[42] = true, true })
		process, dir := id(43), id(42)
		c.commit(&metapb.RegisterBroker{NodeId: 42, Incarnation: process[:], Directory: dir[:], Format: 2})
		c.set(func() { c.term = 2 })
		c.untilFenced(42, false)
		if c.fenced(11) {
			t.Error("node 11 was fenced no later than node 42, which has never been heard")
		}
		checkBetween(t, "the second node", c.untilFenced(11, true), 0, 3*checkInterval)
	})
}

// TestOrderOfFencingInOneCheck lets the leases of all nodes expire together. Each node in turn is the unheard one.
func TestOrderOfFencingInOneCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		image := startCluster(t).state.Image()
		for _, unheard := range slices.Repeat(nodes, 10) {
			c := &Controller{leases: map[int32]*lease{}, term: 1, lastCheck: time.Now()}
			c.opts.IsLeader = func() (uint64, bool) { return 1, true }
			c.syncLeasesLocked(image)
			for node, l := range c.leases {
				l.lastHeartbeat = time.Now().Add(-time.Minute)
				if node != unheard {
					l.duration = testLease
				}
			}
			if expired, _ := c.findExpired(image); len(expired) != len(nodes) || expired[0].node != unheard {
				t.Fatalf("the order is %v, want all nodes, and first node %d", expired, unheard)
			}
		}
	})
}

// The node of the active controller is still starting, so it has announced no lease, like the node that is down.
func TestOwnNodeIsFencedAfterUnheardNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		image := startCluster(t).state.Image()
		c := &Controller{leases: map[int32]*lease{}, term: 1, lastCheck: time.Now()}
		c.opts.NodeID, c.opts.IsLeader = nodes[0], func() (uint64, bool) { return 1, true }
		c.syncLeasesLocked(image)
		for _, l := range c.leases {
			l.lastHeartbeat = time.Now().Add(-minUnannouncedLease - checkInterval)
		}
		expired, _ := c.findExpired(image)
		isOwn := func(r registration) bool { return r.node == nodes[0] }
		if len(expired) != len(nodes)-1 || slices.ContainsFunc(expired, isOwn) {
			t.Errorf("the expired nodes are %v, want all except node %d", expired, nodes[0])
		}
	})
}

// TestOrderOfFencingAfterTimeout lets the first command fail, while two nodes wait to be fenced.
func TestOrderOfFencingAfterTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lease = 5 * time.Second
		cl := startCluster(t)
		for _, keeper := range cl.keepers {
			keeper.Close()
		}
		cl.set(func() { cl.leader = 0 })
		var proposed []int32
		options := cl.controllers[7].opts
		options.Lease = lease
		options.IsLeader = func() (uint64, bool) { return 1, true }
		options.ConfirmLeadership = func(context.Context) error { return nil }
		options.Propose = func(_ context.Context, command proto.Message) (metadata.Result, error) {
			if proposed = append(proposed, command.(*metapb.FenceBroker).GetNodeId()); len(proposed) == 1 {
				return metadata.Result{}, context.DeadlineExceeded
			}
			return cl.commit(command), nil
		}
		c := New(options)
		c.SetLeaseDuration(7, time.Hour)
		c.SetLeaseDuration(11, lease)
		time.Sleep(lease + time.Second)
		c.Close()
		if len(proposed) < 3 || !slices.Equal(proposed[:3], []int32{42, 42, 11}) {
			t.Errorf("the controller proposes to fence the nodes %v, want 42 twice and then 11", proposed)
		}
	})
}

// TestUnannouncedLease cuts off a node whose lease is longer than that of the controller, which has not heard of it.
func TestUnannouncedLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t)
		c.keepers[42].Close()
		c.set(func() { c.cut[42] = true })
		process, dir := id(43), id(42)
		c.commit(&metapb.RegisterBroker{NodeId: 42, Incarnation: process[:], Directory: dir[:], Format: 2})
		checkBetween(t, "silence", c.untilFenced(42, false), 2*time.Second, 2*time.Second+3*checkInterval)
	})
}
