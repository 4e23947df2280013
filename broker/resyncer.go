package broker

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"chronik.dev/chronik/broker/cluster/replica"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/broker/storage/rebuild"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/ident"
)

const (
	// resyncInterval is how often the node looks for replicas to resync.
	resyncInterval = 500 * time.Millisecond
	// maxResyncBackoff limits the time between two attempts for one replica.
	maxResyncBackoff = time.Minute
)

// resyncer repairs the damaged replicas of this node from the other replicas. A replica passes these steps:
//
//  1. The node reports the damage in a new registration. That removes it from the ISR, and moves the leadership.
//  2. The log is stopped and becomes offline.
//  3. The resyncer copies from the leader what the files lack. resyncer_rebuild.go covers a damaged leader.
//  4. The log is opened again. It follows the leader and rejoins the ISR like any replica that was away.
type resyncer struct {
	*nodeEnv
	life        *lifecycle
	meta        *metaClient
	logs        *logTable
	storage     *localStorage
	registrar   *registrar
	replication *replication
	offline     *offlineLogs
	incidents   *incidentLog
}

// newResyncer creates the resyncer of a node.
func newResyncer(
	p *sharedParts, reg *registrar, repl *replication, offline *offlineLogs,
) *resyncer {
	return &resyncer{
		nodeEnv:     p.nodeEnv,
		life:        p.life,
		meta:        p.meta,
		logs:        p.logs,
		storage:     p.storage,
		incidents:   p.incidents,
		registrar:   reg,
		replication: repl,
		offline:     offline,
	}
}

// resyncTask is an offline replica of this node that is due for a resync, with its current metadata.
type resyncTask struct {
	id    ident.TopicPartition
	name  string
	topic *metadata.Topic
	*metadata.Partition
}

// resyncHistory is what the earlier attempts to resync a replica have found.
type resyncHistory struct {
	failures int
	// localFailures counts the failures for which the leader is not to blame. After a few, the local files are assumed
	// to be the cause, and the log is copied from scratch.
	localFailures int
	nextAttempt   time.Time

	leaderEpoch           int32             // of the last attempt
	gap                   *rebuild.GapError // what the last attempt to rebuild the log could not find
	searched              []int32           // the replicas that were searched for the gap
	reportedOfflineLeader bool              // an incident records that the leader is offline too
}

// resyncedReplica is a replica that was resynced and has yet to rejoin the ISR.
type resyncedReplica struct {
	resyncTask
	restoredLog
	cause      string // why it was offline
	log        *partition.Log
	sizeAtOpen int64
}

// run resyncs replicas, one at a time, until the node closes.
func (r *resyncer) run() {
	if r.replication.Manager() == nil {
		return
	}
	histories := map[ident.TopicPartition]*resyncHistory{}
	catchingUp := map[ident.TopicPartition]resyncedReplica{}
	for r.life.sleep(resyncInterval) {
		// A round may register the node again. That must not happen before it is ready, during a controlled shutdown,
		// or while it is fenced.
		if self := r.meta.Image().Brokers[r.nodeID]; !r.life.isServing() || self == nil || self.Fenced {
			continue
		}
		unreportedDamage := r.stopDamagedLogs()
		r.takeStoppedLogsOffline()
		tasks, unreportedOffline := r.pendingTasks()
		// The node leaves the ISRs before it changes any files, so that it cannot be elected with a partly resynced
		// log. The tasks are computed again in the next round.
		if unreportedDamage || unreportedOffline {
			r.registrar.reregister()
			// Stop the logs at once, because a leader soon adds a follower that keeps up back to the ISR.
			r.stopDamagedLogs()
			continue
		}
		resynced, err := r.resyncAndBringOnline(tasks, histories)
		if err != nil {
			return
		}
		for _, done := range resynced {
			catchingUp[done.id] = done
		}
		r.logRejoinedReplicas(catchingUp)
	}
}

// resyncAndBringOnline runs the tasks whose directories have the name that the task expects. The others wait for the
// reconciler to rename them.
func (r *resyncer) resyncAndBringOnline(
	tasks []resyncTask, histories map[ident.TopicPartition]*resyncHistory,
) ([]resyncedReplica, error) {
	r.offline.files.Lock()
	defer r.offline.files.Unlock()
	tasks = slices.DeleteFunc(tasks, func(task resyncTask) bool {
		name, known := r.offline.storedTopicName(task.id, r.logs.entry(task.id))
		return known && name != task.topic.Name
	})
	resynced := r.resyncAll(tasks, histories)
	return resynced, r.bringOnline(resynced)
}

