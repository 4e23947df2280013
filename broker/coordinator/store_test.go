package coordinator

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/coordinator/group"
	"chronik.dev/chronik/broker/storage/batch"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// memoryStore is an in-memory Store. held delays the completion of appends, failing rejects them, and blocked blocks
// reads.
type memoryStore struct {
	mu      sync.Mutex
	count   int32
	epoch   int32 // the newest leader epoch of all partitions
	logs    map[int32][][]byte
	ends    map[int32]int64
	failing bool
	late    bool // appends are written and reported as timed out
	held    bool
	waiting []func()
	blocked chan struct{}
	slow    time.Duration // of each read
}

func newMemoryStore() *memoryStore {
	return &memoryStore{count: 4, logs: map[int32][][]byte{}, ends: map[int32]int64{}}
}

func (m *memoryStore) PartitionCount() (int32, bool) { return m.count, m.count > 0 }

func (m *memoryStore) Append(partition, epoch int32, raw []byte, _ int64, done func(int64, error)) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if epoch < m.epoch {
		done(-1, ErrFenced)
		return false
	}
	if m.failing {
		done(-1, errors.New("no disk")) // synchronously, like a validation error
		return false
	}
	finish := func() {
		h, err := batch.Check(raw)
		base := m.ends[partition]
		if err == nil {
			batch.SetBaseOffset(raw, m.ends[partition])
			m.logs[partition] = append(m.logs[partition], raw)
			m.ends[partition] += int64(h.LastOffsetDelta) + 1
		}
		if err == nil && m.late {
			err = ErrUnconfirmed
		}
		done(base, err)
	}
	if m.held {
		m.waiting = append(m.waiting, finish)
		return false
	}
	finish()
	return false
}

// release finishes the appends that were held.
func (m *memoryStore) release() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, f := range m.waiting {
		f()
	}
	m.waiting, m.held = nil, false
}

func (m *memoryStore) Read(partition int32, offset int64, maxBytes int) ([]byte, error) {
	if m.blocked != nil {
		<-m.blocked
	}
	time.Sleep(m.slow)
	m.mu.Lock()
	defer m.mu.Unlock()
	var out []byte
	for _, raw := range m.logs[partition] {
		h, err := batch.Parse(raw)
		if err != nil {
			return nil, err
		}
		if h.LastOffset() < offset {
			continue
		}
		if len(out) > 0 && len(out)+len(raw) > maxBytes {
			break
		}
		out = append(out, raw...)
	}
	return out, nil
}

func (m *memoryStore) Bounds(partition int32) (start, committed, end int64, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return 0, m.ends[partition], m.ends[partition] + int64(len(m.waiting)), nil
}

