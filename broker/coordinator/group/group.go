// Package group implements Kafka's two rebalance protocols as pure state machines, and the record formats of
// __consumer_offsets. Group is the classic protocol (KIP-62, KIP-345, KIP-394, KIP-814), and ConsumerGroup is the
// consumer protocol (KIP-848). All times are Unix milliseconds.
//
// The methods of Group take a request and the current time, and return Effects: replies to waiting requests, and
// metadata to persist. A Group has no goroutines, clock or I/O, so its behaviour can be tested with transcripts
// (testdata/transcripts). Its transitions and error codes are those of Apache Kafka 4.3's coordinator. Protocol types,
// protocol names, member metadata and assignments are opaque to it, so Kafka Connect, schema registries and others can
// form groups too.
//
// Every request with a Token gets exactly one reply. A generation has one leader, and generations never decrease.
// Assignments are sent only after Persisted has confirmed them. An expired deadline has no effect until Tick is called.
package group

import "chronik.dev/chronik/internal/invariants"

// State is the state of a group.
type State int8

// The states. A new group is Empty; Dead is final.
const (
	Empty State = iota
	PreparingRebalance
	CompletingRebalance
	Stable
	Dead
)

func (s State) String() string {
	return [...]string{"Empty", "PreparingRebalance", "CompletingRebalance", "Stable", "Dead"}[s]
}

// Settings holds the node's settings for classic groups.
type Settings struct {
	InitialRebalanceDelay int64 // group.initial.rebalance.delay.ms
	MaxSize               int   // group.max.size
}

// newMemberTimeout is how long a new member may wait for its first generation. Its client cannot send heartbeats during
// that wait, and a dead client must not block the group forever. The value is Kafka's.
const newMemberTimeout = 5 * 60 * 1000

// Group is a group that uses the classic protocol. Create one with New.
type Group struct {
	id       string
	settings Settings
	state    State

	generation   int32
	protocolType string // empty for a group that only stores offsets
	protocol     string // of the current generation, if any
	leader       string // a member ID; empty if and only if there are no members
	members      []*member
	static       map[string]string // maps instance IDs to member IDs
	pending      map[string]int64  // deadlines of the unused IDs issued with MEMBER_ID_REQUIRED
	unsynced     map[string]bool   // members of this generation that have not sent SyncGroup
	stateSince   int64             // time of the last transition; -1 if an old record lacks it

	joinDeadline     int64 // end of PreparingRebalance, or 0
	initialRebalance bool  // the group was empty, so the rebalance waits for more members
	initialRemaining int64 // how much longer the initial rebalance may be extended
	initialDelay     int64 // the length of the current delay
	newMemberAdded   bool  // a member has joined during the current delay
	syncDeadline     int64 // when unsynced members are removed, or 0

	topics      map[string]bool // the topics that the current generation subscribes to, if known
	topicsKnown bool
	// keepsAssignment is set for FinishDowngrade if every member of the consumer group had reached its target.
	keepsAssignment bool

	offsets       offsets
	pendingWrites map[uint64]pendingWrite // by ticket: requested in Effects.Persist, not yet Persisted
	lastTicket    uint64
	effects       Effects
}

// New returns an empty group.
func New(id string, now int64, s Settings) *Group {
	return &Group{id: id, settings: s, stateSince: now, static: map[string]string{}, pending: map[string]int64{},
		unsynced: map[string]bool{}, pendingWrites: map[uint64]pendingWrite{}}
}

// Token identifies a request that waits for its reply. 0 means no request.
type Token uint64

// Effects lists what the caller must do after a step, in any order. The caller owns the slices.
type Effects struct {
	Joined  []JoinReply
	Synced  []SyncReply
	Persist []Persist

	// These two are only for the log and the metrics.
	Rebalances []Rebalance
	Evicted    []Cause // members that timed out while a rebalance was waiting for them
}

// JoinReply is the reply to the JoinGroup request with this Token.
type JoinReply struct {
	Token  Token
	Result JoinResult
}

// SyncReply is the reply to the SyncGroup request with this Token.
type SyncReply struct {
	Token  Token
	Result SyncResult
}

// Persist asks the caller to write the group's metadata, and to report the result to Persisted with the Ticket.
type Persist struct {
	Ticket   uint64
	Metadata Metadata
}

// takeEffects returns and clears the effects of the current step.
func (g *Group) takeEffects() Effects {
	e := g.effects
	g.effects = Effects{}
	g.shrink()
	invariants.Check(g.checkInvariants)
	return e
}

// ID returns the group's name.
func (g *Group) ID() string { return g.id }

// State returns the group's state.
func (g *Group) State() State { return g.state }

// Generation returns the generation of the last completed rebalance, 0 before the first.
func (g *Group) Generation() int32 { return g.generation }

// ProtocolType returns the protocol type of the members, or "" for a group that only stores offsets.
func (g *Group) ProtocolType() string { return g.protocolType }

// SetSettings replaces the group's settings.
func (g *Group) SetSettings(s Settings) { g.settings = s }

// MarkDead makes the group Dead and fails every waiting request with code.
func (g *Group) MarkDead(code Code) Effects {
	g.state = Dead
	g.joinDeadline, g.syncDeadline = 0, 0
	for _, m := range g.members {
		g.replyToJoin(m, JoinResult{Code: code, Generation: -1, MemberID: m.id})
		g.replyToSync(m, SyncResult{Code: code})
		m.sessionDeadline = 0
	}
	clear(g.pending)
	return g.takeEffects()
}

// Revive undoes MarkDead for an empty group whose tombstone could not be written.
func (g *Group) Revive(now int64) {
	if g.state == Dead && len(g.members) == 0 {
		g.transitionTo(now, Empty)
	}
}

func (g *Group) transitionTo(now int64, s State) {
	g.state = s
	g.stateSince = now
}

// NextDeadline returns the earliest time at which Tick has work to do. ok is false if there is no deadline.
func (g *Group) NextDeadline() (at int64, ok bool) {
	consider := func(t int64) {
		if t != 0 && (!ok || t < at) {
			at, ok = t, true
		}
	}
	consider(g.joinDeadline)
	consider(g.syncDeadline)
	for _, m := range g.members {
		consider(m.sessionDeadline)
	}
	for _, t := range g.pending {
		consider(t)
	}
	return at, ok
}
