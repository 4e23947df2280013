package reassign

import (
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/client/session"
	clientsettings "chronik.dev/chronik/client/settings"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
)

// storage is what the nodes report about their replicas and their disks.
type storage struct {
	Dirs     map[int32]*kmsg.DescribeLogDirsResponse
	Reserves map[int32]int64               // chronik.disk.reserve.bytes of the nodes that have it
	Sizes    map[ident.PartitionName]int64 // of the largest replica

	stored map[session.ReplicaID]storedReplica
	disks  map[int32]disk // of the nodes that have responded
}

// disk holds the figures of all log directories of a node, in bytes.
type disk struct {
	free, total int64 // total is 0 if the node does not report them
	reserve     int64 // the free space at which the node rejects records
	replicas    int64
	// dirs has the free space of each log directory that gets new replicas. It is nil for a node with one directory.
	dirs map[string]int64
}

// takes reports whether the disk can receive some bytes. A tenth of its usable space is for the records that arrive
// meanwhile. The replicas that leave a node do not count, because they are deleted last.
func (d disk) takes(bytes int64) bool {
	usable := d.free - d.reserve
	return d.total == 0 || bytes <= usable-usable/10
}

// hasDirFor reports whether a replica fits into one of the log directories. It cannot span several.
func (d disk) hasDirFor(bytes int64) bool {
	return len(d.dirs) == 0 || dirTakes(slices.Max(slices.Collect(maps.Values(d.dirs))), bytes)
}

// dirTakes is disk.takes for one of several log directories. Only Apache Kafka has those, and it has no reserve.
func dirTakes(free, bytes int64) bool { return bytes <= free-free/10 }

// Measure asks the nodes for the sizes of their replicas and disks. Spread and Transfer need them.
func (st *State) Measure(s *session.Session) {
	dirs := describeLogDirs(s, st.Brokers.NodeIDs(), st.Topics.TopicsSet())
	st.storage = newStorage(dirs, clientsettings.DiskReserves(s, slices.Sorted(maps.Keys(dirs))))
}

func newStorage(dirs logDirs, reserves map[int32]int64) storage {
	all := storage{
		Dirs: dirs, Reserves: reserves, Sizes: map[ident.PartitionName]int64{}, stored: dirs.replicas(),
		disks: map[int32]disk{},
	}
	for node, resp := range dirs {
		var sum disk
		if len(resp.Dirs) > 1 {
			sum.dirs = map[string]int64{}
		}
		for _, d := range resp.Dirs {
			// The total is -1 or 0 if the node does not know it.
			if d.ErrorCode == 0 && d.TotalBytes > 0 {
				sum.free += d.UsableBytes
				sum.total += d.TotalBytes
				if sum.dirs != nil && !d.IsCordoned {
					sum.dirs[d.Dir] = d.UsableBytes
				}
			}
		}
		sum.reserve = config.DiskReserve(reserves[node], sum.total)
		all.disks[node] = sum
	}
	for id, replica := range all.stored {
		name := ident.PartitionName{Topic: id.Topic, Partition: id.Partition}
		all.Sizes[name] = max(all.Sizes[name], replica.size)
		d := all.disks[id.Broker]
		d.replicas += replica.size
		all.disks[id.Broker] = d
	}
	return all
}

// ReplicaSizes returns the size of each replica.
func (all storage) ReplicaSizes() map[session.ReplicaID]int64 {
	sizes := map[session.ReplicaID]int64{}
	for id, replica := range all.stored {
		sizes[id] = replica.size
	}
	return sizes
}

// bytesToCopy returns how much of a partition a node has yet to receive if it is to have a replica.
func (st *State) bytesToCopy(p ident.PartitionName, node int32) int64 {
	if slices.Contains(st.original(p), node) {
		return 0
	}
	return st.Sizes[p] - st.stored[session.ReplicaID{Broker: node, Topic: p.Topic, Partition: p.Partition}].size
}

// Transfer is what a plan copies, as far as the nodes report sizes.
type Transfer struct {
	st       *State
	targets  map[ident.PartitionName][]int32 // of the partitions that the plan or an earlier reassignment moves
	incoming map[int32]int64                 // the bytes that each node has yet to receive
	gains    map[int32]bool                  // the nodes to which the plan itself adds bytes
	added    []addedReplica                  // by the plan itself
}

// addedReplica is a replica that a plan creates.
type addedReplica struct {
	partition ident.PartitionName
	node      int32
	dir       string // anyLogDir if the node chooses
	bytes     int64
}

