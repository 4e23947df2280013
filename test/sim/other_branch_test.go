package sim

import (
	"context"
	"slices"
	"time"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/test/sim/world"
)

// Nodes that have no sign of their rollback serve without a store that is down. The archive then has another branch
// than the cluster. The cluster must report that when the store returns, and must keep that branch.

// otherBranch has the archived records that a cluster may lack for that reason.
type otherBranch struct {
	point   uint64 // the newest whole point at the time of the damage
	inPoint remains
	records []branchRecord
}

type branchRecord struct {
	*record
	topic *topic
	id    [16]byte
}

func (b *otherBranch) add(t *topic, id [16]byte, r *record) {
	if r.outcome == committed && !r.isTransactional && !t.isCompacted && !t.allowedDeletions(nil)(r) {
		b.records = append(b.records, branchRecord{r, t, id})
	}
}

// isArchiveUnseen reports whether only the archive shows the rollback of a partition, and was down at the startup.
func (d *disaster) isArchiveUnseen(topic string, partition int32) bool {
	return d.has("store:start") && d.isLossHidden(topic, partition)
}

func (d *disaster) notePoint() {
	if a := d.openArchive(); a != nil && a.Summary().NewestWhole.Number > 0 && d.has("store:start") {
		d.otherBranch.point = a.Summary().NewestWhole.Number
		d.otherBranch.inPoint = d.readPoint(d.otherBranch.point)
	}
}

func (s *simulation) readPoint(number uint64) remains {
	all, ctx := remains{}, context.Background()
	point, err := s.openArchive().Snapshot(ctx, number)
	s.require("a point of the archive is gone", err)
	s.require("a point of the archive is damaged", point.Read(ctx, point.Ranges(), func(b archive.Block) error {
		all.addBatches(b.ID.TopicID, b.ID.Partition, b.Batches, world.ArchiveDir)
		return nil
	}))
	return all
}

// checkBranchIsReported drops the records that the cluster serves, or whose loss a plan has stated. If any is left,
// the status must have a problem once the store is back.
func (d *disaster) checkBranchIsReported() {
	served := map[*topic][]stored{}
	d.otherBranch.records = slices.DeleteFunc(d.otherBranch.records, func(r branchRecord) bool {
		if _, isRead := served[r.topic]; !isRead {
			served[r.topic], _ = tryRead(d.site, r.topic.name) // what it cannot read counts as missing
		}
		st := d.findStatement(r.topic.name, r.partition)
		return st.isLost(r.offset) || st.isUnknown(r.offset) ||
			slices.ContainsFunc(served[r.topic], func(other stored) bool { return other.serial == r.serial })
	})
	if len(d.otherBranch.records) == 0 {
		return
	}
	excusedArchived.report()
	time.Sleep(time.Until(d.damagedAt.Add(storeFaultTime + selfHealingTime)))
	if r := d.site.Run("cluster status"); r.Code == 0 {
		d.failf("the status is healthy, although only the archive has %v", d.otherBranch.records[0].record)
	}
}

// checkBranchIsKept checks that the archive still has those records, after the operator has followed the advice.
func (d *disaster) checkBranchIsKept() {
	b := &d.otherBranch
	if len(b.records) == 0 || b.point == 0 {
		return
	}
	kept := d.readPoint(b.point)
	for _, r := range b.records {
		_, had := b.inPoint.of(r.id, r.partition).find(r.record)
		if _, has := kept.of(r.id, r.partition).find(r.record); had && !has {
			d.failf("point %d of the archive has lost %v, which the cluster lacks too", b.point, r.record)
		}
	}
}
