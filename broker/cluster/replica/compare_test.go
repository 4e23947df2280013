package replica

import (
	"cmp"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/inventory"
	"chronik.dev/chronik/broker/storage/logstate"
)

// logOf describes a log that starts at offset 0. Pairs of numbers give each epoch and the offset at which it ends.
func logOf(node int32, epochsAndEnds ...int64) Summary {
	s := Summary{Node: node}
	for i := 0; i < len(epochsAndEnds); i += 2 {
		s.Epochs = append(s.Epochs, logstate.EpochEntry{Epoch: int32(epochsAndEnds[i]), Start: s.End})
		s.End = epochsAndEnds[i+1]
	}
	s.Expected = s.End
	return s
}

func (s Summary) with(change func(*Summary)) Summary { change(&s); return s }

func committedTo(offset int64) func(*Summary) { return func(s *Summary) { s.HighWatermark = offset } }
func startsAt(offset int64) func(*Summary)    { return func(s *Summary) { s.Start = offset } }
func current(s *Summary)                      { s.State = Current }
func withoutWAL(s *Summary)                   { offline(s); s.State = OfflineEndUnknown }

func offline(s *Summary) {
	s.State = Offline
	s.Corrupt = true
	s.Report = ReportedCorruption
}

type comparisonCase struct {
	name    string
	isr     []int32
	own     Summary // the log of node 1, which is elected in epoch 9
	others  []Summary
	unclean int32
	waited  time.Duration
	accept  Obstacle
	want    string
	by      inventory.Source // checked unless it is empty
	promise *inventory.Promise
	adjust  func(*Survey) // may be nil
}

func (c comparisonCase) run(t *testing.T) {
	a := Assignment{Leader: 1, LeaderEpoch: 9, Replicas: []int32{1, 2, 3}, ISR: c.isr, UncleanEpoch: c.unclean}
	s := Survey{
		Own: c.own, Others: c.others, Absent: []int32{2, 3}, Waited: c.waited, Grace: absentReplicaGrace,
		Accepted: func(o Obstacle) bool { return o == c.accept }, Promise: c.promise,
	}
	for _, o := range c.others {
		s.Absent = withoutNode(s.Absent, o.Node)
	}
	if c.adjust != nil {
		c.adjust(&s)
	}
	d := Decide(a, s)
	got := map[Action]string{
		Wait: "wait " + string(d.Obstacle), Lead: fmt.Sprint("lead ", d.Uncompared),
		HandOver: fmt.Sprint("node ", d.Node), ReadArchive: "read the archive",
	}[d.Action]
	if got != c.want {
		t.Errorf("%s: %q, want %q", c.name, got, c.want)
	}
	if c.by.IsGiven() && d.AcceptedBy != c.by {
		t.Errorf("%s: the loss is accepted by %q, want %q", c.name, d.AcceptedBy, c.by)
	}
	if c.by.IsGiven() {
		var logged strings.Builder
		d.LogConsent(slog.New(slog.NewTextHandler(&logged, nil)), "orders-0")
		if want := "accepted_by=" + string(c.by); !strings.Contains(logged.String(), want) {
			t.Errorf("%s: the log has %q, want %q", c.name, logged.String(), want)
		}
	}
}

var (
	isr123, isr12, isr1 = []int32{1, 2, 3}, []int32{1, 2}, []int32{1}
	short               = logOf(1, 1, 100)
)

