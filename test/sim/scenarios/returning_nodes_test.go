package scenarios

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

const electionLine = "elected the active controller"

// findController returns the running node that was elected last, as a running node has logged it.
func (in *incident) findController() *world.Machine {
	in.w.Helper()
	for _, m := range in.Machines {
		log := m.Log()
		if at := strings.LastIndex(log, electionLine); m.IsReady() && at >= 0 {
			_, rest, _ := strings.Cut(log[at:], "node=")
			return in.node(int(rest[0] - '0'))
		}
	}
	in.w.Fatalf("no node has logged an election:\n%s", in.joinLogs())
	return nil
}

func (in *incident) findFollower() *world.Machine {
	return in.node(int(in.findController().Number)%len(in.Machines) + 1)
}

// expectNoElection fails if the active controller sees an election during an event, or before the cluster is healthy.
func (in *incident) expectNoElection(event func()) {
	in.w.Helper()
	controller := in.findController()
	before := strings.Count(controller.Log(), electionLine)
	event()
	in.AwaitHealthy()
	if strings.Count(controller.Log(), electionLine) > before {
		in.w.Fatalf("the active controller was disrupted:\n%s", controller.Log())
	}
}

func (in *incident) expectNoRollbackInLogs() {
	in.w.Helper()
	if logs := in.joinLogs(); strings.Contains(logs, "older state") {
		in.w.Fatalf("a node reports a rollback:\n%s", logs)
	}
}

// returns are events after which a cluster of three nodes must serve all records without an operator.
var returns = map[string]func(in *incident){
	"the same snapshot is restored twice": func(in *incident) {
		m := in.findFollower()
		old := m.Disk().Kill()
		for i := range 2 {
			in.MustRun(fmt.Sprint("topic create later", i))
			in.produce("orders", 9)
			time.Sleep(3 * time.Second)
			in.w.Kill(m)
			m.SetDisk(old.Kill())
			in.expectNoElection(func() { m.Start() })
		}
	},
	"a node is killed while it catches up after a long absence": func(in *incident) {
		m := in.findFollower()
		m.Stop()
		for i := range 20 {
			in.MustRun(fmt.Sprint("topic create later", i, " -p 1 -r 2"))
		}
		time.Sleep(10 * time.Minute)
		in.expectNoElection(func() {
			for writes := 5; writes < 80; writes += 7 {
				m.KillAfterWrites(writes)
				m.Start()
				time.Sleep(2 * time.Second)
				in.w.CutPower(m)
			}
			m.KillAfterWrites(0)
			m.Start()
		})
		in.expectNoRollbackInLogs()
	},
	"a node is wiped again while it joins": func(in *incident) {
		m := in.findFollower()
		in.expectNoElection(func() {
			for _, lifetime := range []time.Duration{100 * time.Millisecond, time.Second, 10 * time.Second} {
				in.w.Kill(m)
				m.Wipe()
				m.Start()
				time.Sleep(lifetime)
				m.Start()
			}
		})
	},
	"a follower restarts repeatedly": func(in *incident) {
		m := in.findFollower()
		in.expectNoElection(func() {
			for range 5 {
				in.w.Kill(m)
				m.Start()
				in.w.Must(awaitReady(in.Machines))
			}
		})
	},
	"a node starts without a network": func(in *incident) {
		m := in.findFollower()
		in.expectNoElection(func() {
			in.w.Kill(m)
			for _, other := range in.Machines {
				if other != m {
					in.w.Cut(m, other)
				}
			}
			m.Start()
			time.Sleep(2 * time.Minute)
			in.w.Reconnect()
		})
		in.produce("orders", 9)
		m.Stop()
		m.Start()
		in.AwaitHealthy()
		in.expectNoRollbackInLogs()
	},
	"the former controller returns": func(in *incident) {
		m := in.findController()
		in.w.Kill(m)
		time.Sleep(time.Minute)
		in.expectNoElection(func() { m.Start() })
	},
	"a node with an old term is needed for the majority": func(in *incident) {
		m := in.findFollower()
		m.Stop()
		for range 3 {
			controller := in.findController()
			in.w.Kill(controller)
			time.Sleep(5 * time.Second)
			controller.Start()
			time.Sleep(15 * time.Second)
		}
		controller := in.findController()
		controller.Stop()
		m.Start()
		time.Sleep(15 * time.Second)
		in.MustRun("topic create later -r 2")
		controller.Start()
		in.AwaitHealthy()
		in.expectNoRollbackInLogs()
	},
	"the volume of the controller is replaced": func(in *incident) {
		m := in.findController()
		in.w.CutPower(m)
		m.Wipe()
		m.Start()
	},
	"the Raft state is deleted, and the node starts while another one is down": func(in *incident) {
		in.node(2).Stop()
		in.node(3).Stop()
		in.remove(in.node(3), "raft")
		in.node(3).Start()
		time.Sleep(time.Minute)
		in.Start()
	},
	"a rolling restart with one node down, during a transaction": func(in *incident) {
		client := in.Client(kgo.TransactionalID("writer"), kgo.TransactionTimeout(10*time.Minute))
		defer client.Close()
		in.w.Must(client.BeginTransaction())
		r := &kgo.Record{Topic: "orders", Value: []byte("transactional")}
		in.w.Must(client.ProduceSync(in.w.Context(), r).FirstErr())
		in.node(3).Stop()
		for _, id := range []int{1, 2, 1, 2} {
			in.node(id).Stop()
			in.node(id).Start()
			in.w.Must(awaitReady(in.Machines[:2]))
			in.produce("orders", 6)
		}
		in.node(3).Start()
		in.AwaitHealthy()
		in.w.Must(client.EndTransaction(in.w.Context(), kgo.TryCommit))
		in.written["orders"] = append(in.written["orders"], "transactional")
		for _, m := range in.Machines {
			m.Stop()
			m.Start()
			in.AwaitHealthy()
		}
		in.expectNoRollbackInLogs()
	},
}

func TestReturningNodeNeedsNoOperator(t *testing.T) {
	t.Parallel()
	for name, event := range returns {
		t.Run(name, func(t *testing.T) {
			skipLongTest(t)
			t.Parallel()
			clitest.Run(t, 1, func(w *world.World) {
				in := newIncident(w, 3)
				event(in)
				in.AwaitHealthy()
				in.checkRecords()
			})
		})
	}
}
