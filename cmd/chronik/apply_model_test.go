package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/acltext"
	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/test/sim/world"
)

var (
	firstAccessSeed = flag.Uint64("access.from", 1, "the first seed of TestPlanStatesAccess")
	accessSeeds     = flag.Uint64("access.seeds", 6, "the number of seeds of TestPlanStatesAccess")
)

// modelCaller runs the commands. Every simulated client is in 127.1.0.0/16.
var modelCaller = acl.Requester{Principal: "User:ANONYMOUS", Host: "127.1.0.1"}

// The ACLs are drawn from the first of each pair. The second has requests of every class that they can tell apart.
var (
	drawnUsers  = []string{"ANONYMOUS", "x", "y", "root", "*", "*"}
	probedUsers = []string{"ANONYMOUS", "x", "y", "root", "stranger"}

	drawnHosts = []string{
		"*", "*", "*", "*", "*", "*", "127.1.0.0/16", "10.0.0.0/8", "10.0.0.0/31", "10.0.0.0", "10.0.0.1", "::/0",
		"0.0.0.0/0",
	}
	probedHosts = []string{modelCaller.Host, "10.0.0.0", "10.0.0.1", "10.9.9.9", "192.0.2.1", "2001:db8::1"}

	drawnNames  = []string{"a", "a*", "ab", "ab*", "abc", "abc*", "ac*", "b", "b*", "*"}
	probedNames = []string{"a", "az", "ab", "abz", "abc", "abcz", "ac", "b", "bz", "z"}

	modelTopics = []string{"a", "abz", "abc", "z"} // these exist
)

func pickOne(r *rand.Rand, from []string) string { return from[r.IntN(len(from))] }

// drawACLs returns entries of a file.
func drawACLs(r *rand.Rand, limit int) (entries []string) {
	for range r.IntN(limit + 1) {
		kind, operations := "topic", []string{"all", "read", "write", "describe", "alter-configs", "describe-configs"}
		if r.IntN(4) == 0 {
			kind, operations = "group", []string{"all", "read", "describe"}
		}
		entries = append(entries, fmt.Sprintf("{principal: %q, %s: %s, resources: %q, host: %q}",
			pickOne(r, drawnUsers), pickOne(r, []string{"allow", "allow", "deny"}), pickOne(r, operations),
			kind+":"+pickOne(r, drawnNames), pickOne(r, drawnHosts)))
	}
	return entries
}

// accessStatement is an item of a plan's "access".
type accessStatement struct {
	Effect, Principal, Host, Resource string
	ExceptPrincipals                  []string `json:"except_principals"`
	ExceptHosts                       []string `json:"except_hosts"`
	ExceptResources                   []string `json:"except_resources"`
	Operations                        []string
}

func (s *accessStatement) covers(who acl.Requester, o acl.Operation, resource string) bool {
	hasHost := func(host string) bool {
		hosts, err := netip.ParsePrefix(host)
		return host == "*" || host == who.Host || (err == nil && hosts.Contains(netip.MustParseAddr(who.Host)))
	}
	hasResource := func(pattern string) bool {
		prefix, isPrefix := strings.CutSuffix(pattern, "*")
		return pattern == resource || (isPrefix && strings.HasPrefix(resource, prefix))
	}
	return (s.Principal == who.Principal || s.Principal == acl.Everyone) &&
		!slices.Contains(s.ExceptPrincipals, who.Principal) &&
		hasHost(s.Host) && !slices.ContainsFunc(s.ExceptHosts, hasHost) &&
		hasResource(s.Resource) && !slices.ContainsFunc(s.ExceptResources, hasResource) &&
		slices.Contains(s.Operations, acltext.FormatOperation(o))
}

type accessModel struct {
	*world.Cluster
	w        *world.World
	settings acl.Rules // without a list
}

func (m *accessModel) apply(entries []string, flags string) world.Result {
	return m.w.Exec(world.Command{
		Line:  "cluster apply - --apply -o json -b " + m.Bootstrap() + flags,
		Stdin: "acls: [" + strings.Join(entries, ",\n  ") + "]",
	})
}

// readRules returns the node's rules, after checking them against what the node itself allows the caller.
func (m *accessModel) readRules() *acl.Rules {
	client := m.Client()
	defer client.Close()
	list := &kmsg.DescribeACLsRequest{ResourceType: 1, ResourcePatternType: 1, Operation: 1, PermissionType: 1} // any
	listed, err := list.RequestWith(m.w.Context(), client)
	m.w.Must(err)
	m.w.Must(kerr.ErrorForCode(listed.ErrorCode))
	var all []acl.Binding
	for _, r := range listed.Resources {
		for _, e := range r.ACLs {
			all = append(all, acl.Binding{
				Resource: acl.Resource(r.ResourceType), Pattern: acl.Pattern(r.ResourcePatternType),
				Name: r.ResourceName, Principal: e.Principal, Host: e.Host, Operation: acl.Operation(e.Operation),
				Permission: acl.Permission(e.PermissionType),
			})
		}
	}
	rules := m.settings
	rules.List = acl.NewList(all)
	for _, name := range modelTopics {
		lookup := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &name}}}
		found, err := lookup.RequestWith(m.w.Context(), client)
		m.w.Must(err)
		code := found.Topics[0].ErrorCode
		want := rules.Allows(modelCaller, acl.Describe, acl.Topic, name)
		if got := code != kerr.TopicAuthorizationFailed.Code; got != want {
			m.w.Fatalf("the node allows describing %s: %v, want %v as in the model", name, got, want)
		}
	}
	return &rules
}