func TestBestReplicaLeads(t *testing.T) {
	for _, c := range []comparisonCase{
		{name: "equal logs", isr: isr123, own: short, others: []Summary{logOf(2, 1, 100), logOf(3, 1, 100)},
			want: "lead []"},
		{name: "longer logs of the same epoch", isr: isr123, own: short,
			others: []Summary{logOf(2, 1, 900), logOf(3, 1, 1000)}, want: "node 3"},
		{name: "a longer log outside the ISR", isr: isr12, own: short,
			others: []Summary{logOf(2, 1, 100), logOf(3, 1, 1000)}, want: "node 3"},
		{name: "the same, where a current member of the ISR shows that it was never committed", isr: isr12, own: short,
			others: []Summary{logOf(2, 1, 100).with(current), logOf(3, 1, 105)}, want: "lead []"},
		{name: "the same, where it has missed a DeleteRecords", isr: isr12, own: short.with(startsAt(50)),
			others: []Summary{logOf(2, 1, 100), logOf(3, 1, 105)}, want: "lead []"},
		{name: "a newer epoch of a leader that never replicated", isr: isr12, own: logOf(1, 1, 105),
			others: []Summary{logOf(2, 1, 105), logOf(3, 1, 100, 2, 101)}, want: "lead []"},
		{name: "a snapshot with an uncommitted tail", isr: isr123, own: logOf(1, 1, 105),
			others: []Summary{logOf(2, 1, 100, 2, 900)}, want: "node 2"},
		{name: "a log that retention has passed", isr: isr123, own: short.with(committedTo(100)),
			others: []Summary{logOf(2, 4, 900).with(startsAt(500)).with(committedTo(500))}, want: "node 2"},
		{name: "two committed branches", isr: isr12, own: logOf(1, 1, 100, 3, 110).with(committedTo(110)),
			others: []Summary{logOf(2, 1, 100, 3, 110), logOf(3, 1, 900).with(committedTo(900))}, want: "lead []"},
		{name: "the same, after a crash that lost the high watermark", isr: isr12, own: logOf(1, 1, 100, 3, 110),
			others: []Summary{logOf(2, 1, 100, 3, 110), logOf(3, 1, 900).with(committedTo(900))},
			want:   "wait missing-tail"},
		{name: "what an unclean election has discarded", isr: isr12, own: short, unclean: 5,
			others: []Summary{logOf(2, 1, 100), logOf(3, 1, 900).with(committedTo(900))}, want: "lead []"},
		{name: "an unclean election of the worse replica", isr: isr1, own: short, unclean: 9,
			others: []Summary{logOf(2, 1, 500)}, want: "node 2"},
	} {
		c.run(t)
	}
}

func TestDecisionNamesSourceOfConsent(t *testing.T) {
	const leads = "lead []"
	stale := []Summary{logOf(2, 1, 50), logOf(3, 1, 50)}
	unproven := short.with(withoutWAL)
	undecided := short.with(func(s *Summary) { s.Report = ReportedUnprovenEnd })
	marked := func(mark datadir.PendingRefill) func(*Survey) {
		return func(s *Survey) { s.Repair = &mark }
	}
	for _, c := range []comparisonCase{
		{name: "an unclean election", isr: isr1, own: unproven, others: stale, unclean: 9, want: leads,
			by: inventory.ByOperator},
		{name: "an override", isr: isr1, own: unproven, others: stale, accept: MissingTail, want: leads,
			by: inventory.ByOperator},
		{name: "the election of a plan", isr: isr1, own: unproven, others: stale, unclean: 9, want: leads,
			promise: &inventory.Promise{KeptEnd: 100, UsedEnd: 100}, by: inventory.ByPlan},
		{name: "a handover", isr: isr1, own: unproven.with(func(s *Summary) { s.LossAccepted = true }), others: stale,
			want: leads, by: inventory.ByLeader},
		{name: "the mark of a repair", isr: isr1, own: unproven, others: stale, want: leads,
			adjust: marked(datadir.PendingRefill{AcceptsEnd: true}), by: inventory.ByPlan},
		{name: "the mark of a startup", isr: isr1, own: unproven, others: stale, want: leads,
			adjust: marked(datadir.StartupRefill()), by: inventory.ByUndecidedEndPolicy},
		{name: "a power loss", isr: isr1, own: undecided, others: stale, want: leads,
			by: inventory.ByUndecidedEndPolicy},
		{name: "the grace of an ISR of one", isr: isr1, own: short, waited: time.Minute, want: "lead [2 3]",
			by: inventory.ByAbsentReplicaPolicy},
		{name: "a wait that is overridden", isr: isr12, own: short, accept: AbsentReplica, want: "lead [2 3]",
			by: inventory.ByOperator},
	} {
		c.run(t)
	}
}

