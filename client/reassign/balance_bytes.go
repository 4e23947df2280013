package reassign

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/internal/ident"
)

const (
	// smallPartition is the size below which a partition counts only as a replica, and not by its bytes.
	smallPartition = 1 << 20
	// A disk has ample space with this many times the size of all partitions, and this many bytes. Other programs may
	// have taken most of it.
	ampleFactor = 10
	ampleBytes  = 1 << 30
	// Balancing begins when a node is further from its share than the tolerance, and aims at half of that. The gap
	// between the two keeps ordinary growth from causing new plans.
	toleratedShare = 0.1
	toleratedBytes = 8 << 20
	// swapCandidates is how many of the largest partitions are tried for an exchange, for each node. Trying all pairs
	// would take quadratic time.
	swapCandidates = 16
	// maxCountShare limits the replicas that a node gets for the sake of bytes, relative to an even share.
	maxCountShare = 1.5
)

// byteBalance holds the bytes of each node while a plan is made.
type byteBalance struct {
	incoming map[int32]int64 // what a node has yet to receive
	bytes    map[int32]int64 // the weights of its replicas
	share    map[int32]int64 // the bytes that it should have; empty if the sizes of a node are unknown
	band     int64           // the distance from its share at which a node is balanced
	ample    int64           // the free space that is enough on any disk
	largest  []ident.PartitionName
}

// weight returns the size of a partition, or 0 if it is small.
func (l *layout) weight(p ident.PartitionName) int64 {
	if size := l.st.Sizes[p]; size >= smallPartition {
		return size
	}
	return 0
}

func (l *layout) largerFirst(a, b ident.PartitionName) int {
	return cmp.Compare(l.weight(b), l.weight(a))
}

// lowFree returns the free space below which the disk causes a warning.
func (d disk) lowFree() int64 { return int64(math.Ceil(condition.LowDiskShare * float64(d.total))) }

// canTake reports whether CheckSpace accepts a replica of p on a node.
func (l *layout) canTake(p ident.PartitionName, node int32) bool {
	bytes := l.st.bytesToCopy(p, node)
	d := l.st.disks[node]
	return bytes == 0 || (d.takes(l.incoming[node]+bytes) && d.hasDirFor(bytes))
}

// floor returns the space that an optional move must leave free. It does not depend on the present free space, so that
// repeated plans do not fill a disk step by step.
func (l *layout) floor(d disk) int64 { return min(d.lowFree(), max(l.ample, ampleBytes)) }

// hasRoom reports whether a replica of p leaves a node above its floor.
func (l *layout) hasRoom(p ident.PartitionName, node int32) bool {
	d, bytes := l.st.disks[node], l.st.bytesToCopy(p, node)
	return bytes == 0 || d.total == 0 || (d.free-l.incoming[node]-bytes >= l.floor(d) && l.canTake(p, node))
}

// setShares divides the bytes evenly between the nodes. What a small disk cannot take is divided between the others.
func (l *layout) setShares() {
	var rest int64
	limits := map[int32]int64{}
	for _, node := range l.nodes {
		d, hasResponded := l.st.disks[node]
		if !hasResponded {
			return
		}
		rest += l.bytes[node]
		limits[node] = math.MaxInt64
		if d.total > 0 {
			limits[node] = max(d.replicas+d.free-l.floor(d), 0)
		}
	}
	if rest == 0 {
		return
	}
	l.band = max(int64(toleratedShare*float64(rest))/int64(len(l.nodes)), toleratedBytes) / 2
	byLimit := func(a, b int32) int { return cmp.Compare(limits[a], limits[b]) }
	for i, node := range slices.SortedStableFunc(slices.Values(l.nodes), byLimit) {
		l.share[node] = min(rest/int64(len(l.nodes)-i), limits[node])
		rest -= l.share[node]
	}
	// If the disks together are too small, the nodes share the remainder too. Otherwise all would be out of balance.
	for _, node := range l.nodes {
		l.share[node] += rest / int64(len(l.nodes))
	}
	l.largest = slices.DeleteFunc(slices.Clone(l.order), func(p ident.PartitionName) bool { return l.weight(p) == 0 })
	slices.SortStableFunc(l.largest, l.largerFirst)
}

// surplus returns how many bytes a node has above its share. It is negative below the share.
func (l *layout) surplus(node int32) int64 { return l.bytes[node] - l.share[node] }

// compareShift returns a negative number if a shift of bytes between two nodes improves their balance, and a positive
// one if it harms it. The measure is the sum of the squared distances from the balanced range. No optional move raises
// it, so the moves for counts cannot undo those for bytes.
func (l *layout) compareShift(from, to int32, bytes int64) int {
	if len(l.share) == 0 {
		return 0
	}
	penalty := func(surplus int64) float64 {
		outside := float64(max(surplus-l.band, -surplus-l.band, 0))
		return float64(outside * outside) // the conversion prevents a fused addition, which rounds differently
	}
	a, b := l.surplus(from), l.surplus(to)
	return cmp.Compare(penalty(a-bytes)+penalty(b+bytes), penalty(a)+penalty(b))
}

