package scenarios

import (
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

// The log has a batch at offsets 0 and 1, and a marker at offset 2. The archive has a marker at offset 1, and a record
// at offset 2.
func TestRecoveryDoesNotJoinTransactionsOfDifferentLengths(t *testing.T) {
	checkBranchesStayApart(t, func(in *incident, value string) {
		client := in.Client(kgo.TransactionalID("writer"), kgo.ManualFlushing())
		defer client.Close()
		for _, batch := range map[string][][]string{"a1": {{"a1"}}, "a2": {{"a2"}, {"a3"}}, "b1": {{"b1", ""}}}[value] {
			in.w.Must(client.BeginTransaction())
			for _, v := range batch {
				client.Produce(in.w.Context(), &kgo.Record{Topic: "solo", Value: []byte(v)}, nil)
			}
			in.w.Must(client.Flush(in.w.Context()))
			in.w.Must(client.EndTransaction(in.w.Context(), kgo.TryCommit))
		}
	})
}

// A late response of the copies does not withdraw the sign that they have given.
func TestEmptyNodeKeepsWaitingBesideSlowCopies(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 3, archiveSetting)
		in.rollBackAll()
		w.SetStore(world.StoreFailing)
		for _, m := range in.Machines[:2] {
			m.Start(in.copyDirectory(m)...)
		}
		in.node(3).Wipe()
		in.node(3).Start()
		time.Sleep(time.Minute)
		for _, delay := range []time.Duration{300 * time.Millisecond, 0} {
			for _, m := range in.Machines[:2] {
				w.SlowLink(m, in.node(3), delay)
			}
			time.Sleep(5 * time.Second)
		}
		time.Sleep(time.Minute)
		if slices.ContainsFunc(in.Machines, (*world.Machine).IsReady) {
			w.Fatalf("a node serves, and the logs lack %v:\n%s", in.findMissing("orders"), in.joinLogs())
		}
	})
}