func TestAbsentReplicasAreAwaited(t *testing.T) {
	const wait = "wait absent-replica"
	same := []Summary{logOf(2, 1, 100)}
	for _, c := range []comparisonCase{
		{name: "a witness, at first", isr: isr123, own: short, others: same, want: wait},
		{name: "a witness, later", isr: isr123, own: short, others: same, waited: absentReplicaGrace, want: "lead [3]"},
		{name: "a current witness", isr: isr123, own: short, others: []Summary{same[0].with(current)}, want: "lead []"},
		{
			name: "no witness", isr: isr12, own: short, others: []Summary{logOf(3, 1, 50)}, waited: absentReplicaGrace,
			want: wait,
		},
		{name: "no witness, and a successor outside the ISR", isr: isr12, own: short,
			others: []Summary{logOf(3, 1, 150)}, waited: absentReplicaGrace, want: wait},
		{name: "no witness, after a day", isr: isr12, own: short, waited: 24 * time.Hour, want: wait},
		{name: "no witness, and the other member was fenced after the restart", isr: isr1, own: short,
			waited: 24 * time.Hour, adjust: func(s *Survey) { s.FormerISR = isr12 }, want: wait},
		{name: "the only member before the restart", isr: isr1, own: short, waited: absentReplicaGrace,
			adjust: func(s *Survey) { s.FormerISR = isr1 }, want: "lead [2 3]"},
		{name: "an undecided end, after a day", isr: isr1, waited: 24 * time.Hour, others: same, want: wait,
			own: short.with(func(s *Summary) { s.Report = ReportedUnprovenEnd })},
		{
			name: "no witness, and an unclean election", isr: isr12, own: short, accept: AbsentReplica,
			want: "lead [2 3]",
		},
		{name: "a replica that is being scanned", isr: isr1, own: short, waited: time.Hour,
			others: []Summary{{Node: 2, State: Scanning, Corrupt: true}}, want: "wait "},
	} {
		c.run(t)
	}
}

func TestCleanStopStandsInForWitness(t *testing.T) {
	const wait = "wait absent-replica"
	behind := []Summary{logOf(3, 1, 50)}
	for _, c := range []comparisonCase{
		{name: "at first", own: short, others: behind, waited: time.Second, want: wait},
		{name: "after the grace", own: short, others: behind, want: "lead [2]"},
		{name: "with a former member", own: short, isr: isr1, want: "lead [2 3]"},
		{name: "a replica knows of later records", own: short, want: "wait missing-tail",
			others: []Summary{logOf(3, 1, 150).with(committedTo(150))}},
		{name: "a known rollback", own: short.with(func(s *Summary) { s.State = RolledBack }), others: behind,
			want: wait},
		{name: "an undecided end", own: short.with(func(s *Summary) { s.Report = ReportedUnprovenEnd }), want: wait},
		{name: "corruption", own: short.with(func(s *Summary) { s.Corrupt = true }), want: wait},
		{name: "an unfinished recovery", own: short, promise: &inventory.Promise{KeptEnd: 100}, want: wait},
	} {
		if c.isr == nil {
			c.isr = isr12
		}
		c.waited = cmp.Or(c.waited, absentReplicaGrace)
		c.adjust = func(s *Survey) {
			s.StoppedCleanly = true
			s.FormerISR = isr12
		}
		c.run(t)
	}
}

func TestDamagedReplicas(t *testing.T) {
	const wait = "wait missing-tail"
	lostLast := func(s *Summary) { offline(s); s.Expected += 10 }
	for _, c := range []comparisonCase{
		{name: "the longest leads", isr: isr1, own: short.with(withoutWAL),
			others: []Summary{logOf(2, 1, 1000).with(offline), logOf(3, 1, 500)}, want: "node 2"},
		{name: "of equal logs the intact one", isr: isr1, own: short.with(offline),
			others: []Summary{logOf(2, 1, 100).with(offline), logOf(3, 1, 100)}, want: "node 3"},
		{name: "the best repairs itself", isr: isr1, own: short.with(offline), others: []Summary{logOf(2, 1, 50)},
			want: "lead []"},
		{name: "a stale replica proves nothing", isr: isr1, own: short.with(withoutWAL),
			others: []Summary{logOf(2, 1, 100).with(withoutWAL), logOf(3, 1, 200)}, want: wait},
		{name: "the same, and an unclean election", isr: isr1, own: short.with(withoutWAL), accept: MissingTail,
			others: []Summary{logOf(2, 1, 100).with(withoutWAL), logOf(3, 1, 200)}, want: "node 3"},
		{name: "only a replica outside the ISR is intact after a recovery", isr: isr1, own: short.with(lostLast),
			unclean: 5, others: []Summary{logOf(3, 1, 110)}, want: "node 3"},
		{name: "the same, but its records have been replaced", isr: isr1, own: short.with(lostLast), unclean: 5,
			others: []Summary{logOf(2, 1, 100, 5, 105).with(committedTo(105)), logOf(3, 1, 110)}, want: wait},
		{name: "the last batch is on no replica", isr: isr1, own: short.with(lostLast),
			others: []Summary{logOf(2, 1, 100).with(lostLast)}, accept: AbsentReplica, want: wait},
		{name: "the last batch was on this replica only", isr: isr1, own: short.with(lostLast),
			others: []Summary{logOf(2, 1, 100).with(offline)}, want: "lead []"},
	} {
		c.run(t)
	}
}