// isWorthCopying reports whether a shift of bytes improves the balance, and narrows the gap between the two nodes by at
// least half of what is copied for it.
func (l *layout) isWorthCopying(from, to int32, shifted, copied int64) bool {
	gap := l.surplus(from) - l.surplus(to)
	return l.compareShift(from, to, shifted) < 0 && gap-max(gap-2*shifted, 2*shifted-gap) >= copied/2
}

// balanceBytes moves replicas from the nodes with the most bytes to those with the least, if any node is out of
// tolerance. It prefers the moves that keep the counts even, and reports whether it has moved anything.
func (l *layout) balanceBytes() (hasMoved bool) {
	isOut := func(node int32) bool { return max(l.surplus(node), -l.surplus(node)) > 2*l.band }
	if !slices.ContainsFunc(slices.Collect(maps.Keys(l.share)), isOut) {
		return false
	}
	for l.moveForBytes(l.load.keepsTopicEven) || l.swapForBytes() || l.moveForBytes(l.isWithinCountLimit) {
		hasMoved = true
	}
	return hasMoved
}

// isWithinCountLimit reports whether a node may get another replica of a topic, although that makes the counts uneven.
func (l *layout) isWithinCountLimit(topic string, _, to int32) bool {
	isBelowLimit := func(counts map[int32]int) bool {
		sum := 0
		for _, node := range l.nodes {
			sum += counts[node]
		}
		return float64(counts[to]) < maxCountShare*float64(sum)/float64(len(l.nodes))
	}
	return isBelowLimit(l.load.byTopic[topic]) && isBelowLimit(l.load.total)
}

// moveForBytes makes one pass over the partitions, the largest first, and moves the replicas for which that pays.
func (l *layout) moveForBytes(isAllowed moveTest) (hasMoved bool) {
	for _, p := range l.largest {
		var from, to int32
		var widest int64
		weight := l.weight(p)
		for _, a := range l.nodesOf(p) {
			for _, b := range l.nodes {
				gap := l.surplus(a) - l.surplus(b)
				if gap > widest && l.isWorthCopying(a, b, weight, weight) &&
					isAllowed(p.Topic, a, b) && l.mayMove(p, a, b) {
					from, to, widest = a, b, gap
				}
			}
		}
		if widest > 0 {
			l.moveReplica(p, from, to)
			hasMoved = true
		}
	}
	return hasMoved
}

// swapForBytes exchanges large replicas with smaller ones, where that leaves every topic as even as it is.
func (l *layout) swapForBytes() (hasMoved bool) {
	for _, p := range l.swappable() {
		for _, from := range l.nodesOf(p) {
			hasMoved = slices.ContainsFunc(l.nodes, func(to int32) bool {
				return l.surplus(from) > l.surplus(to) && l.swap(p, from, to, func(q ident.PartitionName) bool {
					keepsCounts := p.Topic == q.Topic ||
						(l.load.keepsTopicEven(p.Topic, from, to) && l.load.keepsTopicEven(q.Topic, to, from))
					return keepsCounts && l.isWorthCopying(from, to, l.weight(p)-l.weight(q), l.weight(p)+l.weight(q))
				})
			}) || hasMoved
		}
	}
	return hasMoved
}

// swapForCounts spreads topics whose replicas are too large to move alone, by exchanging replicas of two topics.
func (l *layout) swapForCounts() (hasMoved bool) {
	for _, p := range l.swappable() {
		for _, from := range l.nodesOf(p) {
			hasMoved = slices.ContainsFunc(l.nodes, func(to int32) bool {
				return l.load.evensTopic(p.Topic, from, to) && l.swap(p, from, to, func(q ident.PartitionName) bool {
					return l.load.keepsTopicEven(q.Topic, to, from) &&
						l.compareShift(from, to, l.weight(p)-l.weight(q)) <= 0
				})
			}) || hasMoved
		}
	}
	return hasMoved
}

func (l *layout) swappable() []ident.PartitionName {
	return l.largest[:min(len(l.largest), swapCandidates*len(l.nodes))]
}

// swap moves a replica of p, and in the opposite direction that of the smallest partition that is accepted.
func (l *layout) swap(p ident.PartitionName, from, to int32, accepts func(ident.PartitionName) bool) bool {
	if !l.mayMove(p, from, to) {
		return false
	}
	for _, q := range slices.Backward(l.swappable()) {
		if slices.Contains(l.target[q], to) && accepts(q) && l.mayMove(q, to, from) {
			l.moveReplica(p, from, to)
			l.moveReplica(q, to, from)
			return true
		}
	}
	return false
}

// findCrowded returns the nodes that have less than an even share of the bytes because their disks lack the space.
func (l *layout) findCrowded() []int32 {
	var sum int64
	for _, node := range l.nodes {
		sum += l.bytes[node]
	}
	return slices.DeleteFunc(slices.Clone(l.nodes), func(node int32) bool {
		return l.bytes[node] >= sum/int64(len(l.nodes))-2*l.band ||
			!slices.ContainsFunc(l.largest, func(p ident.PartitionName) bool {
				return !slices.Contains(l.target[p], node) && !l.hasRoom(p, node)
			})
	})
}
