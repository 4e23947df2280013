package operation

import (
	"fmt"
	"time"
)

// The names of the operations on the trash and on saved offsets, with their arguments and results.
const (
	// PreviewDeletion (Deletion, DeletionPreview) is the only operation that may need a permission on its topics
	// instead of ALTER on the cluster. It changes nothing, and every node responds for its own disk, settings and
	// leaderships.
	PreviewDeletion = "preview-deletion"
	ListDeleted     = "list-deleted"   // Listing, Deleted; every node responds for what it leads
	UndeleteTopic   = "undelete-topic" // Reveal, Revealed
	UndeleteGroup   = "undelete-group" // GroupSelection, SavedOffsets; for the group's coordinator
	PurgeTopic      = "purge-topic"    // Topics, HiddenTopics
)

// Topics names topics.
type Topics struct {
	Names []string `json:"topics"`
}

// Action is a way in which a command removes data.
type Action string

// The actions.
const (
	Delete     Action = ""            // delete topics
	Replace    Action = "replace"     // give their names to other topics
	Purge      Action = "purge"       // delete them permanently, with the hidden topics of the same names
	Trim       Action = "trim"        // remove some of their records
	RemoveNode Action = "remove-node" // unregister a node, which has replicas of hidden topics
)

// Deletion describes an operation that is about to remove data.
type Deletion struct {
	Topics
	Action Action `json:"action,omitempty"`
	Node   int32  `json:"node,omitempty"` // for RemoveNode
}

// DeletionPreview says what remains of each topic that a Deletion affects. The key is the name of a visible topic, or
// the name of the directories of a hidden one.
type DeletionPreview map[string]Remains

// Remains says what remains of a topic after a Deletion, and where.
type Remains struct {
	KeepMS int64  `json:"keep_ms"`          // how long the trash keeps the topic
	Reason string `json:"reason,omitempty"` // why the trash does not keep it although it might be expected to
	// Displaces is the number of older topics that the trash purges to stay within its limit of partitions.
	Displaces int          `json:"displaces,omitempty"`
	Hidden    *HiddenTopic `json:"hidden,omitempty"` // nil for a visible topic
	// Replicas is, after RemoveNode, the lowest number of replicas that one of its partitions has left.
	Replicas int       `json:"replicas,omitempty"`
	Archive  *Archived `json:"archive,omitempty"` // nil if the node has no archive
	// NoArchive means that the node has no archive.
	NoArchive bool   `json:"no_archive,omitempty"`
	Mirror    string `json:"mirror,omitempty"` // what the link of a mirror does afterwards
}

// NotReplaceable returns why a topic is not replaced, given the Reason of its Remains.
func NotReplaceable(topic, reason string) string {
	return fmt.Sprintf("the present topic %s would be lost, because %s; remove that cause, or keep both topics with "+
		"--as, or delete the present one first", topic, reason)
}

// Archived says what the newest point of the archive has of a topic.
type Archived struct {
	Excluded       bool   `json:"excluded,omitempty"` // chronik.archive.enable is false
	WhyCopyUnknown string `json:"doubt,omitempty"`    // why the other fields cannot be relied on
	WindowMS       int64  `json:"window_ms"`
	Partitions     int    `json:"partitions"`
	// Led is the number of partitions that the responding node leads, and Lacks how many of their offsets the point
	// does not have.
	Led   int   `json:"led"`
	Lacks int64 `json:"lacks"`
	// Only is how many offsets of those partitions are in the archive alone.
	Only int64 `json:"only,omitempty"`
	// Undeletable means that the topic can get deleted records back.
	Undeletable bool `json:"undeletable,omitempty"`
}

// HiddenTopic is a topic that is in the trash or is being restored.
type HiddenTopic struct {
	Name       string    `json:"name"`
	ID         string    `json:"id"` // as Kafka's tools print it
	Restoring  bool      `json:"restoring,omitempty"`
	Hidden     time.Time `json:"hidden"`
	LeftMS     int64     `json:"left_ms"` // running time until the trash deletes it
	Partitions int       `json:"partitions"`
	Leaderless int       `json:"leaderless,omitempty"` // partitions without a leader
	// Stranded counts the partitions with a replica on a node that has been removed.
	Stranded int `json:"stranded,omitempty"`

	// The remaining fields describe the partitions that the responding node leads.
	Led              int   `json:"led"`
	Bytes            int64 `json:"bytes"`
	OpenTransactions int   `json:"open_transactions"` // partitions that wait for a marker
}

// HiddenTopics lists hidden topics, in the order in which they were hidden.
type HiddenTopics struct {
	Topics []HiddenTopic `json:"topics"`
}

// Listing says what ListDeleted returns besides the hidden topics.
type Listing struct {
	Groups bool `json:"groups,omitempty"`
}

// Deleted is what one node knows about the deletions that can be undone.
type Deleted struct {
	HiddenTopics
	Groups []SavedOffsets `json:"groups"` // without their Offsets
}

// Reveal selects a hidden topic and the name under which it becomes visible.
type Reveal struct {
	ID      string `json:"id"`
	Name    string `json:"name"`
	Replace bool   `json:"replace,omitempty"` // move the topic that has the name to the trash
	// Original is the name under which the records were written, if that is another one. Its ACLs limit the readers.
	Original string `json:"original,omitempty"`
}

// Revealed is the result of a Reveal.
type Revealed struct {
	ReplacedID string `json:"replaced_id,omitempty"` // the topic that goes to the trash
	// AddedACLs describes the ACLs that keep the topic from gaining readers under another name.
	AddedACLs []string `json:"added_acls,omitempty"`
}

// GroupSelection selects saved offsets of a group.
type GroupSelection struct {
	Group string `json:"group"`
	ID    int64  `json:"id,omitempty"`    // 0 selects the newest
	Topic string `json:"topic,omitempty"` // empty selects all topics
}

// SavedOffsets are offsets that a coordinator saved before they were deleted or overwritten.
type SavedOffsets struct {
	Group      string        `json:"group"`
	ID         int64         `json:"id"`
	Reason     string        `json:"reason"`
	Saved      time.Time     `json:"saved"`
	Expires    time.Time     `json:"expires"`
	Partitions int           `json:"partitions"`
	Offsets    []SavedOffset `json:"offsets,omitempty"`
}

// SavedOffset is the saved offset of one partition.
type SavedOffset struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Offset    int64  `json:"offset"`
	Current   *int64 `json:"current"`           // nil if the group has no offset
	Skipped   bool   `json:"skipped,omitempty"` // its topic has been deleted, so the offset does not come back
	// Replaced means that another topic has the name now, in which the group has no offset either.
	Replaced bool `json:"replaced,omitempty"`
}
