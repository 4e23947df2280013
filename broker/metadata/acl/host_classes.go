package acl

import (
	"net/netip"
	"slices"
)

// HostClass is a set of client addresses that the hosts of some bindings cannot tell apart.
type HostClass struct {
	Host    string   // as in a binding
	Except  []string // the narrower hosts within Host
	Address string   // one member of the class
}

// ClassifyHosts divides all client addresses into classes, so that each of the hosts matches a class entirely or not at
// all. No class is empty.
func ClassifyHosts(hosts []string) (classes []HostClass) {
	type parsedHost struct {
		text string
		set  hostSet
	}
	distinct := []parsedHost{{Wildcard, parseHost(Wildcard)}}
	isSeen := map[hostSet]bool{distinct[0].set: true}
	for _, host := range slices.Sorted(slices.Values(hosts)) {
		if set := parseHost(host); !set.isEmpty() && !isSeen[set] {
			isSeen[set] = true
			distinct = append(distinct, parsedHost{host, set})
		}
	}
	for _, outer := range distinct {
		class := HostClass{Host: outer.text}
		var holes []netip.Prefix
		for _, inner := range distinct[1:] {
			p := inner.set.prefix
			if outer.set.isAll || (p.Bits() > outer.set.prefix.Bits() && outer.set.prefix.Overlaps(p)) {
				class.Except = append(class.Except, inner.text)
				holes = append(holes, p)
			}
		}
		ranges := []netip.Prefix{outer.set.prefix}
		if outer.set.isAll {
			ranges = []netip.Prefix{
				netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0),
			}
		}
		for _, r := range ranges {
			if address, isFound := findAddress(r, holes); isFound {
				class.Address = address.String()
				classes = append(classes, class)
				break
			}
		}
	}
	return classes
}

// findAddress returns the first address of a range that is in none of the holes. No hole may be wider than the range.
func findAddress(r netip.Prefix, holes []netip.Prefix) (address netip.Addr, isFound bool) {
	holes = slices.DeleteFunc(slices.Clone(holes), func(hole netip.Prefix) bool { return !hole.Overlaps(r) })
	if len(holes) == 0 {
		return r.Addr(), true
	}
	if slices.Contains(holes, r) {
		return netip.Addr{}, false
	}
	if address, isFound = findAddress(netip.PrefixFrom(r.Addr(), r.Bits()+1), holes); isFound {
		return address, true
	}
	bytes := r.Addr().AsSlice()
	bytes[r.Bits()/8] |= 0x80 >> (r.Bits() % 8)
	upper, _ := netip.AddrFromSlice(bytes)
	return findAddress(netip.PrefixFrom(upper, r.Bits()+1), holes)
}
