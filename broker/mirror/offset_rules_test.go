package mirror

import (
	"testing"
	"time"

	"chronik.dev/chronik/broker/coordinator"
	"chronik.dev/chronik/broker/coordinator/group"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/internal/ident"
)

// TestOffsetReturns checks the rules of a revert for every order of the three offsets.
func TestOffsetReturns(t *testing.T) {
	seen := map[standing]bool{}
	for n := range int64(2 * 4 * 4 * 4) {
		f := offsetFacts{isOwned: n >= 64, base: n%4 - 1, ours: n/4%4 - 1, theirs: n/16%4 - 1}
		seen[f.standing()] = true
		action := offsetReturns[f.standing()]
		changes := action.isCommitted && f.ours != f.theirs
		isSetBack := changes && f.ours < f.theirs
		for rule, holds := range map[string]bool{
			"an offset that the source owns stays": f.isOwned || f.theirs == noOffset || !changes,
			"only an offset is committed":          f.ours != noOffset || !action.isCommitted,
			"progress here returns":                !f.isOwned || f.ours <= f.theirs || (changes && action.isNeeded),
			"progress on the source is kept":       !isSetBack || f.theirs == f.base,
			"a rewind is stated":                   !isSetBack || action.remark != "",
			"an offset that does not return is named": !f.isOwned || f.ours == noOffset || action.isCommitted ||
				action.remark != "",
		} {
			if !holds {
				t.Errorf("the action %+v for %+v breaks the rule %q", action, f, rule)
			}
		}
	}
	if len(seen) != len(offsetReturns) {
		t.Errorf("only the standings %v occur", seen)
	}
}

func TestCommitsWithoutMembersAreActivity(t *testing.T) {
	v := &view{byName: map[string]*sourceTopic{"t": {partitions: make([]sourcePartition, 1)}}}
	var old *sourceGroup
	now := time.Now()
	for i, step := range []struct {
		after      time.Duration
		hasMembers bool
		offset     int64
		mayJoin    bool
	}{
		{0, true, 1, false},
		{time.Second, false, 2, true}, // the last commit of a member
		{time.Second, false, 3, false},
		{5 * time.Second, false, 3, false},
		{2 * time.Second, false, 3, true},
	} {
		now = now.Add(step.after)
		g := &sourceGroup{listedGroup: listedGroup{hasMembers: step.hasMembers}}
		g.update(old, groupOffsets{offsets: []group.SavedOffset{
			{PartitionName: ident.PartitionName{Topic: "t"}, Offset: group.Offset{Offset: step.offset}},
		}}, v, now)
		if obstacle := activityObstacle(g, coordinator.ToJoin, now); (obstacle == "") != step.mayJoin {
			t.Errorf("step %d: the obstacle is %q", i, obstacle)
		}
		old = g
	}
}

// This cluster owns an offset that a group has claimed. Without a claim, it owns only an offset that it holds, and only
// if the group or the topic was in use here before claims were recorded.
func TestFindOwner(t *testing.T) {
	id := ident.TopicPartition{Partition: 1}
	claimed := metadata.GroupClaims{Offsets: map[ident.TopicPartition]int64{id: 7}}
	other := metadata.GroupClaims{Offsets: map[ident.TopicPartition]int64{{Partition: 2}: 7}}
	for name, c := range map[string]struct {
		claims              metadata.GroupClaims
		ownsOffsets, isHeld bool
		isOwned             bool
		base                int64
	}{
		"a copied offset":              {metadata.GroupClaims{}, false, true, false, noOffset},
		"a claimed offset":             {claimed, false, true, true, 7},
		"a claim before its write":     {claimed, false, false, true, 7},
		"a claim of another partition": {other, false, true, false, noOffset},
		"an earlier group":             {metadata.GroupClaims{All: true}, false, true, true, noOffset},
		"an earlier group's gap":       {metadata.GroupClaims{All: true}, false, false, false, noOffset},
		"an earlier topic":             {metadata.GroupClaims{}, true, true, true, noOffset},
		"an earlier topic's gap":       {metadata.GroupClaims{}, true, false, false, noOffset},
	} {
		topic := &metadata.Topic{Mirror: &metadata.TopicMirror{OwnsOffsets: c.ownsOffsets}}
		if f := findOwner(c.claims, topic, id, c.isHeld); f.isOwned != c.isOwned || f.base != c.base {
			t.Errorf("%s: findOwner = %+v, want isOwned %v and base %d", name, f, c.isOwned, c.base)
		}
	}
}
