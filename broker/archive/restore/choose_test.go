package restore

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/archivepb"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/internal/ident"
)

// addTopic creates a topic with the given ID.
func (s *source) addTopic(name string, id byte) {
	l := &sourceLog{id: ident.TopicPartition{TopicID: [16]byte{id}}, run: archive.NewRun()}
	s.logs[name] = l
	s.metadata.Topics = append(s.metadata.Topics,
		&metapb.Topic{Name: name, Id: l.id.TopicID[:], Partitions: []*metapb.Partition{{Replicas: []int32{1}}}})
}

// moveToTrash hides a topic, and returns its new name.
func (s *source) moveToTrash(name string) string {
	t := findTopic(s.metadata, name)
	t.Name = metadata.HiddenName(name, [16]byte(t.Id))
	t.Hidden = &metapb.Hidden{Name: name, Index: uint64(s.now.Unix()), TimeMs: s.now.UnixMilli()}
	s.logs[t.Name] = s.logs[name]
	return t.Name
}

func (s *source) purge(name string) {
	s.metadata.Topics = slices.DeleteFunc(s.metadata.Topics, func(t *metapb.Topic) bool { return t.Name == name })
}

// produceAt appends one batch with the timestamp of a second after the first point, as a restore does.
func (s *source) produceAt(second int, topic, values string) {
	defer func(now time.Time) { s.now = now }(s.now)
	s.now = firstPointTime.Add(time.Duration(second) * time.Second)
	s.produce(topic, noProducer, values)
}

// continueFrom makes the source a cluster that was restored to a point, and continues the archive.
func (s *source) continueFrom(point uint64) {
	ctx := s.t.Context()
	snapshot := must(must(archive.Open(ctx, s.store)).Snapshot(ctx, point))
	s.draft.Revive(snapshot)
	s.metadata, s.epoch = proto.CloneOf(snapshot.Metadata), s.epoch+epochJump
	for _, l := range s.logs {
		l.run, l.end = archive.NewRun(), snapshot.Positions[l.id].End
		l.uploaded, l.isContinued = l.end, l.end > 0
		l.epochs = slices.DeleteFunc(slices.Clone(l.epochs), func(e *archivepb.Epoch) bool { return e.Start >= l.end })
	}
}

// checkTopic restores one topic as a node does, and checks its records and a part of the description.
func (s *source) checkTopic(when, topic, want, described string) *Plan {
	s.t.Helper()
	plan, err := s.prepare(when, 0, topic)
	if err != nil {
		s.t.Fatalf("--at %q: %v", when, err)
	}
	n := newNode(s.t, plan, true)
	must(0, must(Load(s.t.Context(), s.store, plan.Source)).Fill(s.t.Context(), n.targets, FillOptions{}))
	n.check(s.t, topic, want)
	if text := strings.Join(plan.Describe(), "\n"); !strings.Contains(text, described) {
		s.t.Errorf("--at %q: the plan lacks %q:\n%s", when, described, text)
	}
	return plan
}

func TestTimeInAGapNeedsConsent(t *testing.T) {
	s := newSource(t, "busy", "quiet")
	s.produce("busy", noProducer, "a")
	s.produce("quiet", noProducer, "q")
	s.point()
	// The cluster is idle for 40 s, and then has no point for 20 s.
	s.draft.ConfirmNewest(firstPointTime.Add(40 * time.Second))
	s.now = firstPointTime.Add(time.Minute)
	s.produce("busy", noProducer, "b")
	s.point()
	s.now = s.now.Add(time.Hour)

	s.checkTopic("2026-03-01T12:00:39Z", "busy", "0:a", "39 s older than the requested time, and nothing was written")
	s.checkTopic("2026-03-01T12:00:45Z", "busy", "0:a", "lacks what was written after 2026-03-01T12:00:40.000Z")
	s.checkTopic("2026-03-01T12:00:59Z", "quiet", "0:q", "nothing was written")
	for _, topics := range [][]string{nil, {"busy"}} {
		_, err := s.prepare("2026-03-01T12:00:46Z", 0, topics...)
		checkError(t, err, "no point from 2026-03-01T12:00:40.000Z to the requested time; point 1 ")
		checkError(t, err, "use --at 1")
	}
	if plan := must(s.prepare("2026-03-01T12:00:46Z", AnyLoss)); !strings.Contains(plan.Describe()[1], "in a gap") {
		t.Errorf("a plan that is only shown says %q", plan.Describe())
	}

	// Only the running cluster knows that nothing has followed the newest point.
	request := Request{When: must(ParseWhen("2026-03-01T12:01:30Z")), Now: s.now}
	_, err := Prepare(t.Context(), s.store, request)
	checkError(t, err, "the archive ends at 2026-03-01T12:01:00.000Z")
	request.CurrentAt = s.now
	if must(Prepare(t.Context(), s.store, request)).Point != 2 {
		t.Error("the newest point was not chosen")
	}
}

func TestPartialPointOffersAnEarlierOne(t *testing.T) {
	s := newSource(t, "a", "b")
	s.produce("a", noProducer, "fine")
	s.point()
	for _, topic := range []string{"b", "a"} {
		s.logs[topic].isStalled = true
		s.produce(topic, noProducer, "late")
		s.point()
	}
	s.logs["a"].isStalled, s.logs["b"].isStalled = false, false
	s.produce("a", noProducer, "bad")
	s.point()
	_, err := s.prepare("3", 0)
	checkError(t, err, "before it with --at 1 ")
	_, err = s.prepare("3", 0, "a")
	checkError(t, err, "before it with --at 2 ")

	s.addTopic("new", 9)
	s.logs["new"].isStalled = true
	s.produce("new", noProducer, "late")
	s.point()
	_, err = s.prepare("5", 0, "new")
	checkError(t, err, "or choose an earlier point")
}

