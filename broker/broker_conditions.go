package broker

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"

	"chronik.dev/chronik/broker/condition"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/node"
)

// maxConditionsPerKind limits how many conditions of one kind a node describes individually.
const maxConditionsPerKind = 10

// Conditions returns the problems of this node and its cluster that have no metric of their own, most severe first.
// It waits neither for other nodes nor for the WAL.
func (b *Broker) Conditions() []condition.Condition {
	all := slices.Concat(b.monitor.BlockedRetention(), b.findFailedCoordinators(), b.findCorruptBatches(),
		b.heartbeats.StopConditions())
	if b.processConditions != nil {
		all = append(all, b.processConditions()...)
	}
	if b.archiver != nil {
		all = append(all, b.archiver.Conditions()...)
	} else {
		all = append(all, b.missingArchiveConditions()...)
	}
	if b.lease.HasLostQuorum() {
		all = append(all, b.describeLostQuorum())
	} else {
		image := b.Image()
		all = slices.Concat(all, b.monitor.HangingTransactions(), findUnsyncedReplicas(image, b.env.NodeID),
			findDuplicateAddresses(image), findStalledReassignments(image, b.presence(image), b.meta.TopicMinISR))
	}
	for i := range all {
		if all[i].Node != condition.ClusterWide {
			all[i].Node = b.env.NodeID
		}
	}
	condition.Sort(all)
	return condition.Abridge(all, maxConditionsPerKind)
}

// RefreshConditions looks for hanging transactions now, instead of within the next seconds. It returns when that is
// done or when ctx ends.
func (b *Broker) RefreshConditions(ctx context.Context) { b.monitor.Refresh(ctx) }

// findFailedCoordinators reports the partitions of internal topics that are online but could not be loaded.
func (b *Broker) findFailedCoordinators() (all []condition.Condition) {
	add := func(topic, contents string, failed map[int32]error) {
		for index, cause := range failed {
			if l, err := b.Replica(topic, index); err != nil || l.Err() != nil {
				continue // the partition is reported as offline
			}
			all = append(all, condition.Condition{
				Kind: condition.CoordinatorFailed, Level: condition.Critical, Count: 1, Topics: []string{topic},
				Text: fmt.Sprintf("some %s have no coordinator, because %v", contents, cause), Next: b.diagnoseStep(),
			})
		}
	}
	add(metadata.OffsetsTopic, "groups", b.Groups().LoadErrors())
	add(metadata.TransactionTopic, "transactional IDs", b.Transactions().LoadErrors())
	return all
}

// findCorruptBatches reports the corruption that reads have found in partitions that no other replica can repair. In an
// internal topic, it makes the coordinator fail, which is reported instead.
func (b *Broker) findCorruptBatches() (all []condition.Condition) {
	for _, l := range b.logs.OpenLogs() {
		if offset, found := l.CorruptBatch(); found && !l.Config().Internal && !b.meta.IsHidden(l.Identity().ID) {
			all = append(all, condition.Condition{
				Kind: condition.BatchCorrupt, Level: condition.Critical, Count: 1, Topics: []string{l.Identity().Topic},
				Text: fmt.Sprintf("the batch at offset %d of %s is corrupt, so consumers fail there", offset, l.Name()),
				Next: b.diagnoseStep(),
			})
		}
	}
	return all
}

// diagnoseStep returns the next step for a condition that corruption on this node causes.
func (b *Broker) diagnoseStep() string {
	return fmt.Sprintf("on node %d: %s", b.env.NodeID, b.env.DoctorCommand())
}

func (b *Broker) describeLostQuorum() condition.Condition {
	cause := "a majority of the controller quorum is down or unreachable"
	if err := b.lease.CheckDiskStall(); err != nil {
		cause = err.Error()
	}
	return condition.Condition{
		Kind: condition.NoQuorum, Level: condition.Critical, Count: 1,
		Text: cause + ", so this node accepts no writes to replicated partitions and does not know the state of the " +
			"cluster",
		Next: node.StatusCommand,
	}
}

// partitionSet collects the partitions of one condition. They must be added topic by topic.
type partitionSet struct {
	names  PartitionNames
	topics []string
}

func (s *partitionSet) add(topic string, index int) {
	s.names.add(topic, index)
	if len(s.topics) == 0 || s.topics[len(s.topics)-1] != topic {
		s.topics = append(s.topics, topic)
	}
}

// String names the first three partitions.
func (s *partitionSet) String() string {
	shown := s.names.First[:min(3, len(s.names.First))]
	if more := s.names.Count - len(shown); more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(shown, ", "), more)
	}
	return strings.Join(shown, ", ")
}

