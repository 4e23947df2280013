package sim

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/raftdump"
	"chronik.dev/chronik/test/sim/world"
)

// offsetRange is a range of one partition, as the plan of a repair names it.
type offsetRange struct {
	Topic       string
	Partition   int32
	First, Last int64
}

func (o offsetRange) contains(other offsetRange) bool {
	return o.Topic == other.Topic && o.Partition == other.Partition && o.First <= other.First &&
		other.First <= other.Last && other.Last <= o.Last
}

type statedLoss struct {
	offsetRange
	Acknowledged  string // yes, no or unknown
	isProvisional bool   // the plan says that it has not read the archive
}

// readNewLosses returns the losses of the plans that have been applied to a node since the last call.
func (s *simulation) readNewLosses(m *world.Machine) (losses []statedLoss) {
	for _, name := range m.Disk().Files() {
		key := fmt.Sprint(m.Number, strings.TrimPrefix(path.Join("/", name), m.DataDir())) // it may be renamed
		if path.Base(name) != "plan.json" || s.isPlanRead[key] {
			continue
		}
		var document struct {
			Plan struct {
				Loss         []statedLoss
				ArchiveError string
			}
		}
		text, err := m.Disk().Bytes(name)
		s.Must(errors.Join(err, json.Unmarshal(text, &document)))
		s.isPlanRead[key] = true
		for _, loss := range document.Plan.Loss {
			loss.isProvisional = document.Plan.ArchiveError != ""
			losses = append(losses, loss)
		}
	}
	return losses
}

// acceptLossOfRepair allows what the repair of a single node has stated, which must lie within the damage, and
// must not be in the archive. A plan that has not read the archive may name its records, but the node must serve them.
func (s *simulation) acceptLossOfRepair(m *world.Machine, damage offsetRange, archived *partitionRemains) {
	for _, loss := range s.readNewLosses(m) {
		isDamaged := damage.contains(loss.offsetRange)
		// A plan repeats earlier damage that the node has yet to repair. That excuses nothing more.
		isRepeated := slices.ContainsFunc(s.flipped, func(f flip) bool { return f.contains(loss.offsetRange) })
		if !isDamaged && isRepeated {
			continue
		}
		// The plan also truncates the end of the WAL after a crash. That excuses no acknowledged record.
		if !isDamaged && loss.Acknowledged != "yes" && loss.First <= loss.Last {
			continue
		}
		if !isDamaged {
			s.failf("the repair loses %+v, but the damage is %+v", loss, damage)
		}
		s.acceptStatedLoss(loss, archived)
	}
}

// flip is the damage of one bit on a single node, and what the archive had of its partition then.
type flip struct {
	offsetRange
	machine  *world.Machine
	archived *partitionRemains
}

// acceptLateLosses allows what later plans have stated within the flipped batches. While a partition waits for a
// refill, only the running node finds further damage in it.
func (s *simulation) acceptLateLosses() {
	if len(s.flipped) == 0 {
		return
	}
	for _, loss := range s.readNewLosses(s.flipped[0].machine) {
		i := slices.IndexFunc(s.flipped, func(f flip) bool { return f.contains(loss.offsetRange) })
		if i >= 0 && s.topics[loss.Topic] != nil {
			s.acceptStatedLoss(loss, s.flipped[i].archived)
		}
	}
}

func (s *simulation) acceptStatedLoss(loss statedLoss, archived *partitionRemains) {
	s.locked(func() {
		s.topics[loss.Topic].doubt(func(r *record) bool {
			isCovered := r.offset < 0 || (loss.First <= r.offset && r.offset <= loss.Last)
			if _, survives := archived.find(r); survives && isCovered && !r.isTransactional {
				if !loss.isProvisional {
					s.violatef("the repair loses %v, although the archive has it", r)
				}
				return false
			}
			r.isStatedLost = r.isStatedLost || (r.partition == loss.Partition && isCovered)
			return r.isStatedLost
		})
	})
}

