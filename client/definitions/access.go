package definitions

import (
	"cmp"
	"maps"
	"slices"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/acltext"
	"chronik.dev/chronik/client/clientlist"
	"chronik.dev/chronik/client/useraccess"
	"chronik.dev/chronik/internal/humanize"
)

// assessAccess states what each principal gains and loses by the changes of ACLs.
func (p *Plan) assessAccess() {
	change := useraccess.Change{Existing: p.current.bindings}
	for _, c := range p.selectChanges(createDenies, createAllows) {
		change.Added = append(change.Added, c.binding)
	}
	for _, c := range p.selectChanges(deleteAllows, deleteDenies) {
		change.Removed = append(change.Removed, p.current.spellings[c.binding]...)
	}
	if len(change.Added)+len(change.Removed) == 0 {
		return
	}
	review := useraccess.ReviewChange(p.s, change)
	p.Access = append(p.Access, review.Differences...)
	p.advanceOwnAllows(review)
	for _, d := range review.Select(useraccess.Widened) {
		p.addConsequence("widening", d.Principal, true, "%s, because an ACL is removed", d)
	}
	if len(review.OwnLosses) > 0 {
		p.addConsequence("own-access", review.Caller, true, "%s", review.DescribeOwnLosses())
	}
	losses := review.Select(useraccess.Lost, useraccess.Closed)
	p.assessClients(slices.DeleteFunc(slices.Clone(losses), func(d *useraccess.Difference) bool {
		return d.IsConditional
	}))
	for _, summary := range useraccess.Summarize(slices.Concat(review.Select(useraccess.Granted), losses)) {
		p.addConsequence("access", summary.Principal, false, "%s", summary.Text)
	}
	if len(review.Differences) == 0 {
		p.addConsequence("access", "", false, "the changes of ACLs leave the access of every principal as it is")
	}
}

// advanceOwnAllows keeps a plan that closes resources from locking out its caller in the middle. An ACL for everyone
// comes before the denials only if it grants nothing.
func (p *Plan) advanceOwnAllows(review *useraccess.Review) {
	if len(review.Select(useraccess.Closed)) == 0 {
		return
	}
	grantsEveryone := slices.ContainsFunc(review.Select(useraccess.Granted, useraccess.Widened),
		func(d *useraccess.Difference) bool { return d.Principal == acl.Everyone })
	for _, c := range p.selectChanges(createAllows) {
		if c.binding.Principal == review.Caller || (c.binding.Principal == acl.Everyone && !grantsEveryone) {
			c.phase = createOwnAllows
		}
	}
	p.sortChanges()
}

// assessClients finds the connected clients that some losses concern.
func (p *Plan) assessClients(losses []*useraccess.Difference) {
	if len(losses) == 0 {
		return
	}
	list, listErr := clientlist.Read(p.s, operation.ClientSelection{})
	clients, err := list.Connected()
	ids := map[acl.Requester][]string{}
	for _, c := range clients {
		who := acl.Requester{Principal: c.Principal, Host: c.Host}
		ids[who] = append(ids[who], cmp.Or(c.ClientID, "(no ID)"))
	}
	count := len(p.Consequences)
	for _, who := range slices.SortedFunc(maps.Keys(ids), func(a, b acl.Requester) int {
		return cmp.Or(cmp.Compare(a.Principal, b.Principal), cmp.Compare(a.Host, b.Host))
	}) {
		lost := slices.DeleteFunc(slices.Clone(losses), func(d *useraccess.Difference) bool { return !d.Concerns(who) })
		if len(lost) > 0 {
			all := slices.Compact(slices.Sorted(slices.Values(ids[who])))
			p.addConsequence("access", who.Principal, true, "user %s, connected from %s as %s %s, loses %s",
				acltext.FormatPrincipal(who.Principal), who.Host, humanize.Plural(len(all), "client"),
				humanize.FirstFew(all, 3), useraccess.ListPermissions(lost))
		}
	}
	isConditional := func(d *useraccess.Difference) bool { return d.IsConditional }
	if err = cmp.Or(listErr, err); err != nil {
		p.addConsequence("access", "", true, "it is unknown which connected clients lose access: %v", err)
	} else if len(p.Consequences) == count && !slices.ContainsFunc(p.Access, isConditional) {
		p.addConsequence("access", "", false, "no client that is connected now loses access")
	}
}
