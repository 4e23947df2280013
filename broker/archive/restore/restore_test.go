package restore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/archive/store/storetest"
	"chronik.dev/chronik/broker/coordinator/txn"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/partition"
)

func checkError(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got the error %v, want one with %q", err, want)
	}
}

func TestParseWhen(t *testing.T) {
	for text, want := range map[string]When{
		"":                            {},
		"17":                          {Point: 17},
		"orders.v2:3:1042":            {Topic: "orders.v2", Partition: 3, Offset: 1042},
		"2026-03-01T12:00:00Z":        {Time: firstPointTime},
		"2026-03-01 13:00+01:00":      {Time: firstPointTime},
		"@1772366400":                 {Time: firstPointTime},
		"12:30:45":                    {Topic: "12", Partition: 30, Offset: 45},
		"2026-03-01 12:00:00 UTC":     {Time: firstPointTime},
		"2026-03-01T07:00:00.25-0500": {Time: firstPointTime.Add(250 * time.Millisecond)},
	} {
		got, err := ParseWhen(text)
		got.Time = got.Time.UTC()
		if err != nil || got != want {
			t.Errorf("ParseWhen(%q) = %+v, %v; want %+v", text, got, err, want)
		}
	}
	for text, want := range map[string]string{
		"2026-03-01T12:00:00": "has no zone", "0": "is not a time", "orders:-1:5": "is not a time",
		"90m":       "another moment at each run; write 20",
		"yesterday": "is not a time", "2026-03-01T12:00:00 CET": "is not a time",
	} {
		_, err := ParseWhen(text)
		checkError(t, err, want)
	}
}

// transfer writes a transaction to both accounts, with a group's offset. There is a point after each of its steps.
func transfer(s *source) {
	s.produce("in", noProducer, "order")
	for _, step := range []func(){
		func() { s.setTxnState(7, txn.Ongoing, "credit", "debit", offsetsTopic) },
		func() { s.produce("debit", 7, "-5") },
		func() { s.produce("credit", 7, "+5") },
		func() { s.commitOffset("app", "in", 7, 1) },
		func() { s.setTxnState(7, txn.PrepareCommit, "credit", "debit", offsetsTopic) },
		func() { s.mark("debit", 7, true) },
		func() { s.mark("credit", 7, true); s.mark(offsetsTopic, 7, true) },
		func() { s.setTxnState(7, txn.CompleteCommit) },
		func() { s.setTxnState(7, txn.Ongoing, "debit"); s.produce("debit", 7, "-9") },
	} {
		step()
		s.point()
	}
}

func TestTransactionsAreAtomicAtEveryPoint(t *testing.T) {
	s := newSource(t, "in", "debit", "credit")
	transfer(s)
	for point := 1; point <= 9; point++ {
		_, n := s.restore(fmt.Sprint(point), 0)
		got, want := n.committed("debit")+"|"+n.committed("credit")+"|"+n.groupOffsets(), "||"
		if point >= 5 {
			want = "0:-5|0:+5|app/in=1"
		}
		if got != want {
			t.Errorf("point %d has %q, want %q", point, got, want)
		}
		// With its old producer ID, a producer that is still running could commit the rest of a transaction.
		if end := n.logs[metadata.TransactionTopic].LogEnd(); end != 0 {
			t.Errorf("point %d has %d records of transactional IDs", point, end)
		}
	}
}

