// Package recovering is the part of a serving node that `chronik recover` uses. It describes the node's replicas to the
// planner, does the node's share of a follow-up, and compares the served logs with what the plan has promised. For
// an unclean election without a plan, it makes the replicas skip the offsets that groups have consumed.
//
// It decides nothing about a loss. Package clusterplan makes the plan, and calls this part through its Agent.
package recovering

import (
	"context"
	"sync"

	"chronik.dev/chronik/broker/archive/archiver"
	"chronik.dev/chronik/broker/cluster/resync"
	"chronik.dev/chronik/broker/cluster/serving"
	"chronik.dev/chronik/broker/coordinator/txnrouter"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/sharing"
	"chronik.dev/chronik/broker/storage/outcome"
	"chronik.dev/chronik/internal/ident"
)

// Options are the other parts of the node that a Participant uses.
type Options struct {
	Replication  *serving.Replication
	Leaders      *serving.LeaderLogs
	Offline      *resync.OfflineLogs
	Resyncer     *resync.Resyncer
	Coordinators *txnrouter.Coordinators
	Txns         *txnrouter.Router
	Shares       *sharing.Manager
	Archiver     *archiver.Archiver // nil if the node has no archive
	// ElectForRecovery runs unclean elections.
	ElectForRecovery func(context.Context, []ident.PartitionName) []error
}

// Participant is the part of one node in a recovery. It is safe for concurrent use.
type Participant struct {
	parts *node.Parts
	opts  Options

	outcomes *outcome.Checker
	scrubbed sync.Map // by ident.TopicPartition; see isRepairing
}

// New returns the Participant of a node, which observes the node's deletions from then on. It starts nothing.
func New(parts *node.Parts, o Options) *Participant {
	pt := &Participant{parts: parts, opts: o}
	pt.outcomes = outcome.Open(parts.Env.FS, parts.Env.Dir.Path(), pt.findClaimedLog, parts.Env.Logger)
	parts.Deletions.SetObserver(pt.outcomes.Observe)
	return pt
}

// findLedLog returns the log of a partition that this node serves, or would serve if it were not in the trash.
func (pt *Participant) findLedLog(id ident.TopicPartition) (serving.LeaderLog, bool) {
	t, p := node.PartitionByID(pt.parts.Meta.Image(), id)
	if p == nil || p.Leader != pt.parts.Env.NodeID {
		return serving.LeaderLog{}, false
	}
	l, err := pt.opts.Leaders.LookupIgnoringLease(t, id.Partition)
	return l, err == nil
}
