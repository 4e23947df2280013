package acl

import (
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// NewReaders is empty exactly if the authorizer lets no client read only the copy, and ProtectCopy makes it so.
func TestCopyGainsNoReader(t *testing.T) {
	const original, copied = "shop.cards", "shop.cards.restored"
	patterns := []Binding{
		{Pattern: Literal, Name: original}, {Pattern: Literal, Name: copied}, {Pattern: Literal, Name: Wildcard},
		{Pattern: Prefixed, Name: "shop."}, {Pattern: Prefixed, Name: "shop.cards."}, {Pattern: Literal, Name: "x"},
	}
	hosts := []string{Wildcard, Wildcard, "10.0.0.0/8", "10.0.0.0/9", "10.128.0.0/9", "10.0.0.0", "2001:db8::/32", "x"}
	var clients []Requester
	for _, user := range []string{"User:ann", "User:bob", "User:root", "User:other"} {
		for _, address := range []string{"10.0.0.0", "10.0.0.7", "10.200.0.1", "192.0.2.1", "2001:db8::1", "::1"} {
			clients = append(clients, Requester{user, address})
		}
	}
	binding := rapid.Custom(func(t *rapid.T) Binding {
		b := rapid.SampledFrom(patterns).Draw(t, "pattern")
		b.Resource = Topic
		b.Principal = rapid.SampledFrom([]string{"User:ann", "User:bob", "User:root", Everyone}).Draw(t, "principal")
		b.Host = rapid.SampledFrom(hosts).Draw(t, "host")
		b.Operation = rapid.SampledFrom([]Operation{Read, Read, All, Write}).Draw(t, "operation")
		b.Permission = rapid.SampledFrom([]Permission{Allow, Allow, Deny}).Draw(t, "permission")
		return b
	})
	rapid.Check(t, func(t *rapid.T) {
		before := Rules{
			List:       NewList(rapid.SliceOfN(binding, 0, 8).Draw(t, "ACLs")),
			SuperUsers: map[string]bool{"User:root": true}, AllowIfNoACL: rapid.Bool().Draw(t, "open"),
		}
		hasNewReader := func(r Rules) bool {
			return slices.ContainsFunc(clients, func(who Requester) bool {
				return r.Allows(who, Read, Topic, copied) && !r.Allows(who, Read, Topic, original)
			})
		}
		readers := before.NewReaders(original, copied)
		if hasNewReader(before) != (len(readers) > 0) {
			t.Fatalf("the new readers are %v, but the authorizer disagrees", readers)
		}
		adds, isPossible := before.ProtectCopy(original, copied)
		if len(readers) == 0 && (len(adds) > 0 || !isPossible) {
			t.Fatalf("a copy without new readers gets %v (possible: %t), want no change", adds, isPossible)
		}
		if !isPossible {
			if !slices.ContainsFunc(before.topicBindings(copied), func(b Binding) bool {
				return b.Principal == Everyone && b.Permission == Allow
			}) {
				t.Fatal("the copy cannot be protected, although no ACL opens it to all users")
			}
			return
		}
		after := before
		after.List = before.List.Change(adds, nil)
		if hasNewReader(after) {
			t.Fatalf("with %v, the copy still has a new reader", adds)
		}
		for _, who := range clients {
			for _, op := range []Operation{Read, Write, Describe, Delete} {
				if after.Allows(who, op, Topic, copied) && !before.Allows(who, op, Topic, copied) {
					t.Fatalf("%v give %v the operation %v", adds, who, op)
				}
			}
		}
	})
}
