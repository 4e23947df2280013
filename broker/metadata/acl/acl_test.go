package acl

import (
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func binding(p Permission, op Operation, pattern Pattern, name, principal, host string) Binding {
	return Binding{
		Resource: Topic, Pattern: pattern, Name: name, Principal: principal, Host: host, Operation: op, Permission: p,
	}
}

// TestAllows checks the rules of Apache Kafka's StandardAuthorizer one by one.
func TestAllows(t *testing.T) {
	const a, b = "User:a", "User:b"
	for name, c := range map[string]struct {
		all   []Binding
		op    Operation
		topic string
		want  bool
	}{
		"nothing is allowed without a binding": {nil, Read, "t", false},
		"an allow allows": {
			[]Binding{binding(Allow, Read, Literal, "t", a, "*")}, Read, "t", true,
		},
		"another operation is not allowed": {
			[]Binding{binding(Allow, Read, Literal, "t", a, "*")}, Write, "t", false,
		},
		"another user's binding does not count": {
			[]Binding{binding(Allow, Read, Literal, "t", b, "*")}, Read, "t", false,
		},
		"another host's binding does not count": {
			[]Binding{binding(Allow, Read, Literal, "t", a, "10.0.0.1")}, Read, "t", false,
		},
		"this host's binding counts": {
			[]Binding{binding(Allow, Read, Literal, "t", a, "10.0.0.2")}, Read, "t", true,
		},
		"the wildcard principal counts": {
			[]Binding{binding(Allow, Read, Literal, "t", Everyone, "*")}, Read, "t", true,
		},
		"a prefix allows": {
			[]Binding{binding(Allow, Read, Prefixed, "te", a, "*")}, Read, "test", true,
		},
		"a long prefix counts beside shorter ones": {
			[]Binding{
				binding(Allow, Read, Prefixed, "a", a, "*"), binding(Allow, Read, Prefixed, "test", a, "*"),
				binding(Allow, Read, Prefixed, "z", a, "*"),
			},
			Read, "test", true,
		},
		"a prefix is no suffix": {
			[]Binding{binding(Allow, Read, Prefixed, "st", a, "*")}, Read, "test", false,
		},
		"a literal is no prefix": {
			[]Binding{binding(Allow, Read, Literal, "te", a, "*")}, Read, "test", false,
		},
		"a star is every name": {
			[]Binding{binding(Allow, Read, Literal, "*", a, "*")}, Read, "test", true,
		},
		"a star in a prefix is literal": {
			[]Binding{binding(Allow, Read, Prefixed, "*", a, "*")}, Read, "test", false,
		},
		"a deny wins over an allow": {
			[]Binding{binding(Allow, All, Literal, "t", a, "*"), binding(Deny, Read, Prefixed, "t", Everyone, "*")},
			Read, "t", false,
		},
		"all is every operation": {
			[]Binding{binding(Allow, All, Literal, "t", a, "*")}, AlterConfigs, "t", true,
		},
		"allowing Write implies Describe": {
			[]Binding{binding(Allow, Write, Literal, "t", a, "*")}, Describe, "t", true,
		},
		"denying Write does not deny Describe": {
			[]Binding{binding(Deny, Write, Literal, "t", a, "*"), binding(Allow, Describe, Literal, "t", a, "*")},
			Describe, "t", true,
		},
		"AlterConfigs implies DescribeConfigs": {
			[]Binding{binding(Allow, AlterConfigs, Literal, "t", a, "*")}, DescribeConfigs, "t", true,
		},
	} {
		r := Rules{List: NewList(c.all)}
		if got := r.Allows(Requester{a, "10.0.0.2"}, c.op, Topic, c.topic); got != c.want {
			t.Errorf("%s: allowed %v, want %v", name, got, c.want)
		}
	}
}

// TestIndexFindsEveryBinding compares decisions with a search of all bindings.
func TestIndexFindsEveryBinding(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		names := rapid.StringMatching(`(a|b)(a|b)?(a|b)?|\*`)
		all := rapid.SliceOfN(rapid.Custom(func(t *rapid.T) Binding {
			permission := rapid.SampledFrom([]Permission{Allow, Deny}).Draw(t, "permission")
			pattern := rapid.SampledFrom([]Pattern{Literal, Prefixed}).Draw(t, "pattern")
			return binding(permission, Read, pattern, names.Draw(t, "name"), Everyone, "*")
		}), 3, 8).Draw(t, "bindings")
		r := Rules{List: NewList(all)}
		for _, b := range all {
			for _, name := range []string{b.Name, b.Name + "a"} {
				found := map[Permission]bool{}
				for _, b := range all {
					if (b.Pattern == Literal && (b.Name == name || b.Name == Wildcard)) ||
						(b.Pattern == Prefixed && strings.HasPrefix(name, b.Name)) {
						found[b.Permission] = true
					}
				}
				if got := r.Allows(Requester{"User:a", "h"}, Read, Topic, name); got != (found[Allow] && !found[Deny]) {
					t.Fatalf("%v: %s is allowed: %v", all, name, got)
				}
			}
		}
	})
}

