package health

import (
	"fmt"
	"slices"
	"time"

	"chronik.dev/chronik/broker/api/archivereport"
	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
)

// ArchiveStatus is what the nodes of a cluster report about its archive.
type ArchiveStatus struct {
	Verdict  condition.Verdict     `json:"verdict"` // healthy or degraded
	Archive  *archivereport.Report `json:"archive"` // the report of the node that knows most, usually the writer
	Nodes    []ArchiveNode         `json:"nodes"`
	Problems []ArchiveProblem      `json:"problems"`
	Notes    []string              `json:"notes,omitempty"`
	Next     []advice.Step         `json:"next"`

	scope advice.Scope
}

// ArchiveProblem is something that keeps the archive from being healthy.
type ArchiveProblem struct {
	Text  string  `json:"text"`
	Nodes []int32 `json:"nodes,omitempty"` // absent if it concerns the whole cluster
}

// ArchiveNode is what one node reports about the archive.
type ArchiveNode struct {
	ID         int32                 `json:"node_id"`
	Responds   bool                  `json:"responds"`
	Archive    *archivereport.Report `json:"archive"` // null if the node reports no archive
	Conditions []condition.Condition `json:"-"`
}

// JudgeArchive combines the reports of the nodes.
func JudgeArchive(nodes []ArchiveNode, scope advice.Scope) (*ArchiveStatus, error) {
	st := &ArchiveStatus{
		Verdict: Degraded, Nodes: nodes, Problems: []ArchiveProblem{}, Next: []advice.Step{}, scope: scope,
	}
	for _, n := range nodes {
		st.Archive = archivereport.Better(st.Archive, n.Archive)
	}
	isSilent := func(n ArchiveNode) bool { return !n.Responds }
	if st.Archive == nil && (len(nodes) == 0 || slices.ContainsFunc(nodes, isSilent)) {
		return nil, exit.Errorf(exit.Unreachable, "%s", scope.Command("cluster status").After(
			"the state of the archive is unknown, because not all nodes respond"))
	} else if st.Archive == nil {
		return nil, exit.Errorf(exit.NotFound, "the cluster has no archive, so nothing is backed up; set "+
			"chronik.archive.url on every chronik node, or read an archive with: %s",
			scope.Command("archive status", "URL"))
	}
	for _, n := range nodes {
		st.addProblemsOf(n)
	}
	if c := st.Archive.Catalog; c != nil && c.Damaged > 0 {
		st.Next = append(st.Next, st.Command("archive verify").Switch("--deep"))
	}
	if gaps := st.Archive.OpenGaps; gaps > 0 {
		st.addProblem(condition.ClusterWide, fmt.Sprintf("records of %s may be removed before they are archived",
			humanize.Count(gaps, "partition")), advice.Step{})
	}
	if c := st.Archive.Catalog; len(st.Problems) == 0 && st.Archive.NewestWhole() != nil && c.Newest.Incomplete == 0 {
		st.Verdict = Healthy
	}
	return st, nil
}

func (st *ArchiveStatus) addProblemsOf(n ArchiveNode) {
	switch {
	case !n.Responds:
		st.addProblem(n.ID, "no response", st.scope.Command("cluster status"))
	case n.Archive == nil:
		st.addProblem(n.ID, "no archive is configured, so the partitions led there are not backed up",
			advice.Manual("set chronik.archive.url on node %d, upgrade it if necessary, and restart it", n.ID))
	case n.Archive.Error != "" && !condition.Has(n.Conditions, condition.ArchiveFailing):
		// The node reports a condition only when the error has lasted for a while.
		st.addProblem(n.ID, n.Archive.Error, advice.Step{})
	case n.Archive.Partial != "" && !condition.Has(n.Conditions, condition.ArchiveFailing):
		st.addProblem(condition.ClusterWide, n.Archive.Partial, advice.Step{})
	}
	if n.Archive != nil {
		for _, u := range n.Archive.Unfollowed {
			st.addProblem(condition.ClusterWide, u.String(), st.scope.Command("mirror status"))
		}
	}
	for _, c := range n.Conditions {
		// The link recovers from these by itself, and the archive has all that the cluster has.
		if (c.Kind == condition.MirrorFailing || c.Kind == condition.MirrorLagging) &&
			!slices.Contains(st.Notes, c.Text) {
			st.Notes = append(st.Notes, c.Text)
		}
		if c.Next.Equal(condition.ArchiveStatusStep) {
			c.Next = advice.Step{}
		}
		if c.Kind == condition.HistoryUnclaimed {
			// Neither a restore nor a consumer is affected.
			st.Notes = append(st.Notes, c.Next.In(st.scope).After("%s", c.Text))
		} else if c.Kind == condition.NoQuorum || c.Kind.ConcernsArchive() {
			st.addProblem(c.Node, c.Text, c.Next.In(st.scope))
		}
	}
}

// addProblem adds a problem of a node, or of the cluster, and its next step. Each is listed once.
func (st *ArchiveStatus) addProblem(node int32, text string, next advice.Step) {
	i := slices.IndexFunc(st.Problems, func(p ArchiveProblem) bool { return p.Text == text })
	if i < 0 {
		i = len(st.Problems)
		st.Problems = append(st.Problems, ArchiveProblem{Text: text})
	}
	if node != condition.ClusterWide {
		st.Problems[i].Nodes = append(st.Problems[i].Nodes, node)
	}
	if !next.IsZero() && !slices.ContainsFunc(st.Next, next.Equal) {
		st.Next = append(st.Next, next)
	}
}

// HasCaughtUp reports whether a whole point has everything that the cluster had committed some time ago. Only the
// writer's report counts, because the other nodes learn the lag with a delay.
func (st *ArchiveStatus) HasCaughtUp(ago time.Duration) bool {
	r := st.Archive
	// The catalog must be current too, so that the output names the point that was waited for.
	return r.IsWriter && r.NewestWhole() != nil && r.Catalog.Manifest >= r.Manifest && r.LagSeconds < ago.Seconds()
}

// Err returns an error with the exit code for the status, or nil if the archive is healthy.
func (st *ArchiveStatus) Err() error {
	if c := st.Archive.Catalog; c != nil && c.Damaged > 0 {
		return &exit.Error{Code: exit.Corrupt}
	} else if st.Verdict != Healthy {
		return &exit.Error{Code: exit.Failed}
	}
	return nil
}

// Command returns a command for the archive, as a node's host would name it.
func (st *ArchiveStatus) Command(name string) advice.Step {
	return advice.Command(name, st.Archive.URL).OptionalFlag("--key-file", st.Archive.KeyFile)
}
