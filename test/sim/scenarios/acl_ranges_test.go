package scenarios

import (
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

func TestACLWithAddressRange(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := startNode(w, "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
			"allow.everyone.if.no.acl.found=true")
		produce := world.Command{Line: "produce orders --bootstrap " + c.Bootstrap(), Stdin: "x\n"}
		c.MustRun("topic create orders")
		c.MustRun("acl deny ANONYMOUS write topic:orders --host 127.1.0.0/16 --yes")
		allowed := c.Run("acl allow ANONYMOUS write topic:orders --host 127.0.0.0/8")
		w.Must(checkContains(allowed.Output(), "a deny ACL takes precedence", "127.1.0.0/16"))
		if w.Exec(produce).Code == 0 {
			w.Error("a client in the denied range may write")
		}
		c.MustRun("acl remove topic:orders --host 127.1.0.0/16 --yes")
		w.Must(w.Exec(produce).Err())

		client := c.Client()
		defer client.Close()
		named := kadm.NewACLs().Deny("User:bob").DenyHosts("db1.example.org").Topics("orders").
			ResourcePatternType(kadm.ACLPatternLiteral).Operations(kadm.OpWrite)
		results, err := kadm.NewClient(client).CreateACLs(w.Context(), named)
		w.Must(err)
		if !errors.Is(results[0].Err, kerr.InvalidRequest) {
			w.Errorf("an ACL with a host name: %v", results[0].Err)
		}
	})
}
