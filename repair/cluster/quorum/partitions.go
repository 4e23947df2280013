package quorum

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/raftdump"
)

// staleNote is the note of a PartitionOutcome that has MayBeStale set.
const staleNote = "its replica was in the ISR, as far as the survivors know"

// replicasByPartition returns the survivors' replicas, by partition and node ID.
func (d *decision) replicasByPartition() map[partitionKey]map[int32]*Replica {
	byPartition := map[partitionKey]map[int32]*Replica{}
	for _, n := range slices.Sorted(maps.Keys(d.survivors)) {
		s := d.survivors[n]
		for i := range s.Partitions {
			c := &s.Partitions[i]
			if byPartition[c.key()] == nil {
				byPartition[c.key()] = map[int32]*Replica{}
			}
			byPartition[c.key()][n] = c
		}
	}
	return byPartition
}

// adoptPartitions completes metadata that has lost entries with the partitions on the survivors' disks.
func (d *decision) adoptPartitions() error {
	onDisk := map[int32][]raftdump.PartitionOnDisk{}
	for node, s := range d.survivors {
		for _, c := range s.Partitions {
			id := logstate.Identity{
				Topic: c.Topic, ID: parseID(c.TopicID), Partition: c.Partition, RaftIndex: c.RaftIndex,
			}
			onDisk[node] = append(onDisk[node],
				raftdump.PartitionOnDisk{Identity: id, Epoch: max(c.Epoch, c.HighestEpoch)})
		}
	}
	topics, err := raftdump.TopicsFromDisks(d.state.Image(), onDisk)
	if err != nil {
		return err
	}
	byPartition := d.replicasByPartition()
	for _, t := range topics.All {
		for number := range t.Partitions {
			p := &t.Partitions[number]
			replicas := byPartition[partitionKey{ident.Hex(t.ID), int32(number)}]
			best, longest := d.bestReplica(p.Replicas, replicas)
			// The lost entries may have changed the ISR, so it must not exclude the most complete replica.
			if _, inISR := d.bestReplica(p.ISR, replicas); inISR != nil && isBetterLeader(longest, inISR) {
				p.ISR = []int32{best}
				p.Leader = best
			}
		}
	}
	d.addPartitionCountCaveat(topics.New)
	d.Caveats = append(d.Caveats, topics.Describe()...)
	// This follows the choice of the leaders, in which a replica without files would be preferred to a damaged one.
	d.restoreReplicas(topics.All, byPartition)
	// The producer IDs are skipped by skipLostProducerIDs, which also applies if no partition is adopted.
	return topics.AdoptInto(d.state, d.Index, d.ClusterID, 0)
}

// addPartitionCountCaveat warns that the highest partition on the survivors' disks may not have been a topic's last.
func (d *decision) addPartitionCountCaveat(rebuilt []*metadata.Topic) {
	var names []string
	for _, t := range rebuilt {
		if !t.Internal {
			names = append(names, fmt.Sprintf("%s (%s)", t.Name, humanize.Count(len(t.Partitions), "partition")))
		}
	}
	if len(names) > 0 && len(d.LostMembers) > 0 {
		d.MayLackPartitions = true
		d.Caveats = append(d.Caveats, "these topics may have had further partitions on the lost nodes, whose records "+
			"are lost: "+humanize.FirstFew(names, 10)+"; add those partitions before producers resume, or keys map to "+
			"other ones")
	}
}

// hasAllRecords reports whether the survivors are all nodes, and none has lost records of a partition. The most
// complete replica then has every acknowledged record, whatever the metadata lacks.
func (d *decision) hasAllRecords(replicas map[int32]*Replica) bool {
	for node, c := range replicas {
		if c.Problem != "" || d.survivors[node].Rollback != nil {
			return false
		}
	}
	return d.isPatchy && len(d.LostMembers) == 0
}