// planLoss is the loss in the JSON of a plan.
type planLoss struct {
	Partitions []statement
	Aborted    []abortedTransaction `json:"aborted_transactions"`
	Other      []string
	Metadata   bool
}

// findStatement combines what the plans have said about a partition.
func (d *disaster) findStatement(topic string, partition int32) statement {
	isDeleted := d.topics[topic] != nil && !d.topics[topic].exists.value
	matches := func(stored string, number int32) bool {
		name, isInTrash := metadata.SplitHiddenName(stored)
		return name == topic && isInTrash == isDeleted && number == partition
	}
	st := statement{Topic: topic, Partition: partition}
	for _, loss := range d.stated {
		for _, other := range loss.Partitions {
			if matches(other.Topic, other.Partition) {
				st.add(other)
			}
		}
		for _, t := range loss.Aborted {
			if matches(t.Topic, t.Partition) {
				st.aborted = append(st.aborted, t)
			}
		}
	}
	return st
}

// isMetadataLossStated reports whether a plan has said that topics, settings, users and ACLs may be lost.
func (d *disaster) isMetadataLossStated() bool {
	return slices.ContainsFunc(d.stated, func(l planLoss) bool { return l.Metadata })
}

// mayHaveLost reports whether any partition of a topic is allowed to have lost records.
func (d *disaster) mayHaveLost(topic string) bool {
	return d.hasHiddenLoss(topic) || slices.ContainsFunc(d.layout[topic].Partitions.Numbers(), func(number int32) bool {
		st := d.findStatement(topic, number)
		return st.hasLoss() || len(st.aborted) > 0
	})
}

func (d *disaster) hasHiddenLoss(topic string) bool {
	return slices.ContainsFunc(d.layout[topic].Partitions.Numbers(), func(partition int32) bool {
		return d.isLossHidden(topic, partition)
	})
}

// hasReplica reports whether a condition holds for any node that had a replica of a partition.
func (d *disaster) hasReplica(topic string, partition int32, holds func(*world.Machine) bool) bool {
	return slices.ContainsFunc(d.site.Machines, func(m *world.Machine) bool {
		return slices.Contains(d.layout[topic].Partitions[partition].Replicas, int32(m.NodeID)) && holds(m)
	})
}

func (d *disaster) hasWAL(m *world.Machine) bool { return !d.hasLost(m, "wal") }

// isEndProven reports whether the files show where a partition has ended. That needs the WAL of a single node, or an
// intact replica and the metadata which says that it was in the ISR. A replica that alone remains of a larger ISR has
// no witness against a rollback of its own disk.
func (d *disaster) isEndProven(topic string, partition int32) bool {
	if len(d.site.Machines) == 1 {
		return d.hasReplica(topic, partition, d.hasWAL)
	}
	isWitness := func(m *world.Machine) bool { return d.damages[m] == "" && !d.hasLeftISR(m, topic, partition) }
	hasRaft := func(m *world.Machine) bool { return !d.hasLost(m, "raft", "identity") }
	hasQuorum := isMajority(d.voters, hasRaft) && isMajority(d.lastVoters, hasRaft)
	isGoneMember := func(m *world.Machine) bool {
		wasMember := !d.wasDown[m] || !d.hasLeftISR(m, topic, partition)
		return wasMember && (d.damages[m] == "host" || d.damages[m] == "disk")
	}
	isConfirmed := func(m *world.Machine) bool {
		return d.hasReplica(topic, partition, func(other *world.Machine) bool { return other != m && isWitness(other) })
	}
	return hasQuorum && d.hasReplica(topic, partition, func(m *world.Machine) bool {
		return isWitness(m) && (isConfirmed(m) || !d.hasReplica(topic, partition, isGoneMember))
	})
}

