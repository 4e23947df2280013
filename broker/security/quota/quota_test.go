package quota

import (
	"math"
	"math/rand/v2"
	"testing"

	"chronik.dev/chronik/broker/metadata"
)

func named(name string) metadata.QuotaName { return metadata.QuotaName{IsSet: true, Name: name} }

var others = metadata.QuotaName{IsSet: true, Default: true}

// order lists the entities in Kafka's order of precedence, each with the key under which usage is measured.
var order = []struct {
	entity       metadata.QuotaEntity
	user, client string
}{
	{metadata.QuotaEntity{User: named("u"), Client: named("c")}, "u", "c"},
	{metadata.QuotaEntity{User: named("u"), Client: others}, "u", "c"},
	{metadata.QuotaEntity{User: named("u")}, "u", ""},
	{metadata.QuotaEntity{User: others, Client: named("c")}, "u", "c"},
	{metadata.QuotaEntity{User: others, Client: others}, "u", "c"},
	{metadata.QuotaEntity{User: others}, "u", ""},
	{metadata.QuotaEntity{Client: named("c")}, "", "c"},
	{metadata.QuotaEntity{Client: others}, "", "c"},
}

// TestPrecedence tries every subset of the eight entities, next to quotas of other clients and other kinds.
func TestPrecedence(t *testing.T) {
	for set := range 1 << len(order) {
		all := map[metadata.QuotaEntity]map[string]float64{
			{User: named("v")}: {Produce.String(): 99}, {Client: named("d")}: {Produce.String(): 99},
			{User: named("u"), Client: named("d")}: {Produce.String(): 99},
		}
		first, ofUsers := -1, -1
		for i, o := range order {
			all[o.entity] = map[string]float64{Fetch.String(): 99}
			if set>>i&1 == 0 {
				continue
			}
			all[o.entity][Produce.String()] = float64(i + 1)
			if first < 0 {
				first = i
			}
			if ofUsers < 0 && !o.entity.Client.IsSet {
				ofUsers = i
			}
		}
		check := func(client string, want int) {
			t.Helper()
			got := ForClient(all, Produce, "u", client)
			switch {
			case want < 0 && got != nil:
				t.Errorf("set %08b, client %q: a quota of %v, want none", set, client, got.Rate)
			case want >= 0 && (got == nil || got.Rate != float64(want+1) || got.key.user != order[want].user ||
				got.key.client != order[want].client):
				t.Errorf("set %08b, client %q: %+v, want that of %+v", set, client, got, order[want])
			}
		}
		check("c", first)
		check("", ofUsers)
	}
}

func TestCheck(t *testing.T) {
	user, address := metadata.QuotaEntity{User: others}, metadata.QuotaEntity{IP: others}
	for _, c := range []struct {
		entity metadata.QuotaEntity
		key    string
		value  float64
		ok     bool
	}{
		{user, "producer_byte_rate", 1024, true}, {user, "producer_byte_rate", math.MaxInt64, true},
		{user, "producer_byte_rate", 1e19, false},
		{user, "consumer_byte_rate", 1.5, false}, {user, "request_percentage", 1.5, true},
		{user, "controller_mutation_rate", 0.1, true},
		{user, "producer_byte_rate", 0, false}, {user, "producer_byte_rate", -1, false},
		{user, "request_percentage", math.NaN(), false},
		{user, "connection_creation_rate", 1, false}, {user, "nonsense", 1, false},
		{address, "connection_creation_rate", 1, true},
		{address, "connection_creation_rate", math.MaxInt32 + 1, false}, {address, "producer_byte_rate", 1, false},
	} {
		if err := Check(c.entity, c.key, c.value); (err == nil) != c.ok {
			t.Errorf("Check(%+v, %s, %v) = %v, want success: %t", c.entity, c.key, c.value, err, c.ok)
		}
	}
}

// TestRates compares a meter with a model that keeps every event and recomputes the rate each time.
func TestRates(t *testing.T) {
	seeds := uint64(300)
	if testing.Short() {
		seeds = 1
	}
	for seed := range seeds {
		r := rand.New(rand.NewPCG(seed, 1))
		w := Window{Samples: 1 + r.IntN(12), Length: second * dur(1+r.IntN(3))}
		b := NewTracker(w, w)
		// Fetch quotas carry no debt.
		l := Limit{Rate: float64(1 + r.IntN(1000)), key: meterKey{kind: Fetch, user: "u"}}
		var m model
		now := dur(r.Int64N(int64(second)))
		for range 200 {
			now += dur(r.ExpFloat64() * float64(w.Length) / 3)
			if r.IntN(30) == 0 {
				now += w.duration() * dur(r.IntN(3))
			}
			n := r.ExpFloat64() * l.Rate
			switch r.IntN(3) {
			case 0:
				m.add(w, now, n)
				near(t, seed, "spend", b.Record(l, n, now), min(m.wait(w, l.Rate, now), w.duration()))
			case 1:
				near(t, seed, "wait", b.ThrottleTime(l, now), min(m.wait(w, l.Rate, now), w.duration()))
			case 2:
				fresh := m.sum(w, now) < 1e-6
				before := len(m)
				m.add(w, now, n)
				want := m.wait(w, l.Rate, now)
				if fresh {
					want = 0
				}
				if want > 0 {
					// A rejected attempt still starts a sample, with no usage.
					m = append(m[:before:before], event{at: now})
				}
				near(t, seed, "take", b.TryRecord(l, n, now), min(want, w.duration()))
			}
		}
	}
}
