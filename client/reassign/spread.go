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
	racks   map[int32]string // rack of each node that may host replicas
	load    tally            // replicas, including partitions outside the plan
	leaders tally            // partitions, by their preferred leader
	target  map[ident.PartitionName][]int32
	order   []ident.PartitionName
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

// evensAny is like evensTopic, and also accepts a move that evens the totals and leaves the topic as even as it is. No
// sequence of such moves is a cycle.
func (t tally) evensAny(topic string, from, to int32) bool {
	return t.evensTopic(topic, from, to) ||
		(t.byTopic[topic][from] > t.byTopic[topic][to] && t.total[from] > t.total[to]+1)
}

// Spread plans a reassignment that spreads the chosen partitions evenly over the nodes in racks, with few moves.
// replicas is the target replication factor, or 0 to keep the current one.
//
// Evenly means that no node has two more replicas, or is the preferred leader of two more partitions, than another that
// could take one over. That applies to each topic first, because topics differ in their traffic, and then to the
// totals. A rack gets a second replica of a partition only if every rack has one. A partition that is being reassigned
// counts with its target replicas, also for chosen.
func Spread(st *State, chosen func(kadm.PartitionDetail) bool, racks map[int32]string, replicas int) Plan {
	topics := st.Targets()
	l := &layout{
		racks: racks, load: newTally(), leaders: newTally(), target: map[ident.PartitionName][]int32{},
	}
	for _, t := range topics.Sorted() {
		for _, p := range t.Partitions.Sorted() {
			for i, r := range p.Replicas {
				l.load.add(p.Topic, r, 1)
				if i == 0 {
					l.leaders.add(p.Topic, r, 1)
				}
			}
			if chosen(p) && len(p.Replicas) > 0 {
				name := ident.PartitionName{Topic: p.Topic, Partition: p.Partition}
				l.order, l.target[name] = append(l.order, name), slices.Clone(p.Replicas)
			}
		}
	}
	// First give each partition its replication factor and move its replicas off the nodes that are not allowed. Then
	// balance the result.
	for _, p := range l.order {
		l.setReplicationFactor(p, replicas)
		for i, r := range l.target[p] {
			if l.isAllowed(r) {
				continue
			}
			// A replica that a reassignment in progress would remove has the records already.
			leaving := without(st.Moves[p].Removing, l.target[p])
			if at := slices.IndexFunc(leaving, l.isAllowed); at >= 0 {
				l.moveReplica(p, i, leaving[at])
			} else if to, ok := l.bestNode(p, i); ok {
				l.moveReplica(p, i, to)
			}
		}
	}
	l.balanceReplicas(l.load.evensTopic)
	l.balanceReplicas(l.load.evensAny)
	l.balanceLeaders(l.leaders.evensTopic)
	l.balanceLeaders(l.leaders.evensAny)
	plan := Plan{Version: 1, Partitions: []Assignment{}}
	for _, p := range l.order {
		if now := topics[p.Topic].Partitions[p.Partition].Replicas; !slices.Equal(l.target[p], now) {
			plan.Partitions = append(plan.Partitions,
				Assignment{Topic: p.Topic, Partition: p.Partition, Replicas: l.target[p], Current: st.original(p)})
		}
	}
	return plan
}

func (l *layout) isAllowed(node int32) bool {
	_, ok := l.racks[node]
	return ok
}

// setReplicationFactor adds or removes replicas of p. It removes replicas on nodes that are not allowed first, then
// those that share a rack, then those on the busiest nodes. It never removes the preferred leader.
func (l *layout) setReplicationFactor(p ident.PartitionName, replicas int) {
	for replicas > 0 && len(l.target[p]) > replicas {
		rest := l.target[p][1:]
		last := slices.MaxFunc(rest, func(a, b int32) int {
			return cmp.Or(compareBool(!l.isAllowed(a), !l.isAllowed(b)), cmp.Compare(l.rackmates(a, l.target[p]),
				l.rackmates(b, l.target[p])), l.load.compare(p.Topic, a, b))
		})
		l.load.add(p.Topic, last, -1)
		l.target[p] = slices.DeleteFunc(l.target[p], func(n int32) bool { return n == last })
	}
	for len(l.target[p]) < replicas {
		to, ok := l.bestNode(p, -1)
		if !ok {
			return
		}
		l.load.add(p.Topic, to, 1)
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

// bestNode returns the best node for a new replica, among those that have none of the partition: the one with the
// fewest replicas in its rack, then the least loaded. The new replica replaces the one at index instead, or none if
// that is negative.
func (l *layout) bestNode(p ident.PartitionName, instead int) (int32, bool) {
	replicas := l.target[p]
	others := slices.Clone(replicas)
	if instead >= 0 {
		others = slices.Delete(others, instead, instead+1)
	}
	free := slices.DeleteFunc(slices.Sorted(maps.Keys(l.racks)), func(n int32) bool {
		return slices.Contains(replicas, n)
	})
	if len(free) == 0 {
		return 0, false
	}
	return slices.MinFunc(free, func(a, b int32) int {
		return cmp.Or(cmp.Compare(l.rackmates(a, others), l.rackmates(b, others)), l.load.compare(p.Topic, a, b))
	}), true
}

func (l *layout) moveReplica(p ident.PartitionName, i int, to int32) {
	l.load.move(p.Topic, l.target[p][i], to)
	if i == 0 {
		l.leaders.move(p.Topic, l.target[p][i], to)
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
			for _, r := range busiestFirst {
				i := slices.Index(l.target[p], r)
				to, ok := l.bestNode(p, i)
				others := slices.Delete(slices.Clone(l.target[p]), i, i+1)
				if ok && improves(p.Topic, r, to) && l.rackmates(to, others) <= l.rackmates(r, others) {
					l.moveReplica(p, i, to)
					moved = true
					break
				}
			}
		}
	}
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
