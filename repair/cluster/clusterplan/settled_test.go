package clusterplan

import (
	"testing"

	"chronik.dev/chronik/broker/api/stats"
)

func TestSurveySettlesWhenStoppedNodeIsFenced(t *testing.T) {
	service := &stats.Service{Unfenced: []int32{1, 2}}
	s := &survey{nodes: []*node{
		{status: &status{Row: stats.NodeRow{Node: 1}, Process: stats.Process{State: stats.StateStopped}}},
		{status: &status{
			Row: stats.NodeRow{Node: 2}, Process: stats.Process{State: stats.StateServing, Service: service},
		}},
	}}
	if s.isSettled() {
		t.Error("a plan does not wait for the fencing of node 1")
	}
	service.Unfenced = []int32{2}
	if !s.isSettled() {
		t.Error("a plan waits although node 1 is fenced")
	}
}
