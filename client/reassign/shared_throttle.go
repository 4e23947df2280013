package reassign

import (
	"fmt"
	"maps"
	"slices"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
)

// shareNodes fits the throttle of a plan to the other throttled reassignments of its nodes. A node has one rate for all
// of them, so the lower rate applies, which exceeds neither limit. Only a plan that repeats reassignments in progress
// raises a rate, because that is how an operator changes a throttle.
func (th *throttle) shareNodes(s *session.Session, st *State, plan Plan) error {
	others := th.findOtherThrottled(s, st, plan)
	if len(others) == 0 {
		return nil
	}
	shared := slices.Sorted(maps.Keys(others))
	rates, err := readRates(s, without(shared, without(shared, th.running)))
	if err != nil {
		return err
	}
	isRepeated := !slices.ContainsFunc(plan.Partitions, func(a Assignment) bool {
		return len(without(a.Replicas, slices.Concat(st.original(a.name()), st.Moves[a.name()].Adding))) > 0
	})
	th.kept = map[rateID]bool{}
	keptNodes, changedNodes := map[Rate][]int32{}, map[Rate][]int32{} // by their present rate
	for _, node := range shared {
		for _, key := range []string{config.LeaderThrottledRate, config.FollowerThrottledRate} {
			id := rateID{node, key}
			switch rate := Rate(rates[id]); {
			case !slices.Contains(th.running, node):
				th.kept[id] = !isRepeated // its rate is unknown, and may be lower
			case rate == 0 || rate == th.rate:
				// No limit of another reassignment changes.
			case rate < th.rate && !isRepeated:
				th.kept[id] = true
				keptNodes[rate] = append(keptNodes[rate], node)
			default:
				changedNodes[rate] = append(changedNodes[rate], node)
			}
		}
	}
	describe := func(format string, byRate map[Rate][]int32) {
		for _, rate := range slices.Sorted(maps.Keys(byRate)) {
			var names []string
			for _, node := range byRate[rate] {
				for _, p := range others[node] {
					names = append(names, p.String())
				}
			}
			th.notes = append(th.notes, fmt.Sprintf(format, condition.NameNodes(slices.Compact(byRate[rate])), rate,
				humanize.FirstFew(slices.Compact(slices.Sorted(slices.Values(names))), 5)))
		}
	}
	describe("the throttle of %s stays at %s for the reassignment of %s, because a node has one rate for all "+
		"reassignments; to raise it for both, repeat this command", keptNodes)
	describe("the throttle of %s was %s, and also changes for the reassignment of %s, because a node has one rate "+
		"for all reassignments", changedNodes)
	return nil
}

// findOtherThrottled returns the throttled reassignments that are not part of a plan, by the nodes that they share with
// its throttle. A reassignment counts as throttled if the settings of its topic cannot be read.
func (th *throttle) findOtherThrottled(s *session.Session, st *State, plan Plan) map[int32][]ident.PartitionName {
	moves := maps.Clone(st.Moves)
	for _, a := range plan.Partitions {
		delete(moves, a.name())
	}
	topics := map[string]bool{}
	for p := range moves {
		topics[p.Topic] = true
	}
	lists, err := throttledTopics(s, slices.Sorted(maps.Keys(topics)))
	others := map[int32][]ident.PartitionName{}
	for p, m := range moves {
		for _, node := range m.Replicas {
			isListed := func(key string) bool {
				list, _ := config.ParseThrottledReplicas(lists[p.Topic][key]) // an invalid list counts as empty
				return list.Contains(p.Partition, node)
			}
			isThrottled := err != nil || isListed(config.LeaderThrottledReplicas) ||
				isListed(config.FollowerThrottledReplicas)
			if isThrottled && len(m.Adding) > 0 && slices.Contains(th.nodes, node) {
				others[node] = append(others[node], p)
			}
		}
	}
	return others
}