// hasLeftISR reports whether a replica was outside the ISR when the last node ended. The first nodes to stop leave the
// ISR, and the others can still acknowledge records.
func (d *disaster) hasLeftISR(m *world.Machine, topic string, partition int32) bool {
	t := d.lastImage.TopicsByID[d.layout[topic].ID]
	return t != nil && !slices.Contains(t.Partitions[partition].ISR, int32(m.NodeID))
}

// readLastMetadata sets lastImage and lastVoters from the newest Raft state on the disks of the stopped nodes.
func (d *disaster) readLastMetadata() {
	var newest *raftdump.RecoverableState
	members := map[*world.Machine]uint64{}
	for _, m := range d.site.Machines {
		state, err := readRaftState(m)
		if err != nil {
			continue
		}
		members[m] = state.Member
		if newest == nil || state.Intact.Highest > newest.Intact.Highest {
			newest = state
		}
	}
	if newest == nil {
		d.failf("no node of a healthy cluster has left readable Raft state")
	}
	d.lastImage = newest.State.Image()
	d.updateLayout()
	d.lastVoters = slices.DeleteFunc(slices.Clone(d.site.Machines), func(m *world.Machine) bool {
		return !slices.Contains(newest.Conf.Voters, members[m])
	})
}

// updateLayout adds the replicas that a reassignment has created since the topics were listed.
func (d *disaster) updateLayout() {
	for _, listed := range d.layout {
		t := d.lastImage.TopicsByID[listed.ID]
		for number, p := range listed.Partitions {
			p.Replicas = slices.Concat(p.Replicas, t.Partitions[number].Replicas)
			listed.Partitions[number] = p
			if len(t.Partitions[number].Joining) > 0 {
				duringReassignment.report()
			}
		}
	}
}

// hasLost reports whether the damage of a node has hit a name with one of some prefixes. A prefix that ends with
// "+" is a whole name.
func (d *disaster) hasLost(m *world.Machine, prefixes ...string) bool {
	return slices.ContainsFunc(slices.Concat(prefixes, []string{"snapshot", "host", "disk"}), func(prefix string) bool {
		return strings.Contains("+"+d.damages[m]+"+", "+"+prefix)
	})
}

// isRollbackHidden reports whether the restored nodes are a majority of the voters, and no node with any newer Raft
// state starts with them. The manual says that they cannot notice that alone.
func (d *disaster) isRollbackHidden() bool {
	return d.isRestoredOrGone() &&
		isMajority(d.voters, func(m *world.Machine) bool { return d.damages[m] == "snapshot" })
}

// isRestoredOrGone reports whether no node has kept any of its newest Raft state.
func (d *disaster) isRestoredOrGone() bool {
	return !slices.ContainsFunc(d.site.Machines, func(m *world.Machine) bool { return !d.hasLost(m, "raft+") })
}

// isMajority reports whether a condition holds for most voters.
func isMajority(voters []*world.Machine, holds func(*world.Machine) bool) bool {
	return 2*len(slices.DeleteFunc(slices.Clone(voters), holds)) < len(voters)
}

// isLossHidden reports whether a partition may go back to a snapshot without any file showing it. That needs the loss
// of its newer replicas, and of every checkpoint after the snapshot; see "A volume was restored" in the manual.
func (d *disaster) isLossHidden(topic string, partition int32) bool {
	isRestored := false
	for _, m := range d.site.Machines {
		isReplica := slices.Contains(d.layout[topic].Partitions[partition].Replicas, int32(m.NodeID))
		isWitness := d.ending == "stop" && !d.wasDown[m] && !d.hasLost(m, "wal")
		isCurrent := isReplica && !d.hasLost(m, "wal", "topics") && !d.hasLeftISR(m, topic, partition)
		if isWitness || isCurrent {
			return d.isRollbackHidden()
		}
		isRestored = isRestored || (isReplica && d.damages[m] == "snapshot")
	}
	return isRestored
}

