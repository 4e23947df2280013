package health

import (
	"fmt"
	"net"
	"slices"
	"strconv"

	"chronik.dev/chronik/broker/condition"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/client/kafkatext"
)

// addConditions merges the conditions that the nodes report with those that this client observes, which Apache Kafka
// does not report.
func (st *Status) addConditions(sv *survey) {
	nodesByAddress := map[string][]int32{}
	for _, b := range sv.meta.Brokers {
		address := net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port)))
		nodesByAddress[address] = append(nodesByAddress[address], b.NodeID)
	}
	all := condition.DuplicateAddresses(nodesByAddress)
	st.sharesAddresses = len(all) > 0
	for _, n := range st.Nodes {
		report := sv.brokers[n.ID]
		if n.running {
			all = append(all, condition.Condition{
				Kind: condition.AddressUnreachable, Level: condition.Critical, Node: n.ID, Count: 1,
				Text: fmt.Sprintf("running, but no broker responds at its advertised address, %s", n.Address),
				Next: fmt.Sprintf("check advertised.listeners of node %d, and the firewalls between this host and %s",
					n.ID, n.Address),
			})
		} else if n.Reachable && report.problems != nil {
			all = append(all, report.problems.Conditions...)
		}
	}
	all = slices.DeleteFunc(all, func(c condition.Condition) bool {
		// A node may be unable to reach its own address although clients can, for example through a port mapping.
		return c.Kind == condition.AddressUnreachable && slices.ContainsFunc(st.Nodes, func(n NodeStatus) bool {
			return n.ID == c.Node && n.Reachable && n.Address == c.Address
		})
	})
	condition.Sort(all)
	st.Conditions = append(st.Conditions, slices.CompactFunc(all, func(a, b condition.Condition) bool {
		return a.Kind == b.Kind && a.Node == b.Node && a.Text == b.Text
	})...)
}

// hasCriticalCondition reports whether a condition affects clients, or will at the next restart.
func (st *Status) hasCriticalCondition() bool {
	return slices.ContainsFunc(st.Conditions, func(c condition.Condition) bool { return c.Level == condition.Critical })
}

// describeConditions returns a line for each condition of a sorted list. Nodes with the same condition share a line.
func describeConditions(sorted []condition.Condition) (lines []string) {
	var nodes []int32
	for i, c := range sorted {
		if c.Node != condition.ClusterWide {
			nodes = append(nodes, c.Node)
		}
		if i+1 < len(sorted) && sorted[i+1].Text == c.Text {
			continue
		}
		line := advice.Escape(c.Text)
		if len(nodes) > 0 {
			which, _ := kafkatext.Nodes(nodes)
			line = which + ": " + line
		}
		lines, nodes = append(lines, line), nil
	}
	return lines
}

// conditionSteps returns the next steps for conditions, each once.
func conditionSteps(all []condition.Condition) (steps []string) {
	for _, c := range all {
		// The advice for nodes that are down and for replicas that are catching up covers these two.
		if c.Kind == condition.NoQuorum || c.Kind == condition.NotInSync {
			continue
		}
		if next := advice.Escape(c.Next); next != "" && !slices.Contains(steps, next) {
			steps = append(steps, next)
		}
	}
	return steps
}

// shownConditions returns the conditions that the text output explains.
func (st *Status) shownConditions() []condition.Condition {
	return condition.Abridge(st.Conditions, maxExplained)
}

// text collects the lines of a description.
type text struct{ lines []string }

func (t *text) add(line string) { t.lines = append(t.lines, line) }

func (t *text) addf(format string, args ...any) { t.add(fmt.Sprintf(format, args...)) }

func (t *text) addAll(prefix string, lines []string) {
	for _, line := range lines {
		t.add(prefix + line)
	}
}