// TestLateReplica checks a leader that started without one replica. It must yield to that replica as long as nothing
// new was written. After that it must report the replica's extra records, and not mistake them for its own because
// their epoch has the same number.
func TestLateReplica(t *testing.T) {
	blind := func() (*Replica, *simLog) {
		log := &simLog{}
		for i := range int64(10) {
			log.append(entry{epoch: 1, value: i})
		}
		log.sync()
		r := NewReplica(New(1, 0, log.ends()), log)
		r.MarkUnverified()
		r.Apply(Assignment{Leader: 1, LeaderEpoch: 2, Replicas: isr123, ISR: isr12, MinISR: 2}, 100)
		s := Survey{Own: r.Summary(), Absent: []int32{2, 3}, Accepted: func(Obstacle) bool { return true }}
		r.Execute(r.Decide(s))
		if _, err := r.HandleHello(2, Hello{LeaderEpoch: 2}, 0); r.CheckLeader(2) != nil || err == nil {
			t.Fatalf("CheckLeader: %v; hello of a replica that was not compared: %v", r.CheckLeader(2), err)
		}
		return r, log
	}
	r, _ := blind()
	r.CompareReturned(logOf(2, 1, 50))
	if r.CheckLeader(2) == nil {
		t.Error("it serves although a replica has all of its records and more")
	}

	r, log := blind()
	log.append(entry{epoch: 2, value: 99})
	late := logOf(2, 1, 10, 2, 50) // epoch 2 as it was before the metadata was restored from a snapshot
	if from := r.CompareReturned(late); from != 10 || r.CheckLeader(2) != nil {
		t.Errorf("the logs diverge at offset %d, want 10; leads: %v", from, r.CheckLeader(2))
	}
	w, err := r.HandleHello(2, Hello{LeaderEpoch: 2, Epochs: late.Epochs, End: late.End}, 0)
	if err != nil || w.From != 10 {
		t.Errorf("the replica is told to continue at offset %d, want 10: %v", w.From, err)
	}
}

// A refill replaces the tail of an elected replica with a shorter one from the archive.
func TestEpochStartsAtEndOfShortenedLog(t *testing.T) {
	logWith := func(count int64) *simLog {
		log := &simLog{}
		for i := range count {
			log.append(entry{epoch: 1, value: i})
		}
		log.sync()
		return log
	}
	log := logWith(10)
	r := NewReplica(New(1, 0, log.ends()), log)
	r.MarkUnverified()
	r.Apply(Assignment{Leader: 1, LeaderEpoch: 2, Replicas: isr123, ISR: isr1, MinISR: 1}, 100)
	*log = *logWith(6)
	r.SetLogEnds(log.ends())
	r.Execute(Decision{Action: Lead})
	if err := r.CheckWatermarkCurrent(); err != nil {
		t.Errorf("the whole log is committed, but the leader waits for offset %d: %v", r.epochStart, err)
	}
}

// A replica without its WAL has no records to show that the elected one was restored, but it has its high watermark.
func TestRememberedHighWatermarkBlocksShorterLog(t *testing.T) {
	emptied := logOf(2).with(withoutWAL).with(committedTo(101))
	others := []Summary{emptied, logOf(3).with(withoutWAL)}
	for _, c := range []comparisonCase{
		{name: "above the log", isr: isr1, own: short, others: others, want: "wait missing-tail"},
		{name: "without its segments", isr: isr1, own: short,
			others: []Summary{logOf(2).with(offline).with(committedTo(101))}, want: "wait missing-tail"},
		{name: "accepted", isr: isr1, own: short, others: others, accept: MissingTail, want: "lead []"},
		{name: "after an unclean election", isr: isr1, own: short, others: others, unclean: 9, want: "lead []"},
		{name: "at the end of the log", isr: isr1, own: logOf(1, 1, 101), others: others, want: "lead []"},
		{name: "another member has the records", isr: []int32{1, 3}, own: short,
			others: []Summary{emptied, logOf(3, 1, 101)}, want: "node 3"},
		{name: "a replica that may have lagged has them", isr: isr1, own: short,
			others: []Summary{emptied, logOf(3, 1, 101)}, want: "wait missing-tail"},
	} {
		c.run(t)
	}
}

