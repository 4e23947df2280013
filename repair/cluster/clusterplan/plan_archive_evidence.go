package clusterplan

import (
	"cmp"
	"context"
	"slices"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/inventory"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/raftdump"
	"chronik.dev/chronik/repair/cluster/clusterdoctor"
	"chronik.dev/chronik/repair/cluster/quorum"
)

// The archive has evidence, like a surviving node. This file asks it whether the nodes have gone back in time, and
// which metadata it has.

// rolledBackDiagnosis is the diagnosis of a cluster whose nodes are all older than its archive.
const rolledBackDiagnosis = "The archive is newer than these nodes: their disks have gone back in time."

// detectRollback sets hasGoneBack if the archive contradicts the proof of the survivors that their metadata is current.
// It reports whether it has, so that the nodes must be diagnosed again.
func (p *planner) detectRollback(ctx context.Context, d *clusterdoctor.Diagnosis) bool {
	isDue := d.Need == clusterdoctor.NeedsStart || d.Need == clusterdoctor.NeedsRecovery
	if !isDue || p.recovery != nil || p.hasGoneBack || p.hasDroppedBranch() {
		return false
	}
	// Without that proof, the survivors may only have lagged, and the recovery reads the archive anyway.
	state := p.image.Archive
	if !state.FollowsHead() || (!d.Quorum().Loss.IsNothing() && !state.IsRolledBack()) {
		return false
	}
	found := &response{}
	if !p.choice.WithoutArchive {
		limited, cancel := context.WithTimeout(ctx, statusTimeout)
		defer cancel()
		// A later step of the plan reports a store that cannot be read.
		query := &request{Op: opOffers, Archive: p.locateArchive(p.image)}
		if r, err := p.chooseArchiveReader().ask(limited, query); err == nil {
			found = r
		}
	}
	if !found.IsForked && !archive.IsAhead(state, found.Head) {
		return false
	}
	p.hasGoneBack = true
	if found.IsForked {
		p.IsBehindArchive = true
		p.block("The archive is newer than these nodes, but a restore or a take-over has continued it since, so its "+
			"records may not fit theirs.", "to get those records, restore the archive: docs/guide/backup.md",
			"to continue without them, start the nodes, and repeat the command with --without-archive")
	}
	return true
}

// planUnreadArchive plans for intact nodes whose startup waits for the store. It reports whether they are such nodes.
// A halted node no longer says that it waits, so the operator's choice alone decides about the second plan.
func (p *planner) planUnreadArchive() bool {
	const diagnosis = "The nodes cannot read the archive, which alone shows whether their disks have gone back in time."
	switch {
	case p.choice.WithoutArchive && p.image.Archive.FollowsHead():
		p.Diagnosis = diagnosis
		p.skipsComparison = true
		p.needsConsent = true
		p.tally.rest.AddOther(finding.LossUnknown,
			"if the disks were restored from snapshots, the records that only the archive has")
	case slices.ContainsFunc(p.nodes, func(n *plannedNode) bool { return n.AwaitsArchive }):
		p.block(diagnosis, "make the store readable, and the nodes start by themselves")
		option := Option{Choice: p.choice, Reason: "if no disk was restored from a snapshot, or the store is gone"}
		option.WithoutArchive = true
		p.Options = append(p.Options, option)
	default:
		return false
	}
	return true
}

// markSurvivorsRolledBack gives the latest examinations the result of detectRollback.
func (p *planner) markSurvivorsRolledBack() {
	if !p.hasGoneBack || p.recovery != nil {
		return
	}
	for _, n := range where(p.nodes, (*plannedNode).hasSurvivor) {
		survivor := n.latest.Survivor
		survivor.Rollback = &datadir.Rollback{Raft: true}
		survivor.AbandonsArchive = p.choice.WithoutArchive
		if log := survivor.Log(); log != nil {
			survivor.Rollback.RecoveryEpoch = log.Epoch
		}
	}
}

// hasDroppedBranch reports whether the operator has dropped a branch, which the archive may have followed.
func (p *planner) hasDroppedBranch() bool {
	return slices.ContainsFunc(p.nodes, func(n *plannedNode) bool { return n.isDropped })
}

// addArchiveToSurvivors returns the survivors of a recovery that loses metadata. The best one also stands for the
// archive: for its metadata, and for the partitions that only it knows, which the node then refills.
func (p *planner) addArchiveToSurvivors(
	ctx context.Context, a *quorum.Assessment, survivors []*quorum.Survivor,
) []*quorum.Survivor {
	if p.hasDroppedBranch() {
		// The archive may have followed that branch, whose later leader epochs would replace the kept records.
		var all []*quorum.Survivor
		for _, s := range survivors {
			s = new(*s)
			s.AbandonsArchive = true
			all = append(all, s)
		}
		return all
	}
	if a.Loss.IsNothing() {
		return survivors
	}
	image := a.Image()
	resp := p.askAboutArchive(ctx, p.chooseArchiveReader(), &request{Op: opArchived, Archive: p.locateArchive(image)})
	if resp == nil {
		return survivors
	}
	archived, err := a.CompareWithArchive(resp.KnownMetadata)
	if err != nil {
		p.archiveFailure = cmp.Or(p.archiveFailure, err.Error())
	}
	onDisk := map[ident.TopicPartition]bool{}
	names := map[string]string{} // by topic ID
	for _, s := range survivors {
		for _, r := range s.Partitions {
			onDisk[inventory.ParseID(r.TopicID, r.Partition)] = true
			names[r.TopicID] = r.Topic
		}
	}
	best := *a.Best()
	best.Archived = archived
	best.KnownEpoch = max(best.KnownEpoch, archived.RecoveryEpoch)
	best.ArchivedTopics = resp.ArchivedTopics
	best.Partitions = slices.Clone(best.Partitions)
	for _, r := range resp.Archived {
		id := inventory.ParseID(r.TopicID, r.Partition)
		t := image.TopicsByID[id.TopicID]
		isKnown := onDisk[id] || (t != nil && int(r.Partition) < len(t.Partitions))
		// If the metadata has seen the creation, it has also seen a deletion.
		isInUnknownEntries := a.Loss.UnknownFrom > 0 && r.RaftIndex >= a.Loss.UnknownFrom
		isInMissingEntries := slices.ContainsFunc(a.Loss.Missing, func(m raftdump.Range) bool {
			return m.First <= r.RaftIndex && r.RaftIndex <= m.Last
		})
		isCreationLost := archived.FindReplicas(id.TopicID, id.Partition) != nil || isInUnknownEntries ||
			isInMissingEntries
		if !isKnown && isCreationLost {
			r.Topic = cmp.Or(names[r.TopicID], r.Topic)
			best.Partitions = append(best.Partitions, r)
		}
	}
	// The recovery renames partitions, and a node keeps its examination for later plans.
	var all []*quorum.Survivor
	for _, s := range survivors {
		if s == a.Best() {
			s = &best
		}
		s = new(*s)
		s.Partitions = slices.Clone(s.Partitions)
		all = append(all, s)
	}
	return all
}
