package node

import (
	"maps"
	"sync"

	"chronik.dev/chronik/broker/metadata"
)

// appliedDeletions remembers the topic deletions that the state machine has applied, until the reconciler has acted on
// them. The metadata drops a deletion once the topic's replicas have reported it. A node that lost its replica to a
// reassignment while it was down is not one of them, so the deletion may be gone from the first image that its
// reconciler sees.
type appliedDeletions struct {
	mu      sync.Mutex
	byTopic map[[16]byte]*metadata.DeletedTopic // each as it first appeared
}

// observe runs a change of the state, and records the deletions that the change adds.
func (a *appliedDeletions) observe(state *metadata.State, change func()) {
	// The lock covers the change, so that a deletion is recorded for any goroutine that has seen the new image.
	a.mu.Lock()
	defer a.mu.Unlock()
	before := state.Image()
	change()
	after := state.Image()
	// One command adds a deletion only by removing a topic. A snapshot may change anything.
	if after.Index == before.Index+1 && len(after.TopicsByID) >= len(before.TopicsByID) {
		return
	}
	for id, d := range after.Deleted {
		if before.Deleted[id] == nil {
			a.byTopic[id] = d
		}
	}
}

// upTo returns the recorded deletions that an image includes.
func (a *appliedDeletions) upTo(image *metadata.Image) map[[16]byte]*metadata.DeletedTopic {
	a.mu.Lock()
	defer a.mu.Unlock()
	included := maps.Clone(a.byTopic)
	maps.DeleteFunc(included, func(_ [16]byte, d *metadata.DeletedTopic) bool { return d.Index > image.Index })
	return included
}

// discard removes the record of a deletion.
func (a *appliedDeletions) discard(topicID [16]byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.byTopic, topicID)
}

// DeletionsUpTo returns the deletions that this node had applied when image was current, and has not discarded.
func (m *MetaClient) DeletionsUpTo(image *metadata.Image) map[[16]byte]*metadata.DeletedTopic {
	return m.State.deletions.upTo(image)
}

// DiscardDeletion forgets the deletion of a topic whose replicas on this node are gone.
func (m *MetaClient) DiscardDeletion(topicID [16]byte) { m.State.deletions.discard(topicID) }
