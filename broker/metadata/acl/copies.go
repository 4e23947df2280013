package acl

import (
	"maps"
	"net/netip"
	"slices"
)

// NewReaders returns who may read the topic named copied, but not the one named original. In the result, the principal
// Everyone stands for the users that no ACL of these topics names. A host is that of an ACL, and means some of the
// addresses in it.
func (r *Rules) NewReaders(original, copied string) (readers []Requester) {
	all := slices.Concat(r.topicBindings(original), r.topicBindings(copied))
	hosts := map[string][]string{Everyone: nil} // by principal
	for _, b := range all {
		hosts[b.Principal] = append(hosts[b.Principal], b.Host)
	}
	for _, principal := range slices.Sorted(maps.Keys(hosts)) {
		relevant := slices.Concat(hosts[principal], hosts[Everyone])
		for _, address := range sampleAddresses(relevant) {
			who := Requester{Principal: principal, Host: address}
			if !r.Allows(who, Read, Topic, copied) || r.Allows(who, Read, Topic, original) {
				continue
			}
			who.Host = narrowestHost(relevant, address)
			if !slices.Contains(readers, who) {
				readers = append(readers, who)
			}
		}
	}
	return readers
}

// ProtectCopy returns the ACLs for the name copied that leave it without NewReaders. They allow nothing that was not
// allowed before. isPossible is false if only a denial for all users would do that.
func (r *Rules) ProtectCopy(original, copied string) (adds []Binding, isPossible bool) {
	if len(r.NewReaders(original, copied)) == 0 {
		return nil, true
	}
	// The first ACL of an open topic closes it for everyone else, so such a topic gets the original's allow rules too.
	isOpen := r.AllowIfNoACL && len(r.topicBindings(copied)) == 0
	for _, b := range r.topicBindings(original) {
		deniesRead := b.Permission == Deny && b.coversOperation(Read)
		if isOpen || (deniesRead && !b.MatchesResource(copied)) {
			b.Pattern, b.Name = Literal, copied
			adds = append(adds, b)
		}
	}
	protected := *r
	protected.List = r.List.Change(adds, nil)
	for _, who := range protected.NewReaders(original, copied) {
		if who.Principal == Everyone {
			return nil, false
		}
		adds = append(adds, Binding{
			Resource: Topic, Pattern: Literal, Name: copied, Principal: who.Principal, Host: who.Host,
			Operation: Read, Permission: Deny,
		})
	}
	return sortedSet(adds), true
}

// topicBindings returns the bindings that match a topic.
func (r *Rules) topicBindings(name string) (all []Binding) {
	if r.List != nil {
		r.List.index().forEachMatch(Topic, name, func(found []Binding) bool {
			all = append(all, found...)
			return true
		})
	}
	return all
}

// sampleAddresses returns an address from each range in which the same hosts match.
func sampleAddresses(hosts []string) (samples []string) {
	starts := []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()}
	for _, host := range hosts {
		prefix := parseHost(host).prefix
		if !prefix.IsValid() {
			continue
		}
		last := prefix.Addr().AsSlice()
		for bit := prefix.Bits(); bit < 8*len(last); bit++ {
			last[bit/8] |= 0x80 >> (bit % 8)
		}
		end, _ := netip.AddrFromSlice(last)
		starts = append(starts, prefix.Addr(), end.Next())
	}
	slices.SortFunc(starts, netip.Addr.Compare)
	for _, address := range slices.Compact(starts) {
		if address.IsValid() {
			samples = append(samples, address.String())
		}
	}
	return samples
}

// narrowestHost returns the host with the fewest addresses among those that have an address, or Wildcard.
func narrowestHost(hosts []string, address string) string {
	narrowest, bits := Wildcard, -1
	for _, host := range hosts {
		if set := parseHost(host); set.contains(address) && set.prefix.Bits() > bits {
			narrowest, bits = host, set.prefix.Bits()
		}
	}
	return narrowest
}
