package group

import (
	"fmt"
	"testing"

	"pgregory.net/rapid"
)

// TestInvariants takes random steps. It checks that every request gets exactly one reply, that generations never
// decrease, that a generation has one leader and one protocol, and that assignments are sent only after they were
// persisted.
func TestInvariants(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := &walk{
			now: 1000, open: map[Token]string{}, persisted: map[int32]bool{}, led: map[int32]string{},
			ids: []string{"", "nobody"},
		}
		w.g = New("g", w.now, Settings{InitialRebalanceDelay: rapid.Int64Range(0, 500).Draw(t, "delay"), MaxSize: 4})
		for range rapid.IntRange(1, 120).Draw(t, "steps") {
			before := w.g.generation
			w.step(t)
			if w.g.generation < before {
				t.Fatalf("generation went from %d to %d", before, w.g.generation)
			}
			checkStep(t, w.g)
			if waiting := w.waiting(); waiting != len(w.open) {
				t.Fatalf("%d requests wait, %d are open: %v", waiting, len(w.open), w.open)
			}
		}
		w.take(t, w.g.MarkDead(NotCoordinator))
		if len(w.open) > 0 {
			t.Fatalf("requests without a reply: %v", w.open)
		}
	})
}

type walk struct {
	g         *Group
	now       int64
	next      Token
	open      map[Token]string
	tickets   []uint64
	persisted map[int32]bool   // generations whose assignment is durable
	led       map[int32]string // leader of each generation; a static leader may change its id
	ids       []string
}

func (w *walk) waiting() int {
	n := 0
	for _, m := range w.g.members {
		if m.joinToken != 0 {
			n++
		}
		if m.syncToken != 0 {
			n++
		}
	}
	return n
}

func (w *walk) token(what string) Token {
	w.next++
	w.open[w.next] = what
	return w.next
}

func (w *walk) step(t *rapid.T) {
	id := rapid.SampledFrom(w.ids).Draw(t, "id")
	instance := rapid.SampledFrom([]string{"", "", "i1", "i2"}).Draw(t, "instance")
	gen := w.g.generation - int32(rapid.IntRange(0, 4).Draw(t, "stale")/4)
	switch rapid.SampledFrom([]string{
		"join", "join", "join", "sync", "sync", "sync", "heartbeat", "leave", "time", "persisted", "persisted",
	}).Draw(t, "step") {
	case "join":
		w.take(t, w.g.Join(w.now, JoinRequest{Token: w.token("join"), MemberID: id, InstanceID: instance, ClientID: "c",
			SessionTimeout: 6000, RebalanceTimeout: 20000, ProtocolType: "consumer", MemberIDSuffix: fmt.Sprint(w.next),
			Protocols:        []Protocol{{"range", []byte(rapid.SampledFrom([]string{"x", "y"}).Draw(t, "meta"))}},
			RequiresMemberID: rapid.Bool().Draw(t, "v4"), CanSkipAssignment: rapid.Bool().Draw(t, "v9")}))
	case "sync":
		w.take(t, w.g.Sync(w.now, SyncRequest{
			Token: w.token("sync"), MemberID: id, InstanceID: instance, Generation: gen,
		}))
	case "heartbeat":
		w.g.Heartbeat(w.now, id, instance, gen)
	case "leave":
		_, e := w.g.Leave(w.now, []LeaveMember{{ID: id, InstanceID: instance}})
		w.take(t, e)
	case "time":
		w.now += rapid.Int64Range(1, 8000).Draw(t, "ms")
		w.take(t, w.g.Tick(w.now))
	case "persisted":
		if len(w.tickets) > 0 {
			ticket := w.tickets[0]
			w.tickets = w.tickets[1:]
			code := rapid.SampledFrom([]Code{None, None, NotAvailable}).Draw(t, "code")
			if wr := w.g.pendingWrites[ticket]; wr.kind == writeAssignment && code == None {
				w.persisted[wr.generation] = true
			}
			w.take(t, w.g.Persisted(w.now, ticket, code))
		}
	}
}

func (w *walk) take(t *rapid.T, e Effects) {
	answered := func(token Token, what string) {
		if w.open[token] != what {
			t.Fatalf("token %d got the reply of a %s, but is a %q", token, what, w.open[token])
		}
		delete(w.open, token)
	}
	for _, j := range e.Joined {
		answered(j.Token, "join")
		r := j.Result
		if r.MemberID != "" && len(w.ids) < 12 {
			w.ids = append(w.ids, r.MemberID)
		}
		if r.Code != None {
			continue
		}
		if m := w.g.member(r.Leader); m != nil && m.instance == "" && len(r.Members) > 0 {
			if old, ok := w.led[r.Generation]; ok && old != r.Leader {
				t.Fatalf("generation %d is led by %s and by %s", r.Generation, old, r.Leader)
			}
			w.led[r.Generation] = r.Leader
		}
		if len(r.Members) > 0 && r.Leader != r.MemberID {
			t.Fatalf("%s is not the leader and got the member list", r.MemberID)
		}
	}
	for _, s := range e.Synced {
		answered(s.Token, "sync")
		if s.Result.Code == None && !w.persisted[w.g.generation] {
			t.Fatalf("assignment of generation %d handed out before it was persisted", w.g.generation)
		}
	}
	for _, p := range e.Persist {
		w.tickets = append(w.tickets, p.Ticket)
	}
}

// TestUpgradeWhileMemberWaits upgrades a group in which a member has waited for its assignment for longer than its
// session. The response ends its wait, and the group must not be left with a member that has no session.
func TestUpgradeWhileMemberWaits(t *testing.T) {
	g := New("g", 1000, Settings{InitialRebalanceDelay: 100, MaxSize: 10})
	for token, suffix := range []string{"a", "b"} {
		g.Join(1000, JoinRequest{
			Token: Token(token + 1), ClientID: "c", MemberIDSuffix: suffix, SessionTimeout: 10_000,
			RebalanceTimeout: 300_000, ProtocolType: "consumer", Protocols: []Protocol{{Name: "range"}},
		})
	}
	g.Tick(1100)
	g.Tick(1200)
	g.Sync(1300, SyncRequest{Token: 3, MemberID: "c-b", Generation: 1})
	g.renewSession(9000, g.member("c-a"))
	g.Tick(12_000)
	replies := g.FinishUpgrade(12_001).Synced
	if len(replies) != 1 || replies[0].Token != 3 || replies[0].Result.Code != RebalanceInProgress {
		t.Errorf("FinishUpgrade replies %+v, want REBALANCE_IN_PROGRESS for the waiting request", replies)
	}
	checkStep(t, g)
}
