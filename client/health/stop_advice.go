package health

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
)

// remaining returns those of the nodes that do not stop.
func (q *stopQuestion) remaining(nodes []int32) []int32 { return without(nodes, q.stopping) }

// hasTooFewReplicas reports whether the stop would harm a partition even if all its other replicas were in sync.
func (q *stopQuestion) hasTooFewReplicas(p *partitionState) bool {
	return len(q.remaining(p.Replicas)) < p.RequiredISR()
}

// command returns the command that asks the question again, and also accepts the outage of more topics.
func (q *stopQuestion) command(except ...string) advice.Step {
	return advice.Command("cluster status").Flag("--without", kafkatext.JoinIDs(q.stopping)).
		OptionalFlag("--except", strings.Join(slices.Concat(q.except, except), ","))
}

// advise returns the steps that make the stop safe. bytesBehind tells how far a replica lags.
func (q *stopQuestion) advise(
	a *StopAssessment, harmed []*partitionState, bytesBehind func(*partitionState, int32) int64,
) (steps []advice.Step) {
	needed := map[int32]int64{} // the nodes that must recover, with the bytes that they lack
	var tooFew []*partitionState
	for _, id := range q.remaining(slices.Collect(maps.Keys(q.nodes))) {
		if q.nodes[id].demoted {
			needed[id] = 0
		}
	}
	for _, p := range harmed {
		if q.hasTooFewReplicas(p) {
			tooFew = append(tooFew, p)
			continue
		}
		for _, node := range q.remaining(p.Replicas) {
			if q.presenceAfter(p, node) != condition.Present {
				needed[node] += 0
			} else if !slices.Contains(p.ISR, node) {
				needed[node] += bytesBehind(p, node)
			}
		}
	}
	if a.Voters != nil && !a.keepsMajority() {
		if steps = q.adviseQuorum(needed); len(steps) > 0 {
			return steps // neither waiting nor a change to the topics would make the stop safe
		}
	}
	for _, id := range slices.Sorted(maps.Keys(needed)) {
		steps = append(steps, q.command().Flag("--wait", "10m").Because("%s", q.describeRecovery(id, needed[id])))
	}
	return append(steps, q.adviseTooFewReplicas(tooFew)...)
}

// adviseQuorum adds the nodes whose recovery would keep a majority to needed. If there are none, it returns the step to
// take instead.
func (q *stopQuestion) adviseQuorum(needed map[int32]int64) []advice.Step {
	var voters, learners []int32
	for _, id := range q.remaining(slices.Sorted(maps.Keys(q.nodes))) {
		if q.nodes[id].voter {
			voters = append(voters, id)
		} else {
			learners = append(learners, id)
		}
	}
	switch {
	case len(voters) > q.voters/2:
		for _, id := range voters {
			if n := q.nodes[id]; !n.isDependable() && !n.controllerOnly {
				needed[id] += 0
			}
		}
		return nil
	case q.isKafka && len(q.stopping) == 1:
		// Kafka neither transfers the vote to an observer nor grows its quorum by itself.
		return []advice.Step{advice.Manual("plan for an outage, or add controllers to the quorum first")}
	case q.isKafka:
		return []advice.Step{advice.Manual("stop fewer nodes at a time")}
	case q.voters == 1 && len(learners) > 0 && q.nodes[learners[0]].isDependable():
		return []advice.Step{
			advice.Command("cluster transfer-leader", learners[0]).Because("make node %d the voter", learners[0]),
		}
	case q.voters == 1 && len(learners) > 0:
		needed[learners[0]] += 0
		return nil
	case len(q.stopping) > 1:
		return []advice.Step{advice.Manual("stop fewer nodes at a time")}
	}
	return []advice.Step{advice.Command("cluster add-node").Switch("--help").
		Because("plan for an outage, or grow the cluster to three nodes first")}
}

// describeRecovery says what must happen before a node can take over.
func (q *stopQuestion) describeRecovery(id int32, bytesBehind int64) string {
	switch n := q.nodes[id]; {
	case n.demoted:
		return fmt.Sprintf("find out why node %d is slow, and wait for its return", id)
	case !n.unfenced:
		return fmt.Sprintf("start node %d, and wait for it", id)
	case !n.reachable:
		return fmt.Sprintf("check why node %d does not respond, and wait for it", id)
	case n.diskFull:
		return fmt.Sprintf("free disk space on node %d, and wait for it", id)
	case bytesBehind > 0:
		return fmt.Sprintf("wait for node %d, which is %s behind", id, humanize.Size(bytesBehind))
	}
	return fmt.Sprintf("wait for node %d, which is not in sync", id)
}

