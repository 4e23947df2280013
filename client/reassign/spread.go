package reassign

import (
	"cmp"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/internal/ident"
)

// layout is a replica assignment while it is being planned.
type layout struct {
	st      *State
	racks   map[int32]string // rack of each node that may host replicas
	nodes   []int32          // the keys of racks, sorted
	load    tally            // replicas, including partitions outside the plan
	leaders tally            // partitions, by their preferred leader
	target  map[ident.PartitionName][]int32
	order   []ident.PartitionName
	byteBalance
}

// tally counts something for each node, in total and by topic.
type tally struct {
	total   map[int32]int
	byTopic map[string]map[int32]int
}

func newTally() tally { return tally{map[int32]int{}, map[string]map[int32]int{}} }

func (t tally) add(topic string, node int32, count int) {
	if t.byTopic[topic] == nil {
		t.byTopic[topic] = map[int32]int{}
	}
	t.byTopic[topic][node] += count
	t.total[node] += count
}

func (t tally) move(topic string, from, to int32) {
	t.add(topic, from, -1)
	t.add(topic, to, 1)
}

// compare orders two nodes by their share of a topic, and then by their total.
func (t tally) compare(topic string, a, b int32) int {
	return cmp.Or(cmp.Compare(t.byTopic[topic][a], t.byTopic[topic][b]), cmp.Compare(t.total[a], t.total[b]))
}

// evensTopic reports whether a move spreads a topic more evenly.
func (t tally) evensTopic(topic string, from, to int32) bool {
	return t.byTopic[topic][from] > t.byTopic[topic][to]+1
}

// keepsTopicEven reports whether a move leaves a topic at least as even as it is.
func (t tally) keepsTopicEven(topic string, from, to int32) bool {
	return t.byTopic[topic][from] > t.byTopic[topic][to]
}

// evensAny is like evensTopic, and also accepts a move that evens the totals and leaves the topic as even as it is. No
// sequence of such moves is a cycle.
func (t tally) evensAny(topic string, from, to int32) bool {
	return t.evensTopic(topic, from, to) || (t.keepsTopicEven(topic, from, to) && t.total[from] > t.total[to]+1)
}

// Spread plans a reassignment that spreads the chosen partitions evenly over the nodes in racks, with few moves.
// replicas is the target replication factor, or 0 to keep the current one.
//
// The rules, in order of precedence:
//
//  1. A rack gets a second replica of a partition only if every rack has one.
//  2. A node gets no replica for which it lacks room, unless the replica has no other place.
//  3. The nodes have about the same bytes, if State.Measure has found the sizes.
//  4. No node has two more replicas, or is the preferred leader of two more partitions, than another that could take
//     one over. That applies to each topic first, because topics differ in their traffic, and then to the totals.
//
// Planning ends only when no move is left, so a second plan is empty. A partition that is being reassigned counts with
// its target replicas, also for chosen.
func Spread(st *State, chosen func(kadm.PartitionDetail) bool, racks map[int32]string, replicas int) Plan {
	l := newLayout(st, chosen, racks)
	l.placeReplicas(func(ident.PartitionName) int { return replicas })
	l.balance()
	plan := l.finish()
	plan.Crowded = l.findCrowded()
	return plan
}

func newLayout(st *State, chosen func(kadm.PartitionDetail) bool, racks map[int32]string) *layout {
	l := &layout{
		st: st, racks: racks, nodes: slices.Sorted(maps.Keys(racks)), load: newTally(), leaders: newTally(),
		target:      map[ident.PartitionName][]int32{},
		byteBalance: byteBalance{incoming: map[int32]int64{}, bytes: map[int32]int64{}, share: map[int32]int64{}},
	}
	for _, t := range st.Targets().Sorted() {
		for _, p := range t.Partitions.Sorted() {
			name := ident.PartitionName{Topic: p.Topic, Partition: p.Partition}
			l.ample += ampleFactor * st.Sizes[name]
			for i, r := range p.Replicas {
				l.count(name, r, 1)
				if i == 0 {
					l.leaders.add(p.Topic, r, 1)
				}
			}
			if chosen(p) && len(p.Replicas) > 0 {
				l.order, l.target[name] = append(l.order, name), slices.Clone(p.Replicas)
			}
		}
	}
	return l
}