// records counts the records of the whole topic, and the tombstones among them.
func (m *memoryStore) records(t *testing.T) (all, tombstones int) {
	t.Helper()
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, log := range m.logs {
		for _, raw := range log {
			err := batch.Records(raw, 1<<20, func(r batch.Record) error {
				all++
				if r.Value == nil {
					tombstones++
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	return all, tombstones
}

// node is a coordinator on a memoryStore, with the topics t and u.
type node struct {
	*Coordinator
	store  *memoryStore
	mu     sync.Mutex
	topics map[string][16]byte
	// partitions is the partition count of every topic. 0 means 8.
	partitions int32
	version    atomic.Int64
}

func startNode(store *memoryStore, settings ...string) *node {
	n := newNode(store, settings...)
	n.beginLoading()
	return n
}

func (n *node) beginLoading() {
	for p := range n.store.count {
		n.Load(p, 0)
	}
}

// newNode returns a node that has not begun to load, so its options can still be changed.
func newNode(store *memoryStore, settings ...string) *node {
	cfg := config.New()
	for _, s := range append([]string{"group.initial.rebalance.delay.ms=0", "group.min.session.timeout.ms=1"},
		settings...) {
		if err := cfg.SetPair(s, config.Flag, "test"); err != nil {
			panic(err)
		}
	}
	n := &node{store: store, topics: map[string][16]byte{"t": {1}, "u": {2}}}
	n.Coordinator = New(Options{Store: store, Config: func() *config.Config { return cfg }, Now: time.Now,
		TopicByName: func(name string) ([16]byte, int32, bool) {
			n.mu.Lock()
			defer n.mu.Unlock()
			id, ok := n.topics[name]
			return id, cmp.Or(n.partitions, 8), ok
		},
		TopicsVersion: func() int64 { return n.version.Load() },
		TopicNames: func() []string {
			n.mu.Lock()
			defer n.mu.Unlock()
			return slices.Sorted(maps.Keys(n.topics))
		},
		TopicHash: func(name string) int64 {
			n.mu.Lock()
			defer n.mu.Unlock()
			if id, ok := n.topics[name]; ok {
				return group.TopicHash(id, name, make([][]string, cmp.Or(n.partitions, 8)))
			}
			return 0
		},
		TopicName: func(id [16]byte) (string, bool) {
			n.mu.Lock()
			defer n.mu.Unlock()
			for name, other := range n.topics {
				if other == id {
					return name, true
				}
			}
			return "", false
		}})
	return n
}

// restart closes the node, starts another on the same store, and waits until it has loaded.
func (n *node) restart(t *testing.T, settings ...string) *node {
	t.Helper()
	n.Close()
	next := startNode(n.store, settings...)
	next.load(t)
	return next
}

func (n *node) load(t *testing.T) {
	t.Helper()
	for _, s := range n.allShards() {
		<-s.loadDone
	}
	if ok, err := n.Loaded(); !ok || err != nil {
		t.Fatalf("loaded: %v, %v", ok, err)
	}
}

// call sends a request and waits for its response.
func call[Q, R any](fn func(Q, func(R)), req Q) R {
	ch := make(chan R, 2)
	fn(req, func(r R) { ch <- r })
	return <-ch
}

func (n *node) join(version int16, name, id string, instance *string) *kmsg.JoinGroupResponse {
	return <-n.joining(version, name, id, instance)
}

func (n *node) joining(version int16, name, id string, instance *string) chan *kmsg.JoinGroupResponse {
	req := &kmsg.JoinGroupRequest{Version: version, Group: name, SessionTimeoutMillis: 10000,
		RebalanceTimeoutMillis: 20000, MemberID: id,
		InstanceID: instance, ProtocolType: "consumer", Protocols: []kmsg.JoinGroupRequestProtocol{
			{Name: "range", Metadata: subscribed("t")},
		}}
	ch := make(chan *kmsg.JoinGroupResponse, 2)
	n.JoinGroup(Client{ID: "client", Host: "/127.0.0.1"}, req, func(r *kmsg.JoinGroupResponse) { ch <- r })
	return ch
}

// member joins a group as its only member and gets its assignment.
func (n *node) member(t *testing.T, name string) (id string, generation int32) {
	t.Helper()
	first := n.join(9, name, "", nil)
	if first.ErrorCode != int16(group.MemberIDRequired) {
		t.Fatalf("join without an id: %d", first.ErrorCode)
	}
	joined := n.join(9, name, first.MemberID, nil)
	if joined.ErrorCode != 0 || joined.LeaderID != joined.MemberID {
		t.Fatalf("join: %+v", joined)
	}
	synced := n.sync(name, joined, "assigned")
	if synced.ErrorCode != 0 || string(synced.MemberAssignment) != "assigned" {
		t.Fatalf("sync: %+v", synced)
	}
	return joined.MemberID, joined.Generation
}

func (n *node) sync(name string, joined *kmsg.JoinGroupResponse, assignment string) *kmsg.SyncGroupResponse {
	req := &kmsg.SyncGroupRequest{Version: 5, Group: name, Generation: joined.Generation, MemberID: joined.MemberID,
		ProtocolType: joined.ProtocolType, Protocol: joined.Protocol}
	for _, m := range joined.Members {
		req.GroupAssignment = append(req.GroupAssignment, kmsg.SyncGroupRequestGroupAssignment{
			MemberID: m.MemberID, MemberAssignment: []byte(assignment),
		})
	}
	return call(n.SyncGroup, req)
}

func (n *node) heartbeat(name, id string, generation int32) group.Code {
	return group.Code(call(n.Heartbeat, &kmsg.HeartbeatRequest{
		Version: 4, Group: name, Generation: generation, MemberID: id,
	}).ErrorCode)
}

func (n *node) commit(name, topic string, partition int32, offset int64) group.Code {
	return group.Code(call(n.offsetCommit, commitRequest(name, topic, partition, offset)).
		Topics[0].Partitions[0].ErrorCode)
}

func commitRequest(name, topic string, partition int32, offset int64) *kmsg.OffsetCommitRequest {
	return &kmsg.OffsetCommitRequest{Version: 9, Group: name, Generation: -1,
		Topics: []kmsg.OffsetCommitRequestTopic{{Topic: topic,
			Partitions: []kmsg.OffsetCommitRequestTopicPartition{
				{Partition: partition, Offset: offset, LeaderEpoch: 3, Metadata: kmsg.StringPtr("m")},
			}}}}
}

// fetch returns a committed offset, -1 if there is none, or -2 after an error.
func (n *node) fetch(name, topic string, partition int32) int64 {
	r := call(n.OffsetFetch, &kmsg.OffsetFetchRequest{Version: 9, Groups: []kmsg.OffsetFetchRequestGroup{{
		Group: name, MemberEpoch: -1,
		Topics: []kmsg.OffsetFetchRequestGroupTopic{{Topic: topic, Partitions: []int32{partition}}},
	}}})
	if r.Groups[0].ErrorCode != 0 || r.Groups[0].Topics[0].Partitions[0].ErrorCode != 0 {
		return -2
	}
	return r.Groups[0].Topics[0].Partitions[0].Offset
}

func (n *node) describe(version int16, name string) kmsg.DescribeGroupsResponseGroup {
	return call(n.DescribeGroups, &kmsg.DescribeGroupsRequest{Version: version, Groups: []string{name}}).Groups[0]
}

func subscribed(topic string) []byte {
	m := kmsg.ConsumerMemberMetadata{Version: 1, Topics: []string{topic}}
	return m.AppendTo(nil)
}

func (n *node) offsetCommit(req *kmsg.OffsetCommitRequest, done func(*kmsg.OffsetCommitResponse)) {
	n.OffsetCommit(Client{}, req, done)
}