// adviseTooFewReplicas returns the steps for partitions whose outage no waiting can avoid.
func (q *stopQuestion) adviseTooFewReplicas(partitions []*partitionState) (steps []advice.Step) {
	var topics []string
	factors := map[string]int{} // the replication factor with which any placement tolerates the stop
	for _, p := range partitions {
		if factors[p.Topic] == 0 {
			topics = append(topics, p.Topic)
		}
		factors[p.Topic] = max(1, p.MinISR) + len(q.stopping)
	}
	if len(topics) == 0 {
		return nil
	}
	dependable := 0
	for _, n := range q.nodes {
		if n.isDependable() {
			dependable++
		}
	}
	for _, topic := range topics[:min(len(topics), maxExplained)] {
		if factors[topic] <= dependable {
			file := "plan.json"
			if len(steps) > 0 { // the command does not overwrite a plan
				file = fmt.Sprintf("plan-%d.json", len(steps)+1)
			}
			steps = append(steps, advice.Command("partition reassign plan").Flag("--topic", topic).
				Flag("--replicas", factors[topic]).Flag("--out", file).Because("add replicas to %s", topic))
		}
	}
	accept := "accept the outage"
	if len(steps) > 0 {
		accept = "or " + accept
	}
	return append(steps, q.command(topics...).Because("%s", accept))
}

// explain says why the first few partitions of each kind would be harmed.
func (q *stopQuestion) explain(
	harmed []*partitionState, countRecords func(ident.PartitionName) int64,
) []string {
	var offline, rejecting []string
	for _, p := range harmed {
		switch after, spare := serviceOf(p, q.presenceAfter); {
		case after == noService && len(offline) < maxExplained:
			offline = append(offline, "offline: "+q.explainOffline(p, countRecords))
		case after != noService && len(rejecting) < maxExplained:
			rejecting = append(rejecting, fmt.Sprintf("rejects writes: %s would have %d of the %s that acks=all needs",
				p.PartitionName, p.RequiredISR()+spare, humanize.Count(p.RequiredISR(), "in-sync replica")))
		}
	}
	return slices.Concat(offline, rejecting)
}

func (q *stopQuestion) explainOffline(p *partitionState, countRecords func(ident.PartitionName) int64) string {
	if len(q.remaining(p.Replicas)) > 0 {
		return fmt.Sprintf("%s has no other replica that is running and in sync", p.PartitionName)
	}
	text := fmt.Sprintf("%s has no other replica", p.PartitionName)
	records := "all its records"
	switch count := countRecords(p.PartitionName); {
	case count == 0:
		return text
	case count > 0:
		records = "up to " + humanize.Count(int(count), "record")
	}
	which := condition.NameNodes(slices.Sorted(slices.Values(p.Replicas)))
	return fmt.Sprintf("%s; the permanent loss of %s would lose %s", text, which, records)
}

// Summary returns the verdict on one line.
func (a *StopAssessment) Summary() string {
	which := condition.NameNodes(a.Nodes)
	var effects []string
	if len(a.Offline) > 0 {
		effects = append(effects, humanize.Count(len(a.Offline), "partition")+" would go offline")
	}
	if len(a.Rejecting) > 0 {
		effects = append(effects, humanize.Count(len(a.Rejecting), "partition")+" would reject acks=all")
	}
	switch {
	case len(effects) > 0:
	case len(a.Obstacles) > 0:
		return fmt.Sprintf("not safe to stop %s: %s", which, a.Obstacles[0])
	case len(a.Excepted) > 0:
		effects = []string{"only excepted topics would be affected"}
	case a.Safe:
		effects = []string{"no partition would be affected"}
	default:
		return fmt.Sprintf("not safe to stop %s: %s", which, a.describeQuorum())
	}
	verdict := map[bool]string{true: "safe", false: "not safe"}[a.Safe]
	return fmt.Sprintf("%s to stop %s: %s; %s", verdict, which, strings.Join(effects, ", "), a.describeQuorum())
}

func (a *StopAssessment) describeQuorum() string {
	if a.Voters == nil {
		return "the state of the controller quorum is unknown"
	}
	verb := map[bool]string{true: "keeps", false: "would lose"}[a.keepsMajority()]
	return fmt.Sprintf("the controller quorum %s its majority (%d of %s left)", verb, *a.VotersLeft,
		humanize.Count(*a.Voters, "voter"))
}

// Lines describes the assessment for a human reader: the verdict, its reasons or the margin, and the advice.
func (a *StopAssessment) Lines() []string {
	lines := slices.Concat([]string{a.Summary()}, a.explanations)
	for _, obstacle := range a.Obstacles {
		if !strings.HasSuffix(lines[0], obstacle) {
			lines = append(lines, obstacle)
		}
	}
	if len(a.Excepted) > 0 {
		lines = append(lines, fmt.Sprintf("accepted outage: %s: %s", humanize.Count(len(a.Excepted), "partition"),
			kafkatext.FirstFew(a.Excepted, maxExplained)))
	}
	if a.Safe {
		margin := "margin: " + humanize.Count(a.spareVoters(), "more voter")
		if a.SpareReplicas != nil {
			margin += " and " + humanize.Count(*a.SpareReplicas, "more in-sync replica")
		}
		lines = append(lines, margin+" may fail meanwhile")
	}
	for _, step := range a.Next {
		lines = append(lines, step.Next())
	}
	return lines
}