func TestRollbackOfAllReplicasNeedsConsent(t *testing.T) {
	const wait = "wait missing-tail"
	rolledBack := func(s *Summary) {
		s.Report = ReportedUnprovenEnd
		s.State = RolledBack
	}
	restored := logOf(2, 1, 100).with(rolledBack)
	lossy := []Summary{restored, logOf(3)}
	plan := func(keptEnd int64, sawNoRollback bool) *inventory.Promise {
		return &inventory.Promise{KeptEnd: keptEnd, UsedEnd: keptEnd, LacksWitness: true, SawNoRollback: sawNoRollback}
	}
	for _, c := range []comparisonCase{
		{name: "restored and empty", others: lossy, want: wait},
		{name: "accepted", others: lossy, accept: MissingTail, want: "lead []"},
		{name: "during a recovery", others: lossy, unclean: 5, promise: plan(100, false), want: "lead []"},
		{name: "its plan has counted more", others: lossy, unclean: 5, promise: plan(101, false), want: wait},
		{name: "its plan was for another incident", others: lossy, unclean: 5, promise: plan(100, true), want: wait},
		{name: "after a recovery", others: lossy, unclean: 5, want: wait},
		{name: "the intact replica was not in sync", others: []Summary{restored, logOf(3, 1, 100)}, want: wait},
		{name: "the corrupt replica may have lagged", want: wait,
			others: []Summary{restored, logOf(3, 1, 100).with(offline)}},
		{name: "the others stay away", waited: time.Hour, want: "wait absent-replica"},
	} {
		c.isr = isr1
		c.own = short.with(rolledBack)
		c.run(t)
	}
}

// Node 3 is absent. It was live when an operator accepted a loss, so that consent does not cover its records.
func TestExpectedReplicaIsAwaited(t *testing.T) {
	const wait = "wait absent-replica"
	lacksExpected := func(s *Survey) { s.LacksExpected = true }
	same, longer := []Summary{logOf(2, 1, 100)}, []Summary{logOf(2, 1, 200)}
	for _, c := range []comparisonCase{
		{name: "it was down at the election", others: same, want: "lead []"},
		{name: "it was live at the election", others: same, adjust: lacksExpected, want: wait},
		{name: "the usual wait has ended", others: same, adjust: lacksExpected, waited: time.Hour, want: wait},
		{name: "another replica has a longer log", others: longer, adjust: lacksExpected, want: wait},
	} {
		c.isr = isr1
		c.own = short
		c.unclean = 9
		c.run(t)
	}
}

// Node 3 is absent, and the plan of a recovery has counted on the records of all three nodes.
func TestSurvivorOfPlanIsAwaited(t *testing.T) {
	const wait = "wait absent-replica"
	lacksSurvivor := func(s *Survey) { s.LacksSurvivor = true }
	isFed := func(s *Survey) { s.IsFed = true }
	upTo := func(end int64) *inventory.Promise { return &inventory.Promise{KeptEnd: end, UsedEnd: end} }
	for _, c := range []comparisonCase{
		{name: "the log is as promised", own: short, promise: upTo(100), adjust: lacksSurvivor, want: "lead [3]"},
		{name: "it is shorter", own: short, promise: upTo(150), adjust: lacksSurvivor, want: wait},
		{name: "it is damaged", own: short.with(offline), promise: upTo(100), adjust: lacksSurvivor, want: wait},
		{name: "the absent replica was not counted", own: short, promise: upTo(150), want: "wait missing-tail"},
		{name: "an operator does without it", own: short, promise: upTo(150), accept: AbsentReplica, want: "lead [3]"},
		{name: "a source supplies the rest", own: short, promise: upTo(150), adjust: isFed, want: "lead [3]"},
		{name: "a survivor comes before that source", own: short, promise: upTo(150), want: wait,
			adjust: func(s *Survey) { isFed(s); lacksSurvivor(s) }},
	} {
		c.isr = isr1
		c.others = []Summary{logOf(2, 1, 50)}
		c.unclean = 5
		c.waited = time.Hour
		c.run(t)
	}
}