// decidePartitions chooses a leader for each partition and determines the possible loss. before is the metadata from
// before the lost members were removed.
func (d *decision) decidePartitions(before *metadata.Image) {
	byPartition := d.replicasByPartition()
	inSync := 0
	// The topics in the trash count too, because they can be undeleted.
	byName := func(a, b *metadata.Topic) int { return cmp.Compare(a.Name, b.Name) }
	for _, t := range slices.SortedFunc(maps.Values(before.TopicsByID), byName) {
		for number := range t.Partitions {
			f := PartitionOutcome{Topic: t.Name, TopicID: ident.Hex(t.ID), Partition: int32(number), Leader: -1}
			replicas := byPartition[partitionKey{f.TopicID, f.Partition}]
			d.chooseLeader(&f, &t.Partitions[number], replicas)
			switch {
			case f.Lost == 0 && d.MayBeStale && !d.hasAllRecords(replicas):
				// The ISR that the survivors know may be out of date, so membership in it does not prove that nothing
				// is lost.
				f.Lost, f.MayBeStale, f.Note = Unknown, true, staleNote
			case f.Lost == 0:
				inSync++
			}
			d.Partitions = append(d.Partitions, f)
		}
	}
	d.addOffsetsCaveat(byPartition)
	d.addUnknownTopics(before, byPartition)
	if len(d.LostMembers) == 0 {
		return
	}
	// OtherCaveats leaves out the caveats that follow.
	if d.MayBeStale {
		d.Caveats = append(d.Caveats, "the lost nodes may have continued beyond what the survivors have: records and "+
			"topics that they acknowledged after the survivors stopped or lost contact are lost, also with acks=all, "+
			"and their number is unknown")
	}
	if inSync > 0 {
		d.Caveats = append(d.Caveats,
			fmt.Sprintf("in %s, a surviving replica was in the ISR, and so has "+
				"every record that was acknowledged with acks=all. Records that a lost leader acknowledged with "+
				"acks=1 "+
				"and had not yet replicated are lost, and their number is unknown",
				humanize.Count(inSync, "partition")))
	}
	d.Caveats = append(d.Caveats,
		fmt.Sprintf("the metadata is taken from %s, up to index %d of term %d: later changes "+
			"that only the lost nodes have (topics, configurations, ISRs) are lost",
			d.best.Member, d.best.Log().Last, d.best.Log().LastTerm))
}

// chooseLeader elects the best surviving replica in the ISR, according to isBetterLeader. If no replica in the ISR
// survived, or the best one is outdated, it makes an unclean election among all surviving replicas.
func (d *decision) chooseLeader(outcome *PartitionOutcome, p *metadata.Partition, replicas map[int32]*Replica) {
	leader, c := d.bestReplica(p.ISR, replicas)
	outcome.Unclean = leader < 0 || d.isOutdated(leader, c, p, replicas)
	if outcome.Unclean {
		if leader, c = d.bestReplica(p.Replicas, replicas); leader < 0 {
			outcome.Unclean, outcome.Lost = false, Unknown
			name := fmt.Sprintf("%s-%d", outcome.Topic, outcome.Partition)
			outcome.Note = fmt.Sprintf(
				"only the lost nodes %v had replicas: it has no leader until they are replaced and it is restarted "+
					"empty with %s", p.Replicas, advice.Command("partition elect", name).Switch("--unclean"))
			return
		}
		outcome.Lost = Unknown
		outcome.Note = fmt.Sprintf("node %d was not in the ISR %v: an unclean election makes it the leader", leader,
			p.ISR)
	}
	outcome.Leader, outcome.End = leader, c.End
	if c.Problem != "" {
		outcome.Lost = Unknown
		outcome.Note = cmp.Or(outcome.Note, fmt.Sprintf("the replica on node %d is damaged: %s", leader, c.Problem))
	}
	// Removing the lost members may already have made this node the leader. An election is needed only if it has not.
	now := d.state.Image().TopicsByID[parseID(outcome.TopicID)].Partitions[outcome.Partition]
	if now.Leader != leader {
		id := parseID(outcome.TopicID)
		d.elections = append(d.elections, &metapb.Election{
			TopicId: id[:], Partition: uint32(outcome.Partition), NodeId: leader,
			Unclean: outcome.Unclean,
		})
	}
}

// isOutdated reports whether the best member of the ISR has lost records that a replica outside the ISR still has. A
// recovery begins an unclean epoch, so that replica would truncate them.
//
// A damaged member is not outdated, because it may get more from its WAL or the archive than its log end shows.
func (d *decision) isOutdated(node int32, own *Replica, p *metadata.Partition, replicas map[int32]*Replica) bool {
	_, best := d.bestReplica(p.Replicas, replicas)
	if own.Problem != "" || !isBetterLeader(best, own) {
		return false
	}
	// A longer log alone proves nothing, because a former leader may have records that were never committed.
	s := d.survivors[node]
	return best.HighWatermark > own.End || d.IsRolledBack(s) || d.IsWALRolledBack(s)
}

