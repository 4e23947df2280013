package doctor

import (
	"crypto/tls"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/client/groupstate"
	"chronik.dev/chronik/client/health"
	"chronik.dev/chronik/internal/advice"
)

func TestGroupWarnings(t *testing.T) {
	const hour = 3600.0
	for _, c := range []struct {
		name, state                string
		age, expiry, offsetsExpiry float64
		start                      int64
		want                       string
	}{
		{"a week of retention", "Empty", hour, 167 * hour, 168 * hour, 0, ""},
		{"keeps up with an hour of retention", "Stable", 5, hour - 5, 0, 0, ""},
		{"lags", "Stable", 145 * hour, 23 * hour, 0, 0, "records_expiring"},
		{"has no members", "Empty", 5, hour - 5, 168 * hour, 0, "records_expiring"},
		{"has lost records", "Stable", hour, 167 * hour, 0, 12, "records_expired"},
		{"will lose its offsets", "Empty", hour, 167 * hour, hour, 0, "offsets_expiring"},
	} {
		g := &groupstate.Group{Group: "billing", State: c.state, Lag: 1, Partitions: []groupstate.PartitionOffset{{
			Committed: new(int64(10)), Start: &c.start, LagSeconds: &c.age, ExpirySeconds: &c.expiry,
		}}}
		if c.state == "Empty" {
			g.OffsetsExpiry = &groupstate.OffsetsExpiry{Seconds: c.offsetsExpiry}
		}
		got := ""
		for _, w := range groupWarnings(g, advice.Scope{}) {
			got += string(w.Kind)
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestObservedCertificate(t *testing.T) {
	server := httptest.NewTLSServer(nil)
	defer server.Close()
	conn, err := tls.Dial("tcp", server.Listener.Addr().String(), &tls.Config{InsecureSkipVerify: true})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	var o certificateObserver
	o.OnBrokerConnect(kgo.BrokerMetadata{NodeID: 2}, 0, conn, nil)
	daysBefore := func(days int) time.Time { return server.Certificate().NotAfter.AddDate(0, 0, -days) }
	found := o.unreported(nil, daysBefore(29))
	if len(found) != 1 || found[0].Kind != condition.CertificateExpiring || found[0].Node != 2 {
		t.Fatalf("29 days before the expiry: %v", found)
	}
	if next := found[0].Next.String(); strings.Contains(next, "no restart") {
		t.Errorf("the advice holds only for chronik: %s", next)
	}
	if len(o.unreported(nil, daysBefore(31)))+len(o.unreported(found, daysBefore(29))) > 0 {
		t.Error("a certificate is reported too early, or twice")
	}
}

// TestConditionIsShownOnce covers every condition of the level Warning, also of kinds that this release does not know.
func TestConditionIsShownOnce(t *testing.T) {
	c := condition.Condition{
		Kind: "new", Level: condition.Warning, Node: 1, Text: "it lags", Next: advice.Text("look at it"),
	}
	r := &Report{Status: &health.Status{Problems: []condition.Condition{c}, Next: []advice.Step{c.Next}}}
	r.addConditions(r.Status.Problems)
	var text strings.Builder
	if err := r.WriteText(&text); err != nil {
		t.Fatal(err)
	}
	status, warnings, _ := strings.Cut(text.String(), "\n\n")
	if warnings != "warning: node 1: it lags\n  next: look at it\n" || strings.Contains(status, " it") {
		t.Errorf("the report is\n%s\nwant the problem and its step once, as a warning after the status", &text)
	}
}
