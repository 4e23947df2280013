package replica

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/datadriven"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
)

// TestDelayedProposals runs the files in testdata/proposals on three Managers, in virtual time. Node 1 leads, and
// min.insync.replicas is 2. The flag -rewrite updates the expected output.
//
//	isolate NODE    disconnects a node from the others
//	reconnect NODE  connects it again
//	fence NODE      lets the controller fence it
//	append          appends a record to the leader's log, with acks=all
//	wait DURATION   lets time pass
//	deliver N       lets the controller decide on the Nth proposal
//
// After each command, the test prints the ISR, the logs and the proposals.
func TestDelayedProposals(t *testing.T) {
	datadriven.Walk(t, "testdata/proposals", func(t *testing.T, path string) {
		runCluster(t, 2, func(c *cluster) {
			leader := c.leader()
			c.mustComplete(leader.append(false, "first"))
			c.mu.Lock()
			c.delaysProposals = true
			c.mu.Unlock()
			datadriven.RunTest(c.t, path, func(_ *testing.T, d *datadriven.TestData) string {
				c.runCommand(leader, d)
				synctest.Wait()
				return c.describe(leader)
			})
		})
	})
}

func (c *cluster) runCommand(leader *node, d *datadriven.TestData) {
	number := func() int32 {
		n, err := strconv.Atoi(d.CmdArgs[0].Key)
		if err != nil {
			d.Fatalf(c.t, "%v", err)
		}
		return int32(n)
	}
	switch d.Cmd {
	case "isolate":
		c.isolate(number(), true)
	case "reconnect":
		c.isolate(number(), false)
	case "fence":
		c.fence(c.nodes[number()-1])
	case "append":
		leader.append(false, "value")
	case "wait":
		duration, err := time.ParseDuration(d.CmdArgs[0].Key)
		if err != nil {
			d.Fatalf(c.t, "%v", err)
		}
		time.Sleep(duration)
	case "deliver":
		c.deliver(leader, int(number()))
	default:
		d.Fatalf(c.t, "unknown command %q", d.Cmd)
	}
}

// delayedProposal is an ISR change on its way to the controller. It can arrive after its sender has stopped waiting.
type delayedProposal struct {
	command  *metapb.AlterPartitions
	response chan metadata.Result
	events   []string // guarded by cluster.mu
}

// alterPartitions implements Options.AlterPartitions.
func (n *node) alterPartitions(ctx context.Context, command *metapb.AlterPartitions) (metadata.Result, error) {
	c := n.c
	p := &delayedProposal{command: command, response: make(chan metadata.Result, 1), events: []string{"sent"}}
	c.mu.Lock()
	isDelayed := c.delaysProposals
	if isDelayed {
		c.delayed = append(c.delayed, p)
	}
	c.mu.Unlock()
	if !isDelayed {
		return c.command(n, command), nil
	}
	select {
	case result := <-p.response:
		return result, nil
	case <-ctx.Done():
		c.noteEvent(p, "timed out")
		return metadata.Result{}, ctx.Err()
	}
}

func (c *cluster) noteEvent(p *delayedProposal, event string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p.events = append(p.events, event)
}

// deliver applies a proposal, and sends the response. Proposals are numbered from 1.
func (c *cluster) deliver(sender *node, number int) {
	c.mu.Lock()
	delayed := slices.Clone(c.delayed)
	c.mu.Unlock()
	if number > len(delayed) {
		c.t.Fatalf("there is no proposal %d", number)
	}
	p := delayed[number-1]
	result := c.command(sender, p.command)
	if result.Err != nil || len(result.Rejected) > 0 {
		c.noteEvent(p, "rejected")
	} else {
		c.noteEvent(p, "accepted")
	}
	p.response <- result
}

func (c *cluster) describe(leader *node) string {
	var ends []int64
	for _, n := range c.nodes {
		ends = append(ends, n.log.LogEnd())
	}
	text := fmt.Sprintf("ISR %v, log ends %v, high watermark %d\n", c.partition().ISR, ends, leader.log.HighWatermark())
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, p := range c.delayed {
		var members []int32
		for _, m := range p.command.Partitions[0].Isr {
			members = append(members, m.NodeId)
		}
		text += fmt.Sprintf("proposal %d of ISR %v: %s\n", i+1, members, strings.Join(p.events, ", "))
	}
	return text
}
