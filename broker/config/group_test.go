package config

import (
	"maps"
	"strings"
	"testing"
)

// TestGroup checks that a group inherits the broker's values, and that its overrides must be within the broker's
// limits.
func TestGroup(t *testing.T) {
	c := New()
	if err := c.SetPair("group.consumer.heartbeat.interval.ms=4000", Flag, "test"); err != nil {
		t.Fatal(err)
	}
	if got := c.ConsumerGroup(nil); got != (ConsumerGroup{45000, 4000, 1000}) {
		t.Errorf("without overrides: %+v", got)
	}
	own := map[string]string{"consumer.session.timeout.ms": "50000"}
	if got := c.ConsumerGroup(own); got != (ConsumerGroup{50000, 4000, 1000}) {
		t.Errorf("with a session timeout: %+v", got)
	}
	for _, e := range c.GroupEntries(own) {
		switch {
		case e.Name == "consumer.session.timeout.ms" && (*e.Value != "50000" || e.Source != DynamicGroup ||
			len(e.Synonyms) != 2),
			e.Name == "consumer.heartbeat.interval.ms" && (*e.Value != "4000" || e.Source != StaticBroker):
			t.Errorf("described: %+v", e)
		}
	}
	for pair, want := range map[string]string{
		"consumer.session.timeout.ms=44999":      "must be between group.consumer.min.session.timeout.ms=45000",
		"consumer.session.timeout.ms=soon":       "not a 32-bit integer",
		"consumer.session.timeout.ms=60000":      "",
		"consumer.assignment.interval.ms=0":      "",
		"consumer.heartbeat.interval.ms=4000":    "must be between",
		"streams.session.timeout.ms=50000":       "not supported",
		"consumer.session.timeouts.ms=50000":     "did you mean",
		"group.consumer.session.timeout.ms=5000": "",
	} {
		key, value, _ := strings.Cut(pair, "=")
		sets, _, err := c.AlterGroup(own, []Op{{Key: key, Value: &value}})
		switch {
		case strings.HasPrefix(key, "group."):
			if err == nil {
				t.Errorf("%s: a broker key was accepted", pair)
			}
		case want == "" && (err != nil || !maps.Equal(sets, map[string]string{key: value})):
			t.Errorf("AlterGroup(%s) = %v, %v; want exactly that setting", pair, sets, err)
		case want != "" && (err == nil || !strings.Contains(err.Error(), want)):
			t.Errorf("%s: %v, want %q", pair, err, want)
		}
	}
	if err := c.SetPair("group.consumer.heartbeat.interval.ms=55000", Flag, "test"); err != nil {
		t.Fatal(err)
	}
	value := "50000"
	if _, _, err := c.AlterGroup(nil, []Op{{Key: "consumer.session.timeout.ms", Value: &value}}); err == nil ||
		!strings.Contains(err.Error(), "longer than the heartbeat") {
		t.Errorf("a session shorter than its heartbeats: %v", err)
	}
}
