package node

import (
	"maps"
	"slices"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/datadir"
)

// maxFormerAddresses limits the unregistered nodes whose addresses datadir.MemberFile keeps.
const maxFormerAddresses = 64

// ReadMemberMarker returns the content of datadir.MemberFile. The addresses are only hints, so an unreadable file
// counts as an empty one.
func (e *Env) ReadMemberMarker() (marker datadir.Member) {
	if _, err := datadir.ReadMarker(e.FS, e.Dir.Path(), datadir.MemberFile, &marker); err != nil {
		return datadir.Member{}
	}
	return marker
}

// OtherNodes returns the peer addresses of the registered nodes except this one, by node ID.
func (e *Env) OtherNodes(image *metadata.Image) map[int32]string {
	others := map[int32]string{}
	for id, r := range image.Brokers {
		if id != e.NodeID {
			others[id] = r.Peer
		}
	}
	return others
}

// WriteMemberMarker writes the result of OtherNodes to datadir.MemberFile. The file keeps the addresses of former
// nodes, because the metadata loses the address of a node when a recovery removes it. Without other nodes, only the
// recovery epoch changes.
func (e *Env) WriteMemberMarker(others map[int32]string, recoveryEpoch uint32) error {
	return e.UpdateMemberMarker(func(marker *datadir.Member) {
		marker.RecoveryEpoch = max(marker.RecoveryEpoch, recoveryEpoch)
		if len(others) == 0 {
			return
		}
		known := marker.Addresses
		marker.OtherNodes = slices.Sorted(maps.Keys(others))
		marker.Addresses = maps.Clone(others)
		for _, id := range slices.Backward(slices.Sorted(maps.Keys(known))) {
			address, isRegistered := others[id]
			if address == "" && (isRegistered || len(marker.Addresses) < len(others)+maxFormerAddresses) {
				marker.Addresses[id] = known[id]
			}
		}
	})
}

// UpdateMemberMarker changes some fields of datadir.MemberFile, and keeps the others.
func (e *Env) UpdateMemberMarker(change func(*datadir.Member)) error {
	e.memberMarker.Lock()
	defer e.memberMarker.Unlock()
	marker := e.ReadMemberMarker()
	change(&marker)
	return e.Dir.SetMarker(datadir.MemberFile, marker)
}

// ContactAddresses returns the addresses at which a node without metadata looks for its cluster: chronik.peers, the
// nodes that its directory has last known, and the callers that may belong to that cluster.
func (e *Env) ContactAddresses() []string {
	addresses := e.Static.Peers()
	add := func(address string) {
		if !slices.Contains(addresses, address) {
			addresses = append(addresses, address)
		}
	}
	for _, address := range e.ReadMemberMarker().OtherAddresses() {
		add(address)
	}
	for _, caller := range e.PeerServer.Callers.List() {
		if caller.ClusterID == "" || caller.ClusterID == e.ClusterID() {
			add(caller.Address)
		}
	}
	return addresses
}