func TestOffsetAsWhen(t *testing.T) {
	s := newSource(t, "a", "b")
	s.produce("a", 1, "decided")
	s.setTxnState(1, txn.PrepareCommit, "a")
	s.point()
	s.produce("a", noProducer, "x y z") // offsets 1 to 3
	s.mark("a", 1, true)
	s.produce("a", 1, "later") // offset 5
	s.produce("b", 1, "later")
	s.mark("a", 1, true)
	s.produce("a", noProducer, "w bad") // offsets 7 and 8
	s.commitOffset("app", "a", noProducer, 9)
	s.point()
	for _, c := range []struct {
		offset, end int64
		want        string
	}{
		{1, 1, "0:decided"},
		{3, 3, "0:decided 1:x 2:y"},
		{6, 6, "0:decided 1:x 2:y 3:z"},
		{8, 6, "0:decided 1:x 2:y 3:z"}, // b does not have its part of the transaction that offset 6 commits
	} {
		plan, n := s.restore(fmt.Sprint("a:0:", c.offset), 0)
		n.check(t, "a", c.want)
		n.check(t, "b", "")
		if plan.Source.CutOffset != c.end || plan.StoppedAtCommit != (c.end < c.offset) || n.groupOffsets() != "" {
			t.Errorf("offset %d: %v, offsets %q", c.offset, plan.Describe(), n.groupOffsets())
		}
		restored, err := n.logs["a"].Read(partition.ReadRequest{UpTo: c.end, MaxBytes: 1 << 20})
		var total int64
		for _, topic := range plan.Topics {
			total += topic.Partitions[0].Bytes
			if size := topic.Partitions[0].Bytes; topic.Name == "a" && (err != nil || size != int64(len(restored))) {
				t.Errorf("offset %d: the plan has %d bytes, and the log %d: %v", c.offset, size, len(restored), err)
			}
		}
		if plan.Bytes != total {
			t.Errorf("offset %d: the plan has %d bytes, and its partitions %d", c.offset, plan.Bytes, total)
		}
	}
	for when, want := range map[string]string{
		"a:0:0": "before the oldest point", "a:0:9": "has not reached offset 9", "a:1:0": "has 1 partition",
		"c:0:0": "topic c",
	} {
		_, err := s.prepare(when, 0)
		checkError(t, err, want)
	}
}

func TestDeletedRecordsStayDeleted(t *testing.T) {
	s := newSource(t, "inside", "all")
	for _, topic := range []string{"inside", "all"} {
		s.produce(topic, noProducer, "a b")
		s.produce(topic, noProducer, "c d e")
	}
	s.point()
	s.logs["inside"].start, s.logs["all"].start = 3, 5
	s.point()
	_, n := s.restore("", 0)
	n.check(t, "inside", "3:d 4:e")
	if ends := n.logs["all"].Offsets(); ends.Start != 5 || ends.End != 5 {
		t.Errorf("the emptied log has the offsets %+v", ends)
	}
}

func TestPartialPoint(t *testing.T) {
	s := newSource(t, "a", "b")
	s.produce("a", 1, "first-half")
	s.point()
	s.logs["a"].isStalled = true
	s.produce("a", 1, "second-half")
	s.setTxnState(1, txn.PrepareCommit, "a")
	s.produce("b", noProducer, "kept")
	s.commitOffset("app", "a", noProducer, 2)
	s.commitOffset("app", "b", noProducer, 1)
	s.commitOffset("gone", "b", noProducer, 1)
	s.commitOffset("gone", "b", noProducer, -1)
	s.commitOffset("app", "deleted", noProducer, 1)
	s.point()
	for _, accepted := range []int{0, 2} {
		_, err := s.prepare("", accepted)
		checkError(t, err, "(a-0); restore it with --accept-loss 1, or restore the last whole point before it with --at 1 ")
	}
	if _, err := s.prepare("", 0, "b"); err != nil {
		t.Errorf("a topic that is complete: %v", err)
	}
	_, n := s.restore("", 1)
	n.check(t, "a", "")
	n.check(t, "b", "0:kept")
	if got := n.groupOffsets(); got != "app/a=1 app/b=1" {
		t.Errorf("group offsets: %s", got)
	}
}

