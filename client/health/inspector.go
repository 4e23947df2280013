package health

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/host"
	"chronik.dev/chronik/internal/ident"
)

// Inspector sends the requests from which a Status is built.
type Inspector struct {
	client *kgo.Client
	admin  *kadm.Client
	dial   host.DialFunc
	ctx    context.Context // limits all requests
}

// NewInspector returns an Inspector whose requests end when ctx does. admin must wrap client.
func NewInspector(ctx context.Context, client *kgo.Client, admin *kadm.Client, dial host.DialFunc) *Inspector {
	return &Inspector{client: client, admin: admin, dial: dial, ctx: ctx}
}

// DownNodes returns the nodes that host replicas or belong to the controller quorum but are not listed as brokers.
// Apache Kafka's dedicated controllers are not among them, because they can host no replicas.
func (in *Inspector) DownNodes(meta *kadm.Metadata) []int32 {
	sv := &survey{meta: *meta, brokers: map[int32]*brokerReport{}}
	in.probeNewBrokers(sv)
	sv.quorum, _ = in.describeQuorum(meta.Controller)
	st := &Status{Controller: meta.Controller}
	st.addNodes(sv)
	in.addFencedNodes(st, sv)
	st.identifyControllers(sv)
	st.Nodes = slices.DeleteFunc(st.Nodes, func(n NodeStatus) bool { return n.ControllerOnly })
	return st.downNodes()
}

// IsChronik reports whether a broker is known to be a chronik node.
func (in *Inspector) IsChronik(node int32) bool {
	if versions := in.apiVersions(node); versions != nil && versions.HasKey(operation.Key) {
		return true
	}
	report := &brokerReport{}
	in.addDiskReserve(node, report)
	return report.isChronik
}

// assess builds the status of the nodes and partitions, without a verdict and advice.
func (in *Inspector) assess(sv *survey) *Status {
	meta := &sv.meta
	st := &Status{
		Verdict: Healthy, Cluster: meta.Cluster, Controller: meta.Controller, Brokers: len(meta.Brokers),
		Topics:      len(meta.Topics),
		Unreachable: []int32{}, Offline: []ident.PartitionName{}, OfflineReplicas: []OfflineReplica{},
		UnderMinISR: []ident.PartitionName{}, UnderReplicated: []ident.PartitionName{}, FullDisks: []int32{},
		Unstable: []string{}, Next: []advice.Step{},
		Blocked: []BlockedReplica{}, ClockPauses: []clockPause{},
		scope: advice.FromContext(in.ctx), isKafka: !sv.isChronik, topics: meta.Topics,
	}
	// The order matters: each step uses the results of those before it.
	st.addNodes(sv)
	in.addFencedNodes(st, sv)
	st.identifyControllers(sv)
	st.addNodeProblems(sv)
	st.addConditions(sv)
	in.addPartitionHealth(st, sv)
	return st
}

// ClusterStatus collects the status of the cluster. Only the metadata request must succeed, and its error is returned
// as it is. If another request fails, the status lacks that information.
func (in *Inspector) ClusterStatus() (*Status, error) { return in.collectStatus(false) }

// RoutineStatus is ClusterStatus for a caller that repeats it. It sends no request that needs a permission on the
// cluster that the client lacks, because each denial is audited.
func (in *Inspector) RoutineStatus() (*Status, error) { return in.collectStatus(true) }

func (in *Inspector) collectStatus(avoidDenials bool) (*Status, error) {
	began := time.Now()
	separate := make(chan []SeparateCluster, 1)
	go func() { separate <- in.findSeparateClusters() }()
	sv, err := in.takeSurvey(avoidDenials)
	if err != nil {
		return nil, err
	}
	in.settleUnreachable(sv, began)
	st := in.assess(sv)
	reachable := sv.reachable(sv.meta.Brokers.NodeIDs())
	in.addGroups(st, reachable)
	in.checkOffsetsTopic(st, sv, reachable)
	in.checkTopicsListed(st, sv, reachable)
	in.addOpenTransactions(st, reachable)
	st.Throttled = in.findThrottled(st, sv, st.UnderReplicated)
	st.SeparateClusters = <-separate
	st.applyRules(sv)
	st.addTimes(sv)
	// This step comes first, because the advice for missing nodes does not help while they form another cluster.
	for _, c := range st.Problems {
		if c.Kind == condition.SeparateClusters {
			st.add(c.Next)
			break
		}
	}
	st.advise(&sv.meta)
	// A node that has diverged may listen while it waits for the recovery, which is then the only step.
	if !st.HasLostQuorum() && !condition.Has(st.Conditions, condition.NodeDiverged) {
		st.add(adviseListeningNodes(in.ctx, in.dial, st.Nodes, fencedDialTimeout)...)
	}
	st.add(conditionSteps(st.shownProblems())...)
	for _, p := range st.ClockPauses {
		st.add(p.Next)
	}
	return st, nil
}

