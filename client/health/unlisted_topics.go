package health

import (
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/ident"
)

// maxConfirmed limits the topics that are requested by name to see whether they are denied. Each denial is audited.
const maxConfirmed = 3

// FindUnlistedTopics returns the brokers that have replicas of topics which the client may not describe. The metadata
// omits such a topic without an error, whereas the log directories list it. The client needs Describe on the cluster.
func (in *Inspector) FindUnlistedTopics(meta *kadm.Metadata) (nodes []int32) {
	nodes, _ = in.findUnlistedTopics(meta, meta.Brokers.NodeIDs(), false)
	return nodes
}

// findUnlistedTopics also returns those of the brokers that have not listed their replicas.
func (in *Inspector) findUnlistedTopics(
	meta *kadm.Metadata, brokers []int32, avoidDenials bool,
) (nodes, silent []int32) {
	newRequest := func() kmsg.Request { return kmsg.NewPtrDescribeLogDirsRequest() }
	for i, resp := range askEach[*kmsg.DescribeLogDirsResponse](in, brokers, newRequest) {
		if resp == nil || len(resp.Dirs) == 0 {
			silent = append(silent, brokers[i])
			continue
		}
		var missing []string
		for _, dir := range resp.Dirs {
			for _, t := range dir.Topics {
				if len(t.Partitions) > 0 && !meta.Topics.Has(t.Topic) && !strings.Contains(t.Topic, ident.HiddenInfix) {
					missing = append(missing, t.Topic)
				}
			}
		}
		if len(missing) > 0 && in.isAnyDenied(brokers[i], missing, avoidDenials) {
			nodes = append(nodes, brokers[i])
		}
	}
	return nodes, silent
}

// isAnyDenied tells a topic that the ACLs omit from one that has just been created or deleted. If avoidDenials is set,
// it may take a topic that is being deleted for a denied one.
func (in *Inspector) isAnyDenied(node int32, topics []string, avoidDenials bool) bool {
	req := kmsg.NewPtrMetadataRequest()
	if !avoidDenials {
		for _, topic := range topics[:min(len(topics), maxConfirmed)] {
			req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &topic})
		}
	}
	resp := ask[*kmsg.MetadataResponse](in, node, req)
	if resp == nil {
		return true
	}
	if avoidDenials {
		listed := DecodeMetadata(resp).Topics
		return slices.ContainsFunc(topics, func(topic string) bool { return !listed.Has(topic) })
	}
	return slices.ContainsFunc(resp.Topics, func(t kmsg.MetadataResponseTopic) bool {
		return t.ErrorCode == kerr.TopicAuthorizationFailed.Code
	})
}

// checkTopicsListed reports that the status does not cover all topics. findUnknown covers the brokers without a report.
func (in *Inspector) checkTopicsListed(st *Status, sv *survey, reachable []int32) {
	reporting := slices.DeleteFunc(slices.Clone(reachable), func(id int32) bool {
		return sv.brokers[id].problems == nil
	})
	nodes, silent := in.findUnlistedTopics(&sv.meta, reporting, sv.describeOnly)
	if len(nodes) > 0 {
		st.reported = append(st.reported, condition.Unknown("the state of some topics",
			"the user lacks Describe on them, so the counts omit them",
			advice.Manual("ask as a user with Describe on all topics")))
	} else if len(silent) > 0 {
		st.Unchecked = append(st.Unchecked, "whether the user may describe all topics of "+condition.NameNodes(silent))
	}
}
