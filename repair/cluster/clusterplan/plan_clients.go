package clusterplan

import (
	"slices"

	"chronik.dev/chronik/broker/coordinator/txn"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/inventory"
	"chronik.dev/chronik/internal/ident"
)

// This file finds what the loss of records means for groups and transactions.

// addPositions gives each suspect partition the positions of its groups.
func (p *planner) addPositions(all []*stock) {
	byID := map[ident.TopicPartition]*stock{}
	for _, s := range p.stocks {
		byID[s.want.ID()] = s
	}
	for _, coordinator := range all {
		for _, at := range coordinator.state.Positions {
			id := inventory.ParseID(at.TopicID, at.Partition)
			if t := p.image.Topics[at.Topic]; t != nil && at.TopicID == "" {
				id.TopicID = t.ID
			}
			if s := byID[id]; s != nil {
				s.Positions = append(s.Positions, at.Position)
			}
		}
	}
}

// addLostCommits names the groups whose committed offsets may go back. Where the other history has a later
// commit, it counts the records that the group reads again.
func (p *planner) addLostCommits() {
	keptEnds := map[ident.PartitionName]int64{}
	for _, s := range p.stocks {
		keptEnds[s.PartitionName] = s.result.KeptEnd
	}
	for _, s := range p.stocks {
		if s.Topic != metadata.OffsetsTopic || !s.result.MayLose() {
			continue
		}
		dropped := map[positionKey]int64{}
		for _, h := range where(s.holdings, func(h nodeHolding) bool { return h.Place == inventory.SetAside }) {
			for _, at := range h.State.Positions {
				p.tally.rest.Groups = append(p.tally.rest.Groups, at.Group)
				// The groups have already continued without the commits of a node that was excluded earlier.
				if h.node.isDropped {
					dropped[at.key()] = max(dropped[at.key()], at.Offset)
				}
			}
		}
		for _, at := range s.state.Positions {
			p.tally.rest.Groups = append(p.tally.rest.Groups, at.Group)
			reached := dropped[at.key()]
			if end, isCounted := keptEnds[at.PartitionName]; isCounted {
				reached = min(reached, end)
			}
			p.tally.addRereads(at.Group, reached-max(at.Offset, 0))
		}
	}
}

// addAborted adds the transactions that stay open in a partition although no coordinator will commit them.
func (p *planner) addAborted(all []*stock) {
	type key struct {
		ident.PartitionName
		producer int64
	}
	isTracked := map[key]bool{}
	isCommitted := map[txn.Producer]bool{}
	minEpochs := map[int64]int16{}
	losesState := false
	for _, s := range where(all, func(s *stock) bool { return s.Topic == metadata.TransactionTopic }) {
		isIncomplete := s.isSuspect && s.result.MayLose() && !s.result.Last.IsLeading
		losesState = losesState || isIncomplete
		for _, t := range s.state.Transactions {
			minEpochs[t.Producer] = t.MinEpoch
			if t.CommittedEpoch != nil {
				isCommitted[txn.Producer{ID: t.Producer, Epoch: *t.CommittedEpoch}] = true
			}
			for _, tp := range t.Partitions {
				// An incomplete log may have lost the decision, and the coordinator then aborts at the timeout.
				isTracked[key{tp, t.Producer}] = t.IsDecided || !isIncomplete
			}
		}
	}
	for _, s := range all {
		losesMarkers := s.isSuspect && s.result.MayLose() && !s.result.Last.IsLeading
		if s.topic == nil || s.topic.Mirror.IsFed() || (!losesState && !losesMarkers) {
			continue
		}
		known := s.PartitionName // to the coordinators
		known.Topic, _ = metadata.SplitHiddenName(s.Topic)
		isUnfinished := func(t inventory.OpenTransaction) bool {
			return isTracked[key{known, t.Producer}] && t.Epoch >= minEpochs[t.Producer]
		}
		orphans := where(s.result.Last.Open, func(t inventory.OpenTransaction) bool {
			return !isUnfinished(t) && !isCommitted[txn.Producer{ID: t.Producer, Epoch: t.Epoch}]
		})
		interrupted := where(s.listInterrupted(), func(t inventory.OpenTransaction) bool {
			i := slices.IndexFunc(s.result.Last.Open, t.IsSame)
			return i < 0 || !isUnfinished(s.result.Last.Open[i])
		})
		for _, t := range slices.Concat(orphans, interrupted) {
			t.Epoch = 0
			aborted := inventory.AbortedTransaction{PartitionName: s.PartitionName, OpenTransaction: t}
			if !slices.Contains(p.tally.rest.Aborted, aborted) {
				p.tally.rest.Aborted = append(p.tally.rest.Aborted, aborted)
			}
		}
	}
}

// listInterrupted returns the transactions that a resync aborts, because their markers may have been in a lost range.
func (s *stock) listInterrupted() (all []inventory.OpenTransaction) {
	for _, h := range where(s.holdings, func(h nodeHolding) bool { return h.Place == inventory.OnReplica }) {
		for _, t := range h.Interrupted {
			if len(s.result.Lost.Within(t.Hole.First, t.Hole.Last)) > 0 {
				all = append(all, t.OpenTransaction)
			}
		}
	}
	return all
}