// checkStatements compares the statements of a plan with the decision on each probed request. It reports whether one of
// the changes needs consent.
func (m *accessModel) checkStatements(statements []accessStatement, before, after *acl.Rules) (needsConsent bool) {
	withoutRemovals := *before
	withoutRemovals.List = before.List.Change(after.List.All(), nil)
	isTrue := map[int]bool{}
	check := func(who acl.Requester, o acl.Operation, kind acl.Resource, name string) {
		var got, want []string
		switch was, is := before.Allows(who, o, kind, name), after.Allows(who, o, kind, name); {
		case was && !is:
			want = []string{"lost"}
			needsConsent = needsConsent || who == modelCaller
		case is && !was && withoutRemovals.Allows(who, o, kind, name):
			want = []string{"granted"}
		case is && !was:
			want = []string{"widened"}
			needsConsent = true
		}
		resource := strings.ToLower(kind.String()) + ":" + name
		for i := range statements {
			if statements[i].covers(who, o, resource) {
				got = append(got, strings.Replace(statements[i].Effect, "closed", "lost", 1))
				isTrue[i] = true
			}
		}
		if !slices.Equal(got, want) {
			m.w.Fatalf("for %v on %s by %v the plan says %q, want %q\nbefore: %q\nafter: %q\nplan: %+v", o, resource,
				who, got, want, acltext.Sentences(before.List.All()), acltext.Sentences(after.List.All()), statements)
		}
	}
	for _, user := range probedUsers {
		for _, host := range probedHosts {
			for _, name := range probedNames {
				for o := acl.Read; o <= acl.DescribeTokens; o++ {
					for _, kind := range []acl.Resource{acl.Topic, acl.Group} {
						if acl.Operations(kind)&(1<<o) != 0 {
							check(acl.Requester{Principal: "User:" + user, Host: host}, o, kind, name)
						}
					}
				}
			}
		}
	}
	if len(isTrue) != len(statements) {
		m.w.Fatalf("only %d of these statements concern a request, want all: %+v", len(isTrue), statements)
	}
	return needsConsent
}

// checkPlan applies a file, first without consent.
func (m *accessModel) checkPlan(entries []string, flags string) {
	before := m.readRules()
	r := m.apply(entries, flags)
	hasAsked := r.Code == exit.Refused
	if hasAsked {
		if got := m.readRules().List.All(); !slices.Equal(got, before.List.All()) {
			m.w.Fatalf("a plan without consent has changed the ACLs to %q", acltext.Sentences(got))
		}
		r = m.apply(entries, flags+" --yes")
	}
	m.w.Must(r.Err())
	var plan struct {
		Data struct{ Access []accessStatement }
	}
	m.w.Must(json.Unmarshal([]byte(r.Stdout), &plan))
	if want := m.checkStatements(plan.Data.Access, before, m.readRules()); hasAsked != want {
		m.w.Fatalf("the plan has asked for consent: %v, want %v\n%s", hasAsked, want, r.Stdout)
	}
}

// TestPlanStatesAccess applies random files to a node with random ACLs. Each plan must state exactly the requests on
// which the authorizer then decides otherwise, and must ask exactly if access widens or the caller loses some.
func TestPlanStatesAccess(t *testing.T) {
	t.Parallel()
	for seed := *firstAccessSeed; seed < *firstAccessSeed+*accessSeeds; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			clitest.Run(t, seed, func(w *world.World) { runAccessModel(w, seed) })
		})
	}
}

func runAccessModel(w *world.World, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 0))
	m := &accessModel{Cluster: startClusterWithACLs(w, 1), w: w}
	m.MustRun("topic create --partitions 1 " + strings.Join(modelTopics, " "))
	m.MustRun("acl allow ANONYMOUS all cluster")
	superUser := pickOne(r, []string{"User:root", "User:root", modelCaller.Principal})
	m.settings = acl.Rules{SuperUsers: map[string]bool{superUser: true}, AllowIfNoACL: seed%2 == 0}
	node := m.Machines[0]
	node.Stop()
	node.Settings = append(node.Settings, "super.users="+superUser,
		fmt.Sprint("allow.everyone.if.no.acl.found=", m.settings.AllowIfNoACL))
	m.Start()
	// The caller may not describe the topics, so the status is not healthy for it.
	w.Await(func() error { return m.Run("acl list").Err() })
	var entries []string
	for range 8 {
		// A file keeps most entries of its predecessor, as one in a repository does.
		entries = slices.DeleteFunc(entries, func(string) bool { return r.IntN(3) == 0 })
		entries = append(entries, drawACLs(r, 4)...)
		m.checkPlan(entries, pickOne(r, []string{"", " --prune a", " --prune ab", " --prune a --prune b"}))
	}
}
