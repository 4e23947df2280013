package reconciler

import (
	"maps"
	"testing"

	"chronik.dev/chronik/broker/metadata"
)

func TestChangedTopics(t *testing.T) {
	type image = metadata.Image
	topic := func(name string, replicas ...int32) *metadata.Topic {
		return &metadata.Topic{Name: name, Partitions: []metadata.Partition{{Replicas: replicas}}}
	}
	a, b, c := [16]byte{1}, [16]byte{2}, [16]byte{3}
	previous := &image{
		TopicsByID: map[[16]byte]*metadata.Topic{a: topic("a", 1, 2), b: topic("b", 1, 2)},
		Brokers:    map[int32]*metadata.Broker{1: {}},
	}
	const full = -1
	for name, test := range map[string]struct {
		change func(*image)
		want   int
	}{
		"nothing":      {func(*image) {}, 0},
		"creation":     {func(im *image) { im.TopicsByID[c] = topic("c", 1) }, 1},
		"election":     {func(im *image) { im.TopicsByID[a] = topic("a", 1, 2) }, 1},
		"rename":       {func(im *image) { im.TopicsByID[a] = topic("hidden", 1, 2) }, full},
		"reassignment": {func(im *image) { im.TopicsByID[a] = topic("a", 2, 3) }, full},
		"recreation":   {func(im *image) { delete(im.TopicsByID, a); im.TopicsByID[c] = topic("a", 1, 2) }, full},
		"fencing":      {func(im *image) { im.Brokers = map[int32]*metadata.Broker{1: {Fenced: true}} }, full},
		"setting":      {func(im *image) { im.BrokerConfigs = map[int32]map[string]string{1: {"k": "v"}} }, full},
	} {
		next := *previous
		next.TopicsByID = maps.Clone(previous.TopicsByID)
		test.change(&next)
		changed, isLocal := changedTopics(previous, &next)
		if isLocal != (test.want != full) || (isLocal && len(changed) != test.want) {
			t.Errorf("%s: %d topics, local %v", name, len(changed), isLocal)
		}
	}
}
