package acltext

import (
	"fmt"
	"net/netip"
)

// JavaHost formats an IP address as Java's InetAddress.getHostAddress does: IPv6 with all eight groups, and an
// IPv4-mapped address as IPv4. Apache Kafka compares the host of an ACL with that text, so an ACL in any other spelling
// would never apply. Text that is not an IP address is returned unchanged.
func JavaHost(host string) string {
	address, err := netip.ParseAddr(host)
	if err != nil {
		return host
	}
	if address = address.Unmap(); address.Is4() {
		return address.String()
	}
	bytes, text := address.As16(), ""
	for i := 0; i < len(bytes); i += 2 {
		text += fmt.Sprintf(":%x", uint16(bytes[i])<<8|uint16(bytes[i+1]))
	}
	if zone := address.Zone(); zone != "" {
		text += "%" + zone
	}
	return text[1:]
}
