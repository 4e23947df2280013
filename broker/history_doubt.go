package broker

import (
	"context"
	"slices"
	"time"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
)

// A recovery plan that has read the archive puts the histories into the metadata. After any other plan, only the
// take-over of the archive does. Until then, a partition whose history the metadata lacks must reset no consumer.

// historyCheckPause is the time between two attempts to compare recovered metadata with the archive.
const historyCheckPause = 5 * time.Second

// forgottenHistories has the partitions that have history in an archive which is newer than the metadata.
type forgottenHistories struct {
	head       string // of the metadata; a take-over changes it
	ids        map[ident.TopicPartition]bool
	isUnlisted bool // the store has no archive of this cluster, so only the marks on the disk count
}

// unreadHistories stands for an archive that has not been read. Only the marks on this node's disk count then.
var unreadHistories = &forgottenHistories{}

// mayLackHistory implements the function of history.Reader.SetDoubt.
func (b *Broker) mayLackHistory(id ident.TopicPartition) bool {
	state, found := b.Image().Archive, b.historyDoubt.Load()
	switch {
	case state.HasHistory(id):
		return false
	case b.archiver == nil, found == unreadHistories, found != nil && found.isUnlisted && found.head == state.Head:
		return b.deletions.HoldReason() != "" && b.replication.Marks.HadHistory(id)
	case found == nil:
		l := b.logs.OpenLog(id)
		hasDeleted := l != nil && l.LocalStart() > 0
		return b.deletions.HoldReason() != "" && (hasDeleted || b.replication.Marks.HadHistory(id))
	}
	return found.head == state.Head && found.ids[id]
}

// historyDoubtConditions reports the replicas whose older records wait for the take-over of the archive.
func (b *Broker) historyDoubtConditions() []condition.Condition {
	if b.historyDoubt.Load() == nil {
		return nil
	}
	var names []string
	for _, l := range b.logs.OpenLogs() {
		if b.mayLackHistory(node.ReplicaID(l)) {
			names = append(names, l.Name())
		}
	}
	if len(names) == 0 {
		return nil
	}
	slices.Sort(names)
	return []condition.Condition{condition.New(condition.HistoryUnreadable, b.env.NodeID, len(names),
		advice.Command("archive take-over").Because("when the store is readable"),
		"consumers of old records wait, because only the archive knows the history of %s", humanize.FirstFew(names, 3))}
}

// findForgottenHistories compares the metadata with the archive, if the node starts after a loss of metadata. Every
// such loss puts deletions on hold.
func (b *Broker) findForgottenHistories() {
	for b.archiver != nil && !b.life.IsRegistered() && b.life.Sleep(historyCheckPause/100) {
	}
	// A store that does not respond must not stop the consumers of a cluster that has never had history.
	endDoubt := func() { b.historyDoubt.CompareAndSwap(nil, unreadHistories) }
	defer endDoubt()
	defer time.AfterFunc(archiveCheckTimeout, endDoubt).Stop()
	for b.archiver != nil && b.deletions.HoldReason() != "" {
		if found, err := b.readForgottenHistories(b.life.Draining()); err == nil {
			b.historyDoubt.Store(found)
			return
		}
		if !b.life.Sleep(historyCheckPause) {
			return
		}
	}
}

func (b *Broker) readForgottenHistories(ctx context.Context) (*forgottenHistories, error) {
	found := &forgottenHistories{head: b.Image().Archive.Head, ids: map[ident.TopicPartition]bool{}}
	a, err := b.archiver.OpenForRepair(ctx)
	if a == nil {
		// A store without manifests may have lost them, or may not be mounted.
		found.isUnlisted = true
		return found, err
	}
	if a.Head().GetName() == found.head {
		return found, nil
	}
	for _, h := range a.Histories() {
		found.ids[h.ID] = h.State.GetStart() < h.State.GetEnd()
	}
	return found, nil
}
