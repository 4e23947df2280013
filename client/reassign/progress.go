package reassign

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
)

// growthInterval is the time between the two samples from which the growth of throttled partitions is measured.
const growthInterval = time.Second

// Progress is a reassignment with how far it has come.
type Progress struct {
	Ongoing
	// CopiedBytes and TotalBytes count all new replicas together. They are null if a node does not report its size.
	CopiedBytes *int64 `json:"copied_bytes"`
	TotalBytes  *int64 `json:"total_bytes"`
	// Throttle is the lowest rate that applies, in bytes per second. Other partitions of the same nodes share it.
	Throttle *int64 `json:"throttle,omitempty"`
	Reason   string `json:"reason,omitempty"` // why it cannot finish
	Next     string `json:"next,omitempty"`

	step  nextStep
	scope advice.Scope
}

// rateID identifies the rate of one node as a leader or as a follower.
type rateID struct {
	node int32
	key  string
}

// observation is what the nodes report about the reassignments in progress.
type observation struct {
	scope      advice.Scope
	meta       kadm.Metadata
	registered []int32 // nil if unknown
	problems   map[int32]operation.NodeProblems
	stored     map[session.ReplicaID]storedReplica
	throttled  map[string]settings // by topic
	rates      map[rateID]int64
	demand     map[rateID]float64 // the bytes per second that are produced to the replicas which share a rate
}

// ReadProgress returns the progress of the reassignments. If one is throttled, that takes growthInterval.
func ReadProgress(s *session.Session, moves []Ongoing) ([]Progress, error) {
	if len(moves) == 0 {
		return nil, nil
	}
	meta, err := ReadMetadata(s)
	if err != nil {
		return nil, s.RequestError("read the cluster's metadata", err)
	}
	var set kadm.TopicsSet
	for _, m := range moves {
		set.Add(m.Topic, m.Partition)
	}
	dirs, sampledAt := describeLogDirs(s, meta.Brokers.NodeIDs(), set), time.Now()
	o := &observation{
		scope: s.Advice,
		meta:  meta, registered: s.ListRegisteredNodes(), problems: map[int32]operation.NodeProblems{},
		stored: dirs.replicas(),
	}
	for node, resp := range dirs {
		o.problems[node] = operation.ParseNodeProblems(resp)
	}
	responsive := slices.Collect(maps.Keys(dirs))
	// A user who may not read the settings still sees the progress.
	if o.throttled, _ = throttledTopics(s, set.Topics()); len(o.throttled) > 0 {
		o.rates, _ = readRates(s, responsive) // after an error no rate is known, and none is shown
	}
	if len(o.rates) > 0 {
		select {
		case <-s.Ctx.Done():
		case <-time.After(growthInterval):
			o.measureDemand(moves, describeLogDirs(s, responsive, set).replicas(), time.Since(sampledAt))
		}
	}
	var all []Progress
	for _, m := range moves {
		all = append(all, o.progressOf(m))
	}
	return all, nil
}

// readRates returns the rates that the nodes have.
func readRates(s *session.Session, nodes []int32) (map[rateID]int64, error) {
	var names []string
	for _, node := range nodes {
		names = append(names, strconv.Itoa(int(node)))
	}
	described, err := describeConfigs(s, kmsg.ConfigResourceTypeBroker, names,
		config.LeaderThrottledRate, config.FollowerThrottledRate)
	rates := map[rateID]int64{}
	for i, node := range nodes {
		for key, value := range described[names[i]] {
			if rate, err := strconv.ParseInt(value, 10, 64); err == nil {
				rates[rateID{node, key}] = rate
			}
		}
	}
	return rates, err
}

func (o *observation) partition(m Ongoing) kadm.PartitionDetail {
	return o.meta.Topics[m.Topic].Partitions[m.Partition]
}

func (m Ongoing) replicaOn(node int32) session.ReplicaID {
	return session.ReplicaID{Broker: node, Topic: m.Topic, Partition: m.Partition}
}

// ratesOf returns the rates that limit a reassignment, each once for every new replica that it applies to.
func (o *observation) ratesOf(m Ongoing) (ids []rateID) {
	p := o.partition(m)
	add := func(listKey string, id rateID) {
		// An invalid list counts as empty, as it does on the nodes.
		list, _ := config.ParseThrottledReplicas(o.throttled[m.Topic][listKey])
		if _, limited := o.rates[id]; limited && list.Contains(m.Partition, id.node) {
			ids = append(ids, id)
		}
	}
	for _, node := range without(m.Adding, p.ISR) {
		add(config.LeaderThrottledReplicas, rateID{p.Leader, config.LeaderThrottledRate})
		add(config.FollowerThrottledReplicas, rateID{node, config.FollowerThrottledRate})
	}
	return ids
}

// measureDemand fills o.demand from a second sample of the sizes, which then replaces the first.
func (o *observation) measureDemand(moves []Ongoing, later map[session.ReplicaID]storedReplica, elapsed time.Duration) {
	o.demand = map[rateID]float64{}
	for _, m := range moves {
		leader := m.replicaOn(o.partition(m).Leader)
		if before, known := o.stored[leader]; known {
			for _, id := range o.ratesOf(m) {
				o.demand[id] += float64(max(later[leader].size-before.size, 0)) / elapsed.Seconds()
			}
		}
	}
	o.stored = later
}