// count adds a replica to the figures of a node, or removes it if sign is -1.
func (l *layout) count(p ident.PartitionName, node int32, sign int) {
	l.load.add(p.Topic, node, sign)
	l.bytes[node] += int64(sign) * l.weight(p)
	l.incoming[node] += int64(sign) * l.st.bytesToCopy(p, node)
}

// placeReplicas gives each partition its replication factor, and moves its replicas off the nodes that are not allowed.
// The largest partitions come first, because they are the hardest to fit.
func (l *layout) placeReplicas(replicasOf func(ident.PartitionName) int) {
	// If too few nodes are allowed, a replica stays on a node that runs. The cluster rejects one on a removed node.
	running := l.st.Brokers.NodeIDs()
	downFirst := func(a, b int32) int { return compareBool(slices.Contains(running, a), slices.Contains(running, b)) }
	for _, p := range slices.SortedStableFunc(slices.Values(l.order), l.largerFirst) {
		l.setReplicationFactor(p, replicasOf(p))
		for _, r := range slices.SortedStableFunc(slices.Values(l.target[p]), downFirst) {
			if l.isAllowed(r) {
				continue
			}
			// A replica that a reassignment in progress would remove has the records already.
			leaving := without(l.st.Moves[p].Removing, l.target[p])
			if at := slices.IndexFunc(leaving, l.isAllowed); at >= 0 {
				l.moveReplica(p, r, leaving[at])
			} else if to, ok := l.bestNode(p, without(l.target[p], []int32{r})); ok {
				l.moveReplica(p, r, to)
			}
		}
	}
}

// balance makes the optional moves, until neither the counts nor the bytes gain from another.
func (l *layout) balance() {
	l.setShares()
	for hasMoved := true; hasMoved; hasMoved = l.swapForCounts() || l.balanceBytes() {
		l.balanceReplicas(l.load.evensTopic)
		l.balanceReplicas(l.load.evensAny)
	}
}

// finish balances the preferred leaders, and returns the partitions that have changed.
func (l *layout) finish() Plan {
	l.balanceLeaders(l.leaders.evensTopic)
	l.balanceLeaders(l.leaders.evensAny)
	plan, topics := Plan{Version: 1, Partitions: []Assignment{}}, l.st.Targets()
	for _, p := range l.order {
		if now := topics[p.Topic].Partitions[p.Partition].Replicas; !slices.Equal(l.target[p], now) {
			plan.Partitions = append(plan.Partitions,
				Assignment{Topic: p.Topic, Partition: p.Partition, Replicas: l.target[p], Current: l.st.original(p)})
		}
	}
	return plan
}

func (l *layout) isAllowed(node int32) bool {
	_, ok := l.racks[node]
	return ok
}

// setReplicationFactor adds or removes replicas of p. It removes replicas on nodes that are not allowed first, then
// those that share a rack, then those that are not in sync, then those on the busiest nodes. It removes the preferred
// leader only if that is not in sync.
func (l *layout) setReplicationFactor(p ident.PartitionName, replicas int) {
	isr := l.st.Topics[p.Topic].Partitions[p.Partition].ISR
	isBehind := func(node int32) bool { return len(isr) > 0 && !slices.Contains(isr, node) }
	for replicas > 0 && len(l.target[p]) > replicas {
		rest := l.target[p]
		if !isBehind(rest[0]) {
			rest = rest[1:]
		}
		last := slices.MaxFunc(rest, func(a, b int32) int {
			return cmp.Or(compareBool(!l.isAllowed(a), !l.isAllowed(b)), cmp.Compare(l.rackmates(a, l.target[p]),
				l.rackmates(b, l.target[p])), compareBool(isBehind(a), isBehind(b)), l.load.compare(p.Topic, a, b))
		})
		if last == l.target[p][0] {
			l.leaders.move(p.Topic, last, l.target[p][1])
		}
		l.count(p, last, -1)
		l.target[p] = slices.DeleteFunc(l.target[p], func(n int32) bool { return n == last })
	}
	for len(l.target[p]) < replicas {
		to, ok := l.bestNode(p, l.target[p])
		if !ok {
			return
		}
		l.count(p, to, 1)
		l.target[p] = append(l.target[p], to)
	}
}

