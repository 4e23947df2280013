package peer

import (
	"fmt"
	"testing"
)

// TestCallers checks that an empty node remembers an authenticated member that it rejects, and tells its peers.
func TestCallers(t *testing.T) {
	simulate(t, func(t *testing.T) {
		testTLS = newNodeTLS(t, newTestCA(t, "ours"))
		defer func() { testTLS = nil }()
		member, empty := newNode(t, 1, "old"), newNode(t, 2, "new")
		empty.server.SetIdentity(Identity{NodeID: 2, ClusterID: "new", MemberID: 2, DirectoryID: empty.Directory})
		if _, err := member.network.Announce(t.Context(), empty.Address); err == nil {
			t.Error("a node of another cluster was accepted")
		}
		id, err := Identify(t.Context(), testHost.Dial, empty.Address, testTLS)
		if err != nil || id.Caller != member.Address {
			t.Errorf("the caller is %q, error %v", id.Caller, err)
		}
	})
}

func TestCallersAreBounded(t *testing.T) {
	var c Callers
	c.Add(Caller{Address: "member:1", IsInvitation: true})
	for i := range 3 * maxCallers {
		c.Add(Caller{Address: fmt.Sprint("other:", i)})
		c.Add(Caller{Address: "member:1"})
	}
	c.Add(Caller{Address: "\x1b[2J:1"})
	if all := c.List(); len(all) != maxCallers || all[0].Address != "member:1" || !all[0].IsInvitation {
		t.Errorf("the callers are %v", all)
	}
}
