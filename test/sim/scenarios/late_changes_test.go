package scenarios

import (
	"bytes"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

var withACLs = append(world.SmallSettings, "super.users=User:ANONYMOUS",
	"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer")

// connectTo returns one node of a client that neither retries nor gives up.
func connectTo(w *world.World, c *world.Cluster, m *world.Machine) *kgo.Broker {
	client := c.Client(kgo.SeedBrokers(m.Address(world.KafkaPort)), kgo.RequestRetries(0),
		kgo.RequestTimeoutOverhead(time.Minute))
	send(w, client.SeedBrokers()[0], kmsg.NewPtrMetadataRequest())
	return client.SeedBrokers()[0]
}

func send(w *world.World, node *kgo.Broker, req kmsg.Request) kmsg.Response {
	resp, err := node.Request(w.Context(), req)
	w.Must(err)
	return resp
}

func setRetention(ms int) kmsg.Request {
	return &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "orders",
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{
			{Name: "retention.ms", Value: new(fmt.Sprint(ms))},
		},
	}}}
}

var (
	revokeAll = &kmsg.DeleteACLsRequest{Filters: []kmsg.DeleteACLsRequestFilter{{
		ResourceType: kmsg.ACLResourceTypeAny, ResourcePatternType: kadm.ACLPatternAny, Operation: kadm.OpAny,
		PermissionType: kmsg.ACLPermissionTypeAny,
	}}}
	grantRead = &kmsg.CreateACLsRequest{Creations: []kmsg.CreateACLsRequestCreation{{
		ResourceType: kmsg.ACLResourceTypeTopic, ResourceName: "orders", ResourcePatternType: kadm.ACLPatternLiteral,
		Principal: "User:alice", Host: "*", Operation: kadm.OpRead, PermissionType: kmsg.ACLPermissionTypeAllow,
	}}}
	addUser = &kmsg.AlterUserSCRAMCredentialsRequest{Upsertions: []kmsg.AlterUserSCRAMCredentialsRequestUpsertion{{
		Name: "alice", Mechanism: 1, Iterations: 4096, Salt: []byte("salt"),
		SaltedPassword: bytes.Repeat([]byte{1}, 32),
	}}}
	removeUser = &kmsg.AlterUserSCRAMCredentialsRequest{
		Deletions: []kmsg.AlterUserSCRAMCredentialsRequestDeletion{{Name: "alice", Mechanism: 1}},
	}
	deleteOrders = &kmsg.DeleteTopicsRequest{
		TimeoutMillis: 60000, TopicNames: []string{"orders"},
		Topics: []kmsg.DeleteTopicsRequestTopic{{Topic: new("orders")}},
	}
)

func createTopic(name string) kmsg.Request {
	return &kmsg.CreateTopicsRequest{
		TimeoutMillis: 60000,
		Topics:        []kmsg.CreateTopicsRequestTopic{{Topic: name, NumPartitions: 1, ReplicationFactor: 2}},
	}
}

func setQuota(bytesPerSecond float64) kmsg.Request {
	return &kmsg.AlterClientQuotasRequest{Entries: []kmsg.AlterClientQuotasRequestEntry{{
		Entity: []kmsg.AlterClientQuotasRequestEntryEntity{{Type: "user", Name: new("alice")}},
		Ops:    []kmsg.AlterClientQuotasRequestEntryOp{{Key: "producer_byte_rate", Value: bytesPerSecond}},
	}}}
}

func assignTo(replicas ...int32) kmsg.Request {
	return &kmsg.AlterPartitionAssignmentsRequest{
		TimeoutMillis: 60000, AllowReplicationFactorChange: true,
		Topics: []kmsg.AlterPartitionAssignmentsRequestTopic{{
			Topic: "orders", Partitions: []kmsg.AlterPartitionAssignmentsRequestTopicPartition{{Replicas: replicas}},
		}},
	}
}

// lateChanges lists a request that is delayed, the later ones that it must not undo, and a command that shows the
// state.
var lateChanges = []struct {
	name  string
	early kmsg.Request
	later []kmsg.Request
	show  string
}{
	{"retention", setRetention(1), []kmsg.Request{setRetention(1e9)}, "config describe topic orders retention.ms"},
	{"same value", setRetention(1), []kmsg.Request{setRetention(1e8)}, "config describe topic orders retention.ms"},
	{"grant", grantRead, []kmsg.Request{revokeAll}, "acl list"},
	{"revocation", revokeAll, []kmsg.Request{grantRead}, "acl list"},
	{"new user", addUser, []kmsg.Request{addUser, removeUser}, "user list"},
	{"removed user", removeUser, []kmsg.Request{addUser}, "user list"},
	{"quota", setQuota(1000), []kmsg.Request{setQuota(2000)}, "quota list"},
	{"deletion", deleteOrders, []kmsg.Request{deleteOrders, createTopic("orders")}, "topic list"},
	{"setting of a new topic", setRetention(1), []kmsg.Request{deleteOrders, createTopic("orders")}, "config list"},
	{
		"partitions", &kmsg.CreatePartitionsRequest{
			TimeoutMillis: 60000, Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: "orders", Count: 5}},
		}, []kmsg.Request{deleteOrders, createTopic("orders")}, "topic list",
	},
	{"reassignment", assignTo(1), []kmsg.Request{assignTo(2, 1)}, "topic list"},
}

