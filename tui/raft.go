package tui

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"chronik.dev/chronik/broker/cluster/peer"
)

var memberList = regexp.MustCompile(`\[[0-9 ]*\]`)

func itoa(n int32) string { return strconv.Itoa(int(n)) }

// raftScreen shows the state of the controller quorum.
type raftScreen struct{ view }

// Render draws the screen in w cells and h lines.
func (s raftScreen) Render(w, h int) []line {
	n := s.node()
	if n == nil {
		return placeholder(s.view)
	}
	r := n.Raft
	const wide, value = 16, 22
	member := func(id uint64) string {
		if id == 0 {
			return "none"
		}
		if id == r.Member {
			return fmt.Sprintf("node %d", n.NodeID)
		}
		if node, ok := r.NodeIDs[peer.FormatMember(id)]; ok {
			return fmt.Sprintf("node %d", node)
		}
		return peer.FormatMember(id)
	}
	// The admin endpoint lists the members by their decimal IDs.
	configuration := memberList.ReplaceAllStringFunc(r.ConfState, func(list string) string {
		var names []string
		for word := range strings.FieldsSeq(strings.Trim(list, "[]")) {
			id, _ := strconv.ParseUint(word, 10, 64) // 0 if it is out of range
			names = append(names, member(id))
		}
		return "[" + strings.Join(names, ", ") + "]"
	})
	group := []line{
		sectionTitle("CONTROLLER QUORUM"),
		labeledLine("role", wide, styled(strong, "%s", roleName(r.State))),
		labeledLine("member", wide, styled(plain, "%s (%s)", peer.FormatMember(r.Member), member(r.Member))),
		labeledLine("controller", wide, styled(plain, "%s", member(r.Leader))),
		labeledLine("configuration", wide, styled(plain, "%s", configuration)),
		labeledLine("log", wide, styled(plain, "%s entries, from %s to %s",
			formatCount(r.LastIndex-min(r.First, r.LastIndex+1)+1), formatCount(r.First), formatCount(r.LastIndex))),
		labeledLine("snapshot", wide, styled(plain, "at %s; %s taken since startup", formatCount(r.Snapshot),
			formatCount(r.Snapshots))),
		labeledLine("to apply", wide,
			styled(plain, "%s committed entries", formatCount(r.Commit-min(r.Applied, r.Commit)))),
	}
	now := line{span{" ", plain}, styled(heading, "STATE")}.pad(wide + 1)
	table := []line{append(now, alignRight(dim, value, "now"), alignRight(dim, value, "at startup"))}
	row := func(name string, now uint64, then func() uint64) {
		before := "-"
		if r.Recovered != nil {
			before = formatCount(then())
		}
		table = append(table, labeledLine(name, wide, alignRight(strong, value, formatCount(now)),
			alignRight(plain, value, before)))
	}
	row("term", r.Term, func() uint64 { return r.Recovered.Term })
	row("commit", r.Commit, func() uint64 { return r.Recovered.Commit })
	table = append(table, labeledLine("applied", wide, alignRight(strong, value, formatCount(r.Applied))))
	row("last index", r.LastIndex, func() uint64 { return r.Recovered.LastIndex })
	vote := "-"
	if r.Recovered != nil {
		vote = member(r.Recovered.Vote)
	}
	table = append(table, labeledLine("vote", wide, alignRight(plain, value, member(r.Vote)),
		alignRight(plain, value, vote)))
	note := "\"at startup\" is the state on disk before this node's first election."
	if r.Recovered == nil {
		note = "This process bootstrapped the quorum, so there was no state at startup."
	}
	return stackBlocks(h, group, append(table, line{styled(dim, " %s", note)}))
}