// acceptLosses tells the model what the plans have stated, and does what the manual asks for after such a loss.
func (d *disaster) acceptLosses() {
	switch {
	case d.isMetadataLossStated():
		d.repeatMetadataChanges()
	case d.isRollbackHidden():
		d.late.exists.note(undecided, false)
	case d.altered != nil:
		if r := d.site.Run("topic describe " + d.altered.name); !strings.Contains(r.Stdout, d.lateValue()) {
			d.failf("%s is lost, and no plan has said so:\n%s", lateSetting, r.Output())
		}
	}
	// The voters that have kept their Raft state may have lagged, and the manual says that they cannot notice that.
	mayLackHead := isMajority(d.lastVoters, func(m *world.Machine) bool { return d.hasLost(m, "raft+") })
	if d.isMetadataLossStated() || d.isRollbackHidden() || (mayLackHead && d.isBehindArchive) {
		d.site.mayTakeOverArchive = true
	}
	d.readCommits()
	d.locked(func() {
		for _, t := range slices.Concat(sorted(d.topics), d.outputs) {
			d.judgeLosses(t)
		}
	})
	for _, g := range sorted(d.groups) {
		d.doubtProgress(g)
	}
}

// judgeLosses applies the oracle to the partitions of a topic.
func (d *disaster) judgeLosses(t *topic) {
	id, isIdentified := d.findTopicID(t)
	before := t.until(d.damagedAt)
	d.excuseHiddenLoss(t, id, before)
	d.excuseResent(t)
	for partition := range int32(max(t.partitions.value, len(d.layout[t.name].Partitions))) {
		st, left := d.findStatement(t.name, partition), d.remains.of(id, partition)
		// No plan has given such a partition up, so the host that has returned must serve all of its records.
		hasReturned := !st.hasLoss() && d.isOnlyOnLostHosts(id, partition)
		if isIdentified && !d.hasChosenBranch && !hasReturned {
			left.isEndProven = d.isEndProven(t.name, partition)
			before.excuseBranches(st, left)
			d.require(fmt.Sprint(t.name, "-", partition), before.judgeStatement(st, left))
		} else {
			left = &partitionRemains{}
		}
		before.acceptStatement(st, left)
		d.acceptLossOfNewRecords(t, st)
		if len(st.Lost) > 0 {
			lossCounted.report()
		}
	}
	if !d.site.hasArchive && !d.hasReplica(t.name, 0, d.hasWAL) {
		t.goneBefore = 0 // the log start offset is lost with the checkpoint
	}
}

// excuseHiddenLoss allows the records to be missing that followed the snapshots, if nothing shows the rollback. The
// archive shows it for the records that it has. A transaction may be aborted even then if nothing shows its commit:
// its marker is in no copy, and its coordinator's log has no decision.
func (d *disaster) excuseHiddenLoss(t *topic, id [16]byte, before *history) {
	oldest := d.damagedAt
	for m, at := range d.snapshotAt {
		if d.damages[m] == "snapshot" && at.Before(oldest) {
			oldest = at
		}
	}
	// The markers of a transaction follow its acknowledgement.
	isLate := isAfter(oldest.Add(-time.Second))
	mayAbort := d.hasHiddenLoss(metadata.TransactionTopic)
	isUsed := false
	before.doubt(func(r *record) bool {
		c, isArchived := d.archived.of(id, r.partition).find(r)
		isDecided := d.commits[commitKey{c.producerID, c.producerEpoch}]
		isRequired := isArchived && (isDecided || !d.remains.of(id, r.partition).lacksMarker(r))
		if isRequired && isLate(r) && d.isArchiveUnseen(t.name, r.partition) {
			d.otherBranch.add(t, id, r)
			return true
		}
		isHidden := d.isLossHidden(t.name, r.partition) && !isRequired
		isExcused := isLate(r) && (isHidden || (mayAbort && r.isTransactional))
		isUsed = isUsed || (isExcused && r.outcome == committed)
		return isExcused
	})
	if isUsed {
		excusedRollback.report()
	}
}