func TestTopicPlanNamesIncompleteInternalTopics(t *testing.T) {
	s := newSource(t, "a")
	s.logs[offsetsTopic].isStalled = true
	s.produce("a", noProducer, "x")
	s.commitOffset("app", "a", noProducer, 1)
	s.point()
	s.checkTopic("", "a", "0:x", "may lack records of __consumer_offsets, so the offsets of groups")
}

func TestDeletedTopicHasItsLastRecord(t *testing.T) {
	s := newSource(t, "a", "b")
	s.produce("a", noProducer, "first")
	s.produce("b", noProducer, "first")
	s.commitOffset("app", "a", noProducer, 1)
	s.point()
	s.produce("a", noProducer, "last")
	hidden := s.moveToTrash("a")
	s.commitOffset("app", "a", noProducer, -1)
	s.purge("b")
	s.point()
	// A later topic of the name leaves the trash before the earlier one.
	s.addTopic("a", 9)
	s.produce("a", noProducer, "other")
	s.point()
	s.purge("a")
	s.point()
	s.purge(hidden)
	s.point()

	s.checkTopic("", "a", "0:other", "was purged before the next point")
	s.checkTopic("", "b", "0:first", "was purged before the next point")
	for _, when := range []string{"2", "4", "2026-03-01T12:00:01.5Z"} {
		plan := s.checkTopic(when, "a", "0:first 1:last", "topic a was deleted at 2026-03-01T12:00:01.000Z")
		if got := formatCommitted(t, plan); got != "app/a=1" {
			t.Errorf("group offsets: %s", got)
		}
	}
	if plan := must(s.prepare("2", 0)); !slices.Equal(plan.Trash, []string{"a"}) || len(plan.Topics) != 2 {
		t.Errorf("the plan for the cluster says %q", plan.Describe())
	}

	s.addTopic("c", 10)
	s.point()
	s.produce("c", noProducer, "last")
	hidden = s.moveToTrash("c")
	s.point()
	s.purge(hidden)
	s.point()
	s.checkTopic("", "c", "0:last", "was deleted at")
}

func TestOffsetAddressesItsIncarnation(t *testing.T) {
	s := newSource(t, "a")
	s.produceAt(0, "a", "0")
	s.point()
	s.produceAt(1, "a", "1 2 bad bad")
	s.point()
	// The topic is replaced by its restore to offset 4, and gets one more record before the next point.
	s.moveToTrash("a")
	s.addTopic("a", 9)
	s.produceAt(0, "a", "0")
	s.produceAt(1, "a", "1 2 bad")
	s.produce("a", noProducer, "new")
	s.point()
	s.produce("a", noProducer, "newer newest")
	s.point()

	s.checkTopic("a:0:3", "a", "0:0 1:1 2:2", "a restore has copied offset 3 from the earlier topic a")
	s.checkTopic("a:0:6", "a", "0:0 1:1 2:2 3:bad 4:new 5:newer", "ends before offset 6")
	_, err := s.prepare("a:0:4", 0, "a")
	checkError(t, err, "had offset 4 at its first point")
	s.checkTopic("a:0:4@2", "a", "0:0 1:1 2:2 3:bad", "ends before offset 4")

	s.moveToTrash("a")
	s.addTopic("a", 10)
	s.point()
	_, err = s.prepare("a:0:5", 0, "a")
	checkError(t, err, "use --at a:0:5@4")
	_, err = s.prepare("a:0:5@6", 0, "a")
	checkError(t, err, "none has the number 6")
}

func TestOffsetAddressesItsBranch(t *testing.T) {
	s := newSource(t, "a")
	for _, values := range []string{"0", "1 2", "3 4"} {
		s.produce("a", noProducer, values)
		s.point()
	}
	s.continueFrom(1)
	s.point()
	s.produce("a", noProducer, "x y")
	s.point()
	s.checkTopic("a:0:2", "a", "0:0 1:x", "for the record in the branch that ends at point 3, use --at a:0:2@3")
	s.checkTopic("a:0:2@3", "a", "0:0 1:1", "ends before offset 2")
	_, err := s.prepare("a:0:4", 0, "a")
	checkError(t, err, "use --at a:0:4@3")

	// A second restore returns to the first branch, and gets two records before its first point.
	s.continueFrom(2)
	s.logs["a"].epochs = []*archivepb.Epoch{{Epoch: 3}}
	s.produce("a", noProducer, "p q")
	s.point()
	s.checkTopic("a:0:2", "a", "0:0 1:1", "ends before offset 2")
	s.checkTopic("a:0:3", "a", "0:0 1:1 2:2", "ends before offset 3")
	_, err = s.prepare("a:0:4", 0, "a")
	checkError(t, err, "between the restore of point 2 and the next point")

	var forks []string
	for _, f := range must(archive.Open(t.Context(), s.store)).Forks() {
		forks = append(forks, fmt.Sprint(f.Restored, ">", f.First))
	}
	if got := strings.Join(forks, " "); got != "1>4 2>6" {
		t.Errorf("the forks are %s", got)
	}
}

func TestTopicThatLivedBetweenTwoPoints(t *testing.T) {
	s := newSource(t, "a")
	s.produce("a", noProducer, "earlier")
	s.point()
	s.purge("a")
	s.addTopic("a", 9)
	s.produce("a", noProducer, "later")
	s.moveToTrash("a")
	s.point()
	s.checkTopic("", "a", "0:later", "was deleted at")
}
