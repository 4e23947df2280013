package broker

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/metadata"
)

// maxConditionsPerKind limits how many conditions of one kind a node describes individually.
const maxConditionsPerKind = 10

// Conditions returns the problems that this node reports about itself and its cluster, most severe first. It only
// gathers the facts; package condition has the rules. It waits neither for other nodes nor for the WAL.
func (b *Broker) Conditions() []condition.Condition {
	all := slices.Concat(b.monitor.BlockedRetention(), b.findFailedCoordinators(), b.findCorruptBatches(),
		b.heartbeats.StopConditions(), b.guard.DivergenceConditions(), b.mirror.Conditions(), b.shares.Conditions(),
		b.speeds.Conditions(), b.guard.PeerConditions(), b.keeper.Conditions(b.history.RecentFailure()))
	all = append(all, b.FindShortfalls()...)
	all = append(all, b.FindPossibleLosses()...)
	all = append(all, b.directory.listProblems()...)
	if b.processConditions != nil {
		all = append(all, b.processConditions()...)
	}
	for _, status := range b.budgets.Status() {
		all = append(all, status.Problems(b.env.NodeID)...)
	}
	if reason := b.deletions.HoldReason(); reason != "" {
		hold := condition.HeldDeletions(reason)
		if condition.Has(all, condition.NodeDiverged) {
			hold.Next = condition.RecoverStep // the settings to review depend on the history that the operator chooses
		}
		all = append(all, hold)
		all = append(all, b.findUnknownHistories()...)
	}
	if b.archiver != nil {
		all = append(all, b.archiveConditions()...)
	} else {
		all = append(all, b.missingArchiveConditions()...)
	}
	if b.lease.HasLostQuorum() {
		all = append(all, condition.LostQuorum(b.env.NodeID, b.heartbeats.SilentVoters(), b.lease.CheckDiskStall()))
	} else {
		image := b.Image()
		current := condition.Metadata{
			Image: image, Presence: b.presence(image), MinISR: b.meta.TopicMinISR, AdminListener: AdminEndpoint,
			WantedReplicas: func(t *metadata.Topic) int {
				if !t.Internal && b.Config().Topic(t.Configs).SingleReplica {
					return 1
				}
				return b.meta.ReplicationFactor(image, t.Name)
			},
		}
		all = slices.Concat(all, b.monitor.HangingTransactions(), current.Problems(b.env.NodeID),
			b.lease.SlowNodeConditions(image), b.diskWatcher.StalledReassignments())
	}
	all = b.addDiskWork(all)
	for i := range all {
		if all[i].Node != condition.ClusterWide {
			all[i].Node = b.env.NodeID
		}
	}
	return condition.Abridge(condition.Merge(all), maxConditionsPerKind)
}

// RefreshConditions looks for hanging transactions now, instead of within the next seconds. It returns when that is
// done or when ctx ends.
func (b *Broker) RefreshConditions(ctx context.Context) { b.monitor.Refresh(ctx) }

// holdAfterPossibleLoss puts deletions on hold, because a leader lacks records that may have been acknowledged. Its
// disk may have gone back in time. The hold keeps the loss in the status of every node until an operator ends it.
func (b *Broker) holdAfterPossibleLoss(message string) {
	reason := fmt.Sprintf("%s; the incident log of node %d lists all such partitions", message, b.env.NodeID)
	if earlier := b.heldForLoss.Load(); earlier != nil && strings.Contains(b.deletions.HoldReason(), *earlier) {
		return // the reason already points to the incident log
	}
	b.heldForLoss.Store(&reason)
	if err := b.addToHold(reason); err != nil {
		b.env.Logger.Error("only the incident log reports a possible loss of records", "error", err)
	}
}

// findFailedCoordinators reports the partitions of internal topics that are online but could not be loaded.
func (b *Broker) findFailedCoordinators() (all []condition.Condition) {
	add := func(topic, contents string, failed map[int32]error) {
		for index, cause := range failed {
			if l, err := b.Replica(topic, index); err != nil || l.Err() != nil {
				continue // the partition is reported as offline
			}
			all = append(all, condition.FailedCoordinator(b.env.NodeID, topic, contents, cause))
		}
	}
	add(metadata.OffsetsTopic, "groups", b.Groups().LoadErrors())
	add(metadata.TransactionTopic, "transactional IDs", b.Transactions().LoadErrors())
	add(metadata.ShareStateTopic, "share partitions", b.coordinators.Shares().LoadErrors())
	return all
}

// findCorruptBatches reports the corruption that reads have found in partitions that no other replica can repair. In an
// internal topic, it makes the coordinator fail, which is reported instead.
func (b *Broker) findCorruptBatches() (all []condition.Condition) {
	for _, l := range b.logs.OpenLogs() {
		if offset, found := l.CorruptBatch(); found && !l.Config().Internal && !b.meta.IsHidden(l.Identity().ID) {
			id := l.Identity()
			all = append(all, condition.CorruptBatch(b.env.NodeID, id.Topic, id.Partition, offset))
		}
	}
	return all
}