func TestPlanNamesWhatComesBack(t *testing.T) {
	s := newSource(t, "a")
	s.metadata.Credentials = []*metapb.Credential{{User: "former", Mechanism: 1}, {User: "present", Mechanism: 1}}
	s.metadata.Acls = []*metapb.Acl{
		{Resource: 2, Pattern: 3, Name: "a", Principal: "User:former", Host: "*", Operation: 3, Permission: 3},
	}
	s.produce("a", noProducer, "x")
	s.point()
	s.metadata.Credentials, s.metadata.Acls, s.epoch = s.metadata.Credentials[1:], nil, 40
	s.produce("a", noProducer, "y z")
	s.point()
	plan := must(s.prepare("2026-03-01T12:00:00.9Z", 0))
	if got := fmt.Sprint(plan.Settings(&metadata.Image{})); strings.Contains(got, "former") ||
		!strings.Contains(got, "present") || !strings.Contains(fmt.Sprint(plan.Describe()), "--old-access") {
		t.Errorf("the plan restores %s, and says %q; want only the user present, and a hint", got, plan.Describe())
	}
	request := Request{When: When{Time: plan.Age.Requested}, OldAccess: true, Now: s.now}
	plan = must(Prepare(t.Context(), s.store, request))
	if got := fmt.Sprint(plan.Settings(&metadata.Image{})); strings.Count(got, "former") != 2 {
		t.Errorf("with OldAccess the plan restores %s, want the user former and its ACL", got)
	}
	if got, want := strings.Join(plan.Describe()[1:], "\n"), `the point is 0.9 s older than the requested time, and lacks what was written after 2026-03-01T12:00:00.000Z
users that were removed or changed since, and come back as they were: former
ACLs that were removed since, and come back: ALLOW User:former from * to READ LITERAL TOPIC "a"
offsets that were used after the point, and that new records skip: a-0 (1 to 2)
not restored: the cluster ID, transactional IDs, group members, the saved offsets that undelete lists, and the link of a mirror`; got != want {
		t.Errorf("the plan says:\n%s", got)
	}
	cluster := &metadata.Image{Credentials: map[metadata.CredentialKey]*metadata.Credential{
		{User: "present", Mechanism: 1}: {}, {User: "new", Mechanism: 1}: {},
	}}
	if got := strings.Join(plan.ReplacedUsers(cluster), " "); got != "present" {
		t.Errorf("the replaced users are %q", got)
	}
	// Clients have seen epoch 40, which the point does not know, and then those of the first restored cluster.
	s.now = s.now.Add(time.Minute)
	if first, second := plan.Source.LeaderEpoch, must(s.prepare("1", 0)).Source.LeaderEpoch; first < 1040 ||
		second < first+60 {
		t.Errorf("the leader epochs of two restores are %d and %d", first, second)
	}
	for when, want := range map[string]string{
		"2026-03-01T11:00:00Z": "none is as early", "2026-03-01T13:00:00Z": "in the future", "3": "the points 1 ",
	} {
		_, err := s.prepare(when, 0)
		checkError(t, err, want)
	}
}

func TestTopicUnderANewID(t *testing.T) {
	s := newSource(t, "in", "debit", "credit")
	transfer(s)
	s.metadata.Topics = slices.Delete(s.metadata.Topics, 2, 3)
	s.point()
	if plan := must(s.prepare("", 0, "credit")); plan.Point != 9 {
		t.Errorf("the newest point with the deleted topic is %d", plan.Point)
	}
	plan := must(s.prepare("5", 0, "credit", "in"))
	n := newNode(t, plan, true)
	must(0, plan.Fill(t.Context(), n.targets, FillOptions{}))
	n.check(t, "credit", "0:+5")
	if producers := n.logs["credit"].Producers(); len(producers) != 1 || producers[0].ID < 1<<62 {
		t.Errorf("a live producer could have the same ID: %+v", producers)
	}
	if got := formatCommitted(t, plan); got != "app/in=1" {
		t.Errorf("group offsets: %s", got)
	}
}

