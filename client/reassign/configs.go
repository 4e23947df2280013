package reassign

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/session"
)

// settings are values by key. In a change, an empty value deletes the key.
type settings map[string]string

// Cordon keeps new replicas off a node. running lists the nodes that are running.
func Cordon(s *session.Session, running []int32, node int32) error {
	return alterNode(s, running, node, settings{config.CordonedLogDirs: "*"}, false)
}

// alterNode changes the dynamic settings of a node. If the node is down, another one gets the request, which chronik
// accepts and Apache Kafka rejects.
func alterNode(s *session.Session, running []int32, node int32, change settings, validateOnly bool) error {
	via := node
	if !slices.Contains(running, node) && len(running) > 0 {
		via = running[0]
	}
	err := alterConfigs(s, s.Client.Broker(int(via)), kmsg.ConfigResourceTypeBroker,
		map[string]settings{strconv.Itoa(int(node)): change}, validateOnly)
	// The values are valid, so the node does not know the keys.
	if errors.Is(err, kerr.InvalidConfig) {
		return session.BrokerError(kerr.InvalidConfig, fmt.Sprintf("node %d does not support %s; upgrade it", via,
			strings.Join(slices.Sorted(maps.Keys(change)), " and ")))
	}
	return err
}

// alterTopics changes the settings of topics, given by name.
func alterTopics(s *session.Session, via kmsg.Requestor, changes map[string]settings) error {
	return alterConfigs(s, via, kmsg.ConfigResourceTypeTopic, changes, false)
}

func alterConfigs(
	s *session.Session, to kmsg.Requestor, kind kmsg.ConfigResourceType, changes map[string]settings,
	validateOnly bool,
) error {
	req := kmsg.NewPtrIncrementalAlterConfigsRequest()
	req.ValidateOnly = validateOnly
	for _, name := range slices.Sorted(maps.Keys(changes)) {
		r := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kind, ResourceName: name}
		for key, value := range changes[name] {
			c := kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: key, Value: &value}
			if value == "" {
				c.Op, c.Value = kmsg.IncrementalAlterConfigOpDelete, nil
			}
			r.Configs = append(r.Configs, c)
		}
		req.Resources = append(req.Resources, r)
	}
	if len(req.Resources) == 0 {
		return nil
	}
	resp, err := req.RequestWith(s.Ctx, to)
	if err != nil {
		return err
	}
	for _, r := range resp.Resources {
		if err := kerr.ErrorForCode(r.ErrorCode); err != nil {
			return session.BrokerError(err, kafkatext.OrEmpty(r.ErrorMessage))
		}
	}
	return nil
}

// describeConfigs returns the values of some keys, for each of the named resources that has any of them set.
func describeConfigs(
	s *session.Session, kind kmsg.ConfigResourceType, names []string, keys ...string,
) (map[string]settings, error) {
	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, name := range names {
		req.Resources = append(req.Resources,
			kmsg.DescribeConfigsRequestResource{ResourceType: kind, ResourceName: name, ConfigNames: keys})
	}
	if len(names) == 0 {
		return nil, nil
	}
	resp, err := req.RequestWith(s.Ctx, s.Client)
	if err != nil {
		return nil, err
	}
	all := map[string]settings{}
	for _, r := range resp.Resources {
		// A topic may have been deleted since it was listed.
		if err := kerr.ErrorForCode(r.ErrorCode); err != nil && r.ErrorCode != kerr.UnknownTopicOrPartition.Code {
			return nil, session.BrokerError(err, kafkatext.OrEmpty(r.ErrorMessage))
		}
		values := settings{}
		for _, c := range r.Configs {
			if value := kafkatext.OrEmpty(c.Value); value != "" && c.Source != kmsg.ConfigSourceDefaultConfig {
				values[c.Name] = value
			}
		}
		if len(values) > 0 {
			all[r.ResourceName] = values
		}
	}
	return all, nil
}