func TestArchiveIsAskedLast(t *testing.T) {
	isUnread := func(s *Survey) { s.Archive = inventory.ArchiveUnread }
	isDue := func(s *Survey) { s.Archive = inventory.ArchiveDue }
	same := []Summary{logOf(2, 1, 100), logOf(3, 1, 100)}
	for _, c := range []comparisonCase{
		{name: "an ordinary election", own: short, others: same, adjust: isUnread, want: "lead []"},
		{name: "committed records are missing", own: short.with(committedTo(101)), others: same, adjust: isUnread,
			want: "read the archive"},
		{name: "a repair has left records to it", own: short, others: same, adjust: isDue, want: "read the archive"},
		{name: "a longer log comes first", own: short, others: []Summary{same[0], logOf(3, 1, 200)}, adjust: isDue,
			want: "node 3"},
		{name: "an absent replica comes first", own: short, adjust: isDue, want: "wait absent-replica"},
	} {
		c.isr = isr123
		c.run(t)
	}
}

// A mark of a repair is the consent of a partition that has one replica.
func TestRepairIsConsentOfOnlyReplica(t *testing.T) {
	lostLast := short.with(offline).with(committedTo(101))
	rolledBack := short.with(func(s *Summary) { s.State = RolledBack })
	for name, c := range map[string]struct {
		own  Summary
		mark *datadir.PendingRefill
		want Action
	}{
		"an unknown end":            {short.with(withoutWAL), nil, Wait},
		"an unknown end, marked":    {short.with(withoutWAL), &datadir.PendingRefill{}, Lead},
		"a lost end, marked":        {lostLast, &datadir.PendingRefill{AcceptsHoles: true}, Wait},
		"a lost end, accepted":      {lostLast, &datadir.PendingRefill{AcceptsEnd: true}, Lead},
		"a rollback after the plan": {rolledBack, &datadir.PendingRefill{AcceptsEnd: true, IsEndUnknown: true}, Wait},
	} {
		a := Assignment{Leader: 1, LeaderEpoch: 9, Replicas: isr1, ISR: isr1}
		s := Survey{Own: c.own, Repair: c.mark, Accepted: func(Obstacle) bool { return false }}
		if d := Decide(a, s); d.Action != c.want {
			t.Errorf("%s: the decision is %+v, want action %d", name, d, c.want)
		}
	}
}

// The intact replica has started late after a quorum recovery, and has left the ISR meanwhile.
func TestLateIntactReplicaLeadsAfterRecovery(t *testing.T) {
	reported := func(s *Summary) { s.Report = ReportedUnprovenEnd }
	comparisonCase{
		name: "nothing was written", isr: isr1, own: short.with(reported), unclean: 5,
		others: []Summary{logOf(2, 1, 105).with(reported), logOf(3, 1, 110)}, want: "node 3",
	}.run(t)
}

// Nodes 1 and 2 have verified each other in epoch 3, and node 1 leads after a failover. Node 3 returns from a power
// failure without its high watermark.
func TestLateReplicaWithoutHighWatermark(t *testing.T) {
	for lastEpoch, want := range map[int64]Action{2: HandOver, 3: Lead} {
		log := &simLog{}
		log.append(entry{epoch: 1})
		log.sync()
		r := NewReplica(New(1, 0, log.ends()), log)
		r.MarkUnverified()
		r.Apply(Assignment{Leader: 2, LeaderEpoch: 3, Replicas: isr123, ISR: isr12, MinISR: 2}, 100)
		hello, _ := r.StartSession()
		if err := r.StartFollowing(hello.Session); err != nil {
			t.Fatal(err)
		}
		peer, late := logOf(2, 1, 1).with(current), logOf(3, 1, 1, lastEpoch, 5)
		r.SetVerifyTarget(hello.Session, peer)
		r.Apply(Assignment{Leader: 1, LeaderEpoch: 4, Replicas: isr123, ISR: isr12, MinISR: 2}, 100)
		r.checkLongerLog(3, Hello{LeaderEpoch: 4, Session: Session{BrokerEpoch: 101}, End: late.End})
		r.CompareReturned(late)
		isLeading := r.CheckLeader(4) == nil
		d := r.Decide(Survey{
			Own: r.Summary(), Others: []Summary{peer, late}, Accepted: func(Obstacle) bool { return false },
		})
		if d.Action != want || isLeading != (want == Lead) {
			t.Errorf("with records of epoch %d, the decision is %+v, and it leads meanwhile: %v", lastEpoch, d, isLeading)
		}
	}
}