func (o *observation) progressOf(m Ongoing) Progress {
	progress := Progress{Ongoing: m}
	p := o.partition(m)
	if leader, known := o.stored[m.replicaOn(p.Leader)]; known {
		total := leader.size * int64(len(m.Adding))
		copied := int64(0)
		for _, node := range m.Adding {
			replica, reported := o.stored[m.replicaOn(node)]
			// A node that responds without the replica has not created it yet.
			_, responds := o.problems[node]
			copied += min(replica.size, leader.size)
			known = known && (reported || responds)
		}
		progress.TotalBytes = &total
		if known {
			progress.CopiedBytes = &copied
		}
	}
	for _, id := range o.ratesOf(m) {
		if rate := o.rates[id]; progress.Throttle == nil || rate < *progress.Throttle {
			progress.Throttle = &rate
		}
	}
	progress.Reason, progress.step = o.findObstacle(m)
	progress.scope = o.scope
	if progress.step != nil {
		progress.Next = progress.step(nil).In(o.scope).String()
	}
	return progress
}

// nextStep returns the step for an obstacle that the named partitions have. Without names, it is for all reassignments.
type nextStep func(partitions []string) advice.Step

func always(step advice.Step) nextStep { return func([]string) advice.Step { return step } }

// findObstacle returns why a reassignment cannot finish, and the next step. Both are empty if no reason is known.
func (o *observation) findObstacle(m Ongoing) (reason string, next nextStep) {
	p, known := o.meta.Topics[m.Topic].Partitions[m.Partition]
	if !known {
		return "", nil
	}
	if p.Leader < 0 {
		return condition.ReassignmentObstacle{Cause: condition.NoSource}.String(),
			always(advice.Command("cluster status"))
	}
	awaited := without(m.Adding, slices.Concat(p.ISR, m.Removing))
	consequence := ""
	if len(awaited) == 0 {
		// The new replicas are in sync. The old ones stay until the target has min.insync.replicas live ISR members.
		awaited = slices.DeleteFunc(m.target(), func(n int32) bool {
			return slices.Contains(p.ISR, n) && slices.Contains(o.meta.Brokers.NodeIDs(), n)
		})
		consequence = ", and too few of the remaining replicas are in sync to remove the old ones"
	}
	if m.isCanceled() {
		consequence = ", and too few of the original replicas are in sync"
	}
	for _, node := range awaited {
		if reason, next = o.findNodeObstacle(m, node); reason != "" {
			return reason + consequence, next
		}
	}
	if m.isCanceled() {
		return "", nil // the new replicas do not have to catch up
	}
	for _, id := range o.ratesOf(m) {
		if rate := o.rates[id]; o.demand[id] >= float64(rate) {
			return fmt.Sprintf("node %d is throttled to %s/s, and producers add %s/s to what it must copy", id.node,
					humanize.Size(rate), humanize.Size(int64(o.demand[id]))),
				condition.ReassignmentObstacle{Cause: condition.ThrottleTooLow}.Next
		}
	}
	return "", nil
}

// findNodeObstacle is findObstacle for one replica that is not in sync.
func (o *observation) findNodeObstacle(m Ongoing, node int32) (reason string, next nextStep) {
	problems := o.problems[node]
	because := func(cause condition.StallCause) (string, nextStep) {
		obstacle := condition.ReassignmentObstacle{Cause: cause, Node: node, Canceled: m.isCanceled()}
		return obstacle.String(), obstacle.Next
	}
	switch {
	case o.registered != nil && !slices.Contains(o.registered, node):
		return because(condition.TargetRemoved)
	case !slices.Contains(o.meta.Brokers.NodeIDs(), node):
		return because(condition.TargetDown)
	case problems.DiskFull != "":
		return because(condition.TargetFull)
	}
	unavailable := slices.Clone(problems.Offline)
	for _, b := range problems.Blocked {
		unavailable = append(unavailable, b.OfflinePartition)
	}
	for _, r := range unavailable {
		if r.Topic == m.Topic && r.Partition == m.Partition {
			return fmt.Sprintf("the replica on node %d cannot catch up: %s", node, r.Reason),
				always(advice.Command("cluster status"))
		}
	}
	return "", nil
}

// Advice returns one line for each reason why reassignments cannot finish, each followed by its next step.
func Advice(all []Progress) (lines []string) {
	var first []Progress
	stuck := map[string][]ident.PartitionName{}
	for _, p := range all {
		if p.Reason != "" {
			if stuck[p.Reason] == nil {
				first = append(first, p)
			}
			stuck[p.Reason] = append(stuck[p.Reason], p.name())
		}
	}
	for _, p := range first {
		partitions := stuck[p.Reason]
		var names []string
		// Without arguments, the command would also cancel the reassignments that do make progress.
		if len(partitions) < len(all) {
			for _, name := range partitions {
				names = append(names, name.String())
			}
		}
		lines = append(lines, fmt.Sprintf("%s cannot finish: %s", kafkatext.FirstFew(partitions, 5), p.Reason),
			p.step(names).In(p.scope).Next())
	}
	return lines
}

// LeftoverThrottles returns advice about the topics that are still throttled for reassignments that are over. It is for
// a cluster without reassignments in progress, and is empty if the settings cannot be read.
func LeftoverThrottles(s *session.Session) (lines []string) {
	topics, err := s.Admin.ListTopicsWithInternal(s.Ctx)
	if err != nil {
		return nil
	}
	throttled, _ := throttledTopics(s, topics.Names())
	maps.DeleteFunc(throttled, func(_ string, values settings) bool {
		return throttlesAllReplicas(values) || strings.EqualFold(values[config.ThrottleAutoRemove], "true")
	})
	if len(throttled) == 0 {
		return nil
	}
	return []string{
		fmt.Sprintf("still throttled: %s: %s", humanize.Count(len(throttled), "topic"),
			humanize.FirstFew(slices.Sorted(maps.Keys(throttled)), 10)),
		condition.RemoveThrottleStep.In(s.Advice).Next(),
	}
}
