package operation

import (
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/ident"
)

// The names of the operations of `topic restore`, with their arguments and results. A restore creates a hidden topic,
// whose replicas fill themselves. The client waits for that, runs CarryGroups, and then reveals the topic.
const (
	RestoreTopic  = "restore-topic"  // TopicRestore, RestorePlan; it joins an equal restore that has not finished
	CheckRoom     = "check-room"     // Needs, Room; every node responds for its own disk
	RestoreStatus = "restore-status" // Reveal, FillProgress; every node responds for its own replicas
	FinishRestore = "finish-restore" // Reveal, Revealed
	CancelRestore = "cancel-restore" // Topics, HiddenTopics
)

// TopicRestore says which topic to restore from an archive, and how.
type TopicRestore struct {
	Topic      string `json:"topic"`
	Name       string `json:"name"` // that the restored topic gets
	At         string `json:"at,omitempty"`
	From       string `json:"from,omitempty"` // "" is the cluster's own archive
	Replace    bool   `json:"replace,omitempty"`
	Groups     bool   `json:"groups,omitempty"`
	AcceptLoss int    `json:"accept_loss,omitempty"`
	ToDisks    bool   `json:"to_disks,omitempty"` // the history goes onto the disks, and tiering ends
}

// RestorePlan describes a TopicRestore.
type RestorePlan struct {
	ID       string `json:"topic_id,omitempty"` // of the hidden topic, once it exists
	Point    uint64 `json:"point"`
	Bytes    int64  `json:"bytes"` // of one replica
	Replicas int    `json:"replicas"`
	Needs
	Revealed
	Description []string      `json:"description"`
	Offsets     []GroupOffset `json:"offsets,omitempty"`     // only with TopicRestore.Groups
	Ends        []int64       `json:"end_offsets,omitempty"` // by partition; only with TopicRestore.ToDisks
	Carry       *Carry        `json:"carry,omitempty"`       // the arguments of CarryGroups, without the ID
}

// Needs is the size of the replicas that a restore places on each node.
type Needs struct {
	NodeBytes map[int32]int64 `json:"node_bytes,omitempty"`
}

// Room says whether a node has the disk space for its part of Needs.
type Room struct {
	Shortage string `json:"shortage,omitempty"` // empty if it has
}

// GroupOffset is the offset that a group had committed in a partition of the restored topic.
type GroupOffset struct {
	Group     string `json:"group"`
	Partition int32  `json:"partition"`
	Offset    int64  `json:"offset"`
	Metadata  string `json:"metadata,omitempty"`
	Share     bool   `json:"share,omitempty"` // Offset is the start offset of a share group
}

// FillProgress is one node's view of a hidden topic that is being restored.
type FillProgress struct {
	Ready      bool    `json:"ready"`             // the topic can be revealed
	Failure    string  `json:"failure,omitempty"` // why it never will be
	WaitingFor []int32 `json:"waiting_for"`       // the nodes that have not filled their replicas
	Done       int64   `json:"done"`              // bytes on this node
	Total      int64   `json:"total"`
}

// RestoreBeside returns the command that restores a point of a topic under another name.
func RestoreBeside[T string | uint64](topic string, at T) advice.Step {
	const suffix = ".restored"
	other := topic[:min(len(topic), ident.MaxTopicName-len(suffix))] + suffix
	return advice.Command("topic restore", topic).Flag("--as", other).Flag("--at", at)
}
