package reassign

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/ident"
)

// Rate is a throttle in bytes per second. 0 means none.
type Rate int64

func (r Rate) String() string { return kafkatext.FormatRate(float64(r), "B/s") }

// throttle is the settings that throttle a plan, as kafka-reassign-partitions sets them.
type throttle struct {
	rate    Rate
	topics  map[string]settings
	nodes   []int32 // the nodes that get the rate
	running []int32 // all running nodes of the cluster

	kept  map[rateID]bool // the rates that stay as they are; see shareNodes
	notes []string        // about other reassignments
}

// planThrottle returns the throttle for the partitions of a plan that get new replicas. A topic has one list of
// throttled replicas, so the list also covers the topic's other reassignments in progress.
func planThrottle(st *State, plan Plan, rate Rate) throttle {
	th := throttle{rate: rate, topics: map[string]settings{}, running: st.Brokers.NodeIDs()}
	adding := map[ident.PartitionName][]int32{}
	for p, m := range st.Moves {
		adding[p] = m.Adding
	}
	for _, a := range plan.Partitions {
		original := st.original(a.name())
		// The cluster rejects the reassignment of a partition that does not exist.
		if adding[a.name()] = without(a.Replicas, original); len(adding[a.name()]) > 0 && len(original) > 0 {
			th.topics[a.Topic] = nil
		}
	}
	for topic := range th.topics {
		var leaders, followers []string
		for _, number := range slices.Sorted(maps.Keys(st.Topics[topic].Partitions)) {
			p := ident.PartitionName{Topic: topic, Partition: number}
			if len(adding[p]) == 0 {
				continue
			}
			// Any of the current replicas may become the leader while the new ones catch up.
			for _, n := range st.original(p) {
				leaders, th.nodes = append(leaders, fmt.Sprintf("%d:%d", number, n)), append(th.nodes, n)
			}
			for _, n := range adding[p] {
				followers, th.nodes = append(followers, fmt.Sprintf("%d:%d", number, n)), append(th.nodes, n)
			}
		}
		th.topics[topic] = settings{
			config.LeaderThrottledReplicas:   strings.Join(leaders, ","),
			config.FollowerThrottledReplicas: strings.Join(followers, ","),
		}
	}
	slices.Sort(th.nodes)
	th.nodes = slices.Compact(th.nodes)
	return th
}

// validate checks that the nodes accept the throttle. During a rolling upgrade, some of them may not enforce one.
func (th throttle) validate(s *session.Session) error {
	return th.setRates(s, true)
}

// set writes the settings of the throttle.
func (th throttle) set(s *session.Session) error {
	// The lists come first, because the controller removes the rates while no topic is throttled.
	if err := alterTopics(s, th.validatedNode(s), th.topics); err != nil {
		return err
	}
	return th.setRates(s, false)
}

// validatedNode returns a node that validate has asked, or any node if all nodes of the throttle are down.
func (th throttle) validatedNode(s *session.Session) kmsg.Requestor {
	for _, node := range th.nodes {
		if slices.Contains(th.running, node) {
			return s.Client.Broker(int(node))
		}
	}
	return s.Client
}

// setRates sets both rates of the nodes, or removes them if the rate is 0. It skips a node that is down if the cluster
// rejects the change.
func (th throttle) setRates(s *session.Session, validateOnly bool) error {
	value := ""
	if th.rate > 0 {
		value = strconv.FormatInt(int64(th.rate), 10)
	}
	for _, node := range th.nodes {
		change := settings{config.LeaderThrottledRate: value, config.FollowerThrottledRate: value}
		maps.DeleteFunc(change, func(key, _ string) bool { return th.kept[rateID{node, key}] })
		if len(change) == 0 {
			continue
		}
		err := alterNode(s, th.running, node, change, validateOnly)
		if err != nil && slices.Contains(th.running, node) {
			return err
		}
	}
	return nil
}

// requestAutoRemoval has the controller remove the throttle of each topic when its reassignments are over. It fails on
// Apache Kafka, which does not have the setting.
func (th throttle) requestAutoRemoval(s *session.Session) error {
	changes := map[string]settings{}
	for topic := range th.topics {
		changes[topic] = settings{config.ThrottleAutoRemove: "true"}
	}
	return alterTopics(s, th.validatedNode(s), changes)
}

// throttledTopics returns the throttle settings of those of the topics that have any.
func throttledTopics(s *session.Session, topics []string) (map[string]settings, error) {
	return describeConfigs(s, kmsg.ConfigResourceTypeTopic, topics,
		config.LeaderThrottledReplicas, config.FollowerThrottledReplicas, config.ThrottleAutoRemove)
}

// throttlesAllReplicas reports whether a topic has a wildcard throttle, which belongs to no particular reassignment.
func throttlesAllReplicas(topic settings) bool {
	return topic[config.LeaderThrottledReplicas] == "*" || topic[config.FollowerThrottledReplicas] == "*"
}

// removeThrottles removes the throttles of the chosen topics, and returns the names of these topics. With the last
// throttled topic, it removes the rates of the nodes too.
func removeThrottles(s *session.Session, st *State, chosen func(topic string, values settings) bool) ([]string, error) {
	throttled, err := throttledTopics(s, st.Topics.Names())
	if err != nil {
		return nil, err
	}
	changes := map[string]settings{}
	for topic, values := range throttled {
		if chosen(topic, values) {
			changes[topic] = settings{}
			for key := range values {
				changes[topic][key] = ""
			}
		}
	}
	// The rates are removed first, so that the command can be repeated after a failure.
	running := st.Brokers.NodeIDs()
	// The reassignment of a topic that the user may not describe may need them too.
	isUnlisted := func(p ident.PartitionName) bool { return !st.Topics.Has(p.Topic) }
	hasUnlisted := slices.ContainsFunc(slices.Collect(maps.Keys(st.Moves)), isUnlisted)
	if len(changes) > 0 && len(changes) == len(throttled) && !hasUnlisted {
		nodes := slices.Concat(running, without(s.ListRegisteredNodes(), running))
		if err := (throttle{nodes: nodes, running: running}).setRates(s, false); err != nil {
			return nil, err
		}
	}
	return slices.Sorted(maps.Keys(changes)), alterTopics(s, s.Client, changes)
}

// ThrottledTopics returns the sorted names of the topics whose throttles Unthrottle would remove.
func ThrottledTopics(s *session.Session) ([]string, error) {
	st, err := ReadState(s)
	if err != nil {
		return nil, err
	}
	throttled, err := throttledTopics(s, st.Topics.Names())
	if err != nil {
		return nil, s.RequestError("read the throttles", err)
	}
	return slices.Sorted(maps.Keys(throttled)), nil
}