// Transfer returns what a plan and the reassignments in progress copy.
func (st *State) Transfer(plan Plan) Transfer {
	t := Transfer{st, map[ident.PartitionName][]int32{}, map[int32]int64{}, map[int32]bool{}, nil}
	for name, m := range st.Moves {
		t.targets[name] = m.target()
	}
	for _, p := range plan.Partitions {
		t.targets[p.name()] = p.Replicas
		for i, node := range p.Replicas {
			r := addedReplica{p.name(), node, anyLogDir, st.bytesToCopy(p.name(), node)}
			if i < len(p.LogDirs) {
				r.dir = p.LogDirs[i]
			}
			if r.bytes > 0 && !slices.Contains(st.Moves[p.name()].Adding, node) {
				t.added = append(t.added, r)
			}
		}
	}
	for name, replicas := range t.targets {
		for _, node := range without(replicas, st.original(name)) {
			t.incoming[node] += st.bytesToCopy(name, node)
			// A plan that only repeats a reassignment in progress, as for a new throttle, makes nothing worse.
			t.gains[node] = t.gains[node] || (st.Sizes[name] > 0 && !slices.Contains(st.Moves[name].Adding, node))
		}
	}
	return t
}

// BytesOf returns how many bytes the new replicas of a planned partition copy.
func (t Transfer) BytesOf(p Assignment) int64 {
	return t.st.Sizes[p.name()] * int64(len(without(p.Replicas, p.Current)))
}

// CheckSpace rejects a plan that sends a node more than its disk takes.
func (t Transfer) CheckSpace() error {
	for _, node := range slices.Sorted(maps.Keys(t.st.disks)) {
		if d := t.st.disks[node]; t.gains[node] && !d.takes(t.incoming[node]) {
			return exit.Refusedf("node %d would receive %s, but has only %s of usable disk space, of which a tenth "+
				"must stay free; enlarge its disk, or move fewer partitions to it", node,
				humanize.Size(t.incoming[node]), humanize.Size(max(d.free-d.reserve, 0)))
		}
	}
	return t.checkLogDirs()
}

// checkLogDirs rejects a replica that fits into no log directory of its node, or not into the one that the plan names.
func (t Transfer) checkLogDirs() error {
	type dirID struct {
		node int32
		path string
	}
	incoming := map[dirID]int64{}
	for _, r := range t.added {
		d, id := t.st.disks[r.node], dirID{r.node, r.dir}
		incoming[id] += r.bytes
		if free, isNamed := d.dirs[r.dir]; isNamed && !dirTakes(free, incoming[id]) {
			return exit.Refusedf("%s on node %d would receive at least %s, but has only %s of usable disk space, of "+
				"which a tenth must stay free; name another log directory", r.dir, r.node,
				humanize.Size(incoming[id]), humanize.Size(free))
		}
		if !d.hasDirFor(r.bytes) {
			return exit.Refusedf("%s has %s, and no single log directory of node %d has the disk space for it and a "+
				"tenth to spare; enlarge one of its disks, or choose another node", r.partition,
				humanize.Size(r.bytes), r.node)
		}
	}
	return nil
}

// findTightDir returns the log directory of a node with the least free space, if that cannot take all that may go to
// it. Apache Kafka chooses the directory with the fewest partitions, whatever its space, and does not report which
// directories share a disk.
func (t Transfer) findTightDir(node int32) (path string) {
	dirs := t.st.disks[node].dirs
	for _, dir := range slices.Sorted(maps.Keys(dirs)) {
		if !dirTakes(dirs[dir], t.incoming[node]) && (path == "" || dirs[dir] < dirs[path]) {
			path = dir
		}
	}
	return path
}

// SpaceWarnings names the nodes that receive bytes, and whose free space is unknown or becomes low.
func (t Transfer) SpaceWarnings() (all []string) {
	for _, n := range t.Nodes() {
		d, tight := t.st.disks[n.Node], t.findTightDir(n.Node)
		switch {
		case !t.gains[n.Node]:
		case d.total == 0:
			all = append(all, fmt.Sprintf("node %d does not report its free disk space; check that it has room for %s",
				n.Node, humanize.Size(t.incoming[n.Node])))
		case tight != "":
			all = append(all, fmt.Sprintf("node %d receives %s, and its log directory %s has only %s of free disk space; "+
				"Apache Kafka places replicas without regard to space, so check that its directories are on separate "+
				"disks, and name them in log_dirs of the plan", n.Node, humanize.Size(t.incoming[n.Node]), tight,
				humanize.Size(d.dirs[tight])))
		case d.free >= d.lowFree() && *n.After.Free < d.lowFree():
			all = append(all, fmt.Sprintf("node %d is left with only %s of free disk space; enlarge its disk soon",
				n.Node, humanize.Size(*n.After.Free)))
		}
	}
	return all
}
