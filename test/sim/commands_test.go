package sim

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"chronik.dev/chronik/test/sim/world"
)

var commandActions = []action{
	{"create NEW-TOPIC 1|2|3 delete|delete|compact", 3, (*simulation).createTopic},
	{"recreate DELETED", 4, onTopic((*simulation).recreateTopic)},
	{"retention TOPIC 20s|168h", 5, onTopic((*simulation).alterRetention)},
	{"partitions TOPIC 3|4", 2, onTopic((*simulation).addPartitions)},
	{"delete-records TOPIC", 3, onTopic((*simulation).deleteRecords)},
	{"remove-record TOPIC", 0, onTopic((*simulation).removeRecord)},
	{"delete TOPIC trash|trash|trash|purge", 5, onTopic((*simulation).deleteTopic)},
	{"undelete DELETED", 12, onTopic((*simulation).undeleteTopic)},
	{"reset GROUP beginning|end", 4, onGroup((*simulation).resetGroup)},
	{"delete-group GROUP", 2, onGroup((*simulation).deleteGroup)},
	{"undelete-group GROUP", 3, onGroup((*simulation).undeleteGroup)},
	{"user alice|bob set|remove", 3, (*simulation).changeUser},
	{"acl alice|bob allow|remove", 4, (*simulation).changeACL},
	{"reassign TOPIC 2|3", 4, onTopic((*simulation).reassign)},
	{"cancel-reassignments", 1, (*simulation).cancelReassignments},
	{"controller NODE", 2, onMachine((*simulation).moveController)},
	{"add-node", 2, (*simulation).addNode},
	{"drain NODE", 2, onMachine((*simulation).drainNode)},
	{"end-drain", 4, (*simulation).endDrain},
	{"repair NODE", 3, onMachine((*simulation).repairNode)},
	{"recover NODE", 2, onMachine((*simulation).recoverFrom)},
	{"resume-deletion", 2, (*simulation).resumeDeletion},
	{"restore-as TOPIC NEW-TOPIC", 2, onTopic((*simulation).restoreAs)},
	{"restore-topic TOPIC", 2, onTopic((*simulation).restoreInPlace)},
	{"restore-topic DELETED", 3, onTopic((*simulation).restoreInPlace)},
	{"restore-cluster", 1, (*simulation).restoreCluster},
}

const password = "secret"

// addTopic adds a topic that does not exist yet to the model.
func (s *simulation) addTopic(name string, partitions int, isCompacted bool) *topic {
	t := &topic{name: name, home: s.sites[0]}
	t.history = history{records: map[int]*record{}, isCompacted: isCompacted, retention: defaultRetention}
	t.partitions.value = partitions
	t.retentionSetting.value = defaultRetention
	s.topics[name] = t
	return t
}

func (s *simulation) createTopic(a arguments) {
	t := s.topics[a[0]]
	if t == nil {
		t = s.addTopic(a[0], a.number(1), a[2] == "compact")
	} else if t.wasDeleted {
		skip("only recreate uses a name again")
		return
	}
	t.exists.note(s.change(t.home, "topic create %s --partitions %s --set cleanup.policy=%s", a[0], a[1], a[2]), true)
}

// recreateTopic gives the name of a deleted topic to a new one, which the same applications use.
func (s *simulation) recreateTopic(t *topic, _ arguments) {
	if !t.exists.is(false) {
		skip("the topic may exist")
		return
	}
	s.stopClients(t)
	s.settle() // no request for the old topic is on its way any more
	s.killAfter = 0
	if s.change(t.home, "topic create %s --partitions 2", t.name) == committed {
		*t = topic{name: t.name, home: t.home,
			history: history{records: map[int]*record{}, retention: defaultRetention}}
		t.isRecreated = true
		t.exists.value = true
		t.partitions.value = 2
		t.retentionSetting.value = defaultRetention
	}
	s.startClients()
}

func (s *simulation) alterRetention(t *topic, a arguments) {
	retention := a.duration(0)
	o := s.change(t.home, "topic alter %s --set retention.ms=%d --yes", t.name, retention.Milliseconds())
	t.retentionSetting.note(o, retention)
	t.setRetention(slices.Min(append([]time.Duration{t.retentionSetting.value}, t.retentionSetting.others...)))
}

func (s *simulation) addPartitions(t *topic, a arguments) {
	t.partitions.note(s.change(t.home, "topic add-partitions %s --to %s", t.name, a[0]), a.number(0))
}

