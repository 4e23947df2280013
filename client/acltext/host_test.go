package acltext

import (
	"testing"

	"chronik.dev/chronik/broker/metadata/acl"
)

// TestHostIsStoredAsJavaWritesIt checks the spelling of hosts, which Apache Kafka compares as text.
func TestHostIsStoredAsJavaWritesIt(t *testing.T) {
	s := Selection{Operations: []acl.Operation{acl.Read}, Resources: []Resource{{Kind: acl.Topic}}}
	for typed, want := range map[string]string{
		"::1": "0:0:0:0:0:0:0:1", "2001:DB8::0a": "2001:db8:0:0:0:0:0:a", "::ffff:10.0.0.7": "10.0.0.7",
		"10.0.0.7": "10.0.0.7", "*": "*",
	} {
		if all, err := s.Bindings(Roles{}, acl.Deny, typed); err != nil || all[0].Host != want {
			t.Errorf("%s: got %+v (%v), want host %s", typed, all, err, want)
		}
	}
}
