package repair

import (
	"cmp"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/walinspect"
)

// findRollback sets d.rollback if the archive shows that the files of a single node have gone back in time. No log then
// has a proven end, so the plan leaves all of them to a refill.
func (d *Draft) findRollback() {
	if d.archive == nil || d.membership().Member {
		return
	}
	// The diagnosis and the count of a loss report a store that cannot be read.
	d.rollback, _ = walinspect.FindRollback(d.FS, d.Dir, d.DirID, d.membership(), d.archive)
	if d.rollback != nil {
		d.AddSummary("the files have gone back in time: the archive has later records of %s",
			humanize.Count(len(d.rollback.Logs), "partition"))
		d.RequireAcceptLoss("any records that followed the end of the archive are lost")
	}
}

// markRollbackOfMember does what a running member does when another node reveals its rollback, if the archive reveals
// one: the partitions without other replicas wait until an operator has accepted the loss of their ends.
func (d *Draft) markRollbackOfMember() error {
	m := d.membership()
	if d.archive == nil || !m.Member {
		return nil
	}
	resume := d.FS.PauseReads()
	rollback, _ := walinspect.FindRollback(d.FS, d.Dir, d.DirID, m, d.archive) // as in findRollback
	resume()
	if rollback == nil {
		return nil
	}
	marks, only := datadir.ReadRefills(d.FS, d.Dir), rollback.OnlyReplicas
	for id := range only {
		entry := marks[id]
		entry.Pending = cmp.Or(entry.Pending, &datadir.PendingRefill{})
		entry.Pending.IsEndUnknown = true
		marks[id] = entry
	}
	d.AddSummary("the files have gone back in time: the node blocks %s until a recovery of the cluster",
		humanize.Count(len(only), "partition"))
	return datadir.WriteRefills(d.FS, d.Dir, marks)
}

// hasOldMetadata reports whether raft/ has gone back in time together with the logs.
func (d *Draft) hasOldMetadata() bool { return d.rollback != nil && d.rollback.HasOldMetadata }

// unknownLossFrom returns the loss of whatever the log has had from an offset on.
func (l *refilledLog) unknownLossFrom(offset int64) finding.Loss {
	return finding.Loss{
		What: finding.Records, Topic: l.topic, TopicID: ident.Hex(l.ID.TopicID), Partition: l.ID.Partition,
		First: offset, Last: finding.LossUnknown, Count: finding.LossUnknown, Acknowledged: finding.AckUnknown,
	}
}
