package clusterplan

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"slices"
	"strings"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/api/stats"
	"chronik.dev/chronik/internal/humanize"
)

// describeActions sets Actions.
func (p *planner) describeActions() {
	var texts []string
	byText := map[string][]*plannedNode{}
	for _, n := range p.nodes {
		if text := p.describeSteps(n); text != "" {
			if byText[text] == nil {
				texts = append(texts, text)
			}
			byText[text] = append(byText[text], n)
		}
	}
	for _, text := range texts {
		p.Actions = append(p.Actions, nameNodes(byText[text])+": "+text)
	}
	// The line of a node whose files are set aside already says that it joins again.
	removed := where(p.removedNodes(), func(id int32) bool {
		n := p.find(id)
		return n == nil || !n.has(stepSetAside)
	})
	if len(removed) > 0 {
		p.Actions = append(p.Actions, condition.NameNodes(removed)+": remove from the cluster; an empty node can "+
			"take over the ID")
	}
	if len(p.elections) > 0 {
		p.Actions = append(p.Actions, "make an unclean election in "+humanize.Count(len(p.elections), "partition"))
	} else if p.skipsComparison {
		p.Actions = append(p.Actions, "start the nodes without a comparison with the archive")
	} else if p.needsConsent {
		p.Actions = append(p.Actions, "once the nodes run, continue each partition with the records that are kept")
	}
	if p.archiveManifest > 0 {
		p.Actions = append(p.Actions,
			"continue the backup in the same archive, unless another cluster writes to it, or this is a copy")
	}
	if n := len(p.awaitsArchive); n > 0 && p.choice.WithoutArchive {
		p.Actions = append(p.Actions, "stop waiting for the archive in "+humanize.Count(n, "partition"))
	}
}

func (p *planner) describeSteps(n *plannedNode) string {
	var parts []string
	if n.Staged.IsPending() {
		parts = append(parts, "cancel the staged plan "+n.Staged.Plan)
	}
	for _, st := range n.steps {
		text := map[stepKind]string{
			stepIdentity: "rebuild the identity", stepRepair: "repair the files", stepReindex: "rebuild the indexes",
			stepSetAside: "move the files to quarantine/, and join as an empty node",
		}[st.Kind]
		if st.Kind == stepRecovery {
			text = fmt.Sprintf("continue with the metadata of node %d, in recovery epoch %d",
				st.Recovery.Survivors[0].Node, st.Recovery.Epoch)
		}
		if !slices.Contains(parts, text) {
			parts = append(parts, text)
		}
	}
	if len(parts) > 0 || p.isOffline {
		return strings.Join(parts, "; ")
	}
	if n.State == stats.StateStopped || n.State == stats.StateInRecovery {
		return "start again"
	}
	return ""
}

// removedNodes returns the nodes that the recovery of the controller quorum removes.
func (p *planner) removedNodes() []int32 {
	if p.recovery == nil {
		return nil
	}
	return slices.Compact(p.recovery.LostNodes())
}

// digest returns a short hash of the decisions and the loss. It leaves out what changes when a node closes its broker.
// An election counts only through its loss, because the application elects wherever the plan has stated one.
func (p *planner) digest() string {
	h := sha256.New()
	fmt.Fprintln(h, p.ClusterID, p.Loss.Total, p.Loss.Topics, len(p.Loss.Other), p.removedNodes())
	for _, e := range p.partitions {
		if !e.result.MayLose() || e.isMoving {
			continue
		}
		fmt.Fprintln(h, e, e.result.Lost.String())
		if from := e.result.UnknownFrom; from != nil && !e.result.Last.IsLeading {
			fmt.Fprintln(h, *from)
		}
	}
	p.writeDecisions(h)
	return hex.EncodeToString(h.Sum(nil)[:4])
}

// writeDecisions writes the part of the digest that says what the plan does to the nodes and to the archive.
func (p *planner) writeDecisions(w io.Writer) {
	// While none of these nodes serves, only a copy of the cluster can add a manifest.
	if len(p.survey.inState(stats.StateServing)) == 0 && p.archiveManifest > 0 {
		fmt.Fprintln(w, p.archiveManifest)
	}
	if p.choice.WithoutArchive {
		fmt.Fprintln(w, "without the archive")
	}
	for _, n := range p.nodes {
		if n.isEstimated {
			fmt.Fprintln(w, n, "estimated")
			continue
		}
		// The files of an open broker may need one repair more than those that it leaves when it closes.
		for i, st := range n.steps {
			if i == 0 || st.Kind != n.steps[i-1].Kind {
				fmt.Fprintln(w, n, st.Kind)
			}
		}
	}
	if p.recovery != nil {
		fmt.Fprintln(w, p.recovery.Epoch)
	}
	for _, n := range where(p.nodes, (*plannedNode).acceptsPossibleLoss) {
		fmt.Fprintln(w, n, n.possibleLosses)
	}
	for _, c := range p.shortfalls {
		fmt.Fprintln(w, c.Key, c.Kept)
	}
}
