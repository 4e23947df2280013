package main

import (
	"fmt"
	"strings"
	"testing"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

func startClusterWithACLs(w *world.World, nodes int) *world.Cluster {
	c := w.NewCluster(nodes, append([]string{
		"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
		"allow.everyone.if.no.acl.found=true",
	}, clitest.Settings...)...)
	c.Start()
	c.AwaitHealthy()
	return c
}

func TestApplyIsKilledAtEachWrite(t *testing.T) {
	skipLongTest(t)
	t.Parallel()
	const wanted = `topics:
  T.grown:
    partitions: 2
    replication-factor: 1
    settings:
      retention.ms: 30d
  T.new:
    partitions: 1
    replication-factor: 1
acls:
  - principal: billing
    allow: [read]
    resources: [group:T.new]
quotas:
  - entity: [user:T.web]
    produce: 1MiB/s
`
	clitest.Run(t, 1, func(w *world.World) {
		c := startClusterWithACLs(w, 1)
		partial := 0
		for writes, wasKilled := 1, true; wasKilled; writes++ {
			prefix := fmt.Sprintf("t%d.", writes)
			c.MustRun(fmt.Sprintf("topic create --partitions 1 %sgrown %[1]sold", prefix))
			c.MustRun("acl allow --yes billing read group:" + prefix + "old")
			before := c.MustRun("cluster export --prefix " + prefix)
			command := world.Command{
				Line:  fmt.Sprintf("cluster apply - --prune %s --apply --yes -b %s", prefix, c.Bootstrap()),
				Stdin: strings.ReplaceAll(wanted, "T.", prefix),
			}
			killed := command
			killed.KillAfter = writes
			wasKilled = w.Exec(killed).Code != 0
			if got := c.MustRun("cluster export --prefix " + prefix); got != before && got != command.Stdin {
				partial++
			}
			w.Must(w.Exec(command).Err())
			if got := c.MustRun("cluster export --prefix " + prefix); got != command.Stdin {
				w.T.Fatalf("after a kill at write %d and a second run, the export is\n%s\nwant\n%s", writes, got,
					command.Stdin)
			}
		}
		if partial == 0 {
			w.T.Fatalf("no kill has left a plan partly applied")
		}
	})
}

// The first ACL of a topic locks out everyone else, if the cluster allows access to resources without ACLs.
func TestApplyNamesTheClientsOfACluster(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := startClusterWithACLs(w, 3)
		c.MustRun("topic create orders")
		r := w.Exec(world.Command{
			Line:  "cluster apply - -b " + c.Bootstrap(),
			Stdin: "acls: [{principal: billing, allow: read, resources: topic:orders}]",
		})
		if !strings.Contains(r.Stdout, "consequence: user ANONYMOUS") || strings.Contains(r.Stdout, "unknown") {
			w.T.Fatalf("the plan does not name the connected client, or lacks a node:\n%s%s", r.Stdout, r.Stderr)
		}
	})
}