// excuseResent allows a record to appear twice if a restored replica has led without knowing it, and has made the
// producer begin a new epoch. A newer replica that returns may have the first attempt.
func (d *disaster) excuseResent(t *topic) {
	for _, r := range t.records {
		isListed := int(r.partition) < len(d.layout[t.name].Partitions)
		if r.wasResent && r.sentAt.Before(d.damagedAt) && isListed && d.isLossHidden(t.name, r.partition) {
			r.mayRepeat = true
			excusedRepeat.report()
		}
	}
}

// acceptLossOfNewRecords handles the records that clients have written during the recovery. Only the choice of another
// history may discard them.
func (d *disaster) acceptLossOfNewRecords(t *topic, st statement) {
	t.doubt(func(r *record) bool {
		isNew := r.partition == st.Partition && r.placedAt.After(d.damagedAt) && r.sentAt.Before(d.appliedAt)
		return isNew && d.hasChosenBranch && (st.isLost(r.offset) || st.isUnknown(r.offset))
	})
}

// isOnlyOnLostHosts reports whether the operator has declared every replica of a partition lost.
func (d *disaster) isOnlyOnLostHosts(id [16]byte, partition int32) bool {
	t := d.lastImage.TopicsByID[id]
	if t == nil || int(partition) >= len(t.Partitions) {
		return false
	}
	return !slices.ContainsFunc(d.site.Machines, func(m *world.Machine) bool {
		return d.damages[m] != "host" && slices.Contains(t.Partitions[partition].Replicas, int32(m.NodeID))
	})
}

// findTopicID returns the ID of a topic that was listed or in the trash at the damage. It fails if the trash may have
// several topics of that name.
func (d *disaster) findTopicID(t *topic) (id [16]byte, ok bool) {
	if d.layout.Has(t.name) {
		return d.layout[t.name].ID, true
	}
	for _, hidden := range d.lastImage.HiddenTopics {
		if hidden.InTrash() && hidden.Hidden.Name == t.name {
			return hidden.ID, t.isInTrash && !t.isRecreated
		}
	}
	return id, false
}

// checkNewOffsets checks that no record which was sent after the damage has got an offset that a file showed as used.
func (d *disaster) checkNewOffsets() {
	for _, t := range d.liveTopics() {
		for _, r := range t.records {
			id := d.layout[t.name].ID
			switch used := d.remains.of(id, r.partition).usedEnd; {
			case !r.sentAt.After(d.damagedAt) || r.offset < 0:
			case d.archived.of(id, r.partition).hasRival(r) && !d.isArchiveUnseen(t.name, r.partition):
				d.failf("%s: %v reuses the offset of an archived record", t.name, r)
			case r.offset >= used:
			case d.isLossHidden(t.name, r.partition):
				excusedReuse.report()
			default:
				d.failf("%s: %v reuses an offset, although a file showed offset %d", t.name, r, used)
			}
		}
	}
}

func (d *disaster) doubtProgress(g *group) {
	state := metadata.OffsetsTopic
	if g.kind == "share" {
		state = metadata.ShareStateTopic
	}
	if d.mayHaveLost(state) || d.mayHaveLost(metadata.OffsetsTopic) {
		g.forgetAll()
		if d.has("clients:running") {
			g.setBack = nil // endCluster has reported the earlier ones
		}
	}
	// An application must write its lost output again. After a loss that no file shows, new records get the offsets of
	// lost ones. In all other cases the recovery itself must keep the group from skipping a record.
	hasLostOutput := g.output != nil && (d.mayHaveLost(g.output.name) || d.mayHaveLost(metadata.TransactionTopic))
	if !hasLostOutput && !d.hasHiddenLoss(g.topic.name) {
		return
	}
	if !g.topic.exists.is(true) {
		delete(d.groups, g.name)
		return
	}
	line := fmt.Sprintf("group reset-offsets %s --topic %s --to beginning --apply", g.name, g.topic.name)
	d.require(line, world.Retry(time.Minute, func() error {
		if r := d.site.Run(line); r.Code != exitNotFound {
			return r.Err()
		}
		return nil
	}))
	g.forgetAll()
}

