package adminv1

import (
	"reflect"
	"testing"
)

func TestClientsAreSummedOverNodes(t *testing.T) {
	on := func(node int32, a *ClientActivity) NodeClients {
		return NodeClients{Node: node, Clients: []Client{{ClientID: "app", Activity: a}}}
	}
	first := &ClientActivity{
		Throttled: 0.5, FailedLogins: 1, Topics: []ClientTopic{{"a", 1, 0, 1, 0}, {"b", 1, 0, 1, 0}},
	}
	second := &ClientActivity{
		Throttled: 0.25, FailedLogins: 2, IsLockedOut: true, Topics: []ClientTopic{{"b", 2, 3, 2, 3}},
	}
	want := &ClientActivity{
		Throttled: 0.5, FailedLogins: 3, IsLockedOut: true, Topics: []ClientTopic{{"b", 3, 3, 3, 3}, {"a", 1, 0, 1, 0}},
	}
	all := MergeClients([]NodeClients{on(2, first), on(1, second)})
	if len(all) != 1 || !reflect.DeepEqual(all[0].Activity, want) || !reflect.DeepEqual(all[0].Nodes, []int32{1, 2}) {
		t.Errorf("the sum is %+v with %+v, want one client of nodes 1 and 2 with %+v", all, all[0].Activity, want)
	}
	// Node 3 has not been upgraded.
	for _, nodes := range [][]NodeClients{{on(1, first), on(3, nil)}, {on(3, nil), on(1, first)}} {
		if got := MergeClients(nodes)[0].Activity; got != nil {
			t.Errorf("the sum with a node that reports no activity is %+v, want it unknown", got)
		}
	}
}
