package clusterplan

import (
	"context"
	"net"
	"slices"
	"strconv"
	"time"

	"chronik.dev/chronik/broker/api/stats"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/inventory"
)

// listUnshared returns the records of a node that is set aside which the cluster lacks. It returns nil if the plan has
// not read that node.
func (p *planner) listUnshared(n *plannedNode) *datadir.Unshared {
	if !n.hasSurvivor() {
		return nil
	}
	u := &datadir.Unshared{Broker: p.findBrokerAddress()}
	isRead := len(n.latest.Survivor.Partitions) == 0
	for _, e := range p.partitions {
		h := e.findHolding(n.id())
		if h == nil {
			continue
		}
		isRead = true
		lost := e.result.Lost.Within(inventory.Range{First: h.Start, End: max(h.End, h.Expected)})
		if len(lost) > 0 {
			u.Logs = append(u.Logs, datadir.UnsharedLog{
				Topic: e.Topic, TopicID: e.want.TopicID, Partition: e.Partition,
				First: lost[0].First, Last: lost[len(lost)-1].Last(),
			})
		}
	}
	if !isRead {
		return nil
	}
	return u
}

// findBrokerAddress returns the first listener of a node that keeps its files, or "".
func (p *planner) findBrokerAddress() string {
	for _, n := range where(p.nodes, func(n *plannedNode) bool { return p.image != nil && !n.startsEmpty() }) {
		if b := p.image.Brokers[n.id()]; b != nil && len(b.Listeners) > 0 {
			return net.JoinHostPort(b.Listeners[0].Host, strconv.Itoa(int(b.Listeners[0].Port)))
		}
	}
	return ""
}

// planReplays stores the counts in the steps that set files aside, and names the commands that copy those records.
func (p *planner) planReplays() {
	var named [][]datadir.UnsharedLog
	for _, n := range where(p.nodes, func(n *plannedNode) bool { return n.has(stepSetAside) }) {
		u := p.listUnshared(n)
		n.steps[len(n.steps)-1].Unshared = u
		switch {
		case u == nil || len(u.Logs) == 0:
			p.note("The old files stay in quarantine/; 'chronik wal replay' copies their records.")
		case !slices.ContainsFunc(named, func(logs []datadir.UnsharedLog) bool { return slices.Equal(logs, u.Logs) }):
			// A second replica of the same records would only add duplicates.
			named = append(named, u.Logs)
			p.note("Afterwards, copy the lost records on %s: %s", n,
				u.ReplayStep(n.latest.Survivor.Path).Line())
		}
	}
}

// countTimeout limits how long the count of its records delays the exit of a node.
const countTimeout = time.Minute

// CountUnshared compares the directory of a node that a recovery has left out with the serving nodes, and stores the
// result for the tools. It returns nil if the records have never been counted. The broker must be closed.
func (a *Agent) CountUnshared(ctx context.Context) *datadir.Unshared {
	// The lock keeps a repair from setting the files aside while they are counted.
	lock, err := datadir.Lock(a.dir.fs, a.dir.path)
	if err != nil {
		return datadir.ReadUnshared(a.dir.fs, a.dir.path)
	}
	defer lock.Close()
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	s := a.survey(ctx, opStatus, statusTimeout)
	s.nodes = where(s.nodes, func(n *node) bool { return n.Service != nil || n.Row.Process == a.token })
	p := a.cluster.newPlanner(s, Choice{})
	p.depth = ""
	if self := p.find(a.opts.Config.NodeID()); self != nil && self.Service == nil && p.hasController() {
		self.State = stats.StateStopped
		err := p.run(ctx)
		// The plan keeps a partition that has no other replica, but a repair of this directory alone does not.
		for _, e := range where(p.partitions, func(e *partitionEvidence) bool { return e.setAsideOn != nil }) {
			e.result.Lost = e.result.Lost.With(inventory.Range{End: e.result.KeptEnd})
		}
		if u := p.listUnshared(self); err == nil && !p.IsBlocked && u != nil {
			err = u.Write(a.dir.fs, a.dir.path)
		}
		if err != nil {
			a.opts.Logger.Warn("cannot count the records that only this node has", "error", err)
		}
	}
	return datadir.ReadUnshared(a.dir.fs, a.dir.path)
}
