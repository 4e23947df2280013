package scenarios

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

func TestMigrationFromSourceThatListsNoAccess(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		_, address := startEditedSource(w, func(_ kmsg.Request, response kmsg.Response) {
			switch r := response.(type) {
			case *kmsg.DescribeACLsResponse:
				r.ErrorCode = kerr.UnknownServerError.Code
			case *kmsg.DescribeClientQuotasResponse:
				r.ErrorCode = kerr.UnsupportedVersion.Code
			}
		})
		w.Must(checkContains(startNode(w).Run("mirror start --from "+address).Stderr, "this cluster enforces none"))
		secured := migrationSide{startNode(w, "super.users=User:ANONYMOUS",
			"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer"), w}
		secured.MustRun("mirror start --from " + address)
		secured.await(0, "mirror status", "no ACL carries over", "no quota carries over")
	})
}

func TestMigrationNoticesLossOfOneRecord(t *testing.T) {
	migrate(t, 1, func(m *migration) {
		loseRecords := m.there.saveDisk()
		m.there.put("orders", 1)
		m.link("")
		loseRecords()
		m.here.await(1, "mirror status --idle 0s", "from offset 100 on")
	})
}
