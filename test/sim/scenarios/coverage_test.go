package scenarios

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/test/sim/world"
)

// TestRestartLimitsTheListOfClients checks that a topic does not pass for unused after its node has lost its clients.
func TestRestartLimitsTheListOfClients(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := startSharedCluster(w, 1)
		job := c.Client()
		w.Must(job.ProduceSync(w.Context(), &kgo.Record{Topic: "clicks"}).FirstErr())
		job.Close()
		c.Machines[0].Stop()
		c.Start()
		c.AwaitHealthy()
		const gap = `incomplete: clients before the last .* may be missing, because of a recent start .* of node 1`
		c.expect("topic describe clicks --traffic", "^written by: unknown", gap)
		c.expect("client list --user job", gap)

		time.Sleep(adminv1.ClientRetention)
		out := c.expect("topic describe clicks --traffic", "^written by: no client in the last 10 minutes")
		if strings.Contains(out, "incomplete") {
			w.Fatalf("ten minutes after the restart, the description is\n%s\nwant it complete", out)
		}
	})
}

// TestUserWhoMayNotDescribeAllTopics runs the commands that cover all topics as a user who has all permissions on the
// cluster, and none on topics.
func TestUserWhoMayNotDescribeAllTopics(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := startSharedCluster(w, 3)
		c.setPassword("ops", "p")
		c.MustRun("acl allow ops all cluster")
		run := func(line string, code int, want string) {
			w.Helper()
			r := w.Exec(world.Command{Line: line + " " + c.flagsOf("ops", "p")})
			if r.Code != code || !strings.Contains(r.Output(), want) {
				w.Fatalf("%s exited with %d and printed\n%s\nwant %d and %q", line, r.Code, r.Output(), code, want)
			}
		}
		time.Sleep(time.Second)
		run("cluster status", exit.Failed, "the state of some topics cannot be read")
		run("top --once --no-admin", exit.Clean, "tate of some topics")
		run("cluster drain 3 --fewer-replicas", exit.Denied, "topics that you may not describe")
		for _, line := range []string{
			"topic list", "config list", "txn list", "partition elect --dry-run", "partition reassign plan",
			"partition reassign cancel --throttle-only", "cluster transfer-leader 2 --from 1",
		} {
			run(line, exit.Clean, "warning: this omits the topics that you may not describe")
		}
		c.Machines[2].Stop()
		time.Sleep(5 * time.Second)
		run("cluster remove-node 3 --yes", exit.Denied, "topics that you may not describe")
		c.expect("client list", "^incomplete: the recent clients of node 3 are unknown")

		c.Machines[2].Start()
		c.AwaitHealthy()
		c.MustRun("acl allow ops describe topic:*")
		time.Sleep(time.Second)
		run("cluster status", exit.Clean, "healthy: 3 brokers, 1 topic")

		// A transaction whose ID the user may not describe is not hanging, and must not be aborted as such.
		producer := c.Client(kgo.TransactionalID("payments"))
		w.Must(producer.BeginTransaction())
		w.Must(producer.ProduceSync(w.Context(), &kgo.Record{Topic: "clicks"}).FirstErr())
		c.MustRun("acl allow ops read topic:*")
		time.Sleep(time.Second)
		run("txn list", exit.Denied, "cannot tell whether an open transaction is hanging")
	})
}

// flagsOf returns the flags with which a command authenticates as a user.
func (c sharedCluster) flagsOf(user, password string) string {
	file := c.w.TempDir() + "/client.properties"
	c.w.Must(os.WriteFile(file, fmt.Appendf(nil, "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-256\n"+
		"sasl.username=%s\nsasl.password=%s\n", user, password), 0o600))
	return "--bootstrap " + c.Machines[0].Address(saslPort) + " --command-config " + file
}