func compareBool(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// rackmates returns how many of the replicas, other than node itself, are in the rack of node.
func (l *layout) rackmates(node int32, replicas []int32) (n int) {
	for _, r := range replicas {
		if r != node && l.racks[node] != "" && l.racks[r] == l.racks[node] {
			n++
		}
	}
	return n
}

// bestNode returns the best node for a replica that needs a place, beside the others of its partition: the one with the
// fewest of them in its rack, then one that has room, then the least loaded.
func (l *layout) bestNode(p ident.PartitionName, others []int32) (int32, bool) {
	free := without(l.nodes, l.target[p])
	if len(free) == 0 {
		return 0, false
	}
	return slices.MinFunc(free, func(a, b int32) int {
		return cmp.Or(cmp.Compare(l.rackmates(a, others), l.rackmates(b, others)),
			compareBool(!l.canTake(p, a), !l.canTake(p, b)), compareBool(!l.hasRoom(p, a), !l.hasRoom(p, b)),
			l.load.compare(p.Topic, a, b))
	}), true
}

// nodesOf returns the allowed nodes that have a replica of p.
func (l *layout) nodesOf(p ident.PartitionName) []int32 {
	return slices.DeleteFunc(slices.Clone(l.target[p]), func(node int32) bool { return !l.isAllowed(node) })
}

// mayMove reports whether the racks and the space of the receiver allow an optional move.
func (l *layout) mayMove(p ident.PartitionName, from, to int32) bool {
	if slices.Contains(l.target[p], to) || !l.hasRoom(p, to) {
		return false
	}
	others := without(l.target[p], []int32{from})
	return l.rackmates(to, others) <= l.rackmates(from, others)
}

func (l *layout) moveReplica(p ident.PartitionName, from, to int32) {
	l.count(p, from, -1)
	l.count(p, to, 1)
	i := slices.Index(l.target[p], from)
	if i == 0 {
		l.leaders.move(p.Topic, from, to)
	}
	l.target[p][i] = to
}

// moveTest reports whether moving a replica or a leadership of a topic improves the balance.
type moveTest func(topic string, from, to int32) bool

// balanceReplicas moves replicas from busy nodes to less busy ones until no move improves the balance.
func (l *layout) balanceReplicas(improves moveTest) {
	for moved := true; moved; {
		moved = false
		for _, p := range l.order {
			// The busiest node gives up its replica first. Another one might have to get a replica back later.
			busiestFirst := slices.SortedStableFunc(slices.Values(l.target[p]), func(a, b int32) int {
				return l.load.compare(p.Topic, b, a)
			})
			for _, from := range busiestFirst {
				if to, ok := l.findReceiver(p, from, improves); ok {
					l.moveReplica(p, from, to)
					moved = true
					break
				}
			}
		}
	}
}

// findReceiver returns the best node to which a replica can move for the counts, without harm to the balance of bytes.
func (l *layout) findReceiver(p ident.PartitionName, from int32, improves moveTest) (int32, bool) {
	var useful []int32
	for _, to := range l.nodes {
		if improves(p.Topic, from, to) && l.mayMove(p, from, to) && l.compareShift(from, to, l.weight(p)) <= 0 {
			useful = append(useful, to)
		}
	}
	if len(useful) == 0 {
		return 0, false
	}
	others := without(l.target[p], []int32{from})
	return slices.MinFunc(useful, func(a, b int32) int {
		return cmp.Or(cmp.Compare(l.rackmates(a, others), l.rackmates(b, others)), l.load.compare(p.Topic, a, b))
	}), true
}

// balanceLeaders reorders replicas until no other preferred leader improves the balance.
func (l *layout) balanceLeaders(improves moveTest) {
	for moved := true; moved; {
		moved = false
		for _, p := range l.order {
			w := l.target[p]
			i := slices.Index(w, slices.MinFunc(w, func(a, b int32) int { return l.leaders.compare(p.Topic, a, b) }))
			if improves(p.Topic, w[0], w[i]) {
				l.leaders.move(p.Topic, w[0], w[i])
				w[0], w[i] = w[i], w[0]
				moved = true
			}
		}
	}
}
