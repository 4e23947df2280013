package acl

import (
	"slices"
	"testing"
)

// TestAddressRanges has the verdicts of Apache Kafka 4.4.0 on each range. A host without clients must be invalid.
func TestAddressRanges(t *testing.T) {
	clients := []string{"10.0.0.0", "10.255.255.255", "11.0.0.0", "2001:db8::5", "::1", "fe80::1", ""}
	for host, matching := range map[string][]string{
		"10.0.0.0/8":            {"10.0.0.0", "10.255.255.255"},
		"10.1.2.3/8":            {"10.0.0.0", "10.255.255.255"},
		"010.0.0.0/08":          {"10.0.0.0", "10.255.255.255"},
		"10.0.0.0/32":           {"10.0.0.0"},
		"0.0.0.0/0":             {"10.0.0.0", "10.255.255.255", "11.0.0.0"},
		"::/0":                  {"2001:db8::5", "::1", "fe80::1"},
		"2001:DB8::/32":         {"2001:db8::5"},
		"[2001:db8::]/32":       {"2001:db8::5"},
		"2001:00db8::/32":       {"2001:db8::5"},
		"2001:db8::%1/32":       {"2001:db8::5"},
		"2001:db8::01.2.3.4/32": {"2001:db8::5"},
		"::1/128":               {"::1"},
		"::1/129":               nil,
		"10.0.0.0/33":           nil,
		"10.0/8":                nil,
		"::ffff:10.0.0.0/104":   nil,
		"10.*":                  nil,
		"db1.example.org":       nil,
	} {
		allow := binding(Allow, Write, Literal, "t", Everyone, host)
		if reason := allow.RejectionReason(); (reason != "") != (matching == nil) {
			t.Errorf("%s: the reason for a rejection is %q", host, reason)
		}
		allowing := Rules{List: NewList([]Binding{allow})}
		denying := Rules{List: NewList([]Binding{
			binding(Allow, Write, Literal, "t", Everyone, Wildcard),
			binding(Deny, Write, Prefixed, "t", Everyone, host),
		})}
		for _, client := range clients {
			who := Requester{"User:a", client}
			want := slices.Contains(matching, client)
			if allowing.Allows(who, Write, Topic, "t") != want || allowing.AllowsAny(who, Write, Topic) != want {
				t.Errorf("an allow for %s applies to %q: want %v", host, client, want)
			}
			if denying.Allows(who, Write, Topic, "t") == want || denying.AllowsAny(who, Write, Topic) == want {
				t.Errorf("a deny for %s applies to %q: want %v", host, client, want)
			}
		}
	}
}

// TestUnmatchableHostStillGuardsItsResource checks why a copy of another cluster's ACLs must keep such a binding.
func TestUnmatchableHostStillGuardsItsResource(t *testing.T) {
	b := binding(Allow, Read, Literal, "t", Everyone, "db1.example.org")
	if reason := b.InvalidReason(); reason != "" {
		t.Errorf("a binding with a host name is invalid (%s), want it to be valid", reason)
	}
	r := Rules{List: NewList([]Binding{b}), AllowIfNoACL: true}
	if r.Allows(Requester{"User:a", "10.0.0.1"}, Read, Topic, "t") {
		t.Error("the topic counts as one without ACLs")
	}
}

func TestCompareHosts(t *testing.T) {
	for _, c := range []struct {
		a, b            string
		isSame, overlap bool
	}{
		{"2001:db8::/32", "2001:DB8:0:0:0:0:0:0/32", true, true},
		{"::1", "0:0:0:0:0:0:0:1", true, true},
		{"10.0.0.0/8", "10.1.2.3", false, true},
		{"10.1.0.0/16", "10.0.0.0/8", false, true},
		{"10.0.0.0/8", "*", false, true},
		{"0.0.0.0/0", "::/0", false, false},
		{"db1", "db1", true, false},
		{"db1", "db2", false, false},
		{"db1", "*", false, false},
	} {
		if SameHost(c.a, c.b) != c.isSame || HostsOverlap(c.a, c.b) != c.overlap {
			t.Errorf("want %+v", c)
		}
	}
}
