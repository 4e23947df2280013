package reassign

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/ident"
)

// nodeTimeout limits a request to one node, so that an unresponsive node does not use up the command's timeout.
const nodeTimeout = 5 * time.Second

// Ongoing is a reassignment that is in progress.
type Ongoing struct {
	Topic     string  `json:"topic"`
	Partition int32   `json:"partition"`
	Replicas  []int32 `json:"replicas"` // current replicas
	Adding    []int32 `json:"adding"`
	Removing  []int32 `json:"removing"`
}

func (m Ongoing) name() ident.PartitionName {
	return ident.PartitionName{Topic: m.Topic, Partition: m.Partition}
}

// original returns the replicas that the partition had before the reassignment.
func (m Ongoing) original() []int32 { return without(m.Replicas, m.Adding) }

// target returns the replicas that the partition will have after the reassignment.
func (m Ongoing) target() []int32 { return without(m.Replicas, m.Removing) }

// isCanceled reports whether the reassignment is returning to the original replicas. The cluster keeps the replicas
// that were added until enough of the original ones are in sync.
func (m Ongoing) isCanceled() bool {
	return slices.Equal(m.target(), m.original())
}

// without returns the nodes that are not in exclude.
func without(nodes, exclude []int32) []int32 {
	return slices.DeleteFunc(slices.Clone(nodes), func(n int32) bool { return slices.Contains(exclude, n) })
}

// ListOngoing returns all reassignments that are in progress.
func ListOngoing(s *session.Session) ([]Ongoing, error) {
	// A request without topics lists all of them.
	resp, err := kmsg.NewPtrListPartitionReassignmentsRequest().RequestWith(s.Ctx, s.Client)
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	if err != nil {
		return nil, s.RequestError("list reassignments", err, session.NeedsCluster(acl.Describe))
	}
	var all []Ongoing
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			all = append(all, Ongoing{t.Topic, p.Partition, p.Replicas, p.AddingReplicas, p.RemovingReplicas})
		}
	}
	return all, nil
}

// State is the replica assignment of a cluster. During a reassignment the metadata lists the old and the new replicas
// of a partition together, so only Moves tells its replication factor.
type State struct {
	kadm.Metadata
	Moves   map[ident.PartitionName]Ongoing
	storage // empty until Measure
}

// ReadState reads the current State.
func ReadState(s *session.Session) (*State, error) {
	// The reassignments are listed before and after the metadata is read, so that one that starts or finishes meanwhile
	// is not missed.
	before, beforeErr := ListOngoing(s)
	meta, err := ReadMetadata(s)
	if err != nil {
		return nil, s.RequestError("read the cluster's metadata", err)
	}
	after, err := ListOngoing(s)
	if err = cmp.Or(beforeErr, err); err != nil {
		// A user who may not list reassignments can still plan while no replica is catching up.
		inSync := true
		meta.Topics.EachPartition(func(p kadm.PartitionDetail) { inSync = inSync && len(p.ISR) == len(p.Replicas) })
		if !inSync || !errors.Is(err, kerr.ClusterAuthorizationFailed) {
			return nil, err
		}
	}
	st := &State{Metadata: meta, Moves: map[ident.PartitionName]Ongoing{}}
	for _, m := range slices.Concat(before, after) {
		st.Moves[m.name()] = m
	}
	return st, nil
}

// Targets returns the topics with the replicas that they will have when the reassignments in progress are complete.
func (st *State) Targets() kadm.TopicDetails {
	topics := kadm.TopicDetails{}
	for name, t := range st.Topics {
		t.Partitions = maps.Clone(t.Partitions)
		for number, p := range t.Partitions {
			if m, moving := st.Moves[ident.PartitionName{Topic: name, Partition: number}]; moving {
				p.Replicas = m.target()
				t.Partitions[number] = p
			}
		}
		topics[name] = t
	}
	return topics
}

// original returns the replicas of a partition without those that a reassignment is adding.
func (st *State) original(p ident.PartitionName) []int32 {
	if m, moving := st.Moves[p]; moving {
		return m.original()
	}
	return st.Topics[p.Topic].Partitions[p.Partition].Replicas
}

// UsableNodes returns the rack of each running node that can get new replicas, and the IDs of the running nodes that
// cannot, because they are cordoned.
func (st *State) UsableNodes(s *session.Session) (racks map[int32]string, cordoned []int32) {
	racks = map[int32]string{}
	dirs := describeLogDirs(s, st.Brokers.NodeIDs(), nil)
	for _, b := range st.Brokers {
		isUsable := func(d kmsg.DescribeLogDirsResponseDir) bool { return !d.IsCordoned }
		// If a node does not respond and is cordoned, the cluster rejects a plan that uses it.
		if resp := dirs[b.NodeID]; resp != nil && !slices.ContainsFunc(resp.Dirs, isUsable) {
			cordoned = append(cordoned, b.NodeID)
		} else {
			racks[b.NodeID] = kafkatext.OrEmpty(b.Rack)
		}
	}
	return racks, cordoned
}

// logDirs holds the DescribeLogDirs response of each node that has sent one.
type logDirs map[int32]*kmsg.DescribeLogDirsResponse

// describeLogDirs asks the nodes for their log directories, with the replicas of the partitions in set.
func describeLogDirs(s *session.Session, nodes []int32, set kadm.TopicsSet) logDirs {
	ctx, cancel := context.WithTimeout(s.Ctx, nodeTimeout)
	defer cancel()
	// An empty list selects no partitions, whereas nil selects all.
	topics := []kmsg.DescribeLogDirsRequestTopic{}
	for _, t := range set.Sorted() {
		topics = append(topics, kmsg.DescribeLogDirsRequestTopic{Topic: t.Topic, Partitions: t.Partitions})
	}
	var mu sync.Mutex
	var requests sync.WaitGroup
	all := logDirs{}
	for _, node := range nodes {
		requests.Go(func() {
			req := kmsg.NewPtrDescribeLogDirsRequest()
			req.Topics = topics
			if resp, err := req.RequestWith(ctx, s.Client.Broker(int(node))); err == nil && len(resp.Dirs) > 0 {
				mu.Lock()
				defer mu.Unlock()
				all[node] = resp
			}
		})
	}
	requests.Wait()
	return all
}

// storedReplica is where a node keeps a replica, and its size in bytes.
type storedReplica struct {
	dir  string
	size int64
}

// replicas returns the replicas that the responses list.
func (all logDirs) replicas() map[session.ReplicaID]storedReplica {
	replicas := map[session.ReplicaID]storedReplica{}
	for node, resp := range all {
		for _, d := range resp.Dirs {
			for _, t := range d.Topics {
				for _, p := range t.Partitions {
					if !p.IsFuture {
						id := session.ReplicaID{Broker: node, Topic: t.Topic, Partition: p.Partition}
						replicas[id] = storedReplica{d.Dir, p.Size}
					}
				}
			}
		}
	}
	return replicas
}

// MayBeRegistered reports whether a node is registered as a broker, or the cluster does not tell.
func MayBeRegistered(s *session.Session, node int32) bool {
	registered := s.ListRegisteredNodes()
	return registered == nil || slices.Contains(registered, node)
}
