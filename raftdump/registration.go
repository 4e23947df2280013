package raftdump

import (
	"net"
	"strconv"
	"strings"
)

// Registration is how a node is known to its cluster and its clients.
type Registration struct {
	ClusterID string
	NodeID    int32
	Addresses []string // the advertised HOST:PORT of each Kafka listener
}

// Registration returns the node's latest registration. It has no addresses if the metadata is lost.
func (m *Membership) Registration() Registration {
	r := Registration{NodeID: m.node}
	if m.image == nil || m.image.Brokers[m.node] == nil {
		return r
	}
	r.ClusterID = m.image.ClusterID
	for _, e := range m.image.Brokers[m.node].Listeners {
		// The names of Kafka listeners are in upper case, unlike that of the admin endpoint.
		if e.Name == strings.ToUpper(e.Name) {
			r.Addresses = append(r.Addresses, net.JoinHostPort(e.Host, strconv.Itoa(int(e.Port))))
		}
	}
	return r
}
