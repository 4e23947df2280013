package serving

import (
	"slices"
	"testing"

	"chronik.dev/chronik/broker/metadata"
)

func TestListAwaited(t *testing.T) {
	const kept, inSync, lagging, fenced, lost, unregistered = 1, 2, 3, 4, 5, 6
	image := &metadata.Image{Brokers: map[int32]*metadata.Broker{
		kept: {}, inSync: {}, lagging: {}, fenced: {Fenced: true}, lost: {Fenced: true},
	}}
	p := &metadata.Partition{
		Replicas: []int32{kept, inSync, lagging, fenced, lost, unregistered}, ISR: []int32{inSync, fenced},
	}
	got := listAwaited(image, p, []int32{kept, inSync, lagging, fenced, unregistered}, []int32{kept})
	if want := []int32{lagging, fenced}; !slices.Equal(got, want) {
		t.Errorf("the reassignment waits for the nodes %v, want %v", got, want)
	}
}
