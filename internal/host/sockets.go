package host

import (
	"net"
	"net/netip"
	"slices"

	"github.com/prometheus/procfs"
)

// Socket is a TCP socket of this host that belongs to a process.
type Socket struct {
	Local, Remote netip.AddrPort // Remote has port 0 if the socket listens
	UID           int
	Inode         uint64
}

// ListSockets returns the TCP sockets in the network namespace of the process. It finds them only on Linux.
func ListSockets() (all []Socket) {
	self, err := procfs.NewFS("/proc/self")
	if err != nil {
		return nil
	}
	//lint:ignore SA1019 the unit of the service does not allow netlink, and a command reads the table only once
	v4, _ := self.NetTCP()
	//lint:ignore SA1019 likewise
	v6, _ := self.NetTCP6() // a kernel without IPv6 lacks it
	address := func(ip net.IP, port uint64) netip.AddrPort {
		a, _ := netip.AddrFromSlice(ip)
		return netip.AddrPortFrom(a.Unmap(), uint16(port))
	}
	for _, s := range slices.Concat(v4, v6) {
		// A socket that its process has closed has no inode, and is listed as root's.
		if s.Inode != 0 {
			all = append(all,
				Socket{address(s.LocalAddr, s.LocalPort), address(s.RemAddr, s.RemPort), int(s.UID), s.Inode})
		}
	}
	return all
}