// selectPartitions calls visit for the partitions that match, sorted by topic and index. It sorts only the topics that
// have such a partition, which usually are none.
func selectPartitions(
	image *metadata.Image, matches func(*metadata.Partition) bool, visit func(t *metadata.Topic, index int),
) {
	selected := map[string][]int{}
	for name, t := range image.Topics {
		for index := range t.Partitions {
			if matches(&t.Partitions[index]) {
				selected[name] = append(selected[name], index)
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(selected)) {
		for _, index := range selected[name] {
			visit(image.Topics[name], index)
		}
	}
}

// findUnsyncedReplicas reports the replicas of a node that are outside the ISR. A replica that a reassignment is still
// adding does not count, because the partition does not rely on it yet.
func findUnsyncedReplicas(image *metadata.Image, nodeID int32) []condition.Condition {
	var unsynced partitionSet
	selectPartitions(image, func(p *metadata.Partition) bool {
		return slices.Contains(p.Replicas, nodeID) && !slices.Contains(p.ISR, nodeID) &&
			!slices.Contains(p.Joining, nodeID)
	}, func(t *metadata.Topic, index int) { unsynced.add(t.Name, index) })
	if unsynced.names.Count == 0 {
		return nil
	}
	return []condition.Condition{{
		Kind: condition.NotInSync, Level: condition.Warning, Node: nodeID, Count: unsynced.names.Count,
		Topics: unsynced.topics, Text: fmt.Sprintf("not yet in sync: outside the ISR of %s", &unsynced),
		Next: node.StatusCommand,
	}}
}

// findDuplicateAddresses reports the Kafka addresses that several running nodes advertise. A fenced node does not
// count, because its replacement may have taken over its address.
func findDuplicateAddresses(image *metadata.Image) []condition.Condition {
	nodesByAddress := map[string][]int32{}
	for id, r := range image.Brokers {
		if r.Fenced {
			continue
		}
		listeners := slices.DeleteFunc(slices.Clone(r.Listeners), func(e metadata.Endpoint) bool {
			return e.Name == AdminEndpoint
		})
		// Beside a listener for other hosts, one on loopback is meant for local tools, and is the same on every host.
		remote := slices.DeleteFunc(slices.Clone(listeners), func(e metadata.Endpoint) bool {
			return e.Host == "localhost" || net.ParseIP(e.Host).IsLoopback()
		})
		if len(remote) > 0 {
			listeners = remote
		}
		for _, e := range listeners {
			address := net.JoinHostPort(e.Host, strconv.Itoa(int(e.Port)))
			nodesByAddress[address] = append(nodesByAddress[address], id)
		}
	}
	return condition.DuplicateAddresses(nodesByAddress)
}

// reassignmentObstacle is why reassignments cannot finish, and how to remove the cause.
type reassignmentObstacle struct {
	cause, remedy string // remedy is empty if the cause cannot be removed
	// replan is the step that replaces the node, if that is an alternative.
	replan string
	// canceled is set if the partitions are returning to their original replicas, so that a cancellation has no effect.
	canceled bool
}

// describe returns the text and the next step of the condition.
func (o reassignmentObstacle) describe(set *partitionSet) (text, next string) {
	subject, separator := "reassignment", ", or "
	alternative := "cancel the reassignment: chronik partition reassign cancel " + strings.Join(set.names.First, " ")
	if o.canceled {
		subject, separator, alternative = "canceled reassignment", ", or, if it is permanently lost, ", o.replan
	}
	if o.remedy == "" || alternative == "" {
		separator = ""
	}
	return fmt.Sprintf("the %s of %s cannot finish, because %s", subject, set, o.cause),
		o.remedy + separator + alternative
}

// findStalledReassignments reports the reassignments that cannot finish, with one condition for each cause.
func findStalledReassignments(
	image *metadata.Image, presence func(int32) condition.Presence, minISR func(topic string) int,
) []condition.Condition {
	stalled := map[reassignmentObstacle]*partitionSet{}
	selectPartitions(image, func(p *metadata.Partition) bool { return len(p.Target) > 0 },
		func(t *metadata.Topic, index int) {
			p := &t.Partitions[index]
			obstacle, found := findReassignmentObstacle(image, p, presence, minISR(t.Name))
			if !found {
				return
			}
			obstacle.canceled = slices.Equal(p.Target, p.Replicas[:p.Established()])
			if stalled[obstacle] == nil {
				stalled[obstacle] = &partitionSet{}
			}
			stalled[obstacle].add(t.Name, index)
		})
	var all []condition.Condition
	for obstacle, set := range stalled {
		text, next := obstacle.describe(set)
		all = append(all, condition.Condition{
			Kind: condition.ReassignmentStalled, Level: condition.Warning, Node: condition.ClusterWide,
			Count: set.names.Count, Topics: set.topics, Text: text, Next: next,
		})
	}
	return all
}

// findReassignmentObstacle returns what keeps the reassignment of p from finishing. It finishes when every new replica
// is in the ISR, and enough of the target replicas are running and in sync for min.insync.replicas.
func findReassignmentObstacle(
	image *metadata.Image, p *metadata.Partition, presence func(int32) condition.Presence, minISR int,
) (obstacle reassignmentObstacle, found bool) {
	unusable := slices.DeleteFunc(slices.Clone(p.Target), func(node int32) bool {
		return presence(node) == condition.Present ||
			(presence(node) == condition.DiskFull && slices.Contains(p.ISR, node))
	})
	enoughRemain := len(p.Target)-len(unusable) >= max(1, min(minISR, len(p.Target)))
	for _, node := range unusable {
		mustCatchUp := slices.Contains(p.Joining, node) && !slices.Contains(p.ISR, node)
		replan := fmt.Sprintf("reassign the replicas of node %d: chronik partition reassign plan --out plan.json", node)
		switch {
		case enoughRemain && !mustCatchUp:
		case image.Brokers[node] == nil:
			return reassignmentObstacle{
				cause: fmt.Sprintf("node %d was removed from the cluster", node), replan: replan,
			}, true
		case presence(node) == condition.DiskFull:
			return reassignmentObstacle{
				cause:  fmt.Sprintf("the disk of node %d is full", node),
				remedy: fmt.Sprintf("free disk space on node %d", node),
			}, true
		default:
			return reassignmentObstacle{
				cause: fmt.Sprintf("node %d is down", node), remedy: fmt.Sprintf("start node %d", node), replan: replan,
			}, true
		}
	}
	if p.Leader < 0 {
		return reassignmentObstacle{cause: "there is no leader to copy from", remedy: "start a member of the ISR"}, true
	}
	return obstacle, false
}