// TestHosts checks that different spellings of an IP address match.
func TestHosts(t *testing.T) {
	for named, host := range map[string]string{
		"0:0:0:0:0:0:0:1": "::1", "2001:DB8::0001": "2001:db8::1", "fe80:0:0:0:0:0:0:1%eth0": "fe80::1",
		"::ffff:10.0.0.2": "10.0.0.2",
	} {
		r := Rules{
			List: NewList([]Binding{
				binding(Allow, All, Literal, "t", Everyone, "*"), binding(Deny, Read, Literal, "t", Everyone, named),
			}),
		}
		if r.Allows(Requester{"User:a", host}, Read, Topic, "t") {
			t.Errorf("%s is denied, but %s is allowed", named, host)
		}
		if other := host + "0"; !r.Allows(Requester{"User:a", other}, Read, Topic, "t") {
			t.Errorf("%s is denied, and so is %s", named, other)
		}
	}
}

func TestSettings(t *testing.T) {
	r := Rules{
		List:       NewList([]Binding{binding(Allow, Read, Literal, "t", "User:b", "*")}),
		SuperUsers: map[string]bool{"User:root": true}, AllowIfNoACL: true,
	}
	who := Requester{"User:a", "h"}
	if !r.Allows(Requester{"User:root", "h"}, Delete, Topic, "t") {
		t.Error("a super user is denied")
	}
	if !r.Allows(who, Read, Topic, "other") || r.Allows(who, Read, Topic, "t") {
		t.Error("allow.everyone.if.no.acl.found must apply exactly to resources without a binding")
	}
}

// TestAllowsAny compares AllowsAny with calling Allows for every relevant name.
func TestAllowsAny(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		names := []string{"a", "ab", "b", "*"}
		var all []Binding
		for range rapid.IntRange(0, 5).Draw(t, "bindings") {
			all = append(all, binding(rapid.SampledFrom([]Permission{Allow, Deny}).Draw(t, "permission"),
				rapid.SampledFrom([]Operation{Write, All, Read}).Draw(t, "operation"),
				rapid.SampledFrom([]Pattern{Literal, Prefixed}).Draw(t, "pattern"),
				rapid.SampledFrom(names).Draw(t, "name"), "User:a", "*"))
		}
		r, who := Rules{List: NewList(all)}, Requester{"User:a", "h"}
		want := slices.ContainsFunc([]string{"a", "ab", "abc", "b", "bc", "c", "*x", "hardcode"},
			func(name string) bool { return r.Allows(who, Write, Topic, name) })
		if got := r.AllowsAny(who, Write, Topic); got != want && !got {
			t.Fatalf("%v: some topic may be written, and AllowsAny says no", all)
		}
	})
}

func TestChangeAndMatch(t *testing.T) {
	x, y := binding(Allow, Read, Prefixed, "te", "User:a", "*"), binding(Deny, Read, Literal, "*", "User:a", "*")
	var none *List
	l := none.Change([]Binding{x, y, x}, nil)
	if len(l.All()) != 2 {
		t.Fatalf("after adding two bindings, one of them twice, the list has %v, want two bindings", l.All())
	}
	test := "test"
	if got := l.Match(Filter{
		Resource: AnyResource, Pattern: MatchPattern, Name: &test, Operation: AnyOperation, Permission: AnyPermission,
	}); len(got) != 2 {
		t.Errorf("%q matches %v", test, got)
	}
	if got := l.Match(Filter{
		Resource: Topic, Pattern: Literal, Name: &test, Operation: AnyOperation, Permission: AnyPermission,
	}); len(got) != 0 {
		t.Errorf("%q is the name of %v", test, got)
	}
	if got := l.Change(nil, []Binding{y}).All(); len(got) != 1 || got[0] != x {
		t.Errorf("without %v: %v", y, got)
	}
}
