package operation

// CarryGroups (Carry, Carried) gives groups their positions in a hidden topic, so that they have them from the moment
// at which it is revealed. Every node responds for the groups that it coordinates. The operation can be repeated.
const CarryGroups = "carry-groups"

// Carry says where groups continue in a hidden topic. A group gets, in each partition, the first of these that exists:
//
//  1. its offset in Archived;
//  2. its position in the topic SourceID, if that had the name or the group reads the name;
//  3. the partition's start, if the group reads the name in another topic, whose offsets mean nothing here.
//
// A group reads the name if it has a position in the topic that has it now, or else in the one that had it last.
type Carry struct {
	ID   string `json:"id,omitempty"` // of the hidden topic; empty in the plan of a restore that has not begun
	Name string `json:"name"`         // that the topic is going to have
	// SourceID is the topic whose offsets name the same records as those of the hidden topic, if there is one.
	SourceID string        `json:"source_id,omitempty"`
	Archived []GroupOffset `json:"archived,omitempty"`
	// Starts and Ends are the bounds of the positions, by partition. A start is -1 if it is unknown. Ends is empty if
	// the hidden topic is the source itself.
	Starts []int64 `json:"starts"`
	Ends   []int64 `json:"ends,omitempty"`
}

// Carried is one node's part of a Carry.
type Carried struct {
	// Coordinated has those of the Partitions of __consumer_offsets whose groups the node has covered.
	Coordinated []int32        `json:"coordinated"`
	Partitions  int            `json:"partitions"`
	Groups      []CarriedGroup `json:"groups"`
	// Starts has the log start offsets of those partitions of the hidden topic that the node leads.
	Starts map[int32]int64 `json:"starts,omitempty"`
}

// CarriedGroup says where a group continues. If its partitions differ, From is the last of the origins that apply.
type CarriedGroup struct {
	Group string `json:"group"`
	From  Origin `json:"from"`
}

// Origin is where the position of a CarriedGroup comes from.
type Origin string

// The origins.
const (
	FromPosition Origin = "position"
	FromArchive  Origin = "archive"
	FromStart    Origin = "start"
)
