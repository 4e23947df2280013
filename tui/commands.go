package tui

import (
	"context"
	"slices"
	"strings"

	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/api/stats"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/tui/live"
)

// Selection says how the user has selected the cluster. The commands that the dashboard suggests must reach the same
// cluster with the same credentials.
type Selection struct {
	Flags advice.Scope // those on the command line
	// NamesBroker means that a flag, the environment or a context gives the address of a broker.
	NamesBroker bool
}

// scope returns the flags for the commands about a node, which may be nil. It adds the node's address only if the user
// has named no broker, because --bootstrap makes a command ignore the current context and its credentials.
func (s Selection) scope(n *stats.Snapshot) advice.Scope {
	scope := s.Flags
	if !s.NamesBroker && n != nil {
		scope.Bootstrap = n.ClientAddress()
	}
	return scope
}

// bindingSource adds the flags of a Selection to the commands that the nodes suggest.
type bindingSource struct {
	live.Source
	selection Selection
}

// Poll implements live.Source. It changes copies, because a recording returns its snapshots more than once.
func (b bindingSource) Poll(ctx context.Context, req live.PollRequest) *live.Snapshot {
	s := *b.Source.Poll(ctx, req)
	if s.Overview == nil {
		return &s
	}
	scope := b.selection.scope(s.Overview.Node)
	overview := *s.Overview
	overview.Problems = bindProblems(overview.Problems, scope)
	s.Overview = &overview
	if s.Cluster != nil {
		cluster := *s.Cluster
		cluster.Problems = bindProblems(cluster.Problems, scope)
		s.Cluster = &cluster
	}
	if s.Groups != nil {
		groups := *s.Groups
		groups.Items = slices.Clone(groups.Items)
		for i := range groups.Items {
			bindCause(&groups.Items[i], scope)
		}
		s.Groups = &groups
	}
	return &s
}

// bindCause replaces the cause of a group's lag by a copy whose next step has the flags of scope.
func bindCause(g *adminv1.GroupRow, scope advice.Scope) {
	if g.Cause != nil {
		cause := *g.Cause
		cause.Next = cause.Next.In(scope)
		g.Cause = &cause
	}
}

func bindProblems(all []condition.Condition, scope advice.Scope) []condition.Condition {
	all = slices.Clone(all)
	for i := range all {
		all[i].Next = all[i].Next.In(scope)
	}
	return all
}

// equivalentCommand returns a shell command that shows the same data as the current screen, or the next step of the
// problem under the cursor.
func (m *Model) equivalentCommand() string {
	n := m.node()
	scope := m.selection.scope(n)
	if n != nil {
		scope.Dir = n.Directory
	}
	if m.browser == nil && m.showsProblems() {
		// A next step may begin with a reason, and may have no command.
		if d := m.selectedProblem(); d != nil && d.Next.CommandLine() != "" {
			return d.Next.CommandLine()
		}
	}
	return m.equivalentStep().In(scope).Line()
}

func (m *Model) equivalentStep() advice.Step {
	at := strings.TrimPrefix(m.address, "https://")
	switch {
	case m.browser != nil && m.browser.hasSchemas && m.options.AddSchemaFlags != nil:
		return m.options.AddSchemaFlags(m.browser.equivalentStep().Switch("--decode"))
	case m.browser != nil:
		return m.browser.equivalentStep()
	case m.showsProblems():
		return advice.Command("cluster status")
	case m.screen == transactionsID:
		return advice.Command("txn list")
	case m.screen == backupID:
		return advice.Command("undelete")
	case m.screen == topicsID && m.settings != nil:
		return advice.Command("config describe", "topic", m.topic)
	case m.screen == nodeID && (m.isProtocolOnly() || m.inspectedNode != nil):
		return advice.Command("cluster status")
	case m.screen == topicsID && m.topic != "":
		return advice.Command("topic describe", m.topic)
	case m.screen == topicsID:
		return advice.Command("topic list")
	case m.screen == groupsID && m.group != "":
		return advice.Command("group describe", m.group)
	case m.screen == groupsID:
		return advice.Command("group list")
	case m.screen == raftID:
		return advice.Command("raft dump").Switch("--live").Arg(advice.Dir)
	case m.screen == recoveryID:
		if i := m.openIncident(); i != nil && i.Next != "" {
			return advice.Text(i.Next)
		}
		return advice.Command("doctor").Switch("--live").Arg(advice.Dir)
	}
	top := advice.Command("top").Switch("--once")
	// Like --bootstrap, --admin would make the command ignore the current context.
	if flags := m.selection.Flags; !m.selection.NamesBroker && flags.Context == "" && !m.isProtocolOnly() {
		if m.secure {
			at = "https://" + at
		}
		top = top.Flag("--admin", at).OptionalFlag("--command-config", flags.CommandConfig).
			OptionalFlag("--admin-ca", flags.AdminCA).OptionalFlag("--admin-token-file", flags.AdminTokenFile)
	}
	return top.Flag("--screen", screenNames[m.screen].key)
}