// repeatMetadataChanges is the review after a loss of metadata; see docs/guide/recovery.md.
func (d *disaster) repeatMetadataChanges() {
	c := d.site
	run := func(format string, args ...any) {
		line := fmt.Sprintf(format, args...)
		d.require(line, c.Run(line).Err())
	}
	d.forgetDeletedTopics()
	listed := d.listTopics(c)
	for _, t := range sorted(d.topics) {
		if !listed.Has(t.name) {
			d.checkNothingSurvives(t)
			d.forgetTopic(t)
			continue
		}
		d.addLostPartitions(t, len(listed[t.name].Partitions))
		policy := map[bool]string{false: "delete", true: "compact"}[t.isCompacted]
		run("topic alter %s --set retention.ms=%d --set cleanup.policy=%s --yes", t.name,
			t.retentionSetting.value.Milliseconds(), policy)
	}
	d.forgetLostOutputs(listed.Has)
	maps.DeleteFunc(d.groups, func(_ string, g *group) bool { return g.output != nil && !listed.Has(g.output.name) })
	for _, g := range sorted(d.groups) {
		if !d.configureGroup(g) {
			d.failf("a healthy cluster rejects the settings of group %s", g.name)
		}
	}
	for _, u := range d.users {
		u.exists.note(undecided, !u.exists.value)
		u.mayRead.note(undecided, !u.mayRead.value)
	}
	run("config set cluster chronik.memory.bytes=0 min.insync.replicas=%d", min(2, len(c.Machines)))
	run("cluster resume-deletion --apply")
}

// forgetLostOutputs ends the checks of the output topics that a recovery has lost, of which no record may survive.
func (d *disaster) forgetLostOutputs(isListed func(topic string) bool) {
	var kept []*topic
	for _, t := range d.outputs {
		if isListed(t.name) {
			kept = append(kept, t)
		} else {
			d.checkNothingSurvives(t)
		}
	}
	d.locked(func() { d.outputs = kept })
}

// checkNothingSurvives checks a topic that a recovery has lost.
func (d *disaster) checkNothingSurvives(t *topic) {
	for _, r := range t.records {
		c, survives := d.remains.of(d.layout[t.name].ID, r.partition).find(r)
		if survives && r.outcome == committed && !d.hasChosenBranch && !d.isRollbackHidden() {
			d.failf("topic %s is lost, although %v survives in %s", t.name, r, c.place)
		}
	}
}

// addLostPartitions adds the last partitions of a topic again if no replica has kept the files that identify them, and
// the plan has said that such partitions are gone, or that the metadata from the time of their creation is lost.
func (d *disaster) addLostPartitions(t *topic, remaining int) {
	isStated := t == d.late || slices.ContainsFunc(d.stated, func(l planLoss) bool {
		return strings.Contains(strings.Join(l.Other, "\n"), "no remaining file identifies")
	})
	var loss planLoss
	before := d.layout[t.name].Partitions
	for number := int32(remaining); int(number) < len(before); number++ {
		if d.hasReplica(t.name, number, d.hasWAL) {
			return
		}
		loss.Partitions = append(loss.Partitions, statement{Topic: t.name, Partition: number, UnknownFrom: new(int64)})
	}
	if isStated && len(loss.Partitions) > 0 {
		d.stated = append(d.stated, loss)
		line := fmt.Sprintf("topic add-partitions %s --to %d", t.name, len(before))
		d.require(line, d.site.Run(line).Err())
	}
}

// forgetDeletedTopics ends the checks of the topics in the trash.
func (s *simulation) forgetDeletedTopics() {
	for _, t := range s.topics {
		if !t.exists.value {
			s.forgetTopic(t)
		}
	}
}
