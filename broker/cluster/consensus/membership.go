package consensus

import (
	"context"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// Reconfigure changes the membership of the quorum. It returns once the change is applied here and the joint
// configuration, if any, has been left; until then the quorum also needs a majority of its old voters. Changes are made
// one at a time. Add a new member as a learner, and promote it once it has caught up. The errors are those of Propose.
func (n *Node) Reconfigure(ctx context.Context, change *raftpb.ConfChangeV2) error {
	_, data, err := raftpb.MarshalConfChange(change)
	if err != nil {
		return fmt.Errorf("change the membership: %w", err)
	}
	_, err = n.propose(&proposal{ctx: ctx, data: data, change: change, done: make(chan proposalResult, 1)})
	return err
}

// canChangeMembership reports whether raft would accept a membership change now. While an earlier change may still be
// unapplied, raft silently replaces a new one with an empty entry.
func (n *Node) canChangeMembership() bool {
	last, _ := n.storage.LastIndex()
	// Any unapplied entry could be a membership change, including those that the worker has not stored yet.
	return len(n.proposed) == 0 && n.applied == max(last, n.lastAppended) && len(n.conf.GetVotersOutgoing()) == 0
}

// submitToRaft proposes commands, or one membership change.
func (n *Node) submitToRaft(batch []*proposal) error {
	if change := batch[0].change; change != nil {
		return n.rawNode.ProposeConfChange(change)
	}
	m := &raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(n.opts.MemberID)}
	for _, p := range batch {
		m.Entries = append(m.Entries, &raftpb.Entry{Data: p.data})
	}
	return n.rawNode.Step(m)
}

// isOnlyMember reports whether c contains this member and no other voter or learner.
func (n *Node) isOnlyMember(c *raftpb.ConfState) bool {
	return len(c.GetVoters()) == 1 && c.GetVoters()[0] == n.opts.MemberID &&
		len(c.GetVotersOutgoing())+len(c.GetLearners())+len(c.GetLearnersNext()) == 0
}

// Member is the leader's view of one member.
type Member struct {
	ID      uint64
	Match   uint64 // highest index that the member is known to have fsynced
	Learner bool
	Active  bool // the member has responded within the last election timeout
}

// activeMembers maps each member that has responded within the last election timeout to the ticks that are left of it.
// Raft's Progress.RecentActive cannot serve here: the quorum check clears it for all members, however responsive.
type activeMembers map[uint64]int

func (a activeMembers) observe(m *raftpb.Message) {
	if m.GetType() == raftpb.MsgHeartbeatResp || m.GetType() == raftpb.MsgAppResp {
		a[m.GetFrom()] = electionTicks
	}
}

func (a activeMembers) tick() {
	for member := range a {
		a[member]--
		if a[member] == 0 {
			delete(a, member)
		}
	}
}

// Members returns all members, in no particular order, or nil if this member is not the leader. A learner has caught up
// when its Match is close to the commit index.
func (n *Node) Members(ctx context.Context) (members []Member, err error) {
	err = n.runOnLoop(ctx, func() {
		if n.rawNode.BasicStatus().RaftState != raft.StateLeader {
			return
		}
		n.rawNode.WithProgress(func(id uint64, typ raft.ProgressType, p tracker.Progress) {
			members = append(members, Member{
				ID: id, Match: p.Match, Learner: typ == raft.ProgressTypeLearner,
				Active: n.active[id] > 0 || id == n.opts.MemberID,
			})
		})
	})
	return members, err
}

// TransferLeadership hands leadership to another voter, and returns once leadership has moved. That takes a few
// messages if the voter has caught up. Raft abandons a transfer after an election timeout, so this method retries until
// ctx is done.
func (n *Node) TransferLeadership(ctx context.Context, member uint64) error {
	for {
		// The channel is obtained before the status, so that a change between the two calls is not missed.
		change := n.LeaderChanged()
		st := n.Status()
		if st.Leader == member {
			return nil
		}
		if st.Leader != 0 && st.Leader != n.opts.MemberID {
			return &NotLeaderError{Leader: st.Leader}
		}
		// While there is no leader, an election is in progress, and the loop only waits for its outcome.
		if st.Leader != 0 {
			if !slices.Contains(st.ConfState.GetVoters(), member) {
				return fmt.Errorf("transfer leadership: %s is not a voter", n.describeMember(member))
			}
			if err := n.runOnLoop(ctx, func() { n.rawNode.TransferLeader(member) }); err != nil {
				return err
			}
		}
		select {
		case <-change:
		case <-time.After(10 * n.opts.Tick):
		case <-n.done:
			return n.stopReason()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// LeaderChanged returns a channel that is closed at the next change of leader or term. To miss no change, call it
// before Status.
func (n *Node) LeaderChanged() <-chan struct{} { return *n.leaderChanged.Load() }