// addGroups counts the groups, and finds those without a stable assignment.
func (in *Inspector) addGroups(st *Status, reachable []int32) {
	complete := len(st.Unreachable) == 0
	states := map[string]string{}
	newRequest := func() kmsg.Request { return kmsg.NewPtrListGroupsRequest() }
	for _, resp := range askEach[*kmsg.ListGroupsResponse](in, reachable, newRequest) {
		if resp == nil || resp.ErrorCode != 0 {
			complete = false
			continue
		}
		for _, g := range resp.Groups {
			states[g.Group] = g.GroupState
		}
	}
	if !complete {
		st.Unchecked = append(st.Unchecked, "not every broker has listed its groups, so there may be more")
	}
	st.Groups = len(states)
	for group, state := range states {
		if state != "" && state != "Stable" && state != "Empty" {
			st.Unstable = append(st.Unstable, group)
		}
	}
	slices.Sort(st.Unstable)
}

// addOpenTransactions counts the open transactions, which block read_committed consumers, and finds the oldest.
func (in *Inspector) addOpenTransactions(st *Status, reachable []int32) {
	var ids []string
	complete := true
	newRequest := func() kmsg.Request {
		req := kmsg.NewPtrListTransactionsRequest()
		req.StateFilters = OpenTxnStates
		return req
	}
	for _, resp := range askEach[*kmsg.ListTransactionsResponse](in, reachable, newRequest) {
		if resp == nil || resp.ErrorCode != 0 {
			complete = false
			continue
		}
		for _, t := range resp.TransactionStates {
			ids = append(ids, t.TransactionalID)
		}
	}
	if !complete {
		st.Unchecked = append(st.Unchecked, "not every broker has listed its transactions, so more may be open")
	}
	slices.Sort(ids)
	ids = slices.Compact(ids)
	st.Transactions = len(ids)
	if len(ids) == 0 {
		return
	}
	ctx, cancel := in.probeContext()
	defer cancel()
	described, _ := in.admin.DescribeTransactions(ctx, ids...)
	for _, t := range described {
		if age := *SecondsSince(t.StartTimestamp); t.Err == nil && slices.Contains(OpenTxnStates, t.State) &&
			age > st.OldestTxn {
			st.OldestTxn = age
			st.oldestTxnID = t.TxnID
		}
	}
}

// addNodes adds the brokers in the metadata, the nodes that appear only in replica assignments, and the members of the
// controller quorum with their lag.
func (st *Status) addNodes(sv *survey) {
	meta := &sv.meta
	// Without a quorum leader there is no active controller. The metadata still names one, but that broker only
	// forwards requests once a leader is elected. Apache Kafka's metadata always names an arbitrary broker.
	if sv.quorum != nil && (sv.quorum.leader < 0 || !sv.isChronik) {
		st.Controller = sv.quorum.leader
	}
	all := map[int32]*NodeStatus{}
	nodeByID := func(id int32) *NodeStatus {
		if all[id] == nil {
			all[id] = &NodeStatus{ID: id, Role: roleDown}
		}
		return all[id]
	}
	for _, b := range meta.Brokers {
		n := nodeByID(b.NodeID)
		n.Address = fmt.Sprintf("%s:%d", b.Host, b.Port)
		n.Rack = kafkatext.OrEmpty(b.Rack)
		n.Role = roleBroker
		if report := sv.brokers[b.NodeID]; report != nil {
			n.Reachable = report.reachable
			n.running = report.running
			n.Cordoned = report.cordoned
		}
		if b.NodeID == st.Controller {
			n.Role = roleController
		}
		if !n.Reachable {
			st.Unreachable = append(st.Unreachable, b.NodeID)
		}
	}
	meta.Topics.EachPartition(func(p kadm.PartitionDetail) {
		for _, id := range p.Replicas {
			n := nodeByID(id)
			n.Replicas++
			// The controller keeps a failed node in an ISR that would otherwise fall below min.insync.replicas.
			if slices.Contains(p.ISR, id) && n.Role != roleDown {
				n.InSync++
			}
			if p.Leader == id {
				n.Leaders++
			}
		}
	})
	if sv.quorum != nil {
		for id, member := range sv.quorum.members {
			n := nodeByID(id)
			n.inQuorum = true
			n.voter = member.voter
			n.learner = !member.voter && sv.isChronik
			// The leader remembers how far a node got before it failed, which says nothing about that node now.
			if sv.quorum.leader >= 0 && (n.Reachable || n.running) {
				n.MetadataLag = member.lag
			}
		}
	}
	for _, n := range all {
		st.Nodes = append(st.Nodes, *n)
	}
	slices.SortFunc(st.Nodes, func(a, b NodeStatus) int { return cmp.Compare(a.ID, b.ID) })
}