// A fill is interrupted before each of its writes in turn, and the store fails every other request. Continued, it gives
// the same bytes as on a replica that was not interrupted.
func TestFillResumes(t *testing.T) {
	s := newSource(t, "in", "debit", "credit")
	s.produce("credit", noProducer, "a b c")
	s.produce("debit", 8, "open")
	s.logs["credit"].start = 1
	transfer(s)
	s.produce("debit", noProducer, "x y")
	s.point()
	plan, whole := s.restore("debit:0:5", 0)
	var requests atomic.Int64
	s.store.SetFault(func(_ context.Context, _ store.Operation, _ string, perform func() error) error {
		if requests.Add(1)%2 == 0 {
			return errors.New("the store is down")
		}
		return perform()
	})
	plan = must(Load(t.Context(), store.WithRetry(s.store, store.Retry{}), plan.Source))
	errInterrupted := errors.New("interrupted")
	for writes := int64(0); ; writes++ {
		n := newNode(t, plan, false)
		var admitted atomic.Int64
		err := plan.Fill(t.Context(), n.targets, FillOptions{Admit: func(int) error {
			if admitted.Add(1) > writes {
				return errInterrupted
			}
			return nil
		}})
		if err != nil && !errors.Is(err, errInterrupted) {
			t.Fatal(err)
		}
		must(0, plan.Fill(t.Context(), n.targets, FillOptions{}))
		for topic, l := range n.logs {
			if !bytes.Equal(n.batches(topic), whole.batches(topic)) || l.Offsets() != whole.logs[topic].Offsets() {
				t.Fatalf("%s differs after an interruption at write %d", topic, writes)
			}
		}
		if err == nil {
			break
		}
	}
}

// With any object removed or corrupted, a restore of the newest point is exact or fails.
func TestDamagedArchive(t *testing.T) {
	s := newSource(t, "in", "debit", "credit")
	transfer(s)
	_, intact := s.restore("", 0)
	names := s.store.Names()
	newestManifest := s.draft.Head().Name
	for _, name := range names {
		original := s.store.Replace(name, nil)
		flipped := slices.Clone(original)
		flipped[len(flipped)/4] ^= 1
		for _, data := range [][]byte{nil, flipped} {
			// Nothing in an archive shows that its newest manifest has been removed.
			s.store.Replace(name, data)
			if data == nil && name == newestManifest {
				continue
			}
			plan, err := s.prepare("", 0)
			if name == newestManifest {
				checkError(t, err, "use --at 8")
			}
			if err != nil {
				continue
			}
			n := newNode(t, plan, false)
			if err := plan.Fill(t.Context(), n.targets, FillOptions{}); archive.IsDamage(err) {
				continue
			}
			for topic := range n.logs {
				if !bytes.Equal(n.batches(topic), intact.batches(topic)) {
					t.Errorf("with %s damaged, %s is restored with other records", name, topic)
				}
			}
		}
		s.store.Replace(name, original)
	}
}

func TestContinuation(t *testing.T) {
	s := newSource(t, "a")
	s.produce("a", noProducer, "x")
	s.point()
	s.produce("a", noProducer, "y")
	s.point()
	source, ctx := must(s.prepare("1", 0)).Source, t.Context()
	other := newSource(t, "a")
	other.now = other.now.Add(time.Hour)
	other.point()
	for _, elsewhere := range []store.Store{storetest.NewMemory(), other.store} {
		if c, err := FindContinuation(ctx, elsewhere, source, "new"); c != nil || err != nil {
			t.Errorf("another archive: %v, %v", c, err)
		}
	}
	_, err := FindContinuation(ctx, s.store, source, "new")
	checkError(t, err, "cluster lost wrote to this archive")
	s.store.AdvanceClock(MinIdle)
	must(FindContinuation(ctx, s.store, source, "new")).Revive(s.draft)
	sealed := must(s.draft.Seal("new", 0, time.Hour))
	must(0, s.store.Put(ctx, sealed.Reference.Name, sealed.Data))
	// A node that restarts before the takeover does not mistake its own manifest for that of a running cluster.
	must(FindContinuation(ctx, s.store, source, "new"))
	a := must(archive.Open(ctx, s.store))
	end, ok := a.CommonEnd(s.logs["a"].id, 0, []logstate.EpochEntry{{Epoch: s.epoch}}, 2)
	if a.Number() != 3 || a.ClusterID() != "new" || !ok || end != 1 {
		t.Errorf("manifest %d of cluster %s continues at offset %d (%v)", a.Number(), a.ClusterID(), end, ok)
	}
	_, n := s.restore("2", 0)
	n.check(t, "a", "0:x 1:y")
}

// formatCommitted describes the offsets that consumer groups had at the point of a plan.
func formatCommitted(t *testing.T, plan *Plan) string {
	t.Helper()
	offsets, _, err := plan.GroupOffsets(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return formatOffsets(offsets)
}
