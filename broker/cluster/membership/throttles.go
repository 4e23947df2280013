package membership

import (
	"context"
	"slices"
	"strings"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
)

// removeFinishedThrottles removes the replication throttles that were set only for reassignments that are now over.
func (m *Manager) removeFinishedThrottles(ctx context.Context, image *metadata.Image) error {
	commands, topics := planThrottleRemoval(image)
	for _, command := range commands {
		if _, err := m.meta.Commit(ctx, command); err != nil {
			return err
		}
	}
	for _, topic := range topics {
		m.Logger.Info("removed the replication throttle of a topic, because its reassignments are over", "topic", topic)
	}
	return nil
}

// planThrottleRemoval returns the commands that remove the throttle of each topic that has chronik.throttle.auto.remove
// and is not being reassigned, and the names of these topics. If no other topic is throttled, the commands also remove
// the rates of all nodes.
func planThrottleRemoval(image *metadata.Image) (commands []*metapb.AlterConfigs, topics []string) {
	ratesInUse := false
	for _, t := range image.Topics {
		if len(t.Configs) == 0 {
			continue
		}
		isMoving := func(p metadata.Partition) bool { return len(p.Target) > 0 }
		if strings.EqualFold(t.Configs[config.ThrottleAutoRemove], "true") &&
			!slices.ContainsFunc(t.Partitions, isMoving) {
			topics = append(topics, t.Name)
		} else if t.Configs[config.LeaderThrottledReplicas] != "" || t.Configs[config.FollowerThrottledReplicas] != "" {
			ratesInUse = true
		}
	}
	if len(topics) == 0 {
		return nil, nil
	}
	// The rates are removed first. If this node fails in between, the topics still tell its successor what to do.
	for node, configs := range image.BrokerConfigs {
		hasRate := configs[config.LeaderThrottledRate] != "" || configs[config.FollowerThrottledRate] != ""
		if hasRate && !ratesInUse && node != metadata.DefaultBroker {
			commands = append(commands, &metapb.AlterConfigs{
				Resource: &metapb.AlterConfigs_Broker{Broker: node},
				Deletes:  []string{config.FollowerThrottledRate, config.LeaderThrottledRate},
			})
		}
	}
	for _, name := range topics {
		commands = append(commands, &metapb.AlterConfigs{
			Resource: &metapb.AlterConfigs_TopicId{TopicId: image.Topics[name].ID[:]},
			Deletes: []string{
				config.ThrottleAutoRemove, config.FollowerThrottledReplicas, config.LeaderThrottledReplicas,
			},
		})
	}
	return commands, topics
}