// The client never closes its connection here, as when it is behind a proxy or has lost its network.
func TestLateChangeIsRejected(t *testing.T) {
	t.Parallel()
	for _, change := range lateChanges {
		t.Run(change.name, func(t *testing.T) {
			t.Parallel()
			clitest.Run(t, 1, func(w *world.World) {
				c := w.NewCluster(3, withACLs...)
				c.Start()
				c.AwaitHealthy()
				isolated, other := connectTo(w, c, c.Machines[2]), connectTo(w, c, c.Machines[0])
				send(w, other, createTopic("orders"))
				send(w, other, assignTo(1, 2))
				send(w, other, setRetention(1e8))
				time.Sleep(3 * time.Second)
				w.Cut(c.Machines[2], c.Machines[0])
				w.Cut(c.Machines[2], c.Machines[1])
				var early sync.WaitGroup
				early.Go(func() { send(w, isolated, change.early) })
				time.Sleep(3 * time.Second)
				for _, req := range change.later {
					send(w, other, req)
				}
				time.Sleep(time.Second)
				show := func() string {
					line := change.show + " --bootstrap " + c.Machines[0].Address(world.KafkaPort)
					return w.Exec(world.Command{Line: line}).Stdout
				}
				want := show()
				w.Reconnect()
				early.Wait()
				c.AwaitHealthy()
				if got := show(); got != want {
					w.Errorf("the late request has changed\n%s\nto\n%s", want, got)
				}
				// A client that still wants the change tries again.
				send(w, isolated, change.early)
				time.Sleep(3 * time.Second)
				if show() == want {
					w.Errorf("the repeated request has not changed\n%s", want)
				}
			})
		})
	}
}

// The command finds nothing to remove, because the grant has not arrived yet.
func TestRevocationPrecedesGrant(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := w.NewCluster(3, withACLs...)
		c.Start()
		c.AwaitHealthy()
		isolated := connectTo(w, c, c.Machines[2])
		w.Cut(c.Machines[2], c.Machines[0])
		w.Cut(c.Machines[2], c.Machines[1])
		var early sync.WaitGroup
		early.Go(func() { send(w, isolated, grantRead) })
		time.Sleep(3 * time.Second)
		line := "acl remove alice read topic:orders --yes --bootstrap " + c.Machines[0].Address(world.KafkaPort)
		w.Must(checkContains(w.Exec(world.Command{Line: line}).Output(), "no ACL matches"))
		w.Reconnect()
		early.Wait()
		c.AwaitHealthy()
		if list := c.MustRun("acl list"); strings.Contains(list, "alice") {
			w.Errorf("after the nodes have reconnected, acl list prints\n%s\nwant no ACL of alice", list)
		}
	})
}

// Changes of the same setting succeed through all nodes, whether they are made in turn or at once.
func TestTimelyChangesSucceed(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := w.NewCluster(3, world.SmallSettings...)
		c.Start()
		c.AwaitHealthy()
		c.MustRun("topic create orders")
		// Node 3 learns of each change later than the client.
		w.SlowLink(c.Machines[0], c.Machines[2], 20*time.Millisecond)
		change := func(node *kgo.Broker, ms int) {
			resp := send(w, node, setRetention(ms)).(*kmsg.IncrementalAlterConfigsResponse)
			w.Must(kerr.ErrorForCode(resp.Resources[0].ErrorCode))
		}
		var nodes []*kgo.Broker
		for _, m := range c.Machines {
			nodes = append(nodes, connectTo(w, c, m))
		}
		for i := range 30 {
			change(nodes[i%3], 1e6+i)
		}
		w.Must(checkContains(c.MustRun("config describe topic orders retention.ms"), "1000029"))
		var clients sync.WaitGroup
		for i, node := range nodes {
			clients.Go(func() {
				for round := range 10 {
					change(node, 2e6+10*i+round)
				}
			})
		}
		clients.Wait()
	})
}

// A node that has not yet learned of an ACL or a user removes it all the same.
func TestRemovalOnStaleNode(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := w.NewCluster(3, withACLs...)
		c.Start()
		c.AwaitHealthy()
		stale, other := connectTo(w, c, c.Machines[2]), connectTo(w, c, c.Machines[0])
		w.SlowLink(c.Machines[0], c.Machines[2], 50*time.Millisecond)
		send(w, other, grantRead)
		if resp := send(w, stale, revokeAll).(*kmsg.DeleteACLsResponse); len(resp.Results[0].MatchingACLs) != 1 {
			w.Errorf("the ACL remains: %+v", resp)
		}
		send(w, other, addUser)
		resp := send(w, stale, removeUser).(*kmsg.AlterUserSCRAMCredentialsResponse)
		w.Must(kerr.ErrorForCode(resp.Results[0].ErrorCode))
	})
}