// stopDamagedLogs stops the damaged logs whose ISR this node has left, because another replica then leads and has all
// committed records. It reports whether the node must register again to leave an ISR.
//
// A log whose ISR has no other live replica keeps serving what it can read. In this way replicas that are damaged in
// different places resync from each other, one after the other.
func (r *resyncer) stopDamagedLogs() (mustRegister bool) {
	damaged := r.logs.damagedLogs()
	image := r.meta.Image()
	for l, damage := range damaged {
		_, p := partitionByID(image, replicaID(l))
		switch {
		case p == nil || l.Err() != nil: // the log was deleted, or has already stopped
			r.logs.clearDamage(l)
		case !slices.Contains(p.ISR, r.nodeID) || r.isLossAccepted(l, p):
			l.TakeOffline(damage.err)
			r.logs.clearDamage(l)
		case r.hasOtherLiveISRMember(image, p):
			// The log keeps running until a registration has removed this node from the ISR.
			mustRegister = true
		default:
			r.blockCorruptLeader(l, image, p, damage.err)
			if !damage.reported {
				damage.reported = true
				r.incidents.report(partition.Incident{
					Class: "partition-damaged", Partition: l.Name(), Next: r.doctorCommand(),
					Message: fmt.Sprintf("partition %s is damaged, and no other replica is in sync; "+
						"it serves what is left until one is: %v", l.Name(), damage.err),
				})
			}
		}
	}
	return mustRegister
}

// isLossAccepted reports whether an operator has decided that a corrupt leader is resynced, with the loss of the
// records that no other replica has.
func (r *resyncer) isLossAccepted(l *partition.Log, p *metadata.Partition) bool {
	return r.replication.Manager().IsLossAccepted(replicaID(l), p.LeaderEpoch, replica.CorruptLeader)
}

// hasOtherLiveISRMember reports whether the ISR of a partition has a live node other than this one.
func (r *resyncer) hasOtherLiveISRMember(image *metadata.Image, p *metadata.Partition) bool {
	return slices.ContainsFunc(p.ISR, func(node int32) bool {
		registration := image.Brokers[node]
		return node != r.nodeID && registration != nil && !registration.Fenced
	})
}

// blockCorruptLeader shows in the cluster status that the last in-sync replica of a partition is corrupt.
func (r *resyncer) blockCorruptLeader(l *partition.Log, image *metadata.Image, p *metadata.Partition, damage error) {
	if p.Leader != r.nodeID {
		return
	}
	fenced := slices.DeleteFunc(slices.Clone(p.Replicas), func(node int32) bool {
		return image.Brokers[node] == nil || !image.Brokers[node].Fenced
	})
	r.replication.Manager().Block(replica.Blocked{
		ID: replicaID(l), LeaderEpoch: p.LeaderEpoch, Obstacle: replica.CorruptLeader, Absent: fenced,
		Reason: fmt.Sprintf("the last in-sync replica is corrupt (%v); an unknown number of records "+
			"in the corrupt batches is lost unless another replica has them", damage),
	})
}

// takeStoppedLogsOffline marks the replicated logs that have stopped as offline in the log table.
func (r *resyncer) takeStoppedLogsOffline() {
	logs := r.logs.openLogsByID()
	maps.DeleteFunc(logs, func(_ ident.TopicPartition, l *partition.Log) bool {
		return !l.Config().Replicated || !errors.Is(l.Err(), partition.ErrOffline)
	})
	if len(logs) == 0 || r.life.Err() != nil {
		return
	}
	// The checkpoint copies the records that only the WAL has of these logs to evidence/, where a resync finds them.
	if err := r.storage.checkpoint(); err != nil && !errors.Is(err, partition.ErrNoSpace) {
		r.life.fail(err)
		return
	}
	for id, l := range logs {
		if cause := l.Err(); errors.Is(cause, partition.ErrOffline) {
			r.logs.markOffline(id, l, cause, r.brokerEpoch)
		}
	}
}

// brokerEpoch returns the epoch of this node's newest registration, or 0 if it has none.
func (r *resyncer) brokerEpoch() int64 {
	if self := r.meta.Image().Brokers[r.nodeID]; self != nil {
		return self.Epoch
	}
	return 0
}