// deposeOutdatedLeaders takes the leader from each partition that gets an unclean election. The state machine would
// otherwise reject the election, because it trusts the ISR.
func (d *decision) deposeOutdatedLeaders() error {
	changed := editedTopics{}
	for _, e := range d.elections {
		t := d.state.Image().TopicsByID[[16]byte(e.TopicId)]
		if e.Unclean && t.Partitions[e.Partition].Leader >= 0 {
			changed.edit(t, int32(e.Partition)).Leader = -1
		}
	}
	return d.adoptEdited(changed)
}

// shrinkISRs removes the intact replicas that lack records of their new leader. Such a replica may have gone back in
// time unnoticed. It would replace a leader that starts late, which would then truncate what the plan keeps.
func (d *decision) shrinkISRs() error {
	byPartition, changed := d.replicasByPartition(), editedTopics{}
	for _, f := range d.Partitions {
		replicas := byPartition[partitionKey{f.TopicID, f.Partition}]
		leader := replicas[f.Leader]
		if leader == nil || leader.Problem != "" {
			continue
		}
		isShort := func(node int32) bool {
			c := cmp.Or(replicas[node], &Replica{})
			return c.Problem == "" && (c.End < leader.End || (c.End > 0 && c.Epoch < leader.Epoch))
		}
		t := d.state.Image().TopicsByID[parseID(f.TopicID)]
		if isr := t.Partitions[f.Partition].ISR; slices.ContainsFunc(isr, isShort) {
			changed.edit(t, f.Partition).ISR = slices.DeleteFunc(slices.Clone(isr), isShort)
		}
	}
	return d.adoptEdited(changed)
}

// editedTopics has changed copies of topics, because an image is immutable.
type editedTopics map[[16]byte]*metadata.Topic

func (e editedTopics) edit(t *metadata.Topic, partition int32) *metadata.Partition {
	if e[t.ID] == nil {
		clone := *t
		clone.Partitions = slices.Clone(t.Partitions)
		e[t.ID] = &clone
	}
	return &e[t.ID].Partitions[partition]
}

func (d *decision) adoptEdited(changed editedTopics) error {
	if len(changed) == 0 {
		return nil
	}
	return d.state.AdoptTopics(d.Index, d.ClusterID, slices.Collect(maps.Values(changed)), 0)
}

// bestReplica returns the best leader among the nodes that have survived, or -1 and nil.
func (d *decision) bestReplica(nodes []int32, replicas map[int32]*Replica) (node int32, best *Replica) {
	node = -1
	for _, n := range nodes {
		if d.survivors[n] == nil {
			continue
		}
		c := replicas[n]
		if c == nil {
			c = &Replica{Epoch: -1} // the replica was never opened, so it is empty
		}
		if best == nil || isBetterLeader(c, best) {
			node, best = n, c
		}
	}
	return node, best
}

// isBetterLeader reports whether a is a better leader than b. It prefers an intact replica, then the higher leader
// epoch, then the higher log end offset.
func isBetterLeader(a, b *Replica) bool {
	intact := func(c *Replica) int {
		if c.Problem == "" {
			return 1
		}
		return 0
	}
	return cmp.Or(cmp.Compare(intact(a), intact(b)), cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.End, b.End)) > 0
}

// addUnknownTopics adds an outcome for each surviving partition whose topic is not in the metadata. This happens if
// raft/ is older than the partitions.
func (d *decision) addUnknownTopics(image *metadata.Image, byPartition map[partitionKey]map[int32]*Replica) {
	var found []PartitionOutcome
	for k, replicas := range byPartition {
		id := parseID(k.topic)
		if image.TopicsByID[id] != nil || image.Deleted[id] != nil {
			continue
		}
		var most *Replica
		for _, c := range replicas {
			if most == nil || c.End-c.LogStart > most.End-most.LogStart {
				most = c
			}
		}
		found = append(found, PartitionOutcome{Topic: most.Topic, TopicID: k.topic, Partition: k.partition, Leader: -1,
			End: most.LogStart, Lost: most.End - most.LogStart,
			Note: "this topic is not in the metadata: startup moves its files to quarantine/"})
	}
	slices.SortFunc(found, func(a, b PartitionOutcome) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.TopicID, b.TopicID),
			cmp.Compare(a.Partition, b.Partition))
	})
	d.Partitions = append(d.Partitions, found...)
}