// deleteRecords deletes the first half of partition 0.
func (s *simulation) deleteRecords(t *topic, _ arguments) {
	var before int64
	s.locked(func() {
		for _, r := range t.records {
			if r.partition == 0 {
				before = max(before, r.offset/2)
			}
		}
	})
	s.deleteBefore(t, before)
}

func (s *simulation) deleteBefore(t *topic, before int64) {
	o := s.change(t.home, "topic delete-records %s --partition 0 --before %d --yes", t.name, before)
	if o != discarded {
		t.deletedBefore = max(t.deletedBefore, before)
	}
	if o == committed {
		t.goneBefore = max(t.goneBefore, before)
	}
}

func (s *simulation) deleteTopic(t *topic, a arguments) {
	isPurge := a[0] == "purge"
	existed := t.exists.is(true)
	o := s.change(t.home, "topic delete %s --yes --purge=%t", t.name, isPurge)
	t.exists.note(o, false)
	t.wasDeleted = true
	// The source deletes the offsets with the topic, so a group that waits for them on the target keeps older ones.
	for _, g := range s.groupsOf(t) {
		if o != discarded && t.home == s.sites[0] && g.site != t.home {
			s.locked(func() { g.mayRepeat = true })
		}
	}
	t.isInTrash = (existed || t.isInTrash) && !isPurge && !t.home.wasFull
	if o == committed {
		s.stopClients(t)
	}
}

func (s *simulation) undeleteTopic(t *topic, _ arguments) {
	if t.isRecreated && !t.isInTrash {
		skip("the trash may have only an earlier topic of this name")
		return
	}
	r := s.runChange(t.home, "undelete topic "+t.name+" --apply")
	t.exists.note(outcomeOf(r), true)
	if strings.Contains(r.Stdout, "a removed node had a replica") {
		s.settle() // reassigns it
	}
	s.startClients()
}

// changeOffsets stops a group, and runs a command that may set it back.
func (s *simulation) changeOffsets(g *group, format string, args ...any) outcome {
	g.stop()
	o := s.change(g.site, format, args...)
	if o != discarded {
		g.forgetAll()
		g.rewoundAt = time.Time{}
	}
	g.mayRepeat = g.mayRepeat || o == undecided
	return o
}

func (s *simulation) resetGroup(g *group, a arguments) {
	o := s.changeOffsets(g, "group reset-offsets %s --topic %s --to %s --apply", g.name, g.topic.name, a[0])
	if a[0] == "end" && o != discarded {
		s.locked(func() { g.maySkipTo = s.serial })
	} else if o == committed && !g.mayRepeat {
		g.rewoundAt = time.Now()
	}
}

func (s *simulation) deleteGroup(g *group, _ arguments) {
	s.changeOffsets(g, "group delete %s --yes", g.name)
}

func (s *simulation) undeleteGroup(g *group, _ arguments) {
	s.changeOffsets(g, "undelete group %s --apply", g.name)
}

func (s *simulation) changeUser(a arguments) {
	flags := map[string]string{"set": "--mechanism SCRAM-SHA-256", "remove": "--yes"}[a[1]]
	s.users[a[0]].exists.note(s.change(s.sites[0], "user %s %s %s", a[1], a[0], flags), a[1] == "set")
}

func (s *simulation) changeACL(a arguments) {
	flags := map[string]string{"remove": "--yes"}[a[1]]
	s.users[a[0]].mayRead.note(s.change(s.sites[0], "acl %s %s read 'topic:*' %s", a[1], a[0], flags), a[1] == "allow")
}

func (s *simulation) reassign(t *topic, a arguments) {
	plan := s.newName("/plan") + ".json"
	line := fmt.Sprintf("partition reassign plan --topic %s --replicas %s --out %s", t.name, a[0], plan)
	if r := t.home.Run(line); r.Code == 0 && strings.Contains(r.Output(), plan) {
		s.change(t.home, "partition reassign apply %s", plan)
	}
}

func (s *simulation) cancelReassignments(arguments) {
	s.change(s.lastSite(), "partition reassign cancel")
}

func (s *simulation) moveController(m *world.Machine, _ arguments) {
	s.change(s.siteOf(m), "cluster transfer-leader %d", m.NodeID)
}

func (s *simulation) resumeDeletion(arguments) {
	s.change(s.lastSite(), "cluster resume-deletion --apply")
}
