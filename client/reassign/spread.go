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
	load    map[int32]int    // replicas per node, including partitions outside the plan
	leaders map[int32]int    // partitions per preferred leader
	target  map[ident.PartitionName][]int32
	order   []ident.PartitionName
}

// Spread plans the smallest reassignment that spreads the chosen partitions evenly over the nodes in racks. replicas is
// the target replication factor, or 0 to keep the current one.
//
// Evenly means that no node has two more replicas, or is the preferred leader of two more partitions, than another. A
// rack gets a second replica of a partition only if every rack has one. A partition that is being reassigned counts
// with its target replicas, also for chosen.
func Spread(st *State, chosen func(kadm.PartitionDetail) bool, racks map[int32]string, replicas int) Plan {
	topics := st.Targets()
	l := &layout{
		racks: racks, load: map[int32]int{}, leaders: map[int32]int{}, target: map[ident.PartitionName][]int32{},
	}
	for _, t := range topics.Sorted() {
		for _, p := range t.Partitions.Sorted() {
			for i, r := range p.Replicas {
				l.load[r]++
				if i == 0 {
					l.leaders[r]++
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
			} else if to, ok := l.bestNode(l.target[p], i); ok {
				l.moveReplica(p, i, to)
			}
		}
	}
	l.balanceReplicas()
	l.balanceLeaders()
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
				l.rackmates(b, l.target[p])), cmp.Compare(l.load[a], l.load[b]))
		})
		l.load[last]--
		l.target[p] = slices.DeleteFunc(l.target[p], func(n int32) bool { return n == last })
	}
	for len(l.target[p]) < replicas {
		to, ok := l.bestNode(l.target[p], -1)
		if !ok {
			return
		}
		l.load[to]++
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
func (l *layout) bestNode(replicas []int32, instead int) (int32, bool) {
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
		return cmp.Or(cmp.Compare(l.rackmates(a, others), l.rackmates(b, others)), cmp.Compare(l.load[a], l.load[b]))
	}), true
}

func (l *layout) moveReplica(p ident.PartitionName, i int, to int32) {
	l.load[l.target[p][i]]--
	l.load[to]++
	if i == 0 {
		l.leaders[l.target[p][i]]--
		l.leaders[to]++
	}
	l.target[p][i] = to
}

// balanceReplicas moves replicas from busy nodes to less busy ones until no move improves the balance.
func (l *layout) balanceReplicas() {
	for moved := true; moved; {
		moved = false
		for _, p := range l.order {
			for i, r := range l.target[p] {
				to, ok := l.bestNode(l.target[p], i)
				others := slices.Delete(slices.Clone(l.target[p]), i, i+1)
				if ok && l.load[r] > l.load[to]+1 && l.rackmates(to, others) <= l.rackmates(r, others) {
					l.moveReplica(p, i, to)
					moved = true
				}
			}
		}
	}
}

// balanceLeaders reorders replicas until no node is the preferred leader of two more partitions than another replica
// that could take over.
func (l *layout) balanceLeaders() {
	for moved := true; moved; {
		moved = false
		for _, p := range l.order {
			w := l.target[p]
			i := slices.Index(w, slices.MinFunc(w, func(a, b int32) int {
				return cmp.Compare(l.leaders[a], l.leaders[b])
			}))
			if l.leaders[w[0]] > l.leaders[w[i]]+1 {
				l.leaders[w[0]]--
				l.leaders[w[i]]++
				w[0], w[i] = w[i], w[0]
				moved = true
			}
		}
	}
}
