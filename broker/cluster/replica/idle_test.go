package replica

import (
	"testing"
	"time"
)

// becomeIdle lets several lag periods pass, and checks that no ticker visits the partition any longer.
func (c *cluster) becomeIdle() {
	c.t.Helper()
	time.Sleep(5 * c.lag)
	for _, n := range c.nodes {
		if active := n.m().ActiveStates(); len(active) > 0 {
			c.t.Fatalf("the replica on node %d is not idle: %+v", n.id, active)
		}
	}
}

// TestIdleTimeIsNoLag checks that the first record after a pause gives a follower its full lag period, and no more.
func TestIdleTimeIsNoLag(t *testing.T) {
	runCluster(t, 2, func(c *cluster) {
		l := c.leader()
		c.mustComplete(l.append(false, "a"))
		c.becomeIdle()
		slow := c.nodes[l.id%3]
		slow.wal.setStalled(true)
		done := l.append(false, "b")
		c.checkPending("the follower is still in the ISR", done, c.lag*3/4)
		c.mustComplete(done)
		time.Sleep(5 * c.lag)
		if active := l.m().ActiveStates(); len(active) != 1 || len(active[0].ISR) != 2 {
			t.Fatalf("a follower lags, and the leader reports %+v", active)
		}
		slow.wal.setStalled(false)
		c.waitFor("the follower to rejoin the ISR", func() bool { return len(c.partition().ISR) == 3 })
		c.becomeIdle()
	})
}

func TestFullDiskChangesIdleISR(t *testing.T) {
	runCluster(t, 2, func(c *cluster) {
		l := c.leader()
		c.mustComplete(l.append(false, "a"))
		c.becomeIdle()
		c.fullDisk.Store(l.id%3 + 1)
		c.waitFor("the follower to leave the ISR", func() bool { return len(c.partition().ISR) == 2 })
		c.becomeIdle()
		c.fullDisk.Store(0)
		c.waitFor("the follower to rejoin the ISR", func() bool { return len(c.partition().ISR) == 3 })
	})
}
