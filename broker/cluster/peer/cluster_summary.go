package peer

import (
	"maps"
	"slices"

	"chronik.dev/chronik/broker/cluster/peerpb"
)

// maxSummarizedNodes keeps a response to Identify below MaxMessage.
const maxSummarizedNodes = 200

// ClusterSummary is what a member says about its cluster to a node that does not belong to it.
type ClusterSummary struct {
	// Nodes has the peer addresses of the registered nodes, and of the lost ones that have yet to be replaced. An
	// unknown address is empty. The addresses are not validated, so they may only be compared. There is no entry if the
	// member has no metadata.
	Nodes   map[int32]string
	Topics  int  // including hidden topics, and excluding internal ones
	IsReady bool // the member has finished its startup
	// MayBeOutdated means that the member's data directory was copied, restored or moved to another host.
	MayBeOutdated bool
	// Safeguards is the result of config.Config.EncodeSafeguards. It is empty for a dedicated controller.
	Safeguards []byte
}

// Expects reports whether the cluster has a place for a node at an address. s may be nil.
func (s *ClusterSummary) Expects(nodeID int32, address string) bool {
	if s == nil {
		return false
	}
	known, isListed := s.Nodes[nodeID]
	return isListed && (known == address || known == "")
}

// IsEmpty reports whether the cluster is known to have no topics, and so no records. s may be nil.
func (s *ClusterSummary) IsEmpty() bool { return s != nil && s.IsReady && s.Topics == 0 }

func (s *ClusterSummary) encode() *peerpb.ClusterSummary {
	p := &peerpb.ClusterSummary{
		Topics: uint32(s.Topics), Ready: s.IsReady, MayBeOutdated: s.MayBeOutdated, Safeguards: s.Safeguards,
	}
	ids := slices.Sorted(maps.Keys(s.Nodes))
	for _, id := range ids[:min(len(ids), maxSummarizedNodes)] {
		p.Nodes = append(p.Nodes, &peerpb.Node{NodeId: id, Address: s.Nodes[id]})
	}
	return p
}

func decodeClusterSummary(p *peerpb.ClusterSummary) *ClusterSummary {
	if p == nil {
		return nil
	}
	s := &ClusterSummary{
		Nodes: map[int32]string{}, Topics: int(p.GetTopics()), IsReady: p.GetReady(), Safeguards: p.GetSafeguards(),
		MayBeOutdated: p.GetMayBeOutdated(),
	}
	for _, n := range p.GetNodes() {
		s.Nodes[n.GetNodeId()] = n.GetAddress()
	}
	return s
}

// SetSummarizer sets the source of Identity.Cluster in the responses of a bootstrapped node.
func (s *Server) SetSummarizer(summarize func() *ClusterSummary) { s.summarize.Store(&summarize) }