// pendingTasks lists the offline replicas whose partition has a leader. mustRegister means that the cluster may still
// count on an offline replica: until this node has registered after the stop, a leader can add it to the ISR for what
// it had fsynced before, and the resync may truncate that.
func (r *resyncer) pendingTasks() (tasks []resyncTask, mustRegister bool) {
	image := r.meta.Image()
	self := image.Brokers[r.nodeID]
	for id, entry := range r.logs.offlineEntries() {
		t, p := partitionByID(image, id)
		if p == nil {
			continue
		}
		task := resyncTask{id, logstate.DirName(t.Name, id.Partition), t, p}
		switch {
		case p.Leader == r.nodeID && len(p.Replicas) > 1: // see restoreAsLeader
			tasks = append(tasks, task)
		case slices.Contains(p.ISR, r.nodeID): // a registration helps only if another replica can take over
			mustRegister = mustRegister || r.hasOtherLiveISRMember(image, p)
		case self == nil || (entry.log != nil && self.Epoch <= entry.brokerEpoch):
			// The log went offline under the current broker epoch, so no registration has reported it yet.
			mustRegister = true
		case p.Leader >= 0 && p.Leader != r.nodeID && slices.Contains(p.Replicas, r.nodeID):
			tasks = append(tasks, task)
		}
	}
	return tasks, mustRegister
}

// resyncAll makes one attempt for each task whose backoff has expired, and returns the replicas that it has resynced.
func (r *resyncer) resyncAll(
	tasks []resyncTask, histories map[ident.TopicPartition]*resyncHistory,
) (resynced []resyncedReplica) {
	var due []ident.TopicPartition
	for _, task := range tasks {
		if h := histories[task.id]; h == nil {
			histories[task.id] = &resyncHistory{leaderEpoch: task.LeaderEpoch}
		} else if h.leaderEpoch != task.LeaderEpoch {
			h.leaderEpoch, h.nextAttempt = task.LeaderEpoch, time.Time{} // a new leader may be able to help at once
		}
		if !time.Now().Before(histories[task.id].nextAttempt) {
			due = append(due, task.id)
		}
	}
	if len(due) == 0 {
		return nil
	}
	manager := r.replication.Manager()
	summaries, describedAt := manager.CollectSummaries(r.life.Draining(), due), time.Now()
	for _, task := range tasks {
		h := histories[task.id]
		if describedAt.Before(h.nextAttempt) {
			continue
		}
		if time.Since(describedAt) > resyncInterval { // the summaries went stale during the previous tasks
			summaries[task.id] = manager.CollectSummaries(r.life.Draining(), []ident.TopicPartition{task.id})[task.id]
		}
		switch done, err := r.resyncReplica(task, h, summaries[task.id]); {
		case errors.Is(err, errResyncWaiting):
		case err != nil:
			// Waiting for another node or for an operator is not a failure, and causes no backoff.
			r.recordFailure(task, h, err)
		default:
			delete(histories, task.id)
			resynced = append(resynced, done)
		}
	}
	return resynced
}

// recordFailure schedules the next attempt with exponential backoff, and reports repeated failures to the operator.
func (r *resyncer) recordFailure(task resyncTask, h *resyncHistory, err error) {
	h.failures++
	// An unavailable leader is no evidence against the local files, so it does not count towards copying from scratch.
	if !errors.Is(err, replica.ErrResyncUnavailable) {
		h.localFailures++
	}
	h.nextAttempt = time.Now().Add(min(resyncInterval<<min(h.failures-1, 10), maxResyncBackoff))
	r.logger.Warn("a damaged partition is not repaired yet; retrying",
		"partition", task.name, "leader", task.Leader, "error", err)
	if h.failures >= 3 {
		r.replication.Manager().Block(replica.Blocked{
			ID: task.id, LeaderEpoch: task.LeaderEpoch, Obstacle: replica.Failing,
			Reason: fmt.Sprintf("its repair has failed %d times: %v", h.failures, err),
		})
	}
	if h.failures == 8 {
		r.incidents.report(partition.Incident{
			Class: "partition-stopped", Partition: task.name, Next: r.doctorCommand(),
			Message: fmt.Sprintf(
				"partition %s stays offline here; the resync from its leader, node %d, keeps failing: %v",
				task.name, task.Leader, err),
		})
	}
}

// resyncReplica restores the files of a replica and opens its log. others are the summaries of the other replicas.
func (r *resyncer) resyncReplica(task resyncTask, h *resyncHistory, others []replica.Summary) (resyncedReplica, error) {
	ctx, cancel := context.WithCancel(r.life.Draining())
	defer cancel()
	entry, _ := r.logs.offlineEntry(task.id)
	// The old log is closed before its files are replaced. It has already failed, so an error here does not stop the
	// resync.
	if entry.log != nil {
		if err := entry.log.Close(); err != nil {
			r.logger.Info("closing a damaged partition", "partition", task.name, "error", err)
		}
	}
	restored, err := r.restoreLog(ctx, task, h, others)
	if err != nil {
		return resyncedReplica{}, err
	}
	saveEvidence := func(name, file string, offset, length int64) (string, error) {
		return datadir.SaveEvidenceRange(r.fs, r.dir.Path(), name, file, offset, length)
	}
	l, err := r.storage.Checkpointer().Reopen(entry.log, restored.state, r.logConfig(task), saveEvidence)
	if err != nil {
		return resyncedReplica{}, err
	}
	return resyncedReplica{
		resyncTask: task, restoredLog: restored, cause: entry.reason, log: l, sizeAtOpen: l.Size(),
	}, nil
}

