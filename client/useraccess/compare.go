// Package useraccess finds out how a change of ACLs changes what each principal may do.
//
// Compare is the comparison itself, and ReviewChange applies it to a cluster and to the user who runs a command.
// PlanRemoval removes the ACLs of users so that no client gains access.
package useraccess

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/acltext"
)

// Change is a change of the ACLs of a cluster.
type Change struct {
	Existing       []acl.Binding // all ACLs before the change
	Added, Removed []acl.Binding
}

// pattern is the set of resources to which a binding applies. The wildcard is the empty prefix.
type pattern struct {
	kind     acl.Resource
	isPrefix bool
	name     string
}

func patternOf(b acl.Binding) pattern {
	switch {
	case b.Resource == acl.Cluster:
		return pattern{kind: acl.Cluster, name: acl.ClusterName}
	case b.Pattern == acl.Literal && b.Name == acl.Wildcard:
		return pattern{kind: b.Resource, isPrefix: true}
	}
	return pattern{b.Resource, b.Pattern == acl.Prefixed, b.Name}
}

// comparePatterns puts a prefix immediately before the patterns within it.
func comparePatterns(a, b pattern) int {
	order := cmp.Or(cmp.Compare(a.kind, b.kind), cmp.Compare(a.name, b.name))
	switch {
	case order != 0 || a.isPrefix == b.isPrefix:
		return order
	case a.isPrefix:
		return -1
	}
	return 1
}

func (p pattern) encloses(other pattern) bool {
	return p.isPrefix && p.kind == other.kind && strings.HasPrefix(other.name, p.name)
}

func (p pattern) resource() acltext.Resource {
	if p.isPrefix && p.name != "" {
		return acltext.Resource{Kind: p.kind, Pattern: acl.Prefixed, Name: p.name}
	}
	return acltext.Resource{Kind: p.kind, Pattern: acl.Literal, Name: cmp.Or(p.name, acl.Wildcard)}
}

// presence says when a binding exists.
type presence uint8

const (
	before presence = 1 << iota
	after
	always = before | after
)

// nameClass holds the names that match one pattern, and no narrower one. The same ACLs apply to all of them: those of
// the pattern, and those of the enclosing classes.
type nameClass struct {
	pattern
	parent   *nameClass
	bindings map[string]map[acl.Binding]presence // of this pattern, by principal
	changed  map[string]bool                     // the principals whose bindings of this pattern change
	hasACL   presence                            // includes the enclosing classes
	// differences has those that apply to the class. The keys leave out the resource.
	differences map[string]*Difference
}

// listNameClasses returns a class for each pattern of the old and the new ACLs, after its parent.
func listNameClasses(c Change) []*nameClass {
	presences := map[acl.Binding]presence{}
	for _, b := range c.Existing {
		presences[b] = always
	}
	for _, b := range c.Removed {
		presences[b] &^= after
	}
	for _, b := range c.Added {
		presences[b] |= after
	}
	byPattern := map[pattern]*nameClass{}
	for b, when := range presences {
		if when == 0 || b.CheckName() != nil {
			continue // it applies to no resource
		}
		p := patternOf(b)
		if byPattern[p] == nil {
			byPattern[p] = &nameClass{
				pattern: p, bindings: map[string]map[acl.Binding]presence{}, changed: map[string]bool{},
			}
		}
		n := byPattern[p]
		if n.bindings[b.Principal] == nil {
			n.bindings[b.Principal] = map[acl.Binding]presence{}
		}
		n.bindings[b.Principal][b] = when
		n.hasACL |= when
		if when != always {
			n.changed[b.Principal] = true
		}
	}
	classes := slices.SortedFunc(maps.Values(byPattern), func(a, b *nameClass) int {
		return comparePatterns(a.pattern, b.pattern)
	})
	var previous *nameClass
	for _, n := range classes {
		n.parent = previous
		for n.parent != nil && !n.parent.encloses(n.pattern) {
			n.parent = n.parent.parent
		}
		if n.parent != nil {
			n.hasACL |= n.parent.hasACL
		}
		previous = n
	}
	return classes
}

// Compare returns every difference between the authorizer's decisions before and after a change. isOpen is the value of
// allow.everyone.if.no.acl.found. No request belongs to two differences.
//
// The ACLs divide names, principals and addresses into finitely many classes, within which all decisions are equal.
// Compare asks the authorizer about one member of each class, so its result also holds for names that do not exist yet.
func Compare(c Change, superUsers map[string]bool, isOpen bool) (all []*Difference) {
	for _, n := range listNameClasses(c) {
		var inherited map[string]*Difference
		if n.parent != nil {
			inherited = n.parent.differences
		}
		n.differences = map[string]*Difference{}
		for _, d := range n.compare(superUsers, isOpen) {
			key := fmt.Sprintf("%q", []any{
				d.Effect, d.Principal, d.ExceptPrincipals, d.Host, d.ExceptHosts, d.Operations,
			})
			n.differences[key] = cmp.Or(inherited[key], d)
			if inherited[key] == nil {
				all = append(all, d)
			}
		}
		for key, d := range inherited {
			if n.differences[key] == nil {
				d.ExceptResources = append(d.ExceptResources, n.resource())
			}
		}
	}
	slices.SortStableFunc(all, func(a, b *Difference) int { return cmp.Compare(a.Principal, b.Principal) })
	return all
}

