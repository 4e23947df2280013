package dataloss

import (
	"strings"
	"testing"

	"chronik.dev/chronik/client/settings"
	"chronik.dev/chronik/internal/ident"
)

func TestUnread(t *testing.T) {
	partition := func(n int32) ident.PartitionName {
		return ident.PartitionName{Topic: "orders", Partition: n}
	}
	ranges := []Range{{partition(0), 10, 20, 30, false}, {partition(1), 0, 5, 5, false}}
	for name, c := range map[string]struct {
		offsets map[int32]int64
		want    string
	}{
		"up to date":           {map[int32]int64{0: 20, 1: 5}, "; no group has unread records among them"},
		"inside the range":     {map[int32]int64{0: 17, 1: 4}, "; group g has not read 4 of them"},
		"before the log start": {map[int32]int64{0: 3, 1: 5}, "; group g has not read 10 of them"},
		"past the end":         {map[int32]int64{0: 31, 1: 5}, "; group g has not read 10 of them"},
		"without an offset":    {map[int32]int64{0: 30}, "; group g has not read 5 of them"},
	} {
		r := newReport(ranges, readers{"orders": {"g": c.offsets}, "other": {"h": {}}})
		if got := r.ReadersClause("orders"); got != c.want || r.MayLoseUnread() != strings.Contains(got, "group g") {
			t.Errorf("%s: %q, may lose unread records: %v; want %q", name, got, r.MayLoseUnread(), c.want)
		}
	}
	r := newReport(ranges, nil)
	r.Unknown = []string{"cannot list the groups"}
	const want = "up to 15 records of orders; the check is incomplete: cannot list the groups"
	if got := r.describe("up to"); got != want || !r.MayLoseUnread() {
		t.Errorf("with unknown groups: %q, may lose unread records: %v", got, r.MayLoseUnread())
	}
}

func TestEstimateGivesNoAssurance(t *testing.T) {
	ranges := []Range{{ident.PartitionName{Topic: "orders"}, 0, 15, 25, true}}
	for committed, want := range map[int64]string{
		10: "; group g has not read 5 of them",
		18: "; group g may lose unread records, because the estimate assumes records of equal size",
		25: "; no group has unread records among them",
	} {
		r := newReport(ranges, readers{"orders": {"g": {0: committed}}})
		if got := r.ReadersClause("orders"); got != want || r.MayLoseUnread() != (committed < 25) {
			t.Errorf("at offset %d: %q, may lose unread records: %v; want %q", committed, got, r.MayLoseUnread(), want)
		}
	}
}

func TestTightening(t *testing.T) {
	const hour = 3_600_000
	for _, c := range []struct {
		present, change string // SOURCE:KEY=VALUE; a change without a value unsets the key
		want            tightening
	}{
		{"", "topic:retention.ms=5", tightening{ms: 5, bytes: unlimited}},
		{"", "topic:retention.ms=-1", noTightening},
		{"", "topic:retention.ms=7200001", noTightening},
		{"topic:retention.ms=-1", "topic:retention.ms", tightening{ms: 2 * hour, bytes: unlimited}},
		{"topic:retention.ms=-1 start:log.retention.minutes=60", "topic:retention.ms",
			tightening{ms: hour, bytes: unlimited}},
		{"topic:retention.ms=9", "cluster:log.retention.ms=5", noTightening},
		{"broker:log.retention.ms=9", "cluster:log.retention.ms=5", noTightening},
		{"start:log.retention.ms=9", "cluster:log.retention.ms=5", tightening{ms: 5, bytes: unlimited}},
		{"broker:log.retention.ms=9 cluster:log.retention.ms=5", "broker:log.retention.ms",
			tightening{ms: 5, bytes: unlimited}},
		{"", "cluster:log.retention.bytes=0", tightening{ms: unlimited, bytes: 0}},
		{"topic:cleanup.policy=compact", "topic:retention.ms=5", noTightening},
		{"topic:cleanup.policy=compact", "topic:cleanup.policy=compact,delete",
			tightening{ms: 2 * hour, bytes: unlimited, startsDeleting: true}},
		{"topic:cleanup.policy=compact topic:retention.ms=-1", "topic:cleanup.policy", noTightening},
		{"", "cluster:log.cleanup.policy=compact", tightening{ms: unlimited, bytes: unlimited, startsCompacting: true}},
	} {
		apply := func(v values, changes string) values {
			for _, word := range strings.Fields(changes) {
				source, pair, _ := strings.Cut(word, ":")
				if key, value, ok := strings.Cut(pair, "="); ok {
					v = v.with(source, []settings.Pair{{Key: key, Value: value}}, nil)
				} else {
					v = v.with(source, nil, []string{key})
				}
			}
			return v
		}
		v := apply(values{}, "default:log.retention.hours=2 default:log.retention.bytes=-1 "+
			"default:log.cleanup.policy=delete "+c.present)
		before, knownBefore := v.policy()
		after, knownAfter := apply(v, c.change).policy()
		if got := compare(before, after); got != c.want || !knownBefore || !knownAfter {
			t.Errorf("%s after %q: %+v, want %+v", c.change, c.present, got, c.want)
		}
	}
	if _, known := (values{{"default", "log.cleanup.policy"}: "delete"}).policy(); known {
		t.Error("a policy without retention.ms counts as known")
	}
}

func TestEstimateBySize(t *testing.T) {
	log := Range{Start: 100, End: 200}
	for limit, want := range map[int64]int64{0: 200, 250: 175, 1000: 100, unlimited: 100} {
		if got := estimateBySize(log, 1000, limit); got != want {
			t.Errorf("limit %d: offset %d, want %d", limit, got, want)
		}
	}
}