// bringOnline returns resynced replicas to service. An error means that the node has failed or is closing.
func (r *resyncer) bringOnline(resynced []resyncedReplica) error {
	// A checkpoint must list the replicas first: before they acknowledge anything, recovery has to know of them.
	unlisted := func(done resyncedReplica) bool {
		return !r.storage.Checkpointer().IsListedOnline(done.id.TopicID, done.id.Partition)
	}
	for slices.ContainsFunc(resynced, unlisted) {
		if err := r.storage.checkpoint(); err != nil && !errors.Is(err, partition.ErrNoSpace) {
			r.life.fail(err)
			return err
		}
		if !r.life.sleep(checkpointPollInterval) {
			return context.Canceled
		}
	}
	if len(resynced) == 0 {
		return nil
	}
	logs := map[ident.TopicPartition]*partition.Log{}
	for _, done := range resynced {
		logs[done.id] = done.log
	}
	// The logs are in the table before the reconciler is woken, because it assigns roles only to open logs.
	r.logs.markOpen(logs)
	for _, done := range resynced {
		r.offline.invalidateScan(done.id)
		r.replication.Manager().Unblock(done.id)
		r.reportResynced(done)
		r.reportLostOffsets(done)
	}
	r.meta.wakeReconciler()         // it gives the replicas their roles
	r.registrar.requestEpochCheck() // a leader that was resynced appends only in a new leader epoch
	return nil
}

// reportResynced records why a replica was offline, what was copied, and where the damaged files are.
func (r *resyncer) reportResynced(done resyncedReplica) {
	result, end := &done.result, done.state.End
	action := fmt.Sprintf("%d bytes were copied from node %d", result.Bytes, done.Leader)
	if result.Rebuilt {
		action = fmt.Sprintf("%d bytes were assembled from its replicas", result.Bytes)
	}
	for _, copied := range result.Copied {
		action += fmt.Sprintf(", offsets %d to %d", copied.First, copied.Last)
	}
	if result.FromScratch {
		action = fmt.Sprintf("all of it is copied from node %d", done.Leader)
	}
	incident := datadir.Incident{
		Class: datadir.Repaired, Topic: done.topic.Name, TopicID: fmt.Sprintf("%x", done.id.TopicID),
		Partition: done.id.Partition, FirstOffset: end, Reason: done.cause, Next: r.doctorCommand(),
		Message: fmt.Sprintf("partition %s was offline (%s) and is repaired: %s; it follows from offset %d on",
			done.name, done.cause, action, end),
	}
	if len(result.Quarantined) > 0 {
		incident.Evidence = result.Quarantined[0]
		incident.Message += "; the damaged files are in " + strings.Join(result.Quarantined, ", ")
		incident.Next = "ls -l " + advice.Quote(r.dir.Path(filepath.Dir(result.Quarantined[0])))
	}
	r.logger.Warn("a damaged partition is repaired", "partition", done.name, "leader", done.Leader, "cause", done.cause,
		"copied", result.Bytes, "afresh", result.FromScratch, "follows_from", end, "kept", result.Quarantined)
	r.incidents.append(incident)
}

// reportLostOffsets records the offsets whose loss an operator has accepted so that a replica could be resynced.
func (r *resyncer) reportLostOffsets(done resyncedReplica) {
	for _, lost := range done.result.Lost {
		what := fmt.Sprintf("offsets %d to %d, which no replica had", lost.First, lost.Last)
		r.incidents.reportAcceptedLoss(done.topic, done.id.Partition, lost, what)
	}
	for _, first := range done.result.Aborted {
		what := fmt.Sprintf("the transaction that began at offset %d, whose marker may have been lost", first)
		r.incidents.reportAcceptedLoss(done.topic, done.id.Partition, logstate.OffsetRange{First: first}, what)
	}
}

// logRejoinedReplicas logs the resynced replicas that are back in the ISR, and removes them from catchingUp.
func (r *resyncer) logRejoinedReplicas(catchingUp map[ident.TopicPartition]resyncedReplica) {
	image := r.meta.Image()
	for id, done := range catchingUp {
		if _, p := partitionByID(image, id); p == nil || done.log.Err() != nil {
			delete(catchingUp, id)
		} else if slices.Contains(p.ISR, r.nodeID) {
			delete(catchingUp, id)
			r.logger.Info("a repaired partition is in sync again", "partition", done.log.Name(),
				"copied", done.result.Bytes, "followed", max(0, done.log.Size()-done.sizeAtOpen))
		}
	}
}