// addFencedNodes adds the last known addresses of the nodes that are down, and finds out which of them are still
// registered.
func (in *Inspector) addFencedNodes(st *Status, sv *survey) {
	reachable := sv.reachable(sv.meta.Brokers.NodeIDs())
	if len(st.downNodes()) == 0 || len(reachable) == 0 {
		return
	}
	req := kmsg.NewPtrDescribeClusterRequest()
	req.IncludeFencedBrokers = true
	resp := ask[*kmsg.DescribeClusterResponse](in, st.pickSource(reachable), req)
	if resp == nil {
		// Older brokers do not report fenced brokers.
		return
	}
	for i := range st.Nodes {
		n := &st.Nodes[i]
		index := slices.IndexFunc(resp.Brokers, func(b kmsg.DescribeClusterResponseBroker) bool {
			return b.NodeID == n.ID
		})
		// A node that is missing even among the fenced brokers has either left the quorum, or is a member without a
		// listener of this name.
		n.unregistered = index < 0 && !n.inQuorum
		n.lacksListener = index < 0 && n.inQuorum
		if index >= 0 && n.Address == "" {
			b := resp.Brokers[index]
			n.Address = fmt.Sprintf("%s:%d", b.Host, b.Port)
			n.Rack = kafkatext.OrEmpty(b.Rack)
		}
	}
}

// identifyControllers finds the dedicated controllers, which in Apache Kafka are the members of the quorum that are not
// brokers. No client can reach them, so only the quorum tells whether they are running.
func (st *Status) identifyControllers(sv *survey) {
	q := sv.quorum
	if q == nil {
		return
	}
	for i := range st.Nodes {
		n := &st.Nodes[i]
		if n.Role != roleDown || !n.inQuorum || n.Address != "" || (sv.isChronik && !q.members[n.ID].dedicated) {
			continue
		}
		if n.Replicas > 0 {
			// Kafka before 4.0 does not list a fenced broker, which then looks like one without the listener.
			n.lacksListener = n.lacksListener && q.isInContact(n.ID)
			continue
		}
		n.ControllerOnly = true
		n.lacksListener = false
		if q.isInContact(n.ID) {
			n.running = true
			n.MetadataLag = q.members[n.ID].lag
			n.Role = roleStandby
		}
		if n.ID == q.leader {
			n.Role = roleController
		}
	}
	// Kafka's leader keeps listing an observer for minutes after it has been unregistered.
	st.Nodes = slices.DeleteFunc(st.Nodes, func(n NodeStatus) bool {
		return !sv.isChronik && n.ControllerOnly && !n.voter && !n.running
	})
}

// pickSource returns the one of the reachable brokers whose metadata is most likely to be current.
func (st *Status) pickSource(reachable []int32) int32 {
	if slices.Contains(reachable, st.Controller) {
		return st.Controller
	}
	return reachable[0]
}

// IsOffline reports whether a partition has no available leader.
func IsOffline(p kadm.PartitionDetail) bool {
	return p.Leader < 0 || errors.Is(p.Err, kerr.LeaderNotAvailable)
}

// OpenTxnStates are the states in which a transaction blocks read_committed consumers.
var OpenTxnStates = []string{"Ongoing", "PrepareCommit", "PrepareAbort"}

// SecondsSince returns the seconds since a Unix time in ms. The result is never negative, although the clocks of this
// host and the broker may differ.
func SecondsSince(millis int64) *float64 {
	age := float64(max(0, time.Now().UnixMilli()-millis)) / 1000
	return &age
}
