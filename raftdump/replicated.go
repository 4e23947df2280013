package raftdump

import (
	"sync"

	"chronik.dev/chronik/broker/metadata"
)

// Replicated returns a test of whether the metadata know more than one replica of a partition. They are read when it is first used; where they cannot be, it says no.
func (d *Dir) Replicated() func(topic string, partition int32) bool {
	topics := sync.OnceValue(func() map[string]*metadata.Topic {
		r, err := d.Remains()
		if err != nil {
			return nil
		}
		return r.State.Image().Topics
	})
	return func(topic string, partition int32) bool {
		t := topics()[topic]
		return t != nil && partition >= 0 && int(partition) < len(t.Partitions) && len(t.Partitions[partition].Replicas) > 1
	}
}
