package useraccess

import (
	"slices"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/session"
)

// Removal is what happens to the ACLs of one user.
type Removal struct {
	Remove []acl.Binding
	// Keep has the denials without which the user, or everyone, would be allowed more. A user without SCRAM credentials
	// may still authenticate with a certificate, a token or a password in the nodes' settings.
	Keep []acl.Binding
	// Add has denials of the user that take the place of the last ACLs of resources. With
	// allow.everyone.if.no.acl.found, those resources would otherwise be open to everyone.
	Add []acl.Binding
}

type patternSet map[pattern]bool

// covers reports whether one pattern of the set includes all resources of p.
func (set patternSet) covers(p pattern) bool {
	for n := range len(p.name) + 1 {
		if set[pattern{p.kind, true, p.name[:n]}] {
			return true
		}
	}
	return set[p]
}

// PlanRemoval returns the removal for each of the principals that has ACLs. isOpenWithoutACL means that a node may
// have allow.everyone.if.no.acl.found.
func PlanRemoval(all []acl.Binding, principals []string, isOpenWithoutACL bool) map[string]*Removal {
	isRemoved := map[string]bool{}
	for _, p := range principals {
		isRemoved[p] = true
	}
	remaining := patternSet{}
	var own, ofEveryone []acl.Binding
	for _, b := range all {
		if isRemoved[b.Principal] {
			own = append(own, b)
			continue
		}
		remaining[patternOf(b)] = true
		if b.Principal == acl.Everyone {
			ofEveryone = append(ofEveryone, b)
		}
	}
	hasEffect := func(denial acl.Binding) bool {
		removed := []acl.Binding{denial}
		return len(Compare(Change{Existing: slices.Concat(ofEveryone, removed), Removed: removed}, nil, false)) > 0
	}
	// The denials come first, because one that stays also keeps its resources closed.
	slices.SortStableFunc(own, func(a, b acl.Binding) int { return int(a.Permission) - int(b.Permission) })
	plans := map[string]*Removal{}
	for _, b := range own {
		if plans[b.Principal] == nil {
			plans[b.Principal] = &Removal{}
		}
		r, p := plans[b.Principal], patternOf(b)
		isLast := isOpenWithoutACL && !remaining.covers(p)
		if b.Permission == acl.Deny && (isLast || hasEffect(b)) {
			r.Keep = append(r.Keep, b)
			remaining[p] = true
			continue
		}
		r.Remove = append(r.Remove, b)
		if isLast {
			b.Permission, b.Operation, b.Host = acl.Deny, acl.All, acl.Wildcard
			r.Add = append(r.Add, b)
			remaining[p] = true
		}
	}
	return plans
}

// Apply carries out removals. It adds the denials first, so that no resource is open in between.
func Apply(s *session.Session, removals []*Removal) error {
	var add, remove []acl.Binding
	for _, r := range removals {
		add = append(add, r.Add...)
		remove = append(remove, r.Remove...)
	}
	for part := range slices.Chunk(add, session.MaxACLsPerRequest) {
		s.RenewTimeout()
		results, err := session.CreateACLs(s, part)
		if err != nil {
			return err
		}
		for _, err := range results {
			if err != nil {
				return session.ACLRequestError(s, "create the ACLs", err, acl.Alter)
			}
		}
	}
	return session.DeleteACLs(s, remove)
}
