package session

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/client/health"
)

// ExplainUnlistedTopics returns why the list of all topics may be incomplete for this user, or "" if no topic is known
// to be missing. A command that makes a statement about all topics prints it.
func (s *Session) ExplainUnlistedTopics() string {
	if !s.MayOnCluster(kmsg.ACLOperationDescribe) {
		return "this covers only the topics that you may describe"
	}
	resp, err := kmsg.NewPtrMetadataRequest().RequestWith(s.Ctx, s.Client)
	if err != nil {
		return "" // the command's own request for the topics reports the error
	}
	if len(s.Inspector().FindUnlistedTopics(new(health.DecodeMetadata(resp)))) > 0 {
		return "this omits the topics that you may not describe; to cover them, use a user with Describe on all topics"
	}
	return ""
}

// ListRegisteredNodes returns the nodes that are registered, whether they are running or down, or nil if the cluster
// does not report them.
func (s *Session) ListRegisteredNodes() (nodes []int32) {
	req := kmsg.NewPtrDescribeClusterRequest()
	req.IncludeFencedBrokers = true
	resp, err := req.RequestWith(s.Ctx, s.Client)
	// Versions before 2 leave out the nodes that are down.
	if err != nil || resp.Version < 2 {
		return nil
	}
	for _, b := range resp.Brokers {
		nodes = append(nodes, b.NodeID)
	}
	return nodes
}