// listAffected returns the principals with an ACL on the class whose access may change.
func (n *nameClass) listAffected(isOpen bool) []string {
	affected := map[string]bool{}
	for at := n; at != nil; at = at.parent {
		maps.Copy(affected, at.changed)
	}
	if affected[acl.Everyone] || (isOpen && n.hasACL != always) {
		for at := n; at != nil; at = at.parent {
			for principal := range at.bindings {
				affected[principal] = true
			}
		}
		affected[acl.Everyone] = true
	}
	return slices.Sorted(maps.Keys(affected))
}

// compare returns the differences of the class. acl.Everyone stands for the principals that none of its ACLs names, and
// for those whose access changes in the same way.
func (n *nameClass) compare(superUsers map[string]bool, isOpen bool) (all []*Difference) {
	affected := n.listAffected(isOpen)
	var common []outcome
	if slices.Contains(affected, acl.Everyone) {
		common = n.decide(acl.Everyone, isOpen)
	}
	exceptions := slices.Collect(maps.Keys(superUsers))
	for _, principal := range affected {
		if principal == acl.Everyone || superUsers[principal] {
			continue
		}
		if own := n.decide(principal, isOpen); !slices.EqualFunc(own, common, outcome.equal) {
			exceptions = append(exceptions, principal)
			all = append(all, n.listDifferences(principal, nil, own)...)
		}
	}
	slices.Sort(exceptions)
	return append(all, n.listDifferences(acl.Everyone, exceptions, common)...)
}

// outcome is the change for one principal, one class of names and one class of addresses.
type outcome struct {
	hosts      acl.HostClass
	operations [len(effects)]int32 // a bit set for each effect
}

func (o outcome) equal(other outcome) bool {
	return o.operations == other.operations && o.hosts.Host == other.hosts.Host &&
		slices.Equal(o.hosts.Except, other.hosts.Except)
}

// decide asks the authorizer what a principal may do with the names of the class.
func (n *nameClass) decide(principal string, isOpen bool) (all []outcome) {
	bindings := map[acl.Binding]presence{}
	for at := n; at != nil; at = at.parent {
		maps.Copy(bindings, at.bindings[principal])
		maps.Copy(bindings, at.bindings[acl.Everyone])
	}
	// The rules lack the ACLs of narrower patterns, so the name of the pattern itself is a member of the class.
	selectRules := func(when presence) *acl.Rules {
		var selected []acl.Binding
		for b, exists := range bindings {
			if exists&when != 0 {
				selected = append(selected, b)
			}
		}
		return &acl.Rules{List: acl.NewList(selected), AllowIfNoACL: isOpen && n.hasACL&when == 0}
	}
	oldRules, newRules, withoutRemovals := selectRules(before), selectRules(after), selectRules(always)
	var hosts []string
	for b := range bindings {
		hosts = append(hosts, b.Host)
	}
	for _, class := range acl.ClassifyHosts(hosts) {
		allowed := func(r *acl.Rules) (set int32) {
			for _, o := range listOperations(acl.Operations(n.kind)) {
				if r.Allows(acl.Requester{Principal: principal, Host: class.Address}, o, n.kind, n.name) {
					set |= 1 << o
				}
			}
			return set
		}
		was, is, stated := allowed(oldRules), allowed(newRules), allowed(withoutRemovals)
		gained, lost, closed := is&^was, was&^is, int32(0)
		if oldRules.AllowIfNoACL {
			lost, closed = 0, lost
		}
		all = append(all, outcome{class, [...]int32{gained & stated, gained &^ stated, lost, closed}})
	}
	if !slices.ContainsFunc(all, func(o outcome) bool { return o.operations != all[0].operations }) {
		all = []outcome{{acl.HostClass{Host: acl.Wildcard}, all[0].operations}}
	}
	return all
}

func (n *nameClass) listDifferences(principal string, exceptions []string, outcomes []outcome) (all []*Difference) {
	for _, o := range outcomes {
		for i, set := range o.operations {
			if set != 0 {
				all = append(all, &Difference{
					Effect: effects[i], Principal: principal, ExceptPrincipals: exceptions, Host: o.hosts.Host,
					ExceptHosts: o.hosts.Except, Resource: n.resource(), Operations: listOperations(set),
				})
			}
		}
	}
	return all
}

func listOperations(set int32) (all []acl.Operation) {
	for o := acl.Read; o <= acl.DescribeTokens; o++ {
		if set&(1<<o) != 0 {
			all = append(all, o)
		}
	}
	return all
}
